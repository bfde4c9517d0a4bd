"""A script's own sums cover only one worker. These watchers print the loss of all workers, and notice a scheduler that gets such a sum.

Their numbers travel with the gradients and the replica, so no worker waits for them.
"""

from __future__ import annotations

import functools
import math
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import torch
from torch.optim.lr_scheduler import ReduceLROnPlateau

from paceline import _compat, _patches
from paceline._base import advice
from paceline._base.backend import Backend, Effect
from paceline._base.process import logger
from paceline._data.order import Order
from paceline._state.replica import EpochLoss, Replica
from paceline._step import telemetry
from paceline._step.cursor import Window
from paceline._step.gradients import GradientAverager
from paceline._step.step import Step
from paceline._step.step_loss import StepLoss
from paceline._step.watcher import Watcher

_FIRST_LINES = 30  # Epochs that get a line, however short they are.
_LINE_INTERVAL = 5.0  # Least seconds between two later lines.
_TOLERANCE = 1e-3  # Relative difference between two validations that unlike devices explain.
_MAX_BALLOT = 2.0**36  # protocol::kMaxSteps

_thread = threading.local()  # Its `gradients` are set during a window.


class _Session(telemetry.SessionState, Protocol):
    @property
    def backend(self) -> Backend: ...

    @property
    def replica(self) -> Replica: ...

    @property
    def gradients(self) -> GradientAverager: ...


class LossReport(Watcher):
    """Adds each step's loss to the replica's `EpochLoss`. The main worker prints that, because it has the replica after each epoch."""

    def __init__(self, session: _Session) -> None:
        self.is_shared = False  # Whether other workers train too, or are about to.
        self._session = session
        self._loss = StepLoss()
        self._ended: tuple[int, int] | None = None  # The last training and epoch that have got a line.
        self._held = ""  # The newest line, if it has come too soon after the one before.
        self._lines = 0
        self._printed_at = 0.0

    def mean(self) -> float | None:
        """Returns the mean loss of the script's epoch so far. A script that accumulates has divided its loss by the batches of a step."""
        session, loss = self._session, self._session.replica.epoch_loss
        if loss.epoch != session.cursor.epoch or not loss.is_known or not loss.samples > 0:
            return None
        return loss.total / loss.samples * max(1, session.progress.period)

    def begin_window(self, step: Step) -> None:
        session, setup = self._session, self._session.setup
        self._loss = session.gradients.loss
        if setup.order and not setup.logs_whole_loss:
            _install()
            _thread.gradients = session.gradients
        if not self.is_shared and self._has_other_workers(step.window):
            self.is_shared = True
            if setup.settings.is_main_now and not setup.logs_whole_loss:
                text = "the script's own sums over training batches, such as a loss or an accuracy, cover only one worker's share"
                logger.warning("paceline: %s. paceline.log() covers all workers", text)

    def pause_window(self, step: Step) -> None:
        _thread.gradients = None

    def after_window(self, step: Step) -> None:
        _thread.gradients = None
        window, setup, replica = step.window, self._session.setup, self._session.replica
        if not (setup.order and window.assignment and step.counts) or step.is_void:
            return
        if replica.epoch_loss.epoch != window.epoch:
            replica.epoch_loss = EpochLoss(window.epoch)
        epoch, is_whole = replica.epoch_loss, window.assignment.mode in ("alone", "exact", "coded")
        epoch.whole_steps += is_whole
        epoch.steps = window.index + 1
        epoch.is_known &= self._loss.is_known
        epoch.has_several_losses |= self._loss.passes > len(window.iterations)
        if epoch.is_known and self._loss.passes and (is_whole or window.trains):
            batches = max(1, window.accumulation(setup))
            samples = batches * max(1, setup.division.batch_size)
            if is_whole and isinstance(setup.order, Order) and setup.division.batch_size:
                samples = sum(map(len, window.batches(setup)))
            epoch.total += float(self._loss) * setup.division.accumulation / batches * samples
            epoch.samples += samples

    def end_loop(self) -> None:
        session = self._session
        position, mean = (session.setup.phase.training, session.cursor.epoch), self.mean()
        if mean is None or position == self._ended or not (self.is_shared and session.setup.settings.is_main_now):
            return
        loss, progress = session.replica.epoch_loss, session.progress
        steps = progress.step - progress.epoch_start if progress.epoch == loss.epoch else loss.steps
        scope = "all workers" if loss.whole_steps == steps else "estimated from a part of the samples"
        if loss.has_several_losses:
            scope += ", sum of the backward passes of a batch"
        self._ended, self._held = position, f"training loss of epoch {loss.epoch}: {mean:.4g} ({scope})"
        if self._lines < _FIRST_LINES or time.monotonic() >= self._printed_at + _LINE_INTERVAL:
            self._print()

    def leave_loop(self) -> None:
        if self._session.step is None:
            self.end_loop()

    def break_loop(self, step: Step) -> None:
        self.end_loop()

    def end_training(self, left: Step | None = None) -> None:
        self.end_loop()
        self._print()

    def close(self) -> None:
        _thread.gradients = None

    def _has_other_workers(self, window: Window) -> bool:
        session = self._session
        if session.setup.settings.size > 1:
            return True
        if window.assignment:
            return window.assignment.mode != "alone"
        return session.cursor.restores > 0 and not session.cursor.is_behind  # This worker has sat out.

    def _print(self) -> None:
        if self._held:
            logger.warning("paceline: %s", self._held)
            self._held, self._lines, self._printed_at = "", self._lines + 1, time.monotonic()


