"""A script's own sums cover only one worker.

These watchers print the loss of all workers, and notice a scheduler that gets such a sum.

Their values are sent with the gradients and the replica, so no worker waits for them.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence

from torch.optim.lr_scheduler import ReduceLROnPlateau

from paceline._base import advice
from paceline._base.backend import report_unchecked
from paceline._base.process import logger
from paceline._data.order import Order
from paceline._state.replica import EpochLoss
from paceline._step import telemetry
from paceline._step.gradients import ScheduleFlags
from paceline._step.step import Step
from paceline._step.step_loss import StepLoss
from paceline._step.watchers.watcher import Watcher
from paceline._step.window import Window

_FIRST_LINES = 30  # Epochs that get a line, however short they are.
_LINE_INTERVAL = 5.0  # Minimum seconds between two later lines.
_TOLERANCE = 1e-3  # Relative difference between two validations that different devices explain.
_MAX_VALUE = 2.0**36  # Replaces larger values and NaN, because step flags must be finite.


class LossReport(Watcher):
    """Adds each step's loss to the replica's `EpochLoss`, and records it for the dashboard.

    The main worker prints the epoch's loss, because it has the replica after each epoch.
    """

    def __init__(self, session: telemetry.SessionState) -> None:
        self.is_shared = False  # Whether other workers train too, or are about to.
        self._session = session
        self._loss = StepLoss()
        self._epoch_offset = 1
        self._ended: tuple[int, int] | None = None  # The last training and epoch that have got a line.
        self._pending_line = ""  # The newest line, if it has come too soon after the one before.
        self._lines = 0
        self._printed_at = 0.0

    def mean(self) -> float | None:
        """Returns the mean loss of the script's epoch so far.

        A script that accumulates has divided its loss by the batches of a step.
        """
        session, loss = self._session, self._session.replica.epoch_loss
        if loss.epoch != session.cursor.epoch or not loss.is_known or not loss.samples > 0:
            return None
        return loss.total / loss.samples * max(1, session.progress.period)

    def count_epochs_from(self, first: int) -> None:
        """Messages count epochs from 1, unless the script's own numbers begin above 0."""
        self._epoch_offset = 0 if first else 1

    def covers_all(self) -> bool:
        loss, progress = self._session.replica.epoch_loss, self._session.progress
        steps = progress.step - progress.epoch_start if progress.epoch == loss.epoch else loss.steps
        return loss.whole_steps == steps

    def begin_window(self, step: Step) -> None:
        self._loss = self._session.gradients.loss
        if not self.is_shared and self._has_other_workers(step.window):
            self.is_shared = True

    def after_window(self, step: Step) -> None:
        window, setup, replica = step.window, self._session.setup, self._session.replica
        if not (setup.order and window.assignment and step.counts) or step.is_failed:
            return
        if replica.epoch_loss.epoch != window.epoch:
            replica.epoch_loss = EpochLoss(window.epoch)
        epoch, is_whole = replica.epoch_loss, window.assignment.mode in ("alone", "synchronous") or setup.has_groups
        if is_whole:
            epoch.whole_steps += 1
        epoch.steps = window.index + 1
        if not self._loss.is_known:
            epoch.is_known = False
        if self._loss.passes > len(window.iterations):
            epoch.has_several_losses = True
        if epoch.is_known and self._loss.passes and (is_whole or window.trains):
            batches = max(1, window.accumulation(setup))
            samples = batches * max(1, setup.division.batch_size)
            if is_whole and isinstance(setup.order, Order) and setup.division.batch_size:
                samples = sum(map(len, window.batches(setup)))
            loss = float(self._loss) * setup.division.accumulation / batches
            epoch.total += loss * samples
            epoch.samples += samples
            if period := self._session.progress.period:  # Only the first update shows whether the script accumulates.
                self._session.recorder.log_backward_loss(loss * period, samples)

    def end_loop(self, is_early: bool = False) -> None:
        session = self._session
        position, mean = (session.setup.phase.training, session.cursor.epoch), self.mean()
        if mean is None or position == self._ended or not (self.is_shared and session.setup.settings.is_main_now):
            return
        loss = session.replica.epoch_loss
        scope = "all workers" if self.covers_all() else "estimated from a part of the samples"
        if loss.has_several_losses:
            scope += ", sum of the backward passes of a batch"
        part = (
            f"steps 1 to {max(1, session.progress.updates_in(loss.steps))} of "
            if is_early and loss.steps < session.setup.epoch_steps
            else ""
        )
        self._ended = position
        self._pending_line = f"training loss of {part}epoch {loss.epoch + self._epoch_offset}: {mean:.4g} ({scope})"
        if self._lines < _FIRST_LINES or time.monotonic() >= self._printed_at + _LINE_INTERVAL:
            self._print()

    def leave_loop(self) -> None:
        if self._session.step is None:
            self.end_loop(is_early=True)

    def break_loop(self, step: Step) -> None:
        self.end_loop(is_early=True)

    def end_training(self, left: Step | None = None) -> None:
        self.end_loop(is_early=True)
        self._print()

    def _has_other_workers(self, window: Window) -> bool:
        session = self._session
        if session.setup.settings.size > 1:
            return True
        if window.assignment:
            return window.assignment.mode != "alone"
        own_restores = 1 if session.setup.settings.is_resumed else 0  # A resume restores the state once.
        was_idle = session.cursor.restores > own_restores
        return was_idle and not session.cursor.is_behind

    def _print(self) -> None:
        if self._pending_line:
            logger.warning("paceline: %s", self._pending_line)
            self._pending_line, self._lines, self._printed_at = "", self._lines + 1, time.monotonic()


