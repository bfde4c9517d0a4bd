"""Stops the sharing if the script's loop decides by its own count of samples, which covers only the worker's parts."""

from __future__ import annotations

import collections

from paceline._agreement import counts
from paceline._data.division import Iteration
from paceline._state.replica import Replica
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import Watcher

_MAX_SIZES = 16


class SampleCounts(Watcher):
    """Reads the loop's variables around two windows of each size. An audit's passes have different sizes."""

    def __init__(self, setup: Setup, replica: Replica, sharing: Sharing) -> None:
        self._setup, self._schedules, self._sharing = setup, replica.schedules, sharing
        self._counts = counts.Counts(has_exact_rows=bool(setup.order))
        self._sizes: collections.Counter[int] = collections.Counter()
        self._before: counts.Values = {}
        self._rows: list[int] = []  # For each iteration of the open window.

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        rows = len(one.indices) if self._setup.order else round(self._setup.division.samples_of(one))
        if one is step.window.iterations[0]:
            self._rows, self._before = [], {}
            if rows and len(self._sizes) < _MAX_SIZES and self._sizes[rows] < 2 and self._sharing.is_part:
                self._sizes[rows] += 1
                # Without a loader a window begins inside optimizer.step(), so its first count is of the size before.
                is_aligned = self._setup.order or self._sizes[rows] == 2
                self._before = counts.read_loop(self._schedules) if is_aligned else {}
        self._rows.append(rows)

    def end_window(self, step: Step) -> None:
        before, self._before = self._before, {}
        after = counts.read_loop(self._schedules) if before else {}
        if use := self._counts.add(before, after, sum(self._rows), len(self._rows)):
            decision = "sets the learning rate by it" if use.sets_rate else "compares it"
            name = ".".join(map(str, use.path))
            cause = f"`{name}` counts only the samples of a worker's parts, and line {use.line} {decision}"
            self._sharing.stop("sample_count", cause, "count with paceline.steps(), times the size of a whole batch")
