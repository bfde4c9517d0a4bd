"""Lists the tensors of a script that are sent, and lays them out as one float32 vector."""

from __future__ import annotations

import itertools
import operator
from collections.abc import Callable, Collection, Sequence
from typing import TypeGuard, TypeVar

import torch
from torch.nn.parameter import is_lazy
from torch.optim import Optimizer

from paceline import _compat
from paceline._base import transfers
from paceline._state import embeddings
from paceline._state.bulk import Snapshot
from paceline._state.flat_view import FlatView
from paceline._state.frozen import FrozenTensors, is_frozen
from paceline._state.values import has_values, sample_of
from paceline.errors import InvalidArgument

Layer = TypeVar("Layer", bound=torch.nn.Module)

# Minimum number of floats in a bucket, except the last: of a large and of a small model.
_BUCKET, _MIN_BUCKET = 1 << 20, 1 << 17
_SAMPLED_TENSORS = 16
_gradient, _listed_in = operator.attrgetter("grad"), operator.itemgetter("params")
_gradient_type = operator.attrgetter("grad_dtype" if hasattr(torch.Tensor, "grad_dtype") else "dtype")


def parameters_of(*optimizers: Optimizer) -> list[torch.Tensor]:
    return [weight for optimizer in optimizers for group in optimizer.param_groups for weight in group["params"]]


def is_sparse_embedding(layer: torch.nn.Module) -> TypeGuard[torch.nn.Embedding | torch.nn.EmbeddingBag]:
    return isinstance(layer, (torch.nn.Embedding, torch.nn.EmbeddingBag)) and layer.sparse


