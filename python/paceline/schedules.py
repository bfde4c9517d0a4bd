"""Learning-rate schedulers that follow the batches of all workers."""

from __future__ import annotations

import collections
import copyreg
import hashlib
import inspect
import math
import warnings
from typing import TYPE_CHECKING, Any

from paceline.worker import Worker, set_class

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Schedule", "follow_all_workers"]

_SCHEDULED = ("lr", "initial_lr", "min_lr", "max_lr", "swa_lr", "betas", "momentum", "base_momentum", "max_momentum")


class Schedule:
    """Tracks a scheduler's progress. A scheduler that is stepped after each batch follows the batches of all workers.

    One that is stepped after an epoch makes one step for each epoch, also for those that its worker has missed.
    """

    def __init__(self, scheduler: Any, worker: Worker) -> None:
        self._scheduler = scheduler
        self._kind = type(scheduler)
        self._worker = worker
        self._calls = 0
        self._seen = self._steps = self._passes = 0  # the worker's counts at the last call
        self._gaps: collections.Counter[int] = collections.Counter()  # batches between two calls
        self._ignored = 0  # steps after an epoch that are still to come
        self.done = 0  # steps, since the run began
        self._follows_batches = False  # as far as this worker knows
        self._first = self._fingerprint()
        self._last_options = self._options()  # as the last batch left them
        self._is_disturbed = False  # something else has moved the scheduler or the optimizer's options

    def position(self) -> int:
        """Returns how many steps the scheduler has made since it was created."""
        chained = getattr(self._scheduler, "_schedulers", [self._scheduler])
        return int(getattr(self._scheduler, "last_epoch", None) or getattr(chained[0], "last_epoch", 0))

    def step(self, *args: Any, **kwargs: Any) -> Any:
        worker = self._worker
        if worker.in_dummy_batch:
            return None
        batches = worker.batches + worker.is_pending
        gap, is_first = batches - self._seen, worker.passes != self._passes
        # Without a loop, a call after an epoch is the only one of its pass, or comes after several optimizer steps.
        may_be_only = is_first and not self._follows_batches and (worker.is_read_out or worker.steps_by_hand)
        ends_pass = may_be_only or worker.steps > self._steps + 1
        is_after_an_epoch = not worker.in_batch or (not worker.has_loop and ends_pass)
        self._seen, self._steps, self._passes = batches, worker.steps, worker.passes
        if is_after_an_epoch and self._ignored:
            self._ignored -= 1
            return None
        if is_after_an_epoch or args or kwargs:
            self._is_disturbed = True
            if not self._follows_batches:
                self.done += 1
                self._calls = int(may_be_only)  # it counts if another call follows in this pass
            return self._kind.step(self._scheduler, *args, **kwargs)
        self._is_disturbed |= self._last_options != self._options()
        self._follows_batches = True
        self._calls += 1
        # With gradients of several batches in a step, there are fewer calls than batches.
        # Without a loop or a trainer, the worker counts batches late at both ends of a pass.
        if worker.has_trainer or not (is_first or worker.is_read_out):
            self._gaps[gap] += 1
        target = worker.begun() * self._calls // (batches if self._gaps else worker.batches_read())
        # The end of an epoch may cut a step short, and a scheduler cannot go back.
        if self._gaps and 0 not in self._gaps:
            usual = max(self._gaps, key=lambda each: (self._gaps[each], each))
            target = max(self._calls, min(target, worker.begun() // usual))
        most = getattr(self._scheduler, "total_steps", None)  # more is an error
        while self.done < target and (most is None or self._scheduler.last_epoch < most):
            self._kind.step(self._scheduler)
            self.done += 1
        self._last_options = self._options()
        return None

    def skip(self, epochs: int) -> None:
        """Skips the epochs that the worker has missed. With a negative number the script is ahead of the run, and waits for it."""
        if self._follows_batches:
            return
        self._ignored = max(0, -epochs)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Detected call")  # before optimizer.step(): other workers called that
            for _ in range(epochs):
                self._kind.step(self._scheduler)
        self.done += max(0, epochs)

    def snapshot(self) -> dict[str, Any] | None:
        """Returns the scheduler's state as JSON, so that a late worker need not repeat all steps of the run.

        None if the state depends on more than the number of batches, or JSON cannot hold it.
        """
        if not self._first or not self._follows_batches or self._is_disturbed or self._last_options != self._options():
            return None
        values = self._values()
        return values and {"first": self._first, "values": values}

    def restore(self, snapshot: dict[str, Any] | None) -> None:
        """Goes on from another worker's snapshot, if both schedulers began with the same `state_dict()` and options.

        Raises ValueError, and changes nothing, if a value in the snapshot has the wrong type.
        """
        if not snapshot or self._worker.has_begun or snapshot["first"] != self._fingerprint():
            return
        values, own = snapshot["values"], self._values() or {}
        if values.keys() != own.keys():
            return
        for path, value in values.items():
            is_number = all(isinstance(each, (int, float)) for each in (value, own[path])) and math.isfinite(value)
            if not is_number and value != own[path]:  # Steps change only the numbers.
                raise ValueError(f"{path} is {value!r:.40}, and this scheduler has {own[path]!r}")
        state, groups = _map_leaves(self._state(), values.get)
        self._scheduler.load_state_dict(state)
        for group, options in zip(self._scheduler.optimizer.param_groups, groups):
            group.update(options)
        self._last_options = self._options()
        self._follows_batches = True

    def _options(self) -> list[dict[str, Any]]:
        """Most schedulers compute the next learning rate from the optimizer's last one, and some move its momentum."""
        groups = getattr(getattr(self._scheduler, "optimizer", None), "param_groups", [])
        return [{key: group[key] for key in _SCHEDULED if key in group} for group in groups]

    def _state(self) -> tuple[Any, list[dict[str, Any]]]:
        return self._scheduler.state_dict(), self._options()

    def _values(self) -> dict[str, Any] | None:
        """Returns the state by path, without functions. It returns None if it may be incomplete, or holds tensors or other objects."""
        if not _is_of_pytorch(self._kind, self._scheduler):
            return None
        leaves: dict[str, Any] = {}
        try:
            _map_leaves(self._state(), leaves.setdefault)
        except AttributeError:  # LambdaLR cannot save a built-in function
            return None
        values = {path: each for path, each in leaves.items() if not inspect.isroutine(each)}
        is_plain = all(each is None or isinstance(each, (int, float, str)) for each in values.values())
        return values if is_plain else None

    def _fingerprint(self) -> str | None:
        values = self._values()
        return values and hashlib.sha256(repr((self._kind.__name__, sorted(values.items()))).encode()).hexdigest()


def _is_of_pytorch(kind: type, scheduler: Any) -> bool:
    """Other schedulers may keep state outside `state_dict()`, or count `last_epoch` in their own way."""
    inner = getattr(scheduler, "_schedulers", [])
    return kind.__module__.startswith("torch.optim.") and all(_is_of_pytorch(type(each), each) for each in inner)


def _map_leaves(tree: Any, function: Callable[[str, Any], Any], path: str = "") -> Any:
    """Copies nested dicts, lists and tuples, with `function(path, leaf)` in place of each leaf."""
    if type(tree) in (dict, collections.Counter):
        return type(tree)({key: _map_leaves(each, function, f"{path}/{key}") for key, each in tree.items()})
    if type(tree) in (list, tuple):
        return type(tree)(_map_leaves(each, function, f"{path}/{index}") for index, each in enumerate(tree))
    return function(path, tree)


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
