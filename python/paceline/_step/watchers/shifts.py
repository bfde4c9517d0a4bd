"""Records how a worker's iterations differ from those of the script alone.

`counters.py` decides what that means for the verdict.
"""

from __future__ import annotations

import dataclasses
import enum

from paceline._base.backend import Mode
from paceline._step.cursor import Cursor
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.window import Kind, Window

_NAMED_RANGES = 5


class Shift(enum.Enum):
    """A reason why a loop's number of iterations differs from that of the script alone."""

    REPEAT = "the run has repeated a step"
    SKIP = "a worker has skipped steps that were made without it"
    EXTRA = "a worker has had extra iterations"
    MICRO_BATCHES = "each worker has run only its own micro-batches"


@dataclasses.dataclass
class Deviation:
    """Describes how a loop's iterations have differed from those of the script alone.

    It outlasts a training, as a count may.
    """

    first: Shift | None = None
    # The newest ranges of steps, without those before a resume.
    skipped: list[range] = dataclasses.field(default_factory=list)
    skipped_before: int = 0  # Steps of older ranges.
    extra: int = 0  # Number of times that the loop has had repeated or additional windows.
    # Whether the worker trains in additional iterations, as under a code. No audit comes after all of them.
    keeps_growing: bool = False

    def skip(self, steps: range) -> None:
        if self.skipped and self.skipped[-1].stop == steps.start:
            steps = range(self.skipped.pop().start, steps.stop)
        self.skipped.append(steps)
        if len(self.skipped) > _NAMED_RANGES:
            self.skipped_before += len(self.skipped.pop(0))

    def __str__(self) -> str:
        """Completes the words "worker 1 has". People count steps from 1."""
        names = [
            f"steps {one.start + 1} to {one.stop}" if len(one) > 1 else f"step {one.stop}" for one in self.skipped
        ]
        if self.skipped_before:
            names.append(f"{self.skipped_before} earlier ones")
        texts = [f"skipped {', '.join(names)}"] if names else []
        if self.extra:
            texts.append(f"made extra iterations {'once' if self.extra == 1 else f'{self.extra} times'}")
        return " and ".join(texts)


class Shifts:
    """Compares the windows of one training with its steps."""

    def __init__(self, setup: Setup, cursor: Cursor, first_step: int, deviation: Deviation) -> None:
        self.seen: set[Shift] = set()
        self.deviation = deviation
        self.framework_accumulates = False  # Whether a framework counts the micro-batches in place of the script.
        # Windows of an audit since the last step. They stand for the steps that the run has made meanwhile.
        self.dry_runs = 0
        self.has_made_dry_run = False
        self._setup, self._cursor = setup, cursor
        self._next_step = first_step
        self._last_mode: Mode | None = None
        self._calibrations = 0

    def first_of(self, *shifts: Shift) -> Shift | None:
        """Returns the first argument that has happened."""
        return next((shift for shift in shifts if shift in self.seen), None)

    def text(self, shift: Shift) -> str:
        is_resume = shift is Shift.SKIP and self._setup.settings.is_resumed and not self.deviation.skipped
        return "the script has started again for the resume" if is_resume else shift.value

    def count_dry_run(self, window: Window) -> None:
        """Counts a dry run in place of a step that the worker has missed, so that the loop's number of iterations can
        stay right.

        Among calibrations this holds only for the first one of a new worker. A later one may fall into another epoch
        than the missed steps, so it counts as extra iterations.
        """
        self.has_made_dry_run = True
        is_first_task = window.task is not None and window.task.number == 0
        if window.kind is Kind.CALIBRATION and is_first_task:
            self._calibrations += 1
        if window.kind is Kind.CALIBRATION and (self._calibrations > 1 or self._last_mode):
            self.dry_runs = 0
            self._add(Shift.EXTRA)
        else:
            self.dry_runs += 1

    def move_to(self, step: int) -> bool:
        """The loop has reached this step.

        Returns True if the worker has been idle for steps of lockstep since its last one.
        """
        dry_runs, self.dry_runs = self.dry_runs, 0
        expected, self._next_step = self._next_step + dry_runs, step
        if step == expected:
            return False
        if step < expected:
            self._add(Shift.EXTRA if dry_runs else Shift.REPEAT)
            return False
        self._add(Shift.SKIP)
        is_resume = self._setup.settings.is_resumed and self._last_mode is None and self._cursor.restores <= 1
        if not is_resume:
            self.deviation.skip(range(expected, step))
        return self._last_mode not in (None, "pushed")

    def count_window(self, window: Window) -> None:
        """Counts a window that is no dry run."""
        setup = self._setup
        if window.assignment:
            self._last_mode = window.assignment.mode
        if not window.counts:
            shift = Shift.EXTRA
        elif setup.order and len(window.iterations) != window.accumulation(setup):
            shift = Shift.EXTRA if setup.division.keeps_iterations else Shift.MICRO_BATCHES
        else:
            return
        self._add(shift)
        if window.trains and shift is Shift.EXTRA:
            self.deviation.keeps_growing = True

    def count_outcome(self, step: Step) -> None:
        if step.is_aborted:
            self._add(Shift.REPEAT)
        elif step.window.counts:
            self._next_step += 1

    def _add(self, shift: Shift) -> None:
        self.seen.add(shift)
        if shift in (Shift.REPEAT, Shift.EXTRA):
            self.deviation.extra += 1
        if not (shift is Shift.MICRO_BATCHES and self.framework_accumulates):
            self.deviation.first = self.deviation.first or shift