class SchedulerWatch(Watcher):
    """Compares the values that the workers give their schedulers.

    The sum of these values is the ballot of the next step's exchange. All workers learn the largest ballot, so one with less notices.
    """

    def __init__(self, session: _Session) -> None:
        self._session = session
        self._given: dict[int, tuple[object, float]] = {}  # Each scheduler and its last value, by its id.
        self._open: list[tuple[object, float]] = []  # Those that the open step compares.
        self._texts: dict[str, str] = {}  # First finding for each name. Ever new texts would fill the worker's list of findings.
        self._restores = 0  # `Cursor.restores` at the last value.
        self._has_had_share = False  # Whether other workers have trained too since the last value.

    def on_step(self, scheduler: object, arguments: Sequence[Any]) -> None:
        if values := telemetry.usable({str(index): argument for index, argument in enumerate(arguments)}):
            self._given[id(scheduler)] = scheduler, sum(abs(float(value)) for _, value in values)
            self._restores = self._session.cursor.restores

    def begin_window(self, step: Step) -> None:
        if self._restores != self._session.cursor.restores:  # The schedulers have another worker's state now.
            self._given, self._open = {}, []
        if not (assignment := step.window.assignment):
            return
        self._open, self._given = list(self._given.values()) or self._open, {}
        if self._open:
            total = sum(value for _, value in self._open)
            self._session.gradients.ballot = total if total < _MAX_BALLOT else _MAX_BALLOT
            if self._has_had_share and not assignment.exchange and self._follows_metric():
                text = f"the run compares the workers' values for {self._names()} only in shared exact steps"
                self._session.backend.report(Effect.NOTE, "uncompared_scheduler", f"{text}. A validation loss is always safe")
            self._has_had_share = False
        self._has_had_share |= assignment.mode != "alone"

    def end_window(self, step: Step) -> None:
        own, largest = self._session.gradients.ballot, self._session.gradients.largest_ballot
        if own is not None and largest is not None and not math.isclose(own, largest, rel_tol=_TOLERANCE):
            text = f"the workers have given {self._names()} different values ({own:.4g} and {largest:.4g}). {_fix()}"
            text = self._texts.setdefault(self._names(), text)
            self._session.backend.report(Effect.NOTE, "scheduler_value", text)
            if self._follows_metric():  # The workers may decide alike, so that no weights drift, and still unlike one machine.
                self._session.backend.report(Effect.UNCHECKED, "scheduler_value", text)
        if step.counts:
            self._open = []

    def end_loop(self) -> None:
        """A worker that has sat out lacks the values from inside the loop."""
        self._given, self._open = {}, []

    def break_loop(self, step: Step) -> None:
        self.end_loop()

    def end_training(self, left: Step | None = None) -> None:
        self.end_loop()

    def _names(self) -> str:
        return " and ".join(sorted({f"{type(scheduler).__name__}.step()" for scheduler, _ in self._open}))

    def _follows_metric(self) -> bool:
        return any(isinstance(scheduler, ReduceLROnPlateau) for scheduler, _ in self._open)


def _fix() -> str:
    if advice.caller == "Trainer":
        return "Monitor a metric of the validation that is the same on all workers"
    return "For the epoch's training loss, write step(paceline.epoch_loss(your_value)). Compute any other value alike on all workers"


@functools.cache
def _install() -> None:
    def backward(usual: Callable[..., None], tensors: Any, grad_tensors: Any = None, *args: Any, **kwargs: Any) -> None:
        if not torch.compiler.is_compiling() and (gradients := getattr(_thread, "gradients", None)) and not _compat.is_in_backward():
            is_scalar = isinstance(tensors, torch.Tensor) and tensors.numel() == 1 and tensors.is_floating_point()
            gradients.announce_loss(tensors if is_scalar and grad_tensors is None else None)
        usual(tensors, grad_tensors, *args, **kwargs)

    _patches.BACKWARD.wrap(torch.autograd, "backward", backward)
