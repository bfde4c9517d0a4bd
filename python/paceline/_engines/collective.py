"""All-reduces the gradients of synchronous steps through torch.distributed.

The coordinator still decides whether a sum counts.
"""

from __future__ import annotations

import bisect
import math
import zlib
from collections.abc import Callable, Iterator, Sequence

import torch

from paceline._base.backend import Rerouted, TensorViews
from paceline._engines.group import Communicator, Group
from paceline._engines.worker_exchange import WorkerExchange
from paceline._state.flat_view import FlatView, Tensors
from paceline._state.norms import Norm
from paceline._state.tensors import FlatModel

# Values in one all-reduce, of a large and of a small model. All workers cut alike, whenever their gradients are
# ready.
_MAX_SEGMENT, _MIN_SEGMENT = 1 << 21, 1 << 18


class TypedView:
    """Keeps each tensor in the vector of its type. In the other `parts` it has no room."""

    def __init__(self, parts: dict[torch.dtype, FlatView], types: Sequence[torch.dtype]) -> None:
        self._owners = [parts[dtype] for dtype in types]
        self.vector = parts[torch.float32].vector
        self.views = [owner.views[index] for index, owner in enumerate(self._owners)]

    def load(self, bucket: range, tensors: Tensors, scale: float = 1.0) -> None:
        for owner, members in self._by_owner(bucket, tensors):
            owner.load(bucket, members, scale)

    def store(self, bucket: range, tensors: Tensors, scale: float = 1.0) -> None:
        for owner, members in self._by_owner(bucket, tensors):
            owner.store(bucket, members, scale)

    def _by_owner(self, bucket: range, tensors: Tensors) -> Iterator[tuple[FlatView, Tensors]]:
        owners = self._owners[bucket.start : bucket.stop]
        for owner in dict.fromkeys(owners):
            yield owner, [tensor if own is owner else None for tensor, own in zip(tensors, owners)]


class CollectiveExchange:
    """An `Exchange` through a scratch copy on the group's device. Its vector lacks the gradients in 16 bits.

    The workers first add up their weights, and then send their shares of the mean. So no sum overflows in 16 bits, and
    no division follows the last all-reduce. Once a sum of the weights has repeated, they assume it and start at once.

    Invariant: the backend writes only to that copy, and nobody reads it without a commit. Any other outcome ends the
    group.
    """

    def __init__(self, engine: WorkerExchange, group: Group, model: FlatModel, is_scaled: bool) -> None:
        self.set_flags, self.reduced_flags = engine.set_flags, engine.reduced_flags
        self.count_overhead, group.has_outcome = engine.count_overhead, engine.has_outcome
        self._engine, self._group = engine, group
        group.types = group.types or model.gradient_types(is_scaled)
        self._has_same_types: Callable[[], bool] = lambda: model.gradient_types(is_scaled) == group.types
        self._checksum = zlib.crc32(repr(group.types).encode())
        header, types = len(model.names) + 1, [torch.float32] * model.buffer_count + group.types
        self._vectors: dict[torch.dtype, torch.Tensor] = {}
        self._segments: list[tuple[int, torch.Tensor, torch.Tensor]] = []
        parts = {
            dtype: self._add_part(model, header, types, dtype) for dtype in dict.fromkeys([torch.float32, *types])
        }
        self._segments.sort(key=lambda segment: segment[0])
        self.vector = self._vectors[torch.float32]
        self.flat: TensorViews = parts[torch.float32] if len(parts) == 1 else TypedView(parts, types)
        self._reset()

    def _add_part(self, model: FlatModel, header: int, types: list[torch.dtype], dtype: torch.dtype) -> FlatView:
        """Makes the vector of one type. A segment has the offset of its gradients, its values and its gradients."""
        shapes = [shape if own == dtype else torch.Size([0]) for shape, own in zip(model.shapes, types)]
        start = header if dtype == torch.float32 else 0
        vector = torch.empty(start + sum(shape.numel() for shape in shapes), dtype=dtype, device=self._group.device)
        self._vectors[dtype], part = vector, FlatView(shapes, vector[start:])
        first, size = start + part.offsets[model.buffer_count], min(_MAX_SEGMENT, max(_MIN_SEGMENT, model.size // 8))
        for end in range(len(vector), 0, -size):
            begin = max(0, end - size)
            offset = header + model.offsets[bisect.bisect_right(part.offsets, max(begin, first) - start) - 1]
            self._segments.append((offset, vector[begin:end], vector[max(begin, first) : end]))
        return part

    def ready(self, offset: int, weight: float) -> None:
        self._weight = weight
        while self._unsent and self._unsent[-1][0] >= offset:
            _, segment, gradients = self._unsent.pop()
            if weight:
                self._norms.append(Norm([gradients]))
            (self._queued if len(segment) == len(gradients) else self._head).append(segment)
            self._advance()
        if offset == 0:
            self._queued += self._head
            self._engine.offer(weight, math.hypot(*map(float, self._norms)))
        self._advance()

    def await_mean(self) -> float | None:
        try:
            total = self._engine.await_mean(self._advance)
        except Rerouted:
            self._group.close()
            raise
        if total is None:
            self._group.close()
            return None
        if total and self._total and not math.isclose(total, self._total):
            for vector in self._vectors.values():
                vector.mul_(self._total / total)
        self._group.totals = self._group.totals[-1], total
        self._reset()
        return total

    def _reset(self) -> None:
        self._unsent = list(self._segments)
        self._norms: list[Norm] = []
        self._queued: list[torch.Tensor] = []  # Segments that wait for the group to form, or for the total.
        self._head: list[torch.Tensor] = []  # Segments that wait for the header and the buffers.
        self._sums: torch.Tensor | None = None  # Of the workers' weights, of their checksums, and of ones.
        self._total: float | None = None  # Sum of the weights that the shares assume.

    def _advance(self) -> int:
        """Starts what is queued. Returns about how many sums this worker lacks, and 0 only if it has all."""
        group = self._group
        try:
            if self._start_calls():
                return 0
        except RuntimeError as error:
            group.fail(error)
        return max(1, len(group.calls))

    def _start_calls(self) -> bool:
        """Goes as far as it can without waiting. Returns True if all sums have arrived."""
        group, backend = self._group, self._group.backend
        if not backend:  # The group still forms, or has failed.
            return False
        if self._total is None:
            self._total = self._find_total(backend)
        while group.backend and self._total is not None and self._queued:
            values, share = self._queued.pop(0), self._weight / self._total if self._total else 0.0
            group.calls.append(backend.allreduce([values.mul_(share) if share else values.zero_()]))
        is_all_started = group.backend is not None and not self._queued
        return is_all_started and group.is_idle()

    def _find_total(self, backend: Communicator) -> float | None:
        """Returns None while the sum is on its way. In float16, a wrong assumption could cause an overflow."""
        group = self._group
        if self._sums is None:
            if not self._has_same_types():
                raise RuntimeError("the gradients have changed their types")
            if group.totals[-1] and math.isclose(*group.totals) and torch.float16 not in self._vectors:
                return group.totals[-1]
            own = torch.tensor([self._weight, self._checksum, 1], dtype=torch.float64, device="cpu")
            self._sums = own.to(self.vector.device, non_blocking=True)
            group.calls.append(backend.allreduce([self._sums]))
        if not group.is_idle():
            return None
        total, checksums, workers = self._sums.tolist()
        if checksums != workers * self._checksum:
            raise RuntimeError("the workers' gradients have different types")
        return float(total)
