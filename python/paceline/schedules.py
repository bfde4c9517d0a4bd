"""Learning-rate schedulers that follow the batches of all workers."""

from __future__ import annotations

import collections
import copyreg
import warnings
from typing import Any

from paceline.worker import Worker, set_class

__all__ = ["Schedule", "follow_all_workers"]


class Schedule:
    """How far a scheduler is. One that is stepped after each batch follows the batches of all workers.

    One that is stepped after an epoch stays as it is: each worker passes through every epoch.
    """

    def __init__(self, scheduler: Any, worker: Worker) -> None:
        self._scheduler = scheduler
        self._kind = type(scheduler)
        self._worker = worker
        self._calls = self._seen = 0
        self._gaps: collections.Counter[int] = collections.Counter()  # batches between two calls
        self._ignored = 0  # steps after an epoch that are still to come
        self.done = 0  # steps, since the run began

    def position(self) -> int:
        """Steps that it has made in its life."""
        chained = getattr(self._scheduler, "_schedulers", [self._scheduler])
        return int(getattr(self._scheduler, "last_epoch", None) or getattr(chained[0], "last_epoch", 0))

    def step(self, *args: Any, **kwargs: Any) -> Any:
        worker = self._worker
        if worker.shows:
            return None
        gap = worker.batches - self._seen
        is_after_an_epoch = not worker.in_batch or (not worker.has_loop and gap > 1)
        self._seen = worker.batches
        if is_after_an_epoch and self._ignored:
            self._ignored -= 1
            return None
        if is_after_an_epoch or args or kwargs:
            return self._kind.step(self._scheduler, *args, **kwargs)
        self._calls += 1
        # With gradients of several batches in a step, there are fewer calls than batches.
        target = worker.begun() * self._calls // worker.batches
        self._gaps[gap] += 1
        if 0 not in self._gaps:  # the end of an epoch may cut a step short, and a scheduler cannot go back
            usual = max(self._gaps, key=lambda each: (self._gaps[each], each))
            target = max(self._calls, min(target, worker.begun() // usual))
        most = getattr(self._scheduler, "total_steps", None)  # more is an error
        while self.done < target and (most is None or self._scheduler.last_epoch < most):
            self._kind.step(self._scheduler)
            self.done += 1
        return None

    def skip(self, epochs: int) -> None:
        """Those that the worker has missed. Below 0: the script is ahead of the run, and waits for it."""
        self._ignored = max(0, -epochs)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Detected call")  # before optimizer.step(): other workers called that
            for _ in range(epochs):
                self._kind.step(self._scheduler)
        self.done += max(0, epochs)


def follow_all_workers(scheduler: Any, worker: Worker) -> None:
    """Makes the worker's steps move a scheduler. It stays the same object."""
    from torch.optim.lr_scheduler import ReduceLROnPlateau

    if isinstance(scheduler, ReduceLROnPlateau):
        return
    kind = type(scheduler)
    schedule = Schedule(scheduler, worker)
    worker.schedules.append(schedule)

    def step(_: Any, *args: Any, **kwargs: Any) -> Any:
        return schedule.step(*args, **kwargs)

    def reduce(self: Any, protocol: Any) -> Any:  # it is pickled as what it was
        return copyreg._reconstructor, (kind, object, None), *kind.__reduce_ex__(self, protocol)[2:]  # type: ignore[attr-defined]

    # Not an attribute of the object: that would be saved with its state.
    set_class(scheduler, type(kind.__name__, (kind,), {"step": step, "__reduce_ex__": reduce}))
