"""All-reduces the gradients of exact steps through torch.distributed. The coordinator still decides whether a sum counts."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Protocol

import torch

from paceline._base.backend import Exchange, Rerouted
from paceline._run.group import Group
from paceline._state.tensors import FlatModel

_SEGMENT = 1 << 21  # Floats in one all-reduce. All workers cut alike, whenever their gradients are ready.


class Engine(Exchange, Protocol):
    """The calls of `OpenStep` in paceline/core/lockstep/worker/stepper.h."""

    def offer(self, weight: float, norm: float) -> None: ...

    def await_sum(self, count_open: Callable[[], int]) -> float | None: ...


class CollectiveExchange:
    """An `Exchange` whose vector is a scratch copy on the group's device. The gradient in it must be multiplied by the weight already.

    Invariant: the backend writes only to that copy, and nobody reads it without a commit. Any other outcome ends the group.
    """

    def __init__(self, engine: Engine, group: Group, model: FlatModel, device: torch.device) -> None:
        self.vector = torch.empty(len(engine.vector), dtype=torch.float32, device=device)
        self.vote, self.tally, self.has_outcome, self.count_overhead = engine.vote, engine.tally, engine.has_outcome, engine.count_overhead
        self.refuse_sketches = engine.refuse_sketches
        self._engine, self._group = engine, group
        group.has_outcome = engine.has_outcome
        self._trained = len(self.vector) - model.size + model.offsets[model.buffer_count]  # Offset of the first gradient.
        self._end = len(self.vector)  # Offset from which the vector is on its way.
        self._squares = 0.0
        self._queued: list[torch.Tensor] = []  # Segments that wait for the group to form.

    def ready(self, offset: int, weight: float) -> None:
        while self._end > self._trained and (begin := max(self._trained, self._end - _SEGMENT)) >= offset:
            segment, self._end = self.vector[begin : self._end], begin
            if weight:
                squares = segment.dot(segment).item()
                self._squares += (segment.double().square().sum().item() if math.isinf(squares) else squares) / weight**2
            self._reduce(segment, weight)
        if offset == 0:
            self._head = self.vector[: self._trained].double() * weight  # A mask's lowest float must survive the weight.
            self._reduce(self._head, weight)
            self._engine.offer(weight, math.sqrt(self._squares))
            self._end, self._squares = len(self.vector), 0.0

    def await_mean(self) -> float | None:
        try:
            total = self._engine.await_sum(self._advance)
        except Rerouted:
            self._group.close()
            raise
        if total is None:
            self._group.close()
        elif total > 0:
            self.vector[: self._trained] = self._head / total
            if abs(total - 1) > 1e-9:  # The shares of a batch add up to 1.
                self.vector[self._trained :] /= total
        return total

    def _reduce(self, values: torch.Tensor, weight: float) -> None:
        self._queued.append(values if weight else values.zero_())
        self._advance()

    def _advance(self) -> int:
        """Starts what is queued. Returns about how many sums this worker lacks, and 0 only if it has all."""
        group = self._group
        try:
            while group.backend and self._queued:
                group.calls.append(group.backend.allreduce([self._queued.pop(0)]))
            if group.backend and not self._queued and group.is_idle():
                return 0
        except RuntimeError as error:
            group.fail(error)
        return max(1, len(group.calls))
