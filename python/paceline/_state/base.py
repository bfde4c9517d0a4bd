"""The base of merges: the float32 weights that all workers share. paceline/lockstep/worker/merger.h says what happens
to it.
"""

from __future__ import annotations

import bisect
import collections
import contextlib
import dataclasses
import itertools
import math
import mmap
from collections.abc import Callable, Iterator, Sequence

import torch
from torch import Tensor

from paceline import _compat
from paceline._base import transfers
from paceline._state import sparse, state
from paceline._state.chunks import Chunk, chunks_of
from paceline._state.tensors import FlatModel
from paceline.errors import Corruption, InvalidArgument

# The weights that compete for a byte lie in one segment. With a prime number of tiles, they are in no common column of
# a tensor.
_SEGMENT = 509 * sparse.LANES * sparse.MAX_DEPTH
# Shares of a device's free memory that the base may take. Before a merge, the optimizer and a whole batch may still
# need theirs.
_IDLE_SHARE, _MERGING_SHARE = 1 / 16, 1 / 2
_SCRATCH = 10  # Most copies of a segment that a merge makes.
_HOST = torch.device("cpu")


@dataclasses.dataclass(frozen=True)
class MergeTask:
    """The messages of one pass over the weights. Both streams go from segment to segment, with tensors on the host."""

    depth: int
    terms: Sequence[tuple[int, float, float]]  # The groups of each message, and the factors of its `sparse.Term`.
    groups: int | None  # Of the next message, if the pass makes one.
    read: Callable[[int, Tensor], object]  # Fills the tensor from the term with this index.
    write: Callable[[Tensor], object]


class Base:
    """Keeps each segment on the device of its weights if there is room, and otherwise on the host.

    Buffers have their own segments.
    """

    def __init__(self, model: FlatModel) -> None:
        self._model = model
        self._trained = model.offsets[model.buffer_count]
        self._bounds = [*range(0, self._trained, _SEGMENT), *range(self._trained, model.size, _SEGMENT), model.size]
        self._segments: list[Tensor] = []
        self._share = _IDLE_SHARE
        self._is_torn = False  # Whether a merge has stopped halfway. Repeating it would add some changes twice.
        self.norm = 0.0  # Of the trained weights, when they were adopted.

    def drop(self) -> None:
        self._segments = []

    def rest(self) -> None:
        """Call it when the worker stops merging for a while, for example because it trains alone."""
        self._place(_IDLE_SHARE)

    def adopt(self, take: Callable[[int], Tensor] | None = None) -> None:
        """Copies the model, or else float32 values from the host. `take(count)` returns the next ones."""

        def job() -> None:
            if not self._segments:
                self._share = _IDLE_SHARE
                spans = zip(itertools.pairwise(self._bounds), self._devices())
                self._segments = [_new_segment(end - begin, device) for (begin, end), device in spans]
            for chunk, values in self._pairs():
                if not take and values.device == chunk.device == _HOST:
                    _compat.copy_all(chunk.split(values), chunk.pieces)
                else:
                    values.copy_(_moved(take(len(values)) if take else chunk.pack(), values.device))
                values.add_(0.0)  # The sum has no -0.0, which only one form of the codec would keep.
            trained = self._segments[self._bounds.index(self._trained) :]
            self.norm = math.sqrt(sum(float(segment.dot(segment).nan_to_num(0, 0)) for segment in trained))

        self._run(job)

    def load(self) -> None:
        """Copies the base to the model."""

        def job() -> None:
            for chunk, values in self._pairs():
                chunk.unpack(_moved(values, chunk.device))

        self._run(job)

    def values(self) -> Iterator[Tensor]:
        """Yields the segments on the host."""
        return (segment.cpu() for segment in self._segments)

    def hash(self) -> int:
        """Returns 64 bits that are not all 0.

        Checksums are three times as fast as SHA-256, and no peer chooses these weights.
        """
        return state.checksum([state.checksum(values) for values in self.values()])

    def equals_model(self) -> bool:
        return bool(self._segments) and all(chunk.pack().to(values).equal(values) for chunk, values in self._pairs())

    def merge(self, task: MergeTask, moves_weights: bool = True) -> None:
        def job() -> None:
            for begin, base, chunks in zip(self._bounds, self._segments, self._chunks()):
                is_trained, terms = begin >= self._trained, []
                for index, (groups, *factors) in enumerate(task.terms):
                    message = sparse.empty(len(base), task.depth, groups if is_trained else 0)
                    task.read(index, message)
                    terms.append(sparse.Term(_moved(message, base.device), *factors))
                wanted = task.groups if is_trained or task.groups is None else 0
                is_sparse = wanted != 0 and not any(term.message.is_floating_point() for term in terms)
                form = _merge_on_host if base.is_cpu and is_sparse else _merge_tensors
                if (out := form(chunks if moves_weights else [], base, terms, task.depth, wanted)) is not None:
                    task.write(_moved(out, _HOST))

        if self._is_torn:
            raise Corruption("the script has gone on after an error in a merge", "let that error end the script")
        if task.groups is not None:
            self._place(_MERGING_SHARE)
        self._is_torn = True
        self._run(job)
        self._is_torn = False

    def _run(self, job: Callable[[], object]) -> None:
        with torch.inference_mode(False):
            self._model.copier.run(job, [*self._model.tensors(), *self._segments])

    def _place(self, share: float) -> None:
        def job() -> None:
            for index, device in enumerate(self._devices()):
                self._segments[index] = self._segments[index].to(device)

        if self._segments and share != self._share:
            self._share = share
            self._run(job)

    def _devices(self) -> list[torch.device]:
        devices = []
        floats: collections.Counter[torch.device] = collections.Counter()
        for chunks in self._chunks():
            devices.append(chunks[0].device if len({chunk.device for chunk in chunks}) == 1 else _HOST)
            floats[devices[-1]] += chunks[-1].stop
        needs = {device: 4 * (count + _SCRATCH * min(count, _SEGMENT)) for device, count in floats.items()}
        fitting = {device for device, need in needs.items() if need <= self._share * transfers.free_bytes(device)}
        return [device if device in fitting else _HOST for device in devices]

    def _chunks(self) -> Iterator[list[Chunk]]:
        """Yields the chunks of each segment. Their spans count from its start."""
        tensors, offsets = self._model.tensors(), self._model.offsets
        for name, tensor, begin, end in zip(self._model.names, tensors, offsets, offsets[1:]):
            if tensor.numel() != end - begin:
                raise InvalidArgument(
                    f"the size of '{name}' has changed during the training", "resize it before the training"
                )
        owners: dict[object, int] = {}
        # Of two parameters on the same memory, only the first may write to it.
        for index, tensor in enumerate(tensors):
            memory = tensor.device, tensor.data_ptr(), tensor.numel()
            if tensor.data_ptr() and owners.setdefault(memory, index) != index:
                tensors[index] = tensor.detach().clone()
        for begin, end in itertools.pairwise(self._bounds):
            views: list[Tensor] = []
            for index in range(bisect.bisect_right(offsets, begin) - 1, bisect.bisect_left(offsets, end)):
                views += _views(tensors[index].detach(), begin - offsets[index], end - offsets[index])
            yield chunks_of(views, [0, *itertools.accumulate(view.numel() for view in views)])

    def _pairs(self) -> Iterator[tuple[Chunk, Tensor]]:
        return (
            (chunk, segment[chunk.span]) for segment, chunks in zip(self._segments, self._chunks()) for chunk in chunks
        )


