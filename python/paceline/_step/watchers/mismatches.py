"""Records how a worker's iterations differ from those of the script alone.

`counters.py` decides what that means for the verdict.
"""

from __future__ import annotations

import enum

from paceline._base.backend import Mode
from paceline._step.cursor import Cursor
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.window import Kind, Window


class Mismatch(enum.Enum):
    """A reason why a loop's number of iterations differs from that of the script alone."""

    REPEAT = "the run has repeated a step"
    SKIP = "a worker has skipped steps that were made without it"
    EXTRA = "a worker has had extra iterations"
    MICRO_BATCHES = "each worker has run only its own micro-batches"


class MismatchTracker:
    """Compares the windows of one training with its steps."""

    def __init__(self, setup: Setup, cursor: Cursor, first_step: int, earlier: MismatchTracker | None) -> None:
        self.seen: set[Mismatch] = set()
        # The script's first mismatch. It outlasts a training, as a count may.
        self.first: Mismatch | None = earlier.first if earlier else None
        self.steps_made: int = earlier.steps_made if earlier else 0  # Steps in which this script has taken part.
        # Windows of an audit since the last step. They stand for the steps that the run has made meanwhile.
        self.dry_runs = 0
        self.has_made_dry_run = False
        self._setup, self._cursor = setup, cursor
        self._next_step = first_step
        self._last_mode: Mode | None = None
        self._calibrations = 0
        self._has_only_resumed = setup.settings.is_resumed  # Whether a resume is the only cause of skipped steps.

    @property
    def expected_step(self) -> int:
        """The step that the loop's own counter has reached."""
        return self._next_step + self.dry_runs

    def first_of(self, *mismatches: Mismatch) -> Mismatch | None:
        """Returns the first argument that has happened."""
        return next((mismatch for mismatch in mismatches if mismatch in self.seen), None)

    def text(self, mismatch: Mismatch) -> str:
        is_resume = mismatch is Mismatch.SKIP and self._has_only_resumed
        return "the script has started again for the resume" if is_resume else mismatch.value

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
            self._add(Mismatch.EXTRA)
        else:
            self.dry_runs += 1

    def move_to(self, step: int) -> bool:
        """The loop has reached this step.

        Returns True if the worker has been idle for some steps since its last one.
        """
        dry_runs, self.dry_runs = self.dry_runs, 0
        expected, self._next_step = self._next_step + dry_runs, step
        if step == expected:
            return False
        if step < expected:
            self._add(Mismatch.EXTRA if dry_runs else Mismatch.REPEAT)
            return False
        self._add(Mismatch.SKIP)
        if self._last_mode is not None or self._cursor.restores > 1:
            self._has_only_resumed = False
        return self._last_mode is not None

    def count_window(self, window: Window) -> None:
        """Counts a window that is no dry run."""
        setup = self._setup
        if window.assignment:
            self._last_mode = window.assignment.mode
        if not window.counts:
            self._add(Mismatch.EXTRA)
        elif setup.order and len(window.iterations) != window.accumulation(setup):
            self._add(Mismatch.EXTRA if setup.division.keeps_iterations else Mismatch.MICRO_BATCHES)

    def count_outcome(self, step: Step) -> None:
        if step.is_aborted:
            self._add(Mismatch.REPEAT)
        elif step.window.counts:
            self._next_step += 1
            self.steps_made += 1

    def _add(self, mismatch: Mismatch) -> None:
        self.seen.add(mismatch)
        self.first = self.first or mismatch
