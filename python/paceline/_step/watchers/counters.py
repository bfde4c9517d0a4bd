"""Notices when a worker's loop runs more or fewer iterations than the script would run alone.

For example, a script sets its learning rate from its own `step += 1`. If the run repeats a step, that counter is one too high from then on.
Paceline cannot see the variable, so it watches for the causes (`Shift`) and for signs that the script depends on them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
from collections.abc import Iterator
from typing import NamedTuple

import torch

from paceline._base import advice
from paceline._base.backend import Backend, Effect, Mode
from paceline._state import instances
from paceline._state.replica import Replica
from paceline._step.cursor import Cursor
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher
from paceline._step.window import Kind, Window

_NAMED_RANGES = 5
_LIMIT_OF_MICRO_BATCHES = (
    "the script has left its loop early. A limit of steps holds as alone. A limit of micro-batches needs --exact, "
    "because each worker counts only its own, as under DDP"
)


def _fix() -> str:
    declare = ", give any averaged weights to paceline.register_average(), and give paceline.prepare() depends_on_iteration_count=False"
    return "Use paceline.steps() for limits and schedules" + advice.choose(declare, "")


class Shift(enum.Enum):
    """A reason why a loop's number of iterations differs from that of the script alone."""

    REPEAT = "the run has repeated a step"
    SKIP = "a worker has skipped steps that were made without it"
    EXTRA = "a worker has had extra iterations"
    MICRO_BATCHES = "each worker has run only its own micro-batches"


class Dependency(NamedTuple):
    """A part of the script whose result changes with these shifts, even if the script keeps no count."""

    kind: str
    text: str
    shifts: tuple[Shift, ...] = tuple(Shift)


_ASK = "under `if paceline.should_step():`"
_SETTINGS = Dependency("own_schedule", "the script sets its optimizer by its own counter. Use paceline.steps() before optimizer.step()")
_SCHEDULER = Dependency("scheduler_in_window", f"the scheduler steps for each micro-batch. Call it {_ASK}", (Shift.MICRO_BATCHES,))
_WEIGHTS = Dependency("own_update", f"the script changes its weights by itself. Do that {_ASK}")
_GRADIENTS = Dependency("kept_gradients", "the script keeps its gradients. Call zero_grad() in each step", (Shift.REPEAT, Shift.SKIP))
_AVERAGE_OF_ITERATIONS = Dependency(
    "averaged_weights", f"the script averages its weights. Call paceline.register_average(ema), and update it on all workers {_ASK}"
)
_AVERAGE_OF_UPDATES = _AVERAGE_OF_ITERATIONS._replace(shifts=(Shift.REPEAT, Shift.EXTRA))
_UNSHARED_AVERAGE = _AVERAGE_OF_ITERATIONS._replace(shifts=(Shift.SKIP,))


@dataclasses.dataclass
class _Deviation:
    """Describes how a loop's iterations have differed from those of the script alone. It outlasts a training, as a count may."""

    first: Shift | None = None
    skipped: list[range] = dataclasses.field(default_factory=list)  # The newest ranges of steps, without those before a resume.
    skipped_before: int = 0  # Steps of older ranges.
    extra: int = 0  # Number of times that the loop has had repeated or additional windows.
    keeps_growing: bool = False  # Whether the worker trains in additional iterations, as under a code. No audit comes after all of them.

    def skip(self, steps: range) -> None:
        if self.skipped and self.skipped[-1].stop == steps.start:
            steps = range(self.skipped.pop().start, steps.stop)
        self.skipped.append(steps)
        if len(self.skipped) > _NAMED_RANGES:
            self.skipped_before += len(self.skipped.pop(0))

    def __str__(self) -> str:
        """Completes the words "worker 1 has". People count steps from 1."""
        names = [f"steps {one.start + 1} to {one.stop}" if len(one) > 1 else f"step {one.stop}" for one in self.skipped]
        if self.skipped_before:
            names.append(f"{self.skipped_before} earlier ones")
        texts = [f"skipped {', '.join(names)}"] if names else []
        if self.extra:
            texts.append(f"made extra iterations {'once' if self.extra == 1 else f'{self.extra} times'}")
        return " and ".join(texts)


