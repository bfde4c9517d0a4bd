"""Hands a script's optimizers over to the servers."""

from __future__ import annotations

import functools
import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import torch
from torch.optim import Optimizer

from paceline._base import advice, refusals
from paceline._engines import bnb_adam
from paceline._engines.clipping import values_of
from paceline._engines.tables import find_tables, has_sparse_rows
from paceline._engines.update_rules import RULES, low_bit_library, options_of
from paceline._state import embeddings
from paceline._state.tensors import FlatModel, parameters_of
from paceline._worker import Hyperparameters
from paceline.errors import InvalidArgument

WAY_OUT = f"leave out {advice.SERVER_OPTION}: the workers then run the script's own optimizer"
_MAX_RATE = torch.finfo(torch.float32).max

GroupOptions = dict[str, Any]  # The arguments of `Hyperparameters` for one parameter group.


class ServerOptimizer:
    """Describes the script's optimizers to the servers, and checks that they can do what the script asks of them.

    The servers know only parameter groups. Those of all optimizers form one list, in the order of the optimizers.

    Attributes
    ----------
    configs
        Each group's options at the start, with the keys of `[optimizer]`. They decide which state the servers keep.

    Raises
    ------
    InvalidArgument
        The servers cannot do what the script's optimizers do.
    """

    def __init__(self, model: FlatModel, optimizers: Sequence[Optimizer]) -> None:
        if not optimizers:
            raise InvalidArgument(f"under {advice.SERVER_OPTION} the servers need the script's optimizer", WAY_OUT)
        self._model, self._optimizers = model, optimizers
        self._owners = [optimizer for optimizer, _ in self._all_groups()]  # For each group.
        self._indices = {parameter: index for index, parameter in enumerate(model.parameters, model.buffer_count)}
        self._groups = self._find_groups()  # By the indices of the tensors, in ascending order.
        self._tensors = {
            optimizer: [index for index, group in self._groups.items() if self._owners[group] is optimizer]
            for optimizer in optimizers
        }
        tables = find_tables(model.modules, optimizers)
        self._tables = [index for parameter, index in self._indices.items() if parameter in tables]
        for optimizer in filter(bnb_adam.is_adam, optimizers):
            if options := bnb_adam.other_options(optimizer):
                raise InvalidArgument(
                    f"under {advice.SERVER_OPTION} the servers cannot apply bitsandbytes' own setting of {options[0]}",
                    WAY_OUT,
                )
        self.configs = [options_of(optimizer, group) for optimizer, group in self._all_groups()]
        table_groups = {self._groups[index] for index in self._tables}
        for number, config in enumerate(self.configs):
            # A scheduler may raise the momentum from 0, and then the servers need a velocity.
            if config.get("momentum") == 0 and number not in table_groups:
                config["momentum"] = float(self._owners[number].defaults["momentum"])
        refusals.check_all(lambda: self._check_tables(self.configs), self._check_layers, self._check_shared_memory)

    def _check_shared_memory(self) -> None:
        """The servers would keep two copies of such weights, and a pull would overwrite one with the other."""
        owners: dict[tuple[torch.device, int], str] = {}
        for parameter in filter(torch.Tensor.data_ptr, self._model.parameters):
            name = self._model.name_of(parameter)
            if (owner := owners.setdefault((parameter.device, parameter.data_ptr()), name)) != name:
                raise InvalidArgument(
                    f"{owner} and {name} are two parameters in the same memory, "
                    f"but under {advice.SERVER_OPTION} the servers would update them separately",
                    f"tie them as one parameter, as in `head.weight = embedding.weight`, or {WAY_OUT}",
                )

    def _all_groups(self) -> list[tuple[Optimizer, dict[str, Any]]]:
        return [(optimizer, group) for optimizer in self._optimizers for group in optimizer.param_groups]

    def _find_groups(self) -> dict[int, int]:
        names = self._model.names
        groups: dict[int, int] = {}
        for number, (_, group) in enumerate(self._all_groups()):
            for index in (self._indices[parameter] for parameter in group["params"] if parameter in self._indices):
                if groups.get(index) == number:
                    raise InvalidArgument(
                        f"the optimizer lists {names[index]} twice, and so updates it twice in each step, "
                        f"but under {advice.SERVER_OPTION} the servers update it once",
                        f"list each parameter once, or {WAY_OUT}",
                    )
                if groups.setdefault(index, number) != number:
                    raise InvalidArgument(
                        f"under {advice.SERVER_OPTION} each parameter has one optimizer, but {names[index]} has two",
                        WAY_OUT,
                    )
        if untrained := [names[index] for index in self._indices.values() if index not in groups]:
            raise InvalidArgument(
                f"the optimizer does not train {', '.join(untrained[:5])}", f"set requires_grad = False, or {WAY_OUT}"
            )
        return dict(sorted(groups.items()))

    def _check_tables(self, groups: Sequence[GroupOptions]) -> None:
        for index in self._tables:
            if option := Hyperparameters(**groups[self._groups[index]]).moving_all_rows():
                raise InvalidArgument(
                    f"under {advice.SERVER_OPTION} the servers update only the touched rows of the sparse table "
                    f"{self._model.names[index]}, but {option} would move every row",
                    f"put the tables into a parameter group with {option}=0, or use sparse=False",
                )

    def _check_layers(self) -> None:
        if limited := embeddings.with_max_norm(self._model.layers()):
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} only the servers may change the table "
                f"{self._model.name_of(limited[0])}, but its max_norm rescales rows in each lookup",
                f"leave out max_norm and normalize the result of the lookup, or leave out {advice.SERVER_OPTION}",
            )

    @property
    def substitution(self) -> str:
        """A sentence for the user if one of the servers' optimizers is not the script's own, or else an empty text."""
        for optimizer, config in zip(self._owners, self.configs):
            if library := low_bit_library(optimizer):
                return (
                    f"the servers' {RULES[config['name']].torch_class} stands in for {type(optimizer).__name__} "
                    f"of {library}, and keeps its state in 32 bits"
                )
        return ""

    def describe(self) -> list[dict[str, object]]:
        """Returns `FlatModel.describe()` with the group of each tensor."""
        return [entry | {"group": self._groups.get(index, 0)} for index, entry in enumerate(self._model.describe())]

    def groups_of(self, optimizer: Optimizer) -> list[int]:
        return [number for number, owner in enumerate(self._owners) if owner is optimizer]

    def tensors_of(self, optimizer: Optimizer) -> list[int]:
        """Returns the ascending indices of the tensors that this optimizer trains."""
        return self._tensors[optimizer]

    def export_state(self) -> tuple[torch.Tensor, list[float]]:
        """Returns the state of the script's optimizers as `core::OptimizerStart`. Fresh optimizers have none."""
        model = self._model
        if all(map(_is_fresh, self._optimizers)):
            return torch.zeros(0, model.size, dtype=torch.float32, device="cpu"), []
        vectors, scalars = (tensor.zero_() for tensor in self.empty_state())
        for parameter, index in self._indices.items():
            optimizer, config = self._owners[self._groups[index]], self.configs[self._groups[index]]
            state = optimizer.state.get(parameter, {})
            if bnb_adam.is_adam(optimizer):
                state = bnb_adam.plain_state(state)
            if RULES[config["name"]].scalars:
                scalars[index, 0] = float(state.get("step", 0))
            span = slice(model.offsets[index], model.offsets[index + 1])
            for vector, key in zip(vectors, _state_keys(config)):
                if state.get(key) is not None:
                    vector[span].view_as(parameter).copy_(_dequantized(state[key]))
        return vectors, scalars.view(-1).tolist()

    def has_state(self, optimizer: Optimizer) -> bool:
        return any(_state_keys(self.configs[number]) for number in self.groups_of(optimizer))

    def empty_state(self) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns room for the servers' state in float32: [vectors, model size], and [tensors, scalars]."""
        vectors = max(len(_state_keys(config)) for config in self.configs)
        scalars = max(RULES[config["name"]].scalars for config in self.configs)
        empty = functools.partial(torch.empty, dtype=torch.float32, device="cpu")
        return empty(vectors, self._model.size), empty(len(self._model.names), scalars)

    def import_state(
        self, optimizer: Optimizer, vectors: torch.Tensor, scalars: torch.Tensor
    ) -> dict[int, Mapping[str, object]]:
        """Undoes `export_state` for one optimizer.

        Returns the entry "state" of its `state_dict()`, with float32 tensors on the CPU.
        """
        found: dict[int, Mapping[str, object]] = {}
        for number, parameter in enumerate(parameters_of(optimizer)):
            if (index := self._indices.get(parameter)) is None:  # It is frozen.
                continue
            config, span = self.configs[self._groups[index]], slice(*self._model.offsets[index : index + 2])
            state: dict[str, Any] = {
                key: vector[span].view(parameter.shape).clone() for key, vector in zip(_state_keys(config), vectors)
            }
            if RULES[config["name"]].scalars:
                steps = scalars[index, 0].clone()
                state["step"] = math.ceil(steps) if config["name"] == "sparse_adam" else steps
            # Only Adagrad has a state before its first step.
            if state and (state.get("step", 1) > 0 or config["name"] == "adagrad"):
                found[number] = bnb_adam.own_state(state) if bnb_adam.is_adam(optimizer) else state
        return found

    def hyperparameters(self) -> list[GroupOptions]:
        """Returns each group's options and `lr`, as the script and its schedulers have set them by now.

        Raises
        ------
        InvalidArgument
            A value is out of range, or needs state that the servers do not keep.
        """
        groups: list[GroupOptions] = [
            {**options_of(optimizer, group), "lr": float(group["lr"])} for optimizer, group in self._all_groups()
        ]
        if [group["name"] for group in groups] != [config["name"] for config in self.configs]:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} the optimizer's groups of parameters may not change", WAY_OUT
            )
        self._check_tables(groups)
        for group, config in zip(groups, self.configs):
            _check_change(config, group)
        return groups

    def with_skipped(self, groups: Sequence[GroupOptions], present: Collection[int]) -> list[Hyperparameters]:
        """Returns the groups' hyperparameters. The servers must leave all tensors alone but the `present` ones."""
        skipped: list[list[int]] = [[] for _ in groups]
        for index in sorted({*range(self._model.buffer_count), *self._groups}.difference(present)):
            skipped[self._groups.get(index, 0)].append(index)
        return [Hyperparameters(**group, skipped=indices) for group, indices in zip(groups, skipped)]

    def check_gradients(self, optimizer: Optimizer) -> None:
        """Raises InvalidArgument if SparseAdam would update other values than whole rows."""
        for index in self.tensors_of(optimizer) if isinstance(optimizer, torch.optim.SparseAdam) else ():
            gradient = self._model.parameters[index - self._model.buffer_count].grad
            if gradient is not None and not has_sparse_rows(gradient):
                raise InvalidArgument(
                    f"under {advice.SERVER_OPTION} SparseAdam needs sparse rows, "
                    f"but {self._model.names[index]} has another gradient",
                    "give SparseAdam only the weights of embeddings with sparse=True",
                )

    def check_skipped(self, optimizers: Sequence[Optimizer]) -> None:
        """The script has made a backward pass without a step of these optimizers.

        That is right only if it drops their gradients, as GradScaler does.
        """
        for optimizer in optimizers:
            own = (
                self._model.parameters[index - self._model.buffer_count].grad for index in self.tensors_of(optimizer)
            )
            gradients = [values_of(gradient) for gradient in own if gradient is not None]
            if not any(values.any() for values in gradients) or not all(
                values.isfinite().all() for values in gradients
            ):
                continue
            if len(optimizers) < len(self._optimizers):
                raise InvalidArgument(
                    f"under {advice.SERVER_OPTION} all optimizers step in each batch, "
                    f"but {type(optimizer).__name__} has a gradient and has not stepped",
                    WAY_OUT,
                )
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} each batch needs an optimizer.step(), "
                "and this script accumulates gradients",
                f"{advice.accumulation()} and step after each epoch's last batch too, or {WAY_OUT}",
            )


