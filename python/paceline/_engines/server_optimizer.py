"""Hands a script's optimizer over to the servers."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypedDict

import torch
from torch.optim import Optimizer

from paceline._base import advice
from paceline._engines import bnb_adam
from paceline._state.tensors import FlatModel
from paceline._worker import Hyperparameters
from paceline.errors import InvalidArgument

_WAY_OUT = f"leave out {advice.SERVER_OPTION}: the workers then run the script's own optimizer"
_NAMES = {torch.optim.SGD: "sgd", torch.optim.Adam: "adam", torch.optim.AdamW: "adamw"}
_FLOAT = torch.finfo(torch.float32)
_DECAY = (0, 1 - _FLOAT.eps / 4)  # Larger values round to 1.
# The servers refuse a push with other values (optim::check).
_RANGES = {
    "lr": (_FLOAT.min, _FLOAT.max),
    "weight_decay": (0, _FLOAT.max),
    "momentum": _DECAY,
    "beta1": _DECAY,
    "beta2": _DECAY,
    "eps": (_FLOAT.tiny, _FLOAT.max),
}


class GroupOptions(TypedDict, total=False):
    """The options of one parameter group. Each optimizer has only some of them."""

    name: str
    lr: float
    weight_decay: float
    momentum: float
    nesterov: bool
    beta1: float
    beta2: float
    eps: float


class ServerOptimizer:
    """Describes an optimizer to the servers, and checks that they can do what the script asks of it.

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
        if len(optimizers) != 1:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} the servers apply one optimizer, not {len(optimizers)}", _WAY_OUT
            )
        (self._optimizer,) = optimizers
        self._groups = {
            parameter: number
            for number, group in enumerate(self._optimizer.param_groups)
            for parameter in group["params"]
        }
        self._model = model
        if untrained := [
            name
            for name, parameter in zip(model.names[model.buffer_count :], model.parameters)
            if parameter not in self._groups
        ]:
            raise InvalidArgument(
                f"the optimizer does not train {', '.join(untrained[:5])}", f"set requires_grad = False, or {_WAY_OUT}"
            )
        options = bnb_adam.other_options(self._optimizer) if bnb_adam.is_adam(self._optimizer) else []
        if options:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} the servers cannot apply bitsandbytes' own setting of {options[0]}",
                _WAY_OUT,
            )
        self.configs = [_config_of(self._optimizer, group) for group in self._optimizer.param_groups]
        for config in self.configs:
            if config.get("momentum") == 0:  # A scheduler may raise it from 0, and then the servers need a velocity.
                config["momentum"] = float(self._optimizer.defaults["momentum"])

    @property
    def substitution(self) -> str:
        """A sentence for the user if the servers' optimizer is not the script's own, or else an empty text."""
        if not bnb_adam.is_adam(self._optimizer):
            return ""
        return (
            f"the servers' AdamW stands in for bitsandbytes' {type(self._optimizer).__name__}, "
            "and keeps its state in 32 bits"
        )

    def describe(self) -> list[dict[str, object]]:
        """Returns `FlatModel.describe()` with the group of each tensor."""
        return [
            entry | {"group": self._groups.get(tensor, 0)}
            for entry, tensor in zip(self._model.describe(), self._model.tensors())
        ]

    def hand_over(self) -> tuple[torch.Tensor, list[float]]:
        """Returns the state of the script's optimizer as `core::OptimizerStart`. A fresh optimizer has none."""
        optimizer, model = self._optimizer, self._model
        if not any(optimizer.state.values()):
            return torch.zeros(0, model.size, dtype=torch.float32, device="cpu"), []
        keys = [_state_keys(config) for config in self.configs]
        vectors = torch.zeros(max(map(len, keys)), model.size, dtype=torch.float32, device="cpu")
        steps = [0.0] * len(model.names)
        for index, parameter in enumerate(model.parameters, model.buffer_count):
            state = optimizer.state[parameter]
            if bnb_adam.is_adam(optimizer):
                state = bnb_adam.plain_state(state)
            steps[index] = float(state.get("step", 0))
            span = slice(model.offsets[index], model.offsets[index + 1])
            for vector, key in zip(vectors, keys[self._groups[parameter]]):
                if state.get(key) is not None:
                    vector[span].view_as(parameter).copy_(state[key])
        if self.configs[0]["name"] == "sgd":
            return vectors, []
        # For each tensor, Adam has its steps and its pending weight decay.
        return vectors, [scalar for count in steps for scalar in (count, 0.0)]

    @property
    def has_state(self) -> bool:
        return any(map(_state_keys, self.configs))

    def empty_state(self) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns room for the servers' state: float32 vectors [vectors, model size], and scalars [tensors, 2 for Adam
        or 0].
        """
        vectors = max(len(_state_keys(config)) for config in self.configs)
        scalars = 0 if self.configs[0]["name"] == "sgd" else 2
        empty = functools.partial(torch.empty, dtype=torch.float32, device="cpu")
        return empty(vectors, self._model.size), empty(len(self._model.names), scalars)

    def take_back(self, vectors: torch.Tensor, scalars: torch.Tensor) -> dict[int, Mapping[str, object]]:
        """Undoes `hand_over`.

        Returns the entry "state" of the optimizer's `state_dict()`, with float32 tensors on the CPU.
        """
        optimizer, model = self._optimizer, self._model
        places = {parameter: index for index, parameter in enumerate(model.parameters, model.buffer_count)}
        found: dict[int, Mapping[str, object]] = {}
        for number, parameter in enumerate(
            parameter for group in optimizer.param_groups for parameter in group["params"]
        ):
            if (index := places.get(parameter)) is None:  # It is frozen.
                continue
            keys, span = _state_keys(self.configs[self._groups[parameter]]), slice(*model.offsets[index : index + 2])
            state = {key: vector[span].view(parameter.shape).clone() for key, vector in zip(keys, vectors)}
            if scalars.numel():
                state["step"] = scalars[index, 0].clone()
            if state and state.get("step", 1) > 0:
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
            {**_config_of(self._optimizer, group), "lr": float(group["lr"])} for group in self._optimizer.param_groups
        ]
        if [group["name"] for group in groups] != [config["name"] for config in self.configs]:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} the optimizer's groups of parameters may not change", _WAY_OUT
            )
        if any(group.get("momentum") and not config["momentum"] for group, config in zip(groups, self.configs)):
            raise InvalidArgument(
                "the script has raised SGD's momentum from 0, "
                f"but under {advice.SERVER_OPTION} the servers keep no velocity for that optimizer",
                f"give SGD() a momentum above 0 and set it to 0 afterwards, or {_WAY_OUT}",
            )
        for group in groups:
            _check_ranges(group)
        return groups

    def with_skipped(
        self, groups: Sequence[GroupOptions], is_skipped: Callable[[torch.Tensor], bool]
    ) -> list[Hyperparameters]:
        """Returns the groups' hyperparameters with the indices of the tensors that the servers must leave alone."""
        skipped: list[list[int]] = [[] for _ in groups]
        for index, parameter in enumerate(self._model.parameters, self._model.buffer_count):
            if is_skipped(parameter):
                skipped[self._groups[parameter]].append(index)
        return [Hyperparameters(**group, skipped=indices) for group, indices in zip(groups, skipped)]

    def unscaling(self) -> float | None:
        """GradScaler leaves it to a fused optimizer to unscale the gradients.

        Returns the factor, or None to skip the step.
        """
        if getattr(self._optimizer, "found_inf", False):
            return None
        scale = getattr(self._optimizer, "grad_scale", None)
        return 1.0 if scale is None else 1 / float(scale)

    def check_update(self, is_first: bool) -> None:
        """Raises InvalidArgument if the servers cannot make the step that the script asks for.

        `is_first` says whether this is the first step of its batch.
        """
        if not is_first:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} a batch has one optimizer.step(), and this one has more", _WAY_OUT
            )

    def check_skipped(self) -> None:
        """The script has made a backward pass without a step.

        That is right only if it drops the gradient, as GradScaler does.
        """
        gradients = [parameter.grad.to_dense() for parameter in self._model.parameters if parameter.grad is not None]
        if any(gradient.any() for gradient in gradients) and all(gradient.isfinite().all() for gradient in gradients):
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} each batch needs an optimizer.step(), "
                "and this script accumulates gradients",
                f"{advice.accumulation()} and step after each epoch's last batch too, or {_WAY_OUT}",
            )