class _OwnWrites:
    """Notices weights that change outside `optimizer.step()`. A wrapper such as Lookahead changes them from a state of its own."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.expected: list[torch.Tensor] = []  # Result of `FlatModel.sample(2)`, for the next `compare`.
        self._differs: dict[torch.device, torch.Tensor] = {}  # These flags stay on their devices, so that no step waits.

    def compare(self) -> None:
        if self.expected:
            for old, new in zip(self.expected, self._replica.model.sample(2)):
                self._differs[old.device] = (old.nan_to_num() != new.to(old).nan_to_num()).any() | self._differs.get(old.device, False)
        self.expected = []

    def has_any(self) -> bool:
        return any(self._differs.values())


class CounterWatch(Watcher):
    """Reports how shifts affect the run's verdict.

    - If a worker trains after a shift, the result is unchecked, unless the script has declared `depends_on_iteration_count=False`.
      A later audit can clear the worker, unless it is the main worker (see `skipped_steps.h`).
    - If the script seems to keep a counter, or has a `Dependency`, the run waits for late workers to avoid shifts.
    - If a script has a `Dependency` and one of its shifts happens anyway, the result differs.

    These findings take effect at no agreed step, because the workers may notice them at different times.
    """

    def __init__(self, setup: Setup, backend: Backend, replica: Replica, cursor: Cursor, earlier: CounterWatch | None) -> None:
        self._setup, self._replica, self._cursor = setup, replica, cursor
        self._report = functools.lru_cache(backend.report) if backend.replicates else lambda *_: None
        self._may_count = setup.has_own_loop and setup.depends_on_iteration_count
        self._shifts: set[Shift] = set()
        self._deviation: _Deviation = earlier._deviation if earlier else _Deviation()
        self._framework_accumulates = False  # Whether a framework counts the micro-batches in place of the script.
        self._dependencies: set[Dependency] = set()
        self._step: Step | None = None
        self._next_step = replica.progress.step
        self._last_mode: Mode | None = None
        self._dry_runs = 0  # Windows of an audit since the last step. They stand for the steps that the run has made meanwhile.
        self._has_made_dry_run = False
        self._calibrations = 0
        self._averaged_at: int | None = None  # `Cursor.restores` when a dry run last moved an average. Only a restore undoes that.
        self._settings: list[object] = []
        self._aborted: tuple[int, list[object]] | None = None  # The last aborted step, and the settings of its update.
        self._weights: list[torch.Tensor] = []  # Some weights at the start of the window.
        self._writes = _OwnWrites(replica)
        self._copies: list[object] | None = None  # Result of `_sample_copies` at the first window.
        self._knows_steps = False  # Whether the script has called `steps` in this window.
        self._has_asked = False  # Whether the script has called `should_step` in this iteration.
        self._uses_should_step = False
        if setup.settings.exact:
            self._require_waiting("it has --exact, and the loop may keep a count of its own")

    # ---- the script ----

    def on_steps(self) -> None:
        self._check_settings()
        self._knows_steps = True

    def on_should_step(self) -> None:
        self._has_asked = self._uses_should_step = True

    def on_framework_window(self) -> None:
        self._framework_accumulates = True

    @contextlib.contextmanager
    def scheduling(self, has_arguments: bool) -> Iterator[None]:
        """A scheduler steps in the block. It follows the run's steps, unless the script gives it a position."""
        self._check_settings()
        if self._step and not self._step.ends_window:
            self._dependencies.add(_SCHEDULER)
        yield
        if not has_arguments:
            self._settings = self._read_settings()

    # ---- the session ----

    def begin_window(self, step: Step) -> None:
        self._step, self._settings, self._knows_steps = step, self._read_settings(), False
        if self._copies is None:
            self._copies = self._sample_copies()
        if self._weights is not self._replica.trained_sample():
            self._weights = self._replica.model.sample(2)
        # Without a loader the window begins inside optimizer.step(), so a wrapper's write is still to come.
        self._writes.expected = [] if self._setup.order else self._weights
        self._replica.averages.have_moved()  # An update between two windows belongs to a whole step or to an epoch.

    def before_update(self, step: Step) -> None:
        self._check_settings()
        self._writes.compare()

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        """Two attempts at a step must have the same settings. Some optimizers keep their state among their settings."""
        if step.is_aborted:
            self._aborted = step.window.step, self._settings
        elif step.counts and self._aborted:
            if self._aborted[0] == step.window.step and self._aborted[1] != self._settings:
                self._dependencies.add(_SETTINGS)
            self._aborted = None
        if not step.window.traits.measures:  # An audit swaps the weights.
            self._writes.expected = self._replica.model.sample(2)
        self._settings = self._read_settings()

    def end_iteration(self, step: Step) -> None:
        # Without a loader a window ends inside optimizer.step(), so the update of an average falls into the next window.
        if self._replica.averages.have_moved() and self._setup.order:
            if step.window.is_dry_run:
                self._averaged_at = self._cursor.restores
            elif not step.ends_window:
                self._dependencies.add(_AVERAGE_OF_ITERATIONS)
            elif not (self._has_asked and step.may_commit):
                self._dependencies.add(_AVERAGE_OF_UPDATES)
        if step.ends_window and step.needs_earlier_gradients:
            self._dependencies.add(_GRADIENTS)
        self._has_asked = False

    def end_window(self, step: Step) -> None:
        """The finding must reach the run before the step does, because the run may end with it."""
        window = step.window
        self._check_settings()
        self._writes.compare()
        if window.is_dry_run:
            if self._setup.has_own_loop:
                self._note_dry_run(window)
            return
        if window.assignment:
            if self._averaged_at == self._cursor.restores:
                self._dependencies.add(_AVERAGE_OF_UPDATES)
            self._note_position(window.step)
            self._last_mode = window.assignment.mode
        earlier_extra = self._deviation.extra
        if not window.counts:
            self._shift(Shift.EXTRA)
        elif self._setup.order and len(window.iterations) != window.accumulation(self._setup):
            self._shift(Shift.EXTRA if self._setup.division.keeps_iterations else Shift.MICRO_BATCHES)
        self._deviation.keeps_growing |= window.trains and self._deviation.extra > earlier_extra
        # An audit uses the main worker's gradient as its reference, so that gradient counts too.
        if window.trains or (window.traits.measures and self._setup.settings.is_main_now):
            self._note_contribution()

    def after_window(self, step: Step) -> None:
        self._step = None
        if step.is_aborted:
            self._shift(Shift.REPEAT)
        if step.window.assignment:
            if not step.may_commit and not self._replica.model.still_has(self._weights):
                self._dependencies.add(_WEIGHTS)
            self._next_step += step.window.counts and not step.is_aborted
            self._report_dependencies()
        # Inside its own loop, no code of the script runs between two windows.
        self._weights = self._replica.trained_sample() if step.may_commit and self._setup.has_own_loop else []

    def end_loop(self, left: Step | None = None) -> None:
        """`left` is the step in which the script has left its loop early. That decision holds for all workers."""
        if left and left.window.counts:
            self._note_contribution()
            if left.has_updated:  # An exception leaves a loop too.
                self._require_waiting("the script leaves its loop early, perhaps by its own counter")
                if self._may_count and self._framework_accumulates and Shift.MICRO_BATCHES in self._shifts:
                    self._report(Effect.NOTE, "loop_iterations", _LIMIT_OF_MICRO_BATCHES)
            elif left.has_trained and not left.ends_window:
                self._report_counted_micro_batches()
        if not self._dry_runs and not left:
            self._note_position(self._replica.progress.step)
        self._step, self._weights = None, []
        cause = next((shift for shift in (Shift.SKIP, *Shift) if shift in self._shifts), None)
        if cause and not self._setup.settings.policy:  # The search is slow, and under a policy nobody gets its findings.
            self._check_private_state(cause)

    def break_loop(self, step: Step) -> None:
        if step.is_aborted:
            text = "the script has left its loop in a step that the run had to repeat"
            self._report(Effect.DIFFERENCE, "left_loop", f"{text}. End the loop by paceline.steps(), not by its own count")
        if self._cursor.is_in_epoch:
            self.end_loop(left=step)
        elif not self._cursor.is_behind:
            self._leave_dummy_window()

    def end_training(self, left: Step | None = None) -> None:
        self.end_loop(left)
        if self._shifts:
            self._report_dependencies()

    # ---- private ----

    def _leave_dummy_window(self) -> None:
        """The script has sat out an epoch, and now leaves its loop. If the others have not left theirs, the decision may be late."""
        setup, progress = self._setup, self._replica.progress
        if setup.has_own_loop and setup.settings.is_main_now and progress.step - progress.epoch_start == setup.epoch_steps:
            text = "the main script has left its loop after it sat out the epoch, so alone it may stop earlier. Stop on all workers"
            self._report(Effect.UNCHECKED, "late_stop", text)

    def _text(self, shift: Shift) -> str:
        is_resume = shift is Shift.SKIP and self._setup.settings.is_resumed and not self._deviation.skipped
        return "the script has started again for the resume" if is_resume else shift.value

    def _shift(self, shift: Shift) -> None:
        self._shifts.add(shift)
        self._deviation.extra += shift in (Shift.REPEAT, Shift.EXTRA)
        if not (shift is Shift.MICRO_BATCHES and self._framework_accumulates):
            self._deviation.first = self._deviation.first or shift

    def _note_contribution(self) -> None:
        if not self._may_count:
            return
        has_divided_window = Shift.MICRO_BATCHES in self._shifts
        if has_divided_window and self._framework_accumulates:
            self._report(Effect.DIFFERENCE, "loop_iterations", f"{Shift.MICRO_BATCHES.value}, as under DDP")
        if first := self._deviation.first:
            has_only_resumed = not (self._deviation.skipped or self._deviation.extra)
            if self._setup.settings.is_main_now or first is Shift.MICRO_BATCHES or self._deviation.keeps_growing or has_only_resumed:
                self._report_shifted_count(first)
            else:
                self._report(Effect.UNCHECKED, "skipped_steps", str(self._deviation))

    def _report_shifted_count(self, shift: Shift) -> None:
        self._report(Effect.UNCHECKED, "own_count", f"{self._text(shift)}, which shifts any count that the loop keeps. {_fix()}")

    def _report_counted_micro_batches(self) -> None:
        """The script seems to count its micro-batches, also if a framework accumulates them."""
        if self._may_count and Shift.MICRO_BATCHES in self._shifts:
            self._report_shifted_count(Shift.MICRO_BATCHES)

    def _require_waiting(self, reason: str) -> None:
        if self._may_count:
            self._report(Effect.WAITS, "own_count", f"the run waits for late workers, because {reason}. {_fix()}")

    def _note_dry_run(self, window: Window) -> None:
        """Counts a dry run in place of a step that the worker has missed, so that the loop's number of iterations can stay right.

        Among calibrations this holds only for the first one of a new worker. A later one may fall into another epoch than the missed steps,
        so it counts as extra iterations.
        """
        self._has_made_dry_run = True
        self._calibrations += window.kind is Kind.CALIBRATION and window.task is not None and window.task.number == 0
        if window.kind is Kind.CALIBRATION and (self._calibrations > 1 or self._last_mode):
            self._dry_runs = 0
            self._shift(Shift.EXTRA)
        else:
            self._dry_runs += 1

    def _note_position(self, step: int) -> None:
        windows, self._dry_runs = self._dry_runs, 0
        sits_out = step > self._next_step + windows and self._last_mode not in (None, "pushed")
        if windows and step < self._next_step + windows:
            self._shift(Shift.EXTRA)
        elif step != self._next_step + windows:
            self._shift(Shift.SKIP if step > self._next_step else Shift.REPEAT)
        is_resume = self._setup.settings.is_resumed and self._last_mode is None and self._cursor.restores <= 1
        if step > self._next_step + windows and not is_resume:
            self._deviation.skip(range(self._next_step + windows, step))
        self._next_step = step
        if sits_out and self._setup.has_own_loop and self._setup.settings.is_main_now:
            self._note_contribution()  # Its count decides what the script saves, and when it stops.

    def _read_settings(self) -> list[object]:
        values: list[object] = []
        for optimizer in self._replica.optimizers:
            for group in optimizer.param_groups:
                values += *group.values(), *group.get("betas", ()), float(group.get("lr") or 0)
        return [value for value in values if isinstance(value, (int, float))]

    def _check_settings(self) -> None:
        """Looks at what the script has changed since the last call. A change in an epoch's first step belongs to the epoch."""
        before, self._settings = self._settings, self._read_settings()
        if self._step and self._step.window.index > 0 and not self._knows_steps and before != self._settings:
            self._require_waiting("the script seems to set its optimizer by its own counter")
            self._report_counted_micro_batches()

    def _sample_copies(self) -> list[object]:
        averages, owners = self._replica.averages, [self._setup.hook_owner, *self._setup.callbacks()]
        return averages.sample_copies(averages.private_matrices(owners, self._replica.model.modules))

    def _check_private_state(self, cause: Shift) -> None:
        """State outside the replica follows this worker's iterations. A copy that stays the same, such as a teacher, does no harm."""
        replica, has_skipped, may_hold_weights = self._replica, cause is Shift.SKIP, self._replica.averages.may_hold_weights
        holders = list(filter(may_hold_weights, self._setup.callbacks())) if has_skipped else []  # They may have missed each update.
        has_moved = not replica.averages.has_unregistered and self._sample_copies() != (self._copies or [])
        if has_moved or replica.averages.private_matrices(holders, replica.model.modules):
            text = "a callback, the module or the trainer holds other weights. If they are an average, call paceline.register_average(ema)"
            self._report(Effect.UNCHECKED, "averaged_weights", f"{self._text(cause)}, and {text}")
        if cause is Shift.MICRO_BATCHES:
            return
        hides_weights = any(may_hold_weights(one, ignored=("state", "param_groups")) for one in replica.unknown_optimizers)
        if replica.unknown_wrappers or (has_skipped and hides_weights):
            text = "the optimizer may have state that does not travel. Use one without a wrapper, which keeps its tensors in self.state"
            self._report(Effect.UNCHECKED, "optimizer_state", f"{self._text(cause)}, and {text}")
        if self._writes.has_any():
            text = "the weights change outside optimizer.step(), perhaps by a wrapper whose state does not travel"
            self._report(Effect.UNCHECKED, "optimizer_state", f"{self._text(cause)}, and {text}")
        if any(map(instances.has_missed, replica.optimizers)):
            text = "the run may have missed a scheduler, a scaler or an average. Import paceline before you make the optimizer"
            self._report(Effect.UNCHECKED, "late_import", f"{self._text(cause)}, and {text}")

    def _report_dependencies(self) -> None:
        averages, setup = self._replica.averages, self._setup
        if self._has_made_dry_run and averages.has_unregistered and setup.settings.is_main_now:
            self._shifts.add(Shift.SKIP)  # The average lacks the weights of those steps.
        if averages.has_unregistered or (averages.is_stale and Shift.SKIP in self._shifts):
            self._dependencies.add(_UNSHARED_AVERAGE)
        is_unwatched = averages.has_unregistered or (averages.registered and not setup.order)
        for kind, text, shifts in self._dependencies | ({_AVERAGE_OF_UPDATES} if is_unwatched and not self._uses_should_step else set()):
            if shifts != (Shift.MICRO_BATCHES,):
                self._report(Effect.WAITS, kind, f"the run waits for late workers, because {text}")
            if cause := next((shift for shift in shifts if shift in self._shifts), None):
                self._report(Effect.DIFFERENCE, kind, f"{self._text(cause)}, and {text}")