def unscaling(optimizer: Optimizer) -> float | None:
    """GradScaler leaves it to a fused optimizer to unscale the gradients.

    Returns the factor, or None to skip the step.
    """
    if getattr(optimizer, "found_inf", False):
        return None
    scale = getattr(optimizer, "grad_scale", None)
    return 1.0 if scale is None else 1 / float(scale)


def _is_fresh(optimizer: Optimizer) -> bool:
    """Adagrad fills its state when it is made."""
    if not isinstance(optimizer, torch.optim.Adagrad):
        return not any(optimizer.state.values())
    initial = optimizer.defaults["initial_accumulator_value"]
    return all(
        state["step"] == 0 and all(end == initial for end in state["sum"].aminmax())
        for state in optimizer.state.values()
        if state and state["sum"].numel()
    )


def _check_change(first: GroupOptions, group: GroupOptions) -> None:
    """The servers would refuse the push too, but the script can name the cause."""
    now = Hyperparameters(**group)
    key = now.out_of_range() if abs(group["lr"]) < _MAX_RATE else "lr"
    if key:
        raise InvalidArgument(
            f"under {advice.SERVER_OPTION} the servers cannot apply {key} = {group[key]}",
            f"check the scheduler, or {WAY_OUT}",
        )
    if key := now.needing_new_state(Hyperparameters(**first)):
        raise InvalidArgument(
            f"the script has turned on the optimizer's {key}, "
            f"but under {advice.SERVER_OPTION} the servers keep no state for it",
            f"make the optimizer with {key} and turn it off afterwards, or {WAY_OUT}",
        )


def _state_keys(config: GroupOptions) -> list[str]:
    return Hyperparameters(**config).state_keys()


def _dequantized(values: torch.Tensor) -> torch.Tensor:
    """torchao keeps its state in subclasses of Tensor."""
    return values if type(values) is torch.Tensor else values.dequantize()
