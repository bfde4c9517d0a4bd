"""Stops the sharing if the script's loop decides by its own count of samples, which covers only the worker's parts."""

from __future__ import annotations

import collections

from paceline._agreement import counts
from paceline._agreement.loop_code import Use
from paceline._data.division import Iteration
from paceline._step.step import Step
from paceline._step.watchers.mismatches import Mismatch, MismatchTracker
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline.errors import InvalidArgument

_MAX_SIZES = 16
_FIX = "count with paceline.steps(), times the size of a whole batch"


class SampleCounts(PhaseWatcher):
    """Reads the loop's variables around two windows of each size. An audit's passes have different sizes.

    Such a count disproves the declaration that the loop keeps none. The run has resumed or repeated the loop by that
    declaration, and cannot correct the count. So a main script whose count is wrong commits no further step.
    """

    def __init__(self, parts: PhaseParts, tracker: MismatchTracker, sharing: Sharing) -> None:
        super().__init__(parts)
        self._schedules, self._tracker, self._sharing = parts.replica.schedules, tracker, sharing
        self._counts = counts.Counts(has_exact_rows=bool(parts.setup.order))
        self._sizes: collections.Counter[int] = collections.Counter()
        self._before: counts.Values = {}
        self._rows: list[int] = []  # For each iteration of the open window.
        self._found: Use | None = None

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        rows = len(one.indices) if self._setup.order else round(self._setup.division.samples_of(one))
        if one is step.window.iterations[0]:
            self._rows, self._before = [], {}
            if rows and self._sizes[rows] < 2 and len(self._sizes) < _MAX_SIZES:
                self._sizes[rows] += 1
                # Without a loader a window begins inside optimizer.step(), so its first count is of the size before.
                is_aligned = self._setup.order or self._sizes[rows] == 2
                self._before = counts.read_loop(self._schedules) if is_aligned else {}
        self._rows.append(rows)

    def end_window(self, step: Step) -> None:
        if before := self._before:
            self._before, after = {}, counts.read_loop(self._schedules)
            self._found = self._counts.add(before, after, sum(self._rows), len(self._rows)) or self._found
        if not (use := self._found):
            return
        name = ".".join(map(str, use.path))
        decision = f"line {use.line} {'sets the learning rate' if use.sets_rate else 'decides'} by it"
        if not (use.is_restored or self._setup.may_count) and (lapse := self._lapse(step)):
            cause = f"`{name}` counts samples, and {decision}, but {lapse}"
            if not self._sharing.accepts("sample_count"):
                raise InvalidArgument(cause, f"{_FIX}. Or add --accept-difference counter")
            self._sharing.stop("sample_count", cause, _FIX)
        elif self._sharing.is_part:
            cause = f"`{name}` counts only the samples of a worker's parts, and {decision}"
            self._sharing.stop("sample_count", cause, _FIX)

    def _lapse(self, step: Step) -> str:
        """Says why the main script's count is wrong, or returns an empty text."""
        settings = self._setup.settings
        if settings.run_is_resumed and not self._setup.phase.training:
            return "--resume cannot restore it"
        mismatch = self._tracker.first_of(*Mismatch)
        return mismatch.value if mismatch and settings.is_main_now and step.window.trains else ""