class SkipWatch(Watcher):
    """Reports a batch that all workers have skipped, although the script alone may have trained it.

    That happens if a script skips small batches, and each part is small. The run does not repeat such a step with the whole batch, because
    the script may also skip by a counter, which a repeat would shift.
    """

    def __init__(self, backend: Backend) -> None:
        self._report = functools.cache(backend.report)
        self._skipped_part = False  # Whether the script has skipped its part in the last window.
        self._skips_by_size = False  # Whether it has ever trained a whole batch whose part it had skipped.
        self._has_lost_batch = False  # Whether all workers have skipped their parts of a batch.

    def after_window(self, step: Step) -> None:
        if step.window.assignment is None:
            return
        self._skips_by_size |= step.window.kind is Kind.WHOLE_REPEAT and self._skipped_part and not step.has_skipped
        self._skipped_part = step.has_skipped and step.window.kind is not Kind.WHOLE_REPEAT and step.window.trains
        self._has_lost_batch |= self._skipped_part and not step.is_aborted and step.window.iterations[0].weight < 1
        if self._skips_by_size and self._has_lost_batch:
            text = "all workers have skipped their parts of a batch that the script alone may have trained"
            self._report(Effect.UNCHECKED, "skipped_batch", f"{text}. {advice.WHOLE_BATCHES}")
