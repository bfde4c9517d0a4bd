"""Ends a script's own loop at `--max-steps`, or under `--accept-difference counter` with its schedule.

With whole batches, each worker's loop runs only that worker's batches. With two equal workers, `step += 1` is at 75
when the run has made 150 steps. A loop that stops at 150 would make 300 steps, and its cosine would rise again.

Paceline cannot see that counter. So the run ends the loop when the schedule ends. But a script may also run past the
end on purpose, for further epochs. If it begins another loop, it gets dummies until any counter has passed the
schedule's length. A script that still asks for batches has no such limit, and its training continues.
"""

from __future__ import annotations

import enum
import functools
import time

from paceline._base import advice
from paceline._base.backend import Backend, Effect
from paceline._state.replica import Replica
from paceline._state.schedule_end import training_length
from paceline._step.setup import Setup
from paceline._step.window import Kind, Window
from paceline.errors import InvalidArgument

# A loop that goes on beyond both limits after --max-steps waits for steps that never come.
_MAX_IDLE_EPOCHS = 1000
_MAX_IDLE_SECONDS = 300


class AtLimit(enum.Enum):
    """What a loop gets if the run has no step for it before the limit."""

    END = enum.auto()  # The loop ends.
    DUMMY = enum.auto()  # A dummy that the loop counts as a step.
    SCHEDULER_CHECK = enum.auto()  # A dummy that shows whether the schedule counts steps or epochs.
    NEXT_STEP = enum.auto()  # The limit no longer holds.


class StepLimit:
    """Counts the windows of one training, and decides what happens at its limit."""

    def __init__(self, setup: Setup, backend: Backend, replica: Replica) -> None:
        self._setup, self._replica, self._progress = setup, replica, replica.progress
        self._report = functools.cache(backend.report)
        self._first_step = self._progress.step
        self._seen_step = self._first_step  # Value of `paceline.steps()` after the last window.
        self._own_steps = 0  # Steps in which this worker has had a part.
        self._trained_at = time.monotonic()  # Time of the last window before the limit.
        self._dummies = 0  # Dummies at the limit.
        self._has_ended_loop = False  # Whether a loop has ended at the end of the schedule.

    @property
    def step(self) -> int:
        """First step after the training, or 0 if it has no limit."""
        return self._setup.last_step or self._replica.schedule_end.ahead_of(self._progress.step)

    @property
    def is_reached(self) -> bool:
        """Whether the script's own loop is at the limit. A framework ends its loop by itself."""
        return self._setup.has_own_loop and 0 < self.step <= self._progress.step

    def count(self, window: Window) -> None:
        """The script gets this window.

        Raises
        ------
        InvalidArgument
            The script's loop does not end, although each of its counters has passed `--max-steps`.
        """
        self._own_steps += window.counts
        self._dummies += window.kind is Kind.PAST_LIMIT
        self._seen_step = window.step + window.counts
        if window.kind is not Kind.PAST_LIMIT:
            self._trained_at = time.monotonic()
        is_idle = time.monotonic() - self._trained_at >= _MAX_IDLE_SECONDS
        if self._setup.last_step and self._dummies > self._setup.last_step + _MAX_IDLE_EPOCHS and is_idle:
            raise InvalidArgument(
                f"--max-steps has ended the training at step {self.step}, and the script's loop waits for more steps",
                "give the script the same limit",
            )

    def decide(self, is_epoch_over: bool) -> AtLimit:
        """The run has no further step for the open loop."""
        if 0 < self._setup.settings.max_steps <= self._progress.step:
            self._tell(f"the training has reached --max-steps {self._setup.settings.max_steps}, so the run ends it")
        if not self.is_reached:
            return AtLimit.END
        if is_epoch_over:
            self._has_ended_loop = True
            return AtLimit.END
        if self._setup.last_step:
            return AtLimit.DUMMY if self._misses_last_step() else AtLimit.END
        return self._decide_at_schedule_end()

    def _decide_at_schedule_end(self) -> AtLimit:
        schedules, end = self._replica.schedules, self._replica.schedule_end
        if any(schedule.is_unobserved for schedule in schedules):
            for schedule in schedules:
                schedule.begin_check()
            return AtLimit.SCHEDULER_CHECK
        has_had_all_steps = self._own_steps >= self._progress.step - self._first_step
        # A resumed loop may count from 0. One more dummy serves a loop that checks its limit before the step.
        if has_had_all_steps or self._own_steps + self._dummies > end.length:
            if self._has_ended_loop or self._dummies:
                self._tell("the script's loop has not stopped at the end of its schedule, so the training continues")
            end.cancel()
            return AtLimit.NEXT_STEP
        ended = f"the learning-rate schedule has ended at step {self.step}"
        if self._has_ended_loop or not self._may_end_loop():
            self._tell(
                f"{ended}. The script's loop now gets batches that change nothing, until its own counter is there. "
                "To save that time, stop the loop by paceline.steps()"
            )
            return AtLimit.DUMMY
        if self._misses_last_step():
            return AtLimit.DUMMY
        self._has_ended_loop = True
        text = (
            f"{ended}, so the run has ended the script's loop there. "
            f"To train longer, add --max-steps N, or {advice.declaration()}"
        )
        self._tell(text)
        self._tell(text, Effect.UNCHECKED)
        return AtLimit.END

    def _may_end_loop(self) -> bool:
        """Only a shared loader can end a loop. If the script goes on, its next loop trains the rest of the epoch too.

        A stream would lose an epoch then. So its scheduler must have got the length of the whole training.
        """
        if self._setup.stream:
            return any(training_length(schedule.scheduler) for schedule in self._replica.schedules)
        return self._setup.order is not None

    def _misses_last_step(self) -> bool:
        """If another worker has made the last step, the loop's body must run once more. It may save at that step."""
        return self._seen_step < self._progress.step

    def _tell(self, text: str, effect: Effect = Effect.NOTE) -> None:
        if self._setup.settings.is_main_now:
            self._report(effect, "step_limit", text)
