"""Keeps a learning-rate scheduler at the run's step, whichever steps this worker makes."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from typing import Any, Protocol, cast

from torch.optim.lr_scheduler import ReduceLROnPlateau

from paceline import _compat, _patches
from paceline._state.state import fill_in


class Scheduler(Protocol):
    """A scheduler of PyTorch or of another package."""

    step: Callable[..., object]

    @property
    def optimizer(self) -> object:
        """An optimizer, or a wrapper of one."""


class _Stateful(Protocol):
    """The methods that most schedulers have, but not all."""

    def state_dict(self) -> dict[str, object]: ...

    def load_state_dict(self, values: dict[str, object], /) -> object: ...


class Schedule:
    """Wraps the `step` of a scheduler, which stays the same object.

    `is_suppressed` says when the script's call must do nothing, and `is_in_step` whether the script is inside its
    loop over batches. `before_step` gets the arguments before each call of the script.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        is_suppressed: Callable[[], bool],
        is_in_step: Callable[[], bool],
        before_step: Callable[[list[object]], None] = lambda _: None,
    ) -> None:
        self.scheduler = scheduler
        self._step = type(scheduler).step
        self._is_suppressed, self._is_in_step, self._before_step = is_suppressed, is_in_step, before_step
        self._calls = 0
        self._updates = 0  # This worker's optimizer steps since the last call.
        self._missed = 0  # Steps of other workers that the scheduler has not made.
        self._interval = ""  # One of "step", "epoch" and "other", once the script has shown it.
        self._has_skipped = False  # Whether other workers have ever made a step without this one.
        self._follows_dummy = False
        self._is_checked = False
        # Whether the state comes from a worker that has given it the metric of the present step already.
        self._has_metric = False
        self._in_step = 0  # Calls that the open step has made or used up.
        # Calls of a step that has aborted after them. They stand in for the first calls of its repeat.
        self._ahead = 0
        self.is_repeatable = not isinstance(scheduler, ReduceLROnPlateau)  # Whether its step takes no arguments.
        self.release = _patches.OPTIMIZER.override(
            scheduler, "step", lambda _, *args, **kwargs: self._on_step(*args, **kwargs)
        )

    def expect(self, interval: str) -> None:
        """A framework will call the scheduler after each "step" or "epoch".

        So it can catch up before its first call.
        """
        self._interval = interval

    @property
    def may_lag(self) -> bool:
        """Whether the learning rate is unknown, because this worker has joined late and has got no replica."""
        return self._missed > 0 and self.is_unobserved

    @property
    def is_unobserved(self) -> bool:
        """Whether the script has had no chance yet to show when it calls the scheduler."""
        return not (self._interval or self._updates or self._is_checked)

    @property
    def is_from_pytorch(self) -> bool:
        schedulers = (self.scheduler, *_compat.inner_schedulers(self.scheduler))
        return all(type(scheduler).__module__.startswith("torch.optim.") for scheduler in schedulers)

    @property
    def follows_steps(self) -> bool:
        return self._interval == "step" and self.is_repeatable

    def begin_check(self) -> None:
        """A dummy window shows now whether the script calls the scheduler in each step."""
        self._is_checked = True

    def note_update(self, counts: bool) -> None:
        """The script has called its optimizer.

        If that step does not count, neither does the scheduler's step that belongs to it.
        """
        if counts:
            self._updates += 1
            self._has_metric = False
        self._follows_dummy = not counts and not self._updates

    def begin_iteration(self) -> None:
        """The loop's body begins, so the next call belongs to no earlier update."""
        self._follows_dummy = False

    def end_step(self, is_aborted: bool) -> None:
        self._ahead = self._ahead + self._in_step if is_aborted else 0
        self._in_step = 0

    def skip_steps(self, count: int) -> None:
        """Other workers have made these steps.

        If it is not clear yet that the scheduler follows steps, its next call catches up.
        """
        self._missed += count
        if count:
            self._has_metric, self._has_skipped = False, True
        if self._interval == "step" and not self._updates:
            self._repeat(self._missed)
            self._missed = 0

    def skip_epochs(self, count: int) -> None:
        """The script's loop leaves out the end of these epochs."""
        if self._interval in ("", "epoch"):
            self._repeat(count)
            self._missed -= max(0, count)  # The scheduler may turn out to follow steps.

    def complete_step(self) -> None:
        """Makes the call that the source of a snapshot was about to make."""
        if self._interval in ("", "step"):
            count, self._updates = self._updates, 0
            self.skip_steps(count)

    @property
    def steps(self) -> int:
        """Steps that the scheduler has made.

        Its own count includes those before a checkpoint that the script has loaded.
        """
        return int(getattr(self.scheduler, "last_epoch", self._calls))

    def replay(self, steps: int) -> None:
        """The scheduler has its first state again. This brings it back to `steps`."""
        calls, self._calls = self._calls, 0
        self._repeat(steps - self.steps)
        self._calls = calls

    def state_dict(self) -> dict[str, object]:
        counts = [self._calls, self._updates, self._missed, self._ahead]
        own = self._own_state()  # Without one, only the scheduler's fingerprint is sent.
        return {
            "counts": counts,
            "interval": self._interval,
            "is_repeatable": self.is_repeatable,
            "state": self.scheduler if own is None else own,
        }

    def load_state_dict(self, received: dict[str, Any]) -> None:
        """Goes on from another worker's scheduler.

        Load the optimizer afterwards, because this may change its learning rate.
        """
        calls, self._updates, self._missed, self._ahead = map(int, received["counts"])
        if not received["is_repeatable"]:
            self.is_repeatable = False
        own, name = self._own_state(), type(self.scheduler).__name__
        # Other packages' schedulers may keep state outside `state_dict()`.
        if own is None or not self.is_from_pytorch:
            self._repeat(calls - self._calls)
        if own is not None:
            if received["state"].keys() - own.keys() - {key for key in received["state"] if key.startswith("_")}:
                raise ValueError(f"the run has another scheduler than {name}")
            # The calls may have changed a text.
            cast(_Stateful, self.scheduler).load_state_dict(fill_in(received["state"], self._own_state(), name))
        self._calls, self._interval = calls, str(received["interval"])
        self._has_metric = calls > 0 and not self._updates and self._interval == "epoch"

    def _own_state(self) -> dict[str, object] | None:
        try:
            return dict(cast(_Stateful, self.scheduler).state_dict())
        except AttributeError:  # It has no such method, or it is a LambdaLR with a built-in function.
            return None

    def _on_step(self, *args: object, **kwargs: object) -> object:
        if args or kwargs:
            self.is_repeatable = False
        follows_dummy, self._follows_dummy = self._follows_dummy, False
        if self._is_suppressed() or (follows_dummy and (self._is_in_step() or self._interval == "step")):
            if self._is_checked and not (self._interval or self._updates) and self._is_in_step():
                self._interval = "step"
                self.skip_steps(0)
            return None
        if self._has_metric and (args or kwargs) and not self._is_in_step():
            return None
        if self._is_in_step():
            self._in_step += 1
            if self._ahead:
                self._ahead -= 1
                return None
        # Without a loader, the last window of an epoch ends before the scheduler's call that belongs to it.
        follows_last_step = self._interval == "step" and self._updates == 1
        if not self._is_in_step() and not follows_last_step:
            self._interval = "epoch"
        elif self._updates:
            self._interval = "step" if self._updates == 1 and self._interval in ("", "step") else "other"
        self._updates = 0
        self._calls += 1
        self._before_step([*args, *kwargs.values()])
        # A loop that has missed steps passes the schedule's end before its own count stops it.
        is_past_end = self._has_skipped and self._steps_left() <= 0
        result = None if is_past_end else self._step(self.scheduler, *args, **kwargs)
        self.skip_steps(0)
        return result

    def _steps_left(self) -> int:
        """OneCycleLR raises an error beyond its `total_steps`."""
        total: int | None = getattr(self.scheduler, "total_steps", None)
        return sys.maxsize if total is None else total - getattr(self.scheduler, "last_epoch", 0)

    def _repeat(self, count: int) -> None:
        if count <= 0 or not self.is_repeatable:
            return
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Detected call")  # Other workers have called optimizer.step().
            for _ in range(min(count, self._steps_left())):
                self._step(self.scheduler)
                self._calls += 1
