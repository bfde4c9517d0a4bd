"""Lays a script's tensors out as one float32 vector, and copies them there and back."""

from __future__ import annotations

import hashlib
import itertools
import math
import operator
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeGuard, TypeVar

import torch
from torch.nn.parameter import is_lazy
from torch.optim import Optimizer

from paceline import _compat, _compat_huggingface
from paceline._base import transfers
from paceline._state import embeddings
from paceline._state.bulk import Snapshot, ViewCopier
from paceline.errors import InvalidArgument

Layer = TypeVar("Layer", bound=torch.nn.Module)

SMALL = 1 << 14  # Values in a tensor for which a call costs more than a copy.
# Minimum number of floats in a bucket, except the last: of a large and of a small model.
_BUCKET, _MIN_BUCKET = 1 << 20, 1 << 17
_CHUNK = 1 << 20  # Maximum number of floats in one transfer.
_HASHED = 1 << 24  # Values that the hash adds at a time.
# Buffers in the formats of GPTQ, AWQ and int8.
_QUANTIZED = {"qweight", "qzeros", "scales", "g_idx", "weight", "weight_scale", "bias"}
_SAMPLED_TENSORS, _SAMPLED_VALUES = 16, 16
_gradient_type = operator.attrgetter("grad_dtype" if hasattr(torch.Tensor, "grad_dtype") else "dtype")


def has_values(tensor: torch.Tensor) -> bool:
    """A lazy tensor has no values yet.

    An offloaded one gets a fresh copy for each forward pass, so it never changes.
    """
    return not is_lazy(tensor) and not tensor.is_meta


def parameters_of(*optimizers: Optimizer) -> list[torch.Tensor]:
    return [weight for optimizer in optimizers for group in optimizer.param_groups for weight in group["params"]]


def is_sparse_embedding(layer: torch.nn.Module) -> TypeGuard[torch.nn.Embedding | torch.nn.EmbeddingBag]:
    return isinstance(layer, (torch.nn.Embedding, torch.nn.EmbeddingBag)) and layer.sparse


def _is_frozen(layer: torch.nn.Module, name: str) -> bool:
    """Says whether a buffer belongs to quantized weights.

    Other buffers of such a layer may still collect statistics.
    """
    buffers = dict(layer.named_buffers(recurse=False))
    weight = buffers.get("qweight", buffers.get("weight"))
    if name not in _QUANTIZED or weight is None or weight.ndim < 2 or weight.is_floating_point():
        return False
    # It may quantize these anew.
    return not any(own.requires_grad and own.ndim > 1 for own in layer.parameters(recurse=False))