class FlatModel:
    """The tensors that are sent: first the floating-point buffers, then the parameters that train.

    A backward pass completes the vector from its end. The optimizers may train parameters
    that no model has, such as the temperature of a loss. These are sent too, and so are the frozen parameters in
    `trained`. The weights of `frozen_models` are never sent. They only count as `frozen`.
    The `tables` come last, behind the first `dense_count` tensors, because the parameter server sends them as rows.

    Raises
    ------
    InvalidArgument
        No parameter trains, or one is complex.
    """

    def __init__(
        self,
        models: Sequence[torch.nn.Module],
        optimizers: Sequence[Optimizer] = (),
        trained: Collection[torch.Tensor] = (),
        frozen_models: Sequence[torch.nn.Module] = (),
        tables: Collection[torch.Tensor] = frozenset(),
    ) -> None:
        self.modules = [_compat.unwrap(wrapped) for wrapped in models]
        self._aliases: dict[torch.Tensor, list[str]] = {}
        self._optimizers = optimizers
        self._lazy = [weight for model in self.modules for weight in model.parameters() if is_lazy(weight)]
        self.added: set[torch.Tensor] = set()  # Parameters that have begun to train, and are not sent.
        buffers: dict[torch.Tensor, tuple[str, torch.nn.Module, str]] = {}
        for number, model in enumerate(self.modules):
            prefix = f"{number}." if len(models) > 1 else ""
            for name, parameter in model.named_parameters(remove_duplicate=False):
                self._aliases.setdefault(parameter, []).append(prefix + _compat.plain_name(name))
            saved = model.state_dict(keep_vars=True).keys()
            for name, buffer in model.named_buffers():
                if name in saved and has_values(buffer) and buffer.numel() > 0:
                    path, _, attribute = name.rpartition(".")
                    buffers.setdefault(
                        buffer, (prefix + _compat.plain_name(name), model.get_submodule(path), attribute)
                    )
        listed = parameters_of(*optimizers)
        self.optimized = [weight for weight in listed if weight.requires_grad and has_values(weight)]
        self._listed = len(listed)
        for number, weight in enumerate(listed):
            self._aliases.setdefault(weight, [f"optimizer.{number}"])
        # A module may replace a buffer, so this keeps its owner.
        self._owners = {name: (module, attribute) for name, module, attribute in buffers.values()}
        frozen_owners = {name: self._owners.pop(name) for name, owner in [*self._owners.items()] if is_frozen(*owner)}
        known = [weight for weight in self._aliases if has_values(weight) and weight.numel() > 0]
        self.parameters = [weight for weight in known if weight.requires_grad or weight in trained]
        self.parameters.sort(key=tables.__contains__)
        frozen = {one: self._aliases[one] for one in known if not one.requires_grad and one not in trained}
        self.frozen = FrozenTensors(frozen, frozen_owners, self.modules, frozen_models)
        if self._lazy and not self.parameters:  # The run needs a tensor until the first forward pass.
            self.parameters = [torch.zeros(1, requires_grad=True)]
            self._aliases[self.parameters[0]] = ["placeholder"]
        if not self.parameters:
            raise InvalidArgument("no parameter of the model is trained", "set requires_grad")
        if complex_names := [self._aliases[weight][0] for weight in self.parameters if weight.is_complex()]:
            raise InvalidArgument(
                f"Paceline cannot train complex parameters: {', '.join(complex_names[:5])}",
                "store real numbers, and call torch.view_as_complex() in forward()",
            )
        self.names = [name for name, buffer in self.all_buffers().items() if buffer.is_floating_point()]
        self.buffer_count = len(self.names)
        self._vector_owners = [self._owners[name] for name in self.names]
        self.names += [self._aliases[weight][0] for weight in self.parameters]
        self.dense_count = len(self.names) - sum(weight in tables for weight in self.parameters)
        self.shapes = [tensor.shape for tensor in self.tensors()]
        self.offsets = [0, *itertools.accumulate(shape.numel() for shape in self.shapes)]
        self.size = self.offsets[-1]
        self.buckets: list[range] = []  # Ranges of the parameters' indices in `names`.
        begin, floats = self.buffer_count, min(_BUCKET, max(_MIN_BUCKET, self.size // 8))
        for end in range(begin + 1, len(self.names) + 1):
            if self.offsets[end] - self.offsets[begin] >= floats or end == len(self.names):
                self.buckets.append(range(begin, end))
                begin = end
        self.one_per_device = {weight.device: weight for weight in self._aliases if not weight.is_meta}.values()
        self._ids = set(map(id, self._aliases))  # The hash of a tensor is a slow Python function.
        # Parameters that a forward pass changes, as it changes buffers. An audit may find further ones.
        self.written_in_forward = set(embeddings.with_max_norm(self.layers()))
        self.copier = transfers.Copier()
        self._step_end: list[transfers.Mark] = []

    def view(self, vector: torch.Tensor) -> FlatView:
        """Maps a float32 vector of `size` floats. Keep the result, because making it takes time."""
        return FlatView(self.shapes, vector)

    def name_of(self, parameter: torch.Tensor) -> str:
        return self._aliases[parameter][0]

    def layers(self) -> list[torch.nn.Module]:
        """Returns the modules at any depth."""
        return [layer for model in self.modules for layer in model.modules()]

    def layers_of(self, kind: type[Layer]) -> list[Layer]:
        return [layer for layer in self.layers() if isinstance(layer, kind)]

    def sparse_weights(self) -> set[torch.Tensor]:
        return {layer.weight for layer in self.layers() if is_sparse_embedding(layer)}

    def all_buffers(self) -> dict[str, torch.Tensor]:
        """Returns all buffers but the frozen ones.

        Autograd does not notice writes to them, so a pending backward pass still works.
        """
        return {name: buffer.data for name, buffer in zip(self._owners, _compat.buffers_at(self._owners.values()))}

    def buffers(self) -> list[torch.Tensor]:
        """Returns the buffers in the vector."""
        return [buffer.data for buffer in _compat.buffers_at(self._vector_owners)] if self.buffer_count else []

    def save_buffers(self) -> Snapshot:
        """Returns a copy of `all_buffers`."""
        return Snapshot(_compat.buffers_at(self._owners.values()))

    def save_forward_state(self) -> Callable[[], None]:
        """Returns a function that undoes the changes of later forward passes."""
        if not self._owners and not self.written_in_forward:
            return lambda: None
        buffers = self.save_buffers()
        weights = {weight: weight.detach().clone() for weight in self.written_in_forward}

        def restore() -> None:
            self.check_buffer_sizes()
            _compat.copy_all(list(self.all_buffers().values()), buffers.values())
            for weight, values in weights.items():
                weight.data.copy_(values)

        return restore

    def check_buffer_sizes(self) -> None:
        """Raises InvalidArgument if a buffer no longer fits its place in the vector."""
        for name, shape, buffer in zip(self.names, self.shapes, _compat.buffers_at(self._vector_owners)):
            if buffer.shape != shape and buffer.numel() != shape.numel():
                raise InvalidArgument(
                    f"the buffer {name} has changed its shape from {list(shape)} to {list(buffer.shape)} "
                    "after the run has laid out the model",
                    "call the model on one batch before the training, with the same input on all machines, "
                    "so that its buffers have their final shapes",
                )

    def gradients(self) -> list[torch.Tensor | None]:
        return list(map(_gradient, self.parameters))

    def tensors(self) -> list[torch.Tensor]:
        return [*self.buffers(), *self.parameters]

    def gradient_types(self, is_scaled: bool) -> list[torch.dtype]:
        """Returns the type in which each parameter's gradient is sent.

        Without its loss scale, float16 would lose small values.
        """
        narrow = (torch.bfloat16,) if is_scaled else (torch.bfloat16, torch.float16)
        return [dtype if dtype in narrow else torch.float32 for dtype in map(_gradient_type, self.parameters)]

    def devices(self) -> list[torch.device]:
        """Returns the devices of all parameters.

        A model may lie on several, and its first layer may stay on the CPU.
        """
        return list(dict.fromkeys(parameter.device for parameter in self.one_per_device))

    def accelerators(self) -> list[torch.device]:
        return [parameter.device for parameter in self.one_per_device if not parameter.is_cpu]

    def inexact_tensors(self) -> dict[str, torch.Tensor]:
        """Returns the tensors that float32 cannot hold: integer buffers, and everything in float64.

        It leaves out tables, because no later pull would replace their old rows.
        """
        tensors = self.all_buffers() | dict(zip(self.names[: self.dense_count], self.tensors()))
        return {
            name: tensor
            for name, tensor in tensors.items()
            if not tensor.is_floating_point() or tensor.dtype == torch.float64
        }

    def describe(self) -> list[dict[str, object]]:
        """Returns the tensors for the worker's description of the script."""
        aliases = {self._aliases[parameter][0]: self._aliases[parameter][1:] for parameter in self.parameters}
        return [
            {
                "name": name,
                "shape": list(shape),
                "is_buffer": index < self.buffer_count,
                "is_table": index >= self.dense_count,
                "aliases": aliases.get(name, []),
            }
            for index, (name, shape) in enumerate(zip(self.names, self.shapes))
        ]

    def read(self, flat: FlatView) -> None:
        """Copies the model to the vector."""
        tensors = self.tensors()
        self.copier.run(lambda: flat.load(range(len(tensors)), tensors), tensors)

    def write(self, flat: FlatView) -> None:
        """Copies the vector to the model."""
        tensors = self.tensors()
        self.copier.run(lambda: flat.store(range(len(tensors)), tensors), tensors)

    def stash_gradients(self) -> Callable[[], None]:
        """Takes the gradients away.

        Returns a function that brings them back, and undoes the changes of later forward passes.
        """
        gradients, undo_forward_passes = self.gradients(), self.save_forward_state()
        for parameter in self.parameters:
            parameter.grad = None

        def restore() -> None:
            for parameter, gradient in zip(self.parameters, gradients):
                parameter.grad = gradient
            undo_forward_passes()

        return restore

    def await_previous_step(self) -> None:
        """Waits until the device has finished the step before.

        A GPU computes asynchronously. Without this wait, the run would measure only how fast the script queues its
        work.
        """
        self.copier.wait()  # An exception may have ended a backward pass.
        earlier, self._step_end = self._step_end, [transfers.Mark(device) for device in self.accelerators()]
        for mark in earlier:
            mark.wait()

    def await_devices(self) -> None:
        for device in self.accelerators():
            transfers.Mark(device).wait()

    def knows_all(self, parameters: Sequence[torch.Tensor]) -> bool:
        return self._ids.issuperset(map(id, parameters)) or all(map(self.knows, parameters))

    def knows(self, parameter: torch.Tensor) -> bool:
        return parameter in self._aliases or (self.has_grown() and parameter in self.added)

    def has_grown(self) -> bool:
        """Updates `added`, and says whether it has a parameter."""
        for parameter in (*self.frozen.parameters, *self._lazy):
            if parameter.requires_grad and not is_lazy(parameter):
                self.added.add(parameter)
        listed = 0
        for optimizer in self._optimizers:
            listed += sum(map(len, map(_listed_in, optimizer.param_groups)))
        if listed != self._listed:
            self.added.update(
                parameter
                for parameter in parameters_of(*self._optimizers)
                if parameter.requires_grad and parameter not in self._aliases
            )
        return bool(self.added)

    def sample(self, tensors: int = _SAMPLED_TENSORS) -> list[torch.Tensor]:
        """Returns copies of a few fixed weights, without waiting for their device."""
        stride = max(1, len(self.parameters) // tensors)
        return list(map(sample_of, self.parameters[::-stride][:tensors]))

    def still_has(self, sample: Sequence[torch.Tensor]) -> bool:
        """Compares with the result of `sample(2)`.

        The script may have moved its model since, as Lightning does after a training.
        """
        return all(torch.equal(old.cpu(), new.cpu()) for old, new in zip(sample, self.sample(2)))

    @torch.no_grad()
    def reset_broken_statistics(self) -> None:
        """A forward pass on a bad machine leaves NaN in the running statistics, and no later batch removes it."""
        for layer in self.layers():
            reset = getattr(layer, "reset_running_stats", None)
            if reset and not all(buffer.is_meta or buffer.isfinite().all() for buffer in layer.buffers()):
                reset()
