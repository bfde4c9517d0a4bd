"""All-reduces the gradients of synchronous steps through torch.distributed.

The coordinator still decides whether a sum counts.
"""

from __future__ import annotations

import bisect
import math
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

import torch

from paceline._base.backend import Exchange, Rerouted
from paceline._engines.group import Group
from paceline._state.bulk import positions_by
from paceline._state.norms import Norm
from paceline._state.tensors import FlatModel, FlatView

# Values in one all-reduce, of a large and of a small model. All workers cut alike, whenever their gradients are
# ready.
_MAX_SEGMENT, _MIN_SEGMENT = 1 << 21, 1 << 18


class Engine(Exchange, Protocol):
    """The calls of `GradientStepper` in paceline/lockstep/worker/gradient_stepper.h."""

    def has_outcome(self) -> bool:
        """Says whether `await_mean` would return at once."""

    def offer(self, weight: float, norm: float) -> None: ...

    def await_sum(self, count_open: Callable[[], int]) -> float | None: ...


class TypedView(FlatView):
    """Its own vector has only the buffers. The gradients lie in `parts`, one for each of their types."""

    def __init__(self, model: FlatModel, buffers: torch.Tensor, types: Sequence[torch.dtype]) -> None:
        own = FlatView(model.shapes[: model.buffer_count], buffers)
        self.parts: dict[torch.dtype, FlatView] = {}
        for dtype in dict.fromkeys(types):
            is_member = [False] * model.buffer_count + [other == dtype for other in types]
            shapes = [shape if belongs else torch.Size([0]) for shape, belongs in zip(model.shapes, is_member)]
            self.parts[dtype] = FlatView(
                shapes, buffers.new_empty(sum(shape.numel() for shape in shapes), dtype=dtype)
            )
        self._owners = [own] * model.buffer_count + [self.parts[dtype] for dtype in types]
        self.vector, self.offsets = buffers, model.offsets
        self.views = [owner.views[index] for index, owner in enumerate(self._owners)]
        self._shares: dict[tuple[int, ...], list[tuple[FlatView, list[int], list[int]]]] = {}

    def load(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        for owner, indices, positions in self._by_owner(tuple(bucket)):
            owner.load(indices, [tensors[position] for position in positions], scale)

    def store(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        for owner, indices, positions in self._by_owner(tuple(bucket)):
            owner.store(indices, [tensors[position] for position in positions], scale)

    def _by_owner(self, bucket: tuple[int, ...]) -> list[tuple[FlatView, list[int], list[int]]]:
        """Returns each vector that has tensors of the bucket, with their indices in the model and their positions in
        the bucket.
        """
        if bucket not in self._shares:
            groups = positions_by(self._owners[index] for index in bucket)
            self._shares[bucket] = [
                (self._owners[bucket[group[0]]], [bucket[position] for position in group], group) for group in groups
            ]
        return self._shares[bucket]


class CollectiveExchange:
    """An `Exchange` through a scratch copy on the group's device.

    Its vector ends after the buffers, and `flat` takes the gradients.

    The workers first add up their weights, and then send their shares of the mean. So no sum overflows in 16 bits, and
    no division follows the last all-reduce.

    Invariant: the backend writes only to that copy, and nobody reads it without a commit. Any other outcome ends the
    group.
    """

    def __init__(self, engine: Engine, group: Group, model: FlatModel, device: torch.device, is_scaled: bool) -> None:
        self._header, self._types = len(model.names) + 1, model.gradient_types(is_scaled)
        self.vector = torch.empty(self._header + model.offsets[model.buffer_count], dtype=torch.float32, device=device)
        self.flat = TypedView(model, self.vector[self._header :], self._types)
        self.set_flags, self.reduced_flags = engine.set_flags, engine.reduced_flags
        self.count_overhead = engine.count_overhead
        self._engine, self._group = engine, group
        group.has_outcome = engine.has_outcome
        self._has_same_types: Callable[[], bool] = lambda: model.gradient_types(is_scaled) == self._types
        self._checksum = zlib.crc32(repr(self._types).encode())
        self._segments = sorted(self._cut(model), key=lambda segment: segment[0])
        self._reset()

    def ready(self, offset: int, weight: float) -> None:
        self._weight = weight
        while self._unsent and self._unsent[-1][0] >= offset:
            _, segment = self._unsent.pop()
            if weight:
                self._norms.append(Norm([segment]))
            self._queued.append(segment)
            self._advance()
        if offset == 0:
            # A mask may hold the lowest float32, whose sum would overflow in that type.
            self._head = self.vector.double()
            self._queued.append(self._head)
            self._engine.offer(weight, math.hypot(*map(float, self._norms)))
        self._advance()

    def await_mean(self) -> float | None:
        try:
            total = self._engine.await_sum(self._advance)
        except Rerouted:
            self._group.close()
            raise
        if total is None:
            self._group.close()
        else:
            self.vector.copy_(self._head)
            self._reset()
        return total

    def _cut(self, model: FlatModel) -> Iterator[tuple[int, torch.Tensor]]:
        """Yields each segment, after the offset at which it is ready."""
        size = min(_MAX_SEGMENT, max(_MIN_SEGMENT, model.size // 8))
        for part in self.flat.parts.values():
            for end in range(len(part.vector), 0, -size):
                begin = max(0, end - size)
                yield (
                    self._header + model.offsets[bisect.bisect_right(part.offsets, begin) - 1],
                    part.vector[begin:end],
                )

    def _reset(self) -> None:
        self._unsent = list(self._segments)
        self._norms: list[Norm] = []
        self._queued: list[torch.Tensor] = []  # Segments that wait for the group to form, or for the share.
        self._totals: torch.Tensor | None = None
        self._share: float | None = None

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
        if self._totals is None:
            own = torch.tensor([self._weight, self._checksum, 1], dtype=torch.float64, device="cpu")
            self._totals = own.to(self.vector.device, non_blocking=True)
            group.calls.append(backend.allreduce([self._totals]))
        if self._share is None and group.is_idle():
            self._share = self._own_share(self._totals)
        while group.backend and self._share is not None and self._queued:
            values = self._queued.pop(0)
            weighted = values.mul_(self._share) if self._share else values.zero_()
            group.calls.append(backend.allreduce([weighted]))
        is_all_started = group.backend is not None and not self._queued
        return is_all_started and group.is_idle()

    def _own_share(self, totals: torch.Tensor) -> float:
        """Returns this worker's share of the mean, from the sums of all workers' weights and checksums."""
        total_weight, checksums, workers = totals.tolist()
        if checksums != workers * self._checksum or not self._has_same_types():
            raise RuntimeError("the workers' gradients have different types")
        return float(self._weight / total_weight) if total_weight else 0.0