def _weights_of(model: torch.nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    """Yields the parameters, and the buffers of quantized weights. It loads one offloaded weight at a time."""
    for name, parameter in model.named_parameters(remove_duplicate=False):
        values = _compat_huggingface.offloaded_weight(model, name) if parameter.is_meta else parameter
        if values is not None and has_values(values) and values.numel() > 0:
            yield _compat.plain_name(name), values.to(parameter.dtype) if parameter.is_meta else values
    for name, buffer in model.named_buffers():
        path, _, attribute = name.rpartition(".")
        if has_values(buffer) and buffer.numel() > 0 and _is_frozen(model.get_submodule(path), attribute):
            yield _compat.plain_name(name), buffer


def bits_of(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the values as a vector of integers with the same bits."""
    words = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}
    return tensor.detach().contiguous().view(-1).view(words.get(tensor.element_size(), torch.int64))


def checksums(tensors: Sequence[torch.Tensor]) -> list[int]:
    """Returns the sum of each tensor's bits. It waits only once for a device."""
    # A sum in the type of the bits wraps around, and needs no wider copy.
    sums = [bits.sum(dtype=torch.promote_types(bits.dtype, torch.int32)) for bits in map(bits_of, tensors)]
    return torch.stack([one.to(sums[0].device, torch.int64) for one in sums]).tolist() if sums else []


def bit_sums(tensor: torch.Tensor) -> list[int]:
    """Returns a checksum. Sums are as fast as memory."""
    bits = bits_of(tensor)
    return [
        sum(int(piece.sum(dtype=torch.int64)) for piece in part.split(_HASHED))
        for part in (bits, bits[::7], bits[::11])
    ]


def tensors_in(value: object) -> Iterator[torch.Tensor]:
    """Yields the tensors in nested lists, tuples and mappings."""
    if isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, (Mapping, list, tuple)):
        for child in value.values() if isinstance(value, Mapping) else value:
            yield from tensors_in(child)


def sample_of(tensor: torch.Tensor, count: int = _SAMPLED_VALUES) -> torch.Tensor:
    """Returns a copy of a few fixed values, without waiting for their device."""
    row = tensor.data if tensor.is_contiguous() else tensor.data[(0,) * (tensor.ndim - 1)].contiguous()
    return row.as_strided((min(row.numel(), count),), (max(1, row.numel() // count),)).clone()


class Chunk:
    """Tensors or slices that have one device and type, and follow each other in the vector.

    One transfer copies them all.
    """

    def __init__(self, start: int, like: torch.Tensor) -> None:
        self.start = self.stop = start
        self.device, self.dtype = like.device, like.dtype
        self.pieces: list[torch.Tensor] = []

    @property
    def span(self) -> slice:
        return slice(self.start, self.stop)

    def pack(self) -> torch.Tensor:
        return torch.cat([piece.reshape(-1) for piece in self.pieces])

    def split(self, values: torch.Tensor) -> list[torch.Tensor]:
        return _compat.unflatten(values, self.pieces)

    def unpack(self, values: torch.Tensor) -> None:
        _compat.copy_alike(self.pieces, self.split(values.to(self.dtype)))


def transfer_dtype(dtype: torch.dtype, scale: float) -> torch.dtype:
    """Returns the narrowest type in which scaled values cross between a device and the host without a loss."""
    keeps_digits = scale == 1 or (dtype == torch.bfloat16 and math.frexp(scale)[0] == 0.5)
    return dtype if dtype.itemsize == 2 and keeps_digits else torch.float32


def chunks_of(tensors: Sequence[torch.Tensor | None], offsets: Sequence[int]) -> list[Chunk]:
    """Divides tensors that begin at these offsets of the vector, and skips each None."""
    chunks: list[Chunk] = []
    for tensor, offset in zip(tensors, offsets):
        for piece in () if tensor is None else _slices(tensor.detach()):
            place = offset, piece.device, piece.dtype
            follows = chunks and (chunks[-1].stop, chunks[-1].device, chunks[-1].dtype) == place
            if not follows or offset + piece.numel() - chunks[-1].start > _CHUNK:
                chunks.append(Chunk(offset, piece))
            chunks[-1].pieces.append(piece)
            chunks[-1].stop = offset = offset + piece.numel()
    return chunks


def _slices(tensor: torch.Tensor) -> Iterator[torch.Tensor]:
    if tensor.numel() <= _CHUNK:
        yield tensor
    elif rows := _CHUNK // tensor[0].numel():
        yield from tensor.split(rows)
    else:
        for row in tensor:
            yield from _slices(row)


class _CopyPlan:
    """The views and transfers that copy one bucket to a vector and back.

    It serves all steps whose tensors have the same `signature`.

    Between an accelerator and the host, each chunk passes through a staging buffer on the accelerator. The chunks
    share that buffer, which is safe because one stream runs all their copies in order.
    """

    def __init__(
        self, flat: FlatView, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], signature: object
    ) -> None:
        self.signature = signature
        present = {position: tensor for position, tensor in enumerate(tensors) if tensor is not None}
        direct = {
            position: bucket[position]
            for position, tensor in present.items()
            if tensor.is_cpu or not flat.vector.is_cpu
        }
        self._direct = ViewCopier({position: flat.views[index] for position, index in direct.items()}, tensors)
        self._direct_spans = flat.spans(direct.values())
        self._absent_spans = flat.spans(index for position, index in enumerate(bucket) if position not in present)
        self._staged = [position for position in present if position not in direct]
        self._large = [place for place, position in enumerate(self._staged) if present[position].numel() > _CHUNK]
        self._transfers: list[_Transfer] = []
        pieces, first = self._pieces(tensors), 0
        offsets = [flat.offsets[bucket[position]] for position in self._staged]
        for chunk in chunks_of([tensors[position] for position in self._staged], offsets):
            staging = flat.staging_buffer(chunk)
            views = dict(enumerate(chunk.split(staging), first))
            self._transfers.append(_Transfer(flat.vector[chunk.span], staging, ViewCopier(views, pieces)))
            first += len(views)

    def load(self, tensors: Sequence[torch.Tensor | None], scale: float) -> None:
        factor = 1 / scale if scale else math.inf  # A GradScaler reaches 0 after many overflows.
        self._direct.load(tensors)
        self._scale_direct(factor)
        pieces = self._pieces(tensors)

        def pack(transfer: _Transfer) -> torch.Tensor:
            transfer.views.load(pieces)
            values = transfer.staging
            return (values if scale == 1 else values.float() * factor).to(transfer_dtype(values.dtype, scale))

        for transfer, values in zip(self._transfers, transfers.download(map(pack, self._transfers))):
            transfer.span.copy_(values)
        for span in self._absent_spans:
            span.zero_()

    def store(self, tensors: Sequence[torch.Tensor | None], scale: float) -> None:
        self._scale_direct(scale)
        self._direct.store(tensors)
        pieces = self._pieces(tensors)
        for span, staging, views in self._transfers:
            values = transfers.upload(span, staging.device, transfer_dtype(staging.dtype, scale))
            staging.copy_(values if scale == 1 else values.float() * scale)
            views.store(pieces)

    def _scale_direct(self, factor: float) -> None:
        for span in self._direct_spans if factor != 1 else ():
            span.mul_(factor)

    def _pieces(self, tensors: Sequence[Any]) -> list[torch.Tensor]:
        """Returns the pieces of all chunks."""
        pieces = [tensors[position] for position in self._staged]
        for place in reversed(self._large):
            pieces[place : place + 1] = _slices(pieces[place].detach())
        return pieces


class _Transfer(NamedTuple):
    span: torch.Tensor  # Part of the vector on the host.
    staging: torch.Tensor
    views: ViewCopier  # Views of `staging`.


class FlatView:
    """A vector on the CPU or on the model's only device, with a view for each tensor of a `FlatModel`.

    Jobs of its copier call `load` and `store`.
    """

    def __init__(self, shapes: Sequence[torch.Size], vector: torch.Tensor) -> None:
        self.vector = vector
        self.offsets = [0, *itertools.accumulate(shape.numel() for shape in shapes)]
        self.views = [
            vector[begin:end].view(shape) for begin, end, shape in zip(self.offsets, self.offsets[1:], shapes)
        ]
        self._plans: dict[tuple[int, int], _CopyPlan] = {}  # By the first and the last index of their buckets.
        self._staging: dict[tuple[torch.device, torch.dtype], torch.Tensor] = {}

    def values(self, index: int) -> torch.Tensor:
        return self.views[index]

    def span(self, bucket: range) -> torch.Tensor:
        """Returns the floats of these consecutive tensors."""
        return self.vector[self.offsets[bucket.start] : self.offsets[bucket.stop]]

    def load(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        """Copies the tensors of a bucket into the vector, divided by `scale`. None stands for zeros."""
        if bucket:
            self._plan(bucket, tensors).load(tensors, scale)

    def store(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        """Copies the vector into the tensors of a bucket, and skips each None.

        Multiplying by `scale` may change the vector.
        """
        if bucket:
            self._plan(bucket, tensors).store(tensors, scale)

    def spans(self, indices: Iterable[int]) -> list[torch.Tensor]:
        """Returns the floats of these tensors, with one view for all that follow each other."""
        starts: dict[int, int] = {}  # By the ends of their spans.
        for index in indices:
            starts[self.offsets[index + 1]] = starts.pop(self.offsets[index], self.offsets[index])
        return [self.vector[start:stop] for stop, start in starts.items()]

    def staging_buffer(self, chunk: Chunk) -> torch.Tensor:
        """Returns room for the chunk on its device. All chunks of one device and type get the same memory."""
        if (key := (chunk.device, chunk.dtype)) not in self._staging:
            self._staging[key] = torch.empty(min(_CHUNK, self.offsets[-1]), dtype=chunk.dtype, device=chunk.device)
        return self._staging[key][: chunk.stop - chunk.start]

    def _plan(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None]) -> _CopyPlan:
        signature = (
            bucket,
            [None if tensor is None else tensor.is_cpu or (tensor.dtype, tensor.device) for tensor in tensors],
        )
        key = bucket[0], bucket[-1]
        if key not in self._plans or self._plans[key].signature != signature:
            if len(self._plans) > 2 * len(self.views):
                self._plans.clear()
            self._plans[key] = _CopyPlan(self, bucket, tensors, signature)
        return self._plans[key]


class FlatModel:
    """The tensors that are sent: first the floating-point buffers, then the parameters that train.

    A backward pass completes the vector from its end. The optimizers may train parameters
    that no model has, such as the temperature of a loss. These are sent too, and so are the frozen parameters in
    `trained`. The weights of `frozen_models` are never sent. They only count among the `frozen_tensors`.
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
        self._frozen_models = frozen_models
        self.modules = [_compat.unwrap(wrapped) for wrapped in models]
        self._aliases: dict[torch.Tensor, list[str]] = {}
        self._views: dict[int, FlatView] = {}  # By the ids of their vectors.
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
        self._frozen_owners = {
            name: (module, attribute) for name, module, attribute in buffers.values() if _is_frozen(module, attribute)
        }
        buffers = {buffer: place for buffer, place in buffers.items() if place[0] not in self._frozen_owners}
        self._owners = {name: (module, attribute) for name, module, attribute in buffers.values()}
        known = [weight for weight in self._aliases if has_values(weight) and weight.numel() > 0]
        self.parameters = [weight for weight in known if weight.requires_grad or weight in trained]
        self.parameters.sort(key=tables.__contains__)
        self._frozen = [weight for weight in known if not weight.requires_grad and weight not in trained]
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
        self.names = [name for tensor, (name, _, _) in buffers.items() if tensor.is_floating_point()]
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
        return [buffer.data for buffer in _compat.buffers_at(self._vector_owners)]

    def save_buffers(self) -> Snapshot:
        """Returns a copy of `all_buffers`."""
        return Snapshot(_compat.buffers_at(self._owners.values()))

    def restore_buffers(self, saved: Snapshot) -> None:
        _compat.copy_all(list(self.all_buffers().values()), saved.values())

    def save_forward_state(self) -> Callable[[], None]:
        """Returns a function that undoes the changes of later forward passes."""
        buffers = self.save_buffers()
        weights = {weight: weight.detach().clone() for weight in self.written_in_forward}

        def restore() -> None:
            self.check_buffer_sizes()
            self.restore_buffers(buffers)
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
        return [parameter.grad for parameter in self.parameters]

    def tensors(self) -> list[torch.Tensor]:
        return [*self.buffers(), *self.parameters]

    def cached_view(self, vector: torch.Tensor) -> FlatView:
        """Returns a view of the vector's end, and keeps it while the vector lives."""
        if id(vector) not in self._views:
            self._views[id(vector)] = self.view(vector.data[-self.size :])
            weakref.finalize(vector, self._views.pop, id(vector))
        return self._views[id(vector)]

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
        self.added.update(
            parameter
            for parameter in (*self._frozen, *self._lazy)
            if parameter.requires_grad and not is_lazy(parameter)
        )
        groups = [group["params"] for optimizer in self._optimizers for group in optimizer.param_groups]
        if sum(map(len, groups)) != self._listed:
            self.added.update(
                parameter
                for parameter in parameters_of(*self._optimizers)
                if parameter.requires_grad and parameter not in self._aliases
            )
        return bool(self.added)

    def sample(self, tensors: int = _SAMPLED_TENSORS) -> list[torch.Tensor]:
        """Returns copies of a few fixed weights, without waiting for their device."""
        stride = max(1, len(self.parameters) // tensors)
        return [sample_of(parameter) for parameter in self.parameters[::-stride][:tensors]]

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

    def frozen_tensors(self) -> Iterator[tuple[list[str], torch.Tensor]]:
        """Yields each frozen parameter and buffer with its names.

        Offloading unties weights, so a comparison must go by name.
        """
        yield from (([name], buffer) for name, buffer in self._frozen_buffers().items())
        yield from ((self._aliases[parameter], parameter) for parameter in self._frozen)
        yield from self._offloaded()
        for number, model in enumerate(self._frozen_models, 1):
            yield from (([f"{name} of the frozen model {number}"], weight) for name, weight in _weights_of(model))

    def frozen_hash(self) -> str:
        """Returns a hash of the bits of the frozen tensors. It is empty if there are none."""
        facts: list[tuple[str, tuple[int, ...], list[int]]] = []
        for names, weight in self.frozen_tensors():
            sums = bit_sums(weight)
            facts += [(name, tuple(weight.shape), sums) for name in names]
        return hashlib.sha256(repr(sorted(facts)).encode()).hexdigest() if facts else ""

    def frozen_buffer_sums(self) -> dict[str, list[int]]:
        return {name: bit_sums(buffer) for name, buffer in self._frozen_buffers().items()}

    def _frozen_buffers(self) -> dict[str, torch.Tensor]:
        found = {name: getattr(module, attribute, None) for name, (module, attribute) in self._frozen_owners.items()}
        return {name: buffer for name, buffer in found.items() if buffer is not None and has_values(buffer)}

    def _offloaded(self) -> Iterator[tuple[list[str], torch.Tensor]]:
        """Loads one weight at a time. Another machine may hold the same weights on its GPU."""
        for number, model in enumerate(self.modules):
            prefix = f"{number}." if len(self.modules) > 1 else ""
            for name, parameter in model.named_parameters(remove_duplicate=False):
                values = _compat_huggingface.offloaded_weight(model, name) if parameter.is_meta else None
                if values is not None:
                    yield [prefix + _compat.plain_name(name)], values.to(parameter.dtype)
