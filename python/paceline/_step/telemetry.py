"""Gives each value that a script logs its step and its weight, and tells the run about this worker.

paceline/runtime/worker/telemetry.h sends the values, and paceline/monitoring/report/observer/metric_means.h averages
them over the workers.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import numbers
import os
import time
from collections.abc import Mapping
from typing import Any, Protocol, SupportsFloat

import torch

from paceline._base import transfers
from paceline._base.arguments import MAX_COUNT
from paceline._base.backend import ENDLESS, Backend
from paceline._base.notes import Notes
from paceline._data.division import Iteration
from paceline._state.components import Components
from paceline._state.replica import Progress, Replica
from paceline._state.schedule_end import training_length
from paceline._step.cursor import Cursor
from paceline._step.gradients import GradientAverager
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._worker import TelemetrySender
from paceline.errors import InvalidArgument

_MAX_NAME = 128  # protocol::kMaxMetricName, in bytes.
_MAX_QUEUED = 4096  # Limit for waiting values. The recorder drops further values.
_NO_SAMPLES = 1e-9  # A value of this weight shows only if no other worker has one.
_INTERVAL = 1.0  # Seconds between two reads from a GPU.

Values = list[tuple[bytes, SupportsFloat]]


def checked(metrics: Mapping[str, object]) -> Values:
    """Returns the names and a copy of the values. It does not wait for a GPU.

    Raises
    ------
    InvalidArgument
        A name is not a short string, or a value is not a real scalar.
    """
    if not isinstance(metrics, Mapping):
        raise InvalidArgument(
            f"paceline.log() got a {type(metrics).__name__}", 'give a dictionary, such as {"loss": loss}'
        )
    return [(_name(name), _value(name, value)) for name, value in metrics.items()]


def usable(metrics: Mapping[str, object]) -> Values:
    """Does what `checked` does, but leaves out what that would refuse."""
    values: Values = []
    for name, value in metrics.items():
        with contextlib.suppress(InvalidArgument):
            values += checked({name: value})
    return values


@functools.lru_cache(maxsize=1024)
def _name(name: object) -> bytes:
    if not isinstance(name, str) or not name.isprintable() or not 0 < len(name.encode()) <= _MAX_NAME:
        raise InvalidArgument(
            f"paceline.log() got the name {name!r:.80}", f"give a printable text of 1 to {_MAX_NAME} bytes"
        )
    return name.encode()


def _value(name: str, value: Any) -> SupportsFloat:
    if isinstance(value, torch.Tensor):
        if value.numel() == 1 and not value.is_complex() and not value.is_meta:
            return transfers.number(value.detach())
    elif isinstance(value, (float, numbers.Real)):
        return float(value)
    elif getattr(value, "size", 0) == 1 and getattr(getattr(value, "dtype", None), "kind", "?") in "biuf":  # NumPy
        return float(value.item())
    what = type(value).__name__ + (
        f" of shape {tuple(value.shape)}" if isinstance(getattr(value, "shape", None), tuple) else ""
    )
    raise InvalidArgument(f"paceline.log() got a {what} for {name!r}", "give one real number, for example the mean")


@dataclasses.dataclass
class _Weight:
    """The values of one iteration share this, because `paceline.weight` may come after them."""

    samples: float = 0.0


class SessionState(Protocol):
    """The fields of a `Session` that its parts read."""

    setup: Setup
    cursor: Cursor
    components: Components
    notes: Notes
    recorder: Recorder
    step: Step | None

    @property
    def has_joined(self) -> bool: ...

    @property
    def backend(self) -> Backend: ...

    @property
    def replica(self) -> Replica: ...

    @property
    def gradients(self) -> GradientAverager: ...

    @property
    def progress(self) -> Progress: ...


class Recorder:
    """Keeps a session's values until their step is made, and then hands them to the sender.

    A value from inside the loop belongs to the optimizer step that trains its batch, and weighs the samples of its
    iteration. A value from outside belongs to the last step, and weighs the samples that this worker has trained since
    it last logged that name there.
    """

    def __init__(self, session: SessionState) -> None:
        self._last_epoch = 0  # First epoch after the script's loop, or 0 if the script does not say.
        self._follows_step = False
        self._has_own_loss = False
        self._session = session
        self._sender: TelemetrySender | None = None
        self._process = os.getpid()  # A loader's forked processes must not send.
        self._weight = _Weight()
        self._samples = self._committed_samples = 0.0  # Samples that this worker has trained.
        # For each name, `_samples` at its last value, and its weight.
        self._logged_outside: dict[bytes, tuple[float, float]] = {}
        self._open: list[tuple[bytes, SupportsFloat, _Weight]] = []  # Values whose step is not made yet.
        self._ready: list[tuple[bytes, int, SupportsFloat, float]] = []
        self._before: tuple[_Weight, int | None] | None = None  # Weight and optimizer step of the window before.
        self._first_epoch: tuple[int, int] | None = None  # The epoch and its first step.
        self._due = 0.0
        self._offset = 0  # Optimizer steps of earlier trainings.
        self._period = 0  # `Progress.period` as the run knows it.
        self._lead = 0  # Optimizer steps that the run's steps do not explain, for example after short windows.

    def start(self, sender: TelemetrySender) -> None:
        """The session has joined the run."""
        self._sender = sender
        self._describe()

    def successor(self) -> Recorder:
        """Returns the recorder for the next training. The dashboard keeps counting steps."""
        self.finish()
        following = Recorder(self._session)
        following._sender, following._offset = self._sender, self._offset + self._session.progress.updates
        return following

    def start_at(self, step: int) -> None:
        """A further fit() may count on by itself."""
        self._offset = max(0, self._offset - step)

    def expect_epochs(self, end: int) -> None:
        self._last_epoch = end

    def follow_step(self, follows: bool) -> None:
        """While this is on, values belong to the window before: the open one has begun inside `optimizer.step()`, and
        has no batch yet.
        """
        self._follows_step = follows

    def log(self, values: Values, samples: float | None = None) -> None:
        """Records the values. Inside a window, `samples` replaces the weight of the iteration."""
        session = self._session
        if any(name == b"loss" for name, _ in values):
            self._has_own_loss = True
        if (step := session.step) is None:
            if not session.cursor.is_behind:
                self._log_outside(values)
        elif self._follows_step and not step.has_trained:
            if self._before:
                self._enqueue(values, *self._before)
                self._send(waits=False)
        elif step.window.assignment and (not step.window.assignment.is_replay or session.setup.settings.is_main_now):
            # It may validate.
            self._enqueue(values, self._weight if samples is None else _Weight(samples), None)

    def log_backward_loss(self, loss: float, samples: float) -> None:
        """Records the loss of the window that has just ended, unless the script logs its own.

        The metric has its own name, because a script may log a different `loss` later, or on only one worker.
        """
        if self._before and not self._has_own_loss:
            self._enqueue([(b"backward_loss", loss)], _Weight(samples), self._before[1])
            self._send(waits=False)

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._weight = _Weight(0 if step.window.traits.measures else self._session.setup.division.samples_of(one))
        if step.window.assignment:
            self._samples += self._weight.samples

    def weigh(self, tokens: float) -> None:
        """The values of this iteration are means over this number of tokens."""
        if self._weight.samples:
            self._weight.samples = tokens

    def end_window(self, step: Step, is_failed: bool) -> None:
        """The session has counted the window, and has not told the run yet."""
        session, window, self._before = self._session, step.window, None
        if window.assignment is None:
            return
        # The run trains these samples again. A value that is not finite may be the reason, so people must see it.
        if is_failed:
            self._open = [metric for metric in self._open if not math.isfinite(metric[1])]
            self._samples = self._committed_samples
        self._committed_samples = self._samples
        if step.is_aborted:
            self._open = []
            return
        is_made, progress = step.has_updated or is_failed, session.progress
        if not is_failed and not window.assignment.is_replay:
            self._before = self._weight, progress.updates if is_made else None
        if is_made:
            self._close(progress.updates)
        if step.has_updated and progress.period > 1:
            self._lead = progress.updates - (progress.step - progress.run_start) // progress.period
        # Until the run knows the period, it takes each batch for an optimizer step.
        if window.is_last(session.setup) or max(1, self._period) != max(1, progress.period):
            self.flush()
        else:
            self._send(waits=False)

    def flush(self) -> None:
        """Sends the values of all steps that are made, because the training may end or pause now."""
        self._due = 0.0
        if self._send(waits=True) and self._sender:
            self._sender.flush()

    def finish(self) -> None:
        """The script has ended, perhaps inside a step."""
        step, updates = self._session.step, self._session.progress.updates
        has_updated = step is not None and step.has_updated
        self._close(updates if has_updated else updates + 1)
        with contextlib.suppress(RuntimeError):  # A GPU that has failed gives no values.
            self.flush()

    def _log_outside(self, values: Values) -> None:
        for metric in values:
            before, weight = self._logged_outside.get(metric[0], (0.0, 0.0))
            weight = self._samples - before or weight  # The batches of one validation weigh the same.
            self._enqueue([metric], _Weight(weight), self._session.progress.updates)
            if len(self._logged_outside) < _MAX_QUEUED:
                self._logged_outside[metric[0]] = self._samples, weight
        self._send(waits=True)

    def _enqueue(self, values: Values, weight: _Weight, step: int | None) -> None:
        if len(self._ready if step is not None else self._open) >= _MAX_QUEUED:
            return
        if step is None:
            self._open += [(name, value, weight) for name, value in values]
        else:  # Such a value may be the result of a validation, which counts even without samples.
            self._ready += [(name, step, value, weight.samples or _NO_SAMPLES) for name, value in values]

    def _close(self, step: int) -> None:
        if len(self._ready) < _MAX_QUEUED:
            self._ready += [(name, step, value, weight.samples) for name, value, weight in self._open]
        self._open = []

    def _send(self, waits: bool) -> bool:
        """Without `waits`, values on a GPU stay there until the interval is over.

        Returns False if this process cannot send.
        """
        if self._sender is None or os.getpid() != self._process:
            return False
        if (now := time.monotonic()) >= self._due:
            self._due, waits = now + _INTERVAL, True
            self._describe()
        ready = self._ready
        if waits or len(ready) >= _MAX_QUEUED // 2 or all(isinstance(metric[2], float) for metric in ready):
            self._ready = []
            for name, step, value, weight in ready:
                if weight or math.isfinite(value):  # A dummy's batch does not count, whatever its loss is.
                    self._sender.add(name, self._offset + step, float(value), weight or _NO_SAMPLES)
        return True

    def _describe(self) -> None:
        assert self._sender
        progress = self._session.progress
        parameters = (
            parameter
            for model in self._session.components.models
            for parameter in model.parameters()
            if not parameter.is_meta
        )
        name, used, total = _device(next(parameters, torch.empty(0)).device)
        steps, epoch_steps = self._lengths()
        steps = min(filter(None, (steps, self._session.setup.settings.max_steps)), default=0)
        self._period = progress.period
        first = max(0, self._offset + (self._lead if progress.period > 1 else progress.run_start))
        # A longer training, such as `paceline.epochs(sys.maxsize)`, counts as endless.
        total_steps = self._offset + steps if 0 < steps < MAX_COUNT else 0
        self._sender.describe(name.encode()[:_MAX_NAME], used, total, total_steps, epoch_steps, first, progress.period)

    def _lengths(self) -> tuple[int, int]:
        """Returns the optimizer steps of the training and of an epoch. Each is 0 if it is unknown."""
        session = self._session
        progress, steps, period = session.progress, session.setup.epoch_steps, session.progress.period
        # A framework steps its optimizer in each step of the run.
        if session.setup.last_step and not session.setup.has_own_loop:
            return session.setup.last_step, 0 if session.setup.epoch_batches >= ENDLESS else steps
        if not period:  # Only the first update shows whether the script accumulates gradients.
            return 0, 0
        if not steps or session.setup.epoch_batches >= ENDLESS or steps % period:
            return self._scheduled_steps(), 0
        epoch, start = self._first_epoch = self._first_epoch or (progress.epoch, progress.epoch_start)
        if progress.epoch_start - start != (progress.epoch - epoch) * steps:  # The script leaves its epochs early.
            return self._scheduled_steps(), 0
        if progress.epoch >= self._last_epoch:
            return self._scheduled_steps(), steps // period
        is_uncounted = session.step is not None and session.step.counts and session.step.has_updated
        left = progress.epoch_start + (self._last_epoch - progress.epoch) * steps - progress.step
        if is_uncounted:
            left -= 1
        return progress.updates + max(0, -(-left // period)), steps // period

    def _scheduled_steps(self) -> int:
        updates = self._session.progress.updates
        for scheduler in () if self._session.setup.run_batching else self._session.components.schedulers:
            follows_steps = updates > 2 and getattr(scheduler, "last_epoch", 0) in (updates - 1, updates)
            total = training_length(scheduler)
            if follows_steps and total and updates <= total:
                return total
        return 0


def _device(device: torch.device) -> tuple[str, int, int]:
    """Returns its name, and the used and the total bytes of its memory.

    With 0, the sender reports those of the process.
    """
    if device.type == "cpu":
        threads = torch.get_num_threads()
        return "CPU, 1 thread" if threads == 1 else f"CPU, {threads} threads", 0, 0
    with contextlib.suppress(AttributeError, RuntimeError):
        module = getattr(torch, device.type)
        properties = module.get_device_properties(device)
        return properties.name, module.memory_reserved(device), properties.total_memory
    return device.type.upper(), 0, 0