class SchedulerWatch(Watcher):
    """Compares the values that the workers give their schedulers.

    For example, each worker gives `ReduceLROnPlateau` the loss of its own samples. All may lower the learning rate in
    the same epoch, but in another one than the script alone. The replicas then stay equal, so the drift check cannot
    notice it.

    The next step's flags carry the sum of these values. The main worker's sum counts only if there is no other
    one. So the main worker learns whether anybody has confirmed its value.
    """

    def __init__(self, session: telemetry.SessionState, losses: LossReport) -> None:
        self._session, self._losses = session, losses
        self._given: dict[int, tuple[str, float]] = {}  # Name and last value of each scheduler, by its id.
        self._open: list[tuple[str, float]] = []  # Those that the open step compares.
        self._restores = 0  # `Cursor.restores` at the last value.
        self._has_shared = self._has_compared = False
        self._suspect = ""  # Name of a scheduler whose metric may cover one worker.
        self._has_followed_suspect = False  # Whether a step has come after that metric.
        # Schedulers that are reported already. Each report has other numbers, and would be a new diagnostic.
        self._named: set[str] = set()

    def on_step(self, scheduler: object, arguments: Sequence[object]) -> None:
        named = {str(index): argument for index, argument in enumerate(arguments)}
        values = [float(value) for _, value in telemetry.usable(named)]
        if not values:
            return
        name = f"{type(scheduler).__name__}.step()"
        self._given[id(scheduler)], self._restores = (name, sum(map(abs, values))), self._session.cursor.restores
        is_loss_of_all = values[0] == self._losses.mean() and self._losses.covers_all()
        if is_loss_of_all or not isinstance(scheduler, ReduceLROnPlateau):
            return
        # A framework's adapter knows where its metric comes from.
        if self._has_shared and self._session.setup.has_own_loop:
            self._suspect = name

    def begin_window(self, step: Step) -> None:
        session = self._session
        if self._restores != session.cursor.restores:  # The schedulers have another worker's state now.
            self._given, self._open = {}, []
        assignment = step.window.assignment
        if not assignment:
            return
        self._open, self._given = list(self._given.values()) or self._open, {}
        if assignment.mode != "alone":
            self._has_shared = True
        self._has_followed_suspect = bool(self._suspect)
        if self._open:
            total = sum(value for _, value in self._open)
            # Another worker's value wins over the main worker's, so the main worker can compare the two.
            priority = 1 if session.setup.settings.is_main_now else 2
            session.gradients.schedule_flags = ScheduleFlags(priority, total if total < _MAX_VALUE else _MAX_VALUE)
        if self._open and assignment.mode in ("local", "pushed"):  # These steps have no step flags.
            self._report_uncompared()

    def end_window(self, step: Step) -> None:
        if not self._open:
            return
        own, winner = self._session.gradients.schedule_flags, self._session.gradients.reduced_schedule_flags
        if own.priority and winner.priority:
            if own.priority != winner.priority:  # Otherwise the reduced flags may be this worker's own.
                self._has_compared = True
            names = " and ".join(sorted({name for name, _ in self._open}))
            if names not in self._named and not math.isclose(own.value, winner.value, rel_tol=_TOLERANCE):
                self._named.add(names)
                text = f"the workers have given {names} different values ({own.value:.4g} and {winner.value:.4g})"
                report_unchecked(self._session.backend, "scheduler_value", f"{text}. {_fix()}")
        if step.counts:
            self._open = []

    def end_loop(self) -> None:
        """A worker that has been idle lacks the values from inside the loop."""
        self._given, self._open = {}, []

    def break_loop(self, step: Step) -> None:
        self.end_loop()

    def end_training(self, left: Step | None = None) -> None:
        self.end_loop()
        self._report_uncompared()

    def _report_uncompared(self) -> None:
        if self._has_followed_suspect and not self._has_compared and self._session.setup.settings.is_main_now:
            text = (
                f"no second worker has confirmed the values of {self._suspect}. "
                "They are wrong if they are sums over training batches"
            )
            report_unchecked(self._session.backend, "uncompared_scheduler", text)


def _fix() -> str:
    if advice.caller == "Trainer":
        return "Monitor a metric of the validation that is the same on all workers"
    return (
        "For the epoch's training loss, write step(paceline.epoch_loss(your_value)). "
        "Validate on all workers, without random draws"
    )
