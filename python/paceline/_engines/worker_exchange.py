"""Averages gradients over Paceline's own links, through the C++ worker's `GradientStepper`."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import torch

from paceline._base import saving
from paceline._base.backend import Rerouted
from paceline._state.flat_view import FlatView
from paceline._state.tensors import FlatModel
from paceline._worker import TensorList, LockstepWorker, Outcome

_WAIT_SECONDS = 0.1  # Python looks for signals between two waits.
# Pause for each open all-reduce. The worker polls, because it cannot block on NCCL or Gloo and on the run at once.
_POLL_SECONDS = 0.0003


class _LendingView(FlatView):
    """Lends the gradients that kernels can read to the worker, so they bypass the vector. See its class `Gradient`."""

    def __init__(self, worker: LockstepWorker, model: FlatModel, vector: torch.Tensor) -> None:
        super().__init__(model.shapes, vector[-model.size :])
        self._worker = worker
        self.lent: list[TensorList] = []  # The worker has pointers to these.

    def _gather(self, tensors: TensorList, factor: float) -> None:
        self.lent.append(tensors)
        self._worker.lend(tensors, factor)

    def _scatter(self, tensors: TensorList, factor: float) -> None:
        self._worker.read_mean(tensors, factor)


class WorkerExchange:
    """The `RunExchange` of one phase. A `CollectiveExchange` reaches the coordinator through it too."""

    def __init__(self, worker: LockstepWorker, model: FlatModel) -> None:
        self._worker, self.vector = worker, worker.vector()
        self.flat = _LendingView(worker, model, self.vector)
        self.set_flags, self.reduced_flags, self.ready = worker.set_flags, worker.reduced_flags, worker.ready
        self.count_overhead, self.withdraw_mean = worker.count_overhead, worker.withdraw_mean
        self.offer, self.has_outcome = worker.offer, worker.has_outcome

    def arrivals(self) -> Iterator[int]:
        is_over, offset = False, len(self.vector)
        while not is_over:
            is_over, offset = self._worker.await_arrival(offset, _WAIT_SECONDS)
            yield offset
            saving.publish_wait()

    def await_mean(self, count_open: Callable[[], int] | None = None) -> float | None:
        """With a collective, it also polls `count_open` until no all-reduce is open."""
        open_calls = 1 if count_open else 0
        while True:
            timeout = min(open_calls * _POLL_SECONDS, _WAIT_SECONDS) if open_calls else _WAIT_SECONDS
            outcome, weight = self._worker.await_mean(timeout)
            if outcome is not Outcome.WAIT:
                break
            if count_open and open_calls and (open_calls := count_open()) == 0:
                self._worker.gathered()
            saving.publish_wait()
        self.flat.lent.clear()
        if outcome is Outcome.RESEND:
            raise Rerouted
        return weight if outcome is Outcome.MEAN else None