def _check_ranges(group: GroupOptions) -> None:
    for key, (min_value, limit) in _RANGES.items():
        value = group.get(key)
        if isinstance(value, float) and not min_value <= value < limit:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} the servers cannot apply {key} = {value}",
                f"check the scheduler, or {_WAY_OUT}",
            )


def _state_keys(config: GroupOptions) -> list[str]:
    """Returns PyTorch's names of the vectors that the servers keep."""
    if config["name"] != "sgd":
        return ["exp_avg", "exp_avg_sq"]
    return ["momentum_buffer"] if config["momentum"] else []


def _config_of(optimizer: Optimizer, group: dict[str, Any]) -> GroupOptions:
    name = "adamw" if bnb_adam.is_adam(optimizer) else _NAMES.get(type(optimizer))
    unknown = [key for key in ("dampening", "maximize", "amsgrad") if group.get(key)]
    if name is None or unknown:
        kind = type(optimizer).__name__ + (f" with {unknown[0]}" if name else "")
        raise InvalidArgument(
            f"under {advice.SERVER_OPTION} the servers apply SGD, Adam and AdamW, and not {kind}",
            advice.leave_servers(),
        )
    config = GroupOptions(
        name="adamw" if group.get("decoupled_weight_decay") else name, weight_decay=float(group["weight_decay"])
    )
    if name == "sgd":
        config["momentum"] = float(group["momentum"])
        config["nesterov"] = bool(group["nesterov"] and group["momentum"])
    else:
        config["beta1"] = float(group["betas"][0])
        config["beta2"] = float(group["betas"][1])
        config["eps"] = float(group["eps"])
    return config