def _new_segment(size: int, device: torch.device) -> Tensor:
    """On the host, huge pages save most of the time of the first write."""
    if device != _HOST:
        return torch.empty(size, dtype=torch.float32, device=device)
    memory = mmap.mmap(-1, 4 * size, mmap.MAP_PRIVATE)
    with contextlib.suppress(OSError, AttributeError):  # The kernel or this build of Python has none.
        memory.madvise(mmap.MADV_DONTFORK)  # After a DataLoader's fork, each write would copy a page.
        memory.madvise(mmap.MADV_HUGEPAGE)
    return torch.frombuffer(memory, dtype=torch.float32)


def _views(tensor: Tensor, begin: int, end: int) -> list[Tensor]:
    """Returns the elements from `begin` to `end` in their logical order, whatever the tensor's strides."""
    begin, end = max(begin, 0), min(end, tensor.numel())
    if end - begin == tensor.numel():
        return [tensor]
    if tensor.is_contiguous() or tensor.ndim == 1:
        return [tensor.view(-1)[begin:end]]
    size = tensor[0].numel()
    first, last = begin // size, (end - 1) // size
    head, tail = (_views(tensor[row], begin - row * size, end - row * size) for row in (first, last))
    return head if first == last else [*head, tensor[first + 1 : last], *tail]


def _moved(tensor: Tensor, device: torch.device) -> Tensor:
    if tensor.is_cpu == (device == _HOST):
        return tensor.to(device)
    return transfers.upload(tensor, device, tensor.dtype) if tensor.is_cpu else transfers.Download(tensor).result()


def _merge_on_host(
    chunks: list[Chunk], base: Tensor, terms: list[sparse.Term], depth: int, groups: int | None
) -> Tensor | None:
    runs, copies = [], []
    for chunk in chunks:
        pieces = chunk.pieces
        is_plain = all(type(piece) is Tensor and piece.is_contiguous() for piece in pieces)
        if chunk.device != _HOST or chunk.dtype != torch.float32 or not is_plain:
            pieces = [_moved(chunk.pack(), _HOST).float()]
            copies.append((chunk, pieces[0]))
        runs += [(piece, chunk.dtype) for piece in pieces]
    out = sparse.merge_on_host(runs, base, terms, depth, groups)
    for chunk, copy in copies if terms else ():
        chunk.unpack(_moved(copy.to(chunk.dtype), chunk.device))
    return out


def _merge_tensors(
    chunks: list[Chunk], base: Tensor, terms: list[sparse.Term], depth: int, groups: int | None
) -> Tensor | None:
    def rounded(values: Tensor) -> Tensor:
        return torch.cat([values[chunk.span].to(chunk.dtype).float() for chunk in chunks])

    if not chunks:
        for term in terms:
            sparse.add(term, depth, base, None)
        return None
    weights, shared = torch.cat([_moved(chunk.pack(), base.device).float() for chunk in chunks]), rounded(base)
    if terms:
        for term in terms:
            sparse.add(term, depth, base, weights)
        before, shared = shared, rounded(base)
        weights = rounded(weights.add_(sparse.difference(shared, before)))
        for chunk in chunks:
            chunk.unpack(_moved(weights[chunk.span], chunk.device))
    if groups is None:
        return None
    change = sparse.difference(weights, shared)
    return sparse.encode(change, depth, groups) if groups else change
