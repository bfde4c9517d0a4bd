"""Chooses the batches of an audit or a calibration, and makes a window of each task.

The cursor hands out these windows. `watchers/audit.py` measures them.
"""

from __future__ import annotations

import dataclasses
import itertools
import math
import time
from collections.abc import Sequence, Sized
from typing import Any, Protocol

from paceline._base import watchdog
from paceline._base.backend import (
    Assignment,
    Audit,
    AuditTask,
    Backend,
    Part,
    PartRule,
    Sketch,
)
from paceline._base.process import logger
from paceline._data import contrast
from paceline._data.division import Iteration, with_one_exchange
from paceline._data.order import Order
from paceline._data.stream import Stream
from paceline._state.replica import Progress
from paceline._step.setup import Setup
from paceline._step.window import Kind, Window

_SCANNED_WINDOWS = 8  # Windows from which an audit chooses its batches.


class _Cursor(Protocol):
    setup: Setup
    backend: Backend
    progress: Progress
    epoch: int
    rule: PartRule
    follows_windows: bool

    @property
    def slices_batches(self) -> bool: ...

    def batches_of(self, run_step: int) -> Sequence[Any]: ...

    def split(self, iterations: list[Iteration]) -> list[Iteration]: ...


@dataclasses.dataclass
class _State:
    """The batches of an audit, and the windows that it still needs."""

    number: int = 0
    # Batches from which each worker chooses the same ones, when it gets its first task.
    candidates: Sequence[Any] = ()
    multiple: int = 1  # `PartRule.multiple` when the audit began.
    batches: Sequence[Any] = ()
    dry_runs: list[Window] = dataclasses.field(default_factory=list)
    waiting: Window | None = None  # The step's own window, which follows the dry runs.
    waits_since: float = 0.0


class AuditWindows:
    """Holds the windows that the present audit still needs."""

    def __init__(self, cursor: _Cursor) -> None:
        self._cursor = cursor
        self._state = _State()
        self._dry_runs_in_epoch = 0

    @property
    def has_window(self) -> bool:
        """Whether a dry run comes next, or the step that has waited for the dry runs."""
        setup = self._cursor.setup
        # A script may count its iterations, so its dry runs go on in the next epoch if this one is short. The
        # parameter server does not begin before they have ended.
        is_full = setup.has_own_loop and self._dry_runs_in_epoch >= setup.epoch_steps and not setup.settings.policy
        return bool(self._state.dry_runs or self._state.waiting) and not is_full

    @property
    def later_dry_runs(self) -> list[Window]:
        """The dry runs after the open one."""
        return self._state.dry_runs[1:]

    def begin_epoch(self) -> None:
        self._dry_runs_in_epoch = 0

    def cancel(self) -> None:
        self._state = _State()

    def drop_dry_runs(self) -> None:
        self._state.dry_runs.clear()

    def withdraw_step(self) -> None:
        """Cancels the audit if a step waits for it."""
        if self._state.waiting:
            self.cancel()

    def add_to(self, window: Window, assignment: Assignment) -> Window | None:
        """Adds the assignment's audit, if it has one, and returns the window to run first.

        Under a framework, dry runs come before the step. A script's own loop may count its iterations, so it gets no
        further windows. There, a worker without a part computes one task of the audit in place of its dummy
        iterations.
        """
        audit = assignment.audit
        if not audit.number:
            return window
        window = dataclasses.replace(window, audit=audit)
        batches = self._cursor.batches_of(assignment.step)
        order = self._cursor.setup.order
        if isinstance(order, Order):
            self._begin_audit(
                audit, order.batches(window.epoch), window.index * self._cursor.setup.division.accumulation
            )
        else:
            self._begin_audit(audit, batches, 0)
        if not self._cursor.setup.has_own_loop:
            self._state.waiting, self._state.waits_since = window, time.perf_counter()
            self._queue_dry_runs(audit, Kind.DRY_AUDIT_PASS)
            return self.next_window()
        if assignment.parts:
            return window
        for task in audit.tasks:
            if iterations := self._task_iterations(task, batches):
                return dataclasses.replace(window, kind=Kind.AUDIT_PASS, iterations=iterations, task=task)
            self._decline(task, Kind.AUDIT_PASS)
        return dataclasses.replace(window, iterations=self._pad_with_dummies(window.iterations, len(batches)))

    def begin_dry_runs(self, audit: Audit, kind: Kind) -> None:
        """Queues the dry runs of a background audit or a calibration.

        The batches are arbitrary, because this worker may not know the run's order of the data yet. It takes them from
        the middle of the epoch, because some samplers put the longest batch first.
        """
        order, epoch = self._cursor.setup.order, self._cursor.progress.epoch
        if order is None:  # A script without a loader has no batches for dry runs.
            return
        if isinstance(order, Stream):
            self._begin_audit(audit, [order.any_batch(epoch)] * min(order.accumulation, order.length), 0)
        else:
            # The parameter server has no other audits, so each of its attempts takes other batches.
            shift = audit.number * _SCANNED_WINDOWS if self._cursor.setup.settings.policy else 0
            self._begin_audit(audit, order.any_batches(epoch), order.length // 2 + shift)
        self._queue_dry_runs(audit, kind)

    def _begin_audit(self, audit: Audit, batches: Sequence[Any], first: int) -> None:
        """Takes the candidates from `first` on.

        It leaves out the last batch if it can, because that one may be short.
        """
        if audit.number != self._state.number or not audit.number:
            division = self._cursor.setup.division
            count = len(batches) - 1 if len(batches) > division.accumulation else len(batches)
            candidates = [
                batches[(first + number) % count]
                for number in range(min(count, _SCANNED_WINDOWS * division.accumulation))
            ]
            self._state = _State(audit.number, candidates, self._cursor.rule.multiple)

    def _queue_dry_runs(self, audit: Audit, kind: Kind) -> None:
        for task in audit.tasks:
            batches = self._audited_batches()
            iterations = [dataclasses.replace(one, updates=False) for one in self._task_iterations(task, batches)]
            if iterations:
                window = Window(
                    kind,
                    0,
                    0,
                    0,
                    iterations,
                    rule=self._cursor.rule,
                    audit=audit,
                    task=task,
                    audited_batches=len(batches),
                )
                self._state.dry_runs.append(window)
            else:
                self._decline(task, kind)

    def _decline(self, task: AuditTask, kind: Kind) -> None:
        """Gives an empty answer to a task that does not fit the batch."""
        backend = self._cursor.backend
        if kind is Kind.CALIBRATION:
            assert backend.replicates
            backend.send_calibrated(task.number, 0)
        else:
            backend.send_sketch(Sketch(self._state.number, task.number))

    def _task_iterations(self, task: AuditTask, batches: Sequence[Any]) -> list[Iteration]:
        """Returns the iterations of a task, in a step that has these batches. A task that does not fit has none."""
        audited, division = self._audited_batches(), self._cursor.setup.division
        if not audited:
            return []
        part = self._part_of_task(task, audited)
        iterations = division.iterations(Assignment(0, "synchronous", [part]), lambda _: audited, audited[0])
        if task.swaps and iterations:
            iterations = self._swapped(iterations, task.swaps)
        # All workers of a step must exchange equally often. And a short batch may be too small for two parts.
        if self._layout(batches) != self._layout(audited):
            return []
        if not any(one.weight for one in iterations):
            return []
        return self._pad_with_dummies(self._cursor.split(iterations), len(batches))

    def _part_of_task(self, task: AuditTask, audited: Sequence[Sized]) -> Part:
        """Returns the task's positions. It stretches them in a short window, so that a small audit does not shrink."""
        division = self._cursor.setup.division
        if not division.batch_size:
            return Part(0, task.begin, task.end)
        samples = max(map(len, audited)) if division.keeps_iterations else sum(map(len, audited))
        front = min(samples, max(contrast.FRONT, 3 * division.min_samples))

        def stretched(position: int) -> int:
            return max(position, min(position, front) * division.global_batch // max(1, samples))

        return Part(0, stretched(task.begin), stretched(task.end))

    def _layout(self, batches: Sequence[Sized]) -> tuple[int, bool]:
        """Returns the number of batches, and whether they are divisible batches of one size."""
        if not self._cursor.setup.division.batch_size:
            return len(batches), False
        return len(batches), len(set(map(len, batches))) == 1

    def _swapped(self, iterations: list[Iteration], swaps: int) -> list[Iteration]:
        """Swaps what the run may give to different workers: samples, or else whole micro-batches.

        Returns nothing if it can do neither.
        """
        division, group = self._cursor.setup.division, self._group()
        if not self._cursor.slices_batches:
            if len(iterations) <= 1 or division.keeps_iterations:
                return []
            swapped = contrast.swap(iterations, 1, swaps)
            return [dataclasses.replace(new, exchanges=old.exchanges) for old, new in zip(iterations, swapped)]

        def with_swapped_samples(one: Iteration) -> Iteration:
            if len(one.indices) < 2 * group:
                return one
            return dataclasses.replace(one, indices=contrast.swap(one.indices, group, swaps))

        if len(iterations[0].indices) < 2 * group:  # A swap needs two groups of samples.
            return []
        return [with_swapped_samples(one) for one in iterations]

    def _group(self) -> int:
        """Returns the number of neighbouring samples that an audit keeps together."""
        order = self._cursor.setup.order
        has_no_pairs = isinstance(order, Order) and order.has_random_neighbours
        return 1 if has_no_pairs else math.lcm(2, self._state.multiple)

    def _audited_batches(self) -> Sequence[Any]:
        audited, setup = self._state, self._cursor.setup
        if not audited.batches:
            batches = audited.candidates
            if audited.number and setup.reader and setup.division.batch_size:
                # The scan only makes the audit more sensitive. If it fails, the batches keep their order.
                try:
                    indices = list(itertools.islice(itertools.chain(*batches), contrast.MAX_SAMPLES))
                    traits = watchdog.load(setup.reader.scan, indices)
                    batches = contrast.arrange(batches, traits, self._group(), audited.number)
                except Exception as error:
                    logger.info("paceline: warning: the scan of the samples for an audit has failed: %r", error)
            audited.batches = batches[: setup.division.accumulation]
        return audited.batches

    def _pad_with_dummies(self, iterations: list[Iteration], count: int) -> list[Iteration]:
        """Fills a window of a script's own loop up to `count` iterations.

        The dummies come last, which moves the real batches to other positions. So the audit detects a loop that picks
        data by position. A loop that follows its windows needs them only until an audit has passed. On a slow worker
        they take most of an audit's time.
        """
        if not self._cursor.setup.has_own_loop or self._cursor.setup.division.keeps_iterations:
            return iterations
        if self._cursor.follows_windows and self._cursor.rule.has_passed_audit:
            return iterations
        dummy = Iteration(self._cursor.setup.division.shrink(iterations[0].indices), 0.0)
        return with_one_exchange(iterations + [dummy] * (count - len(iterations)))

    def next_window(self) -> Window | None:
        audited = self._state
        window = audited.waiting
        if audited.dry_runs:
            index = window.index if window else 0
            return dataclasses.replace(
                audited.dry_runs[0], step=self._cursor.progress.step, epoch=self._cursor.epoch, index=index
            )
        if window and window.assignment and window.assignment.exchange:
            window.assignment.exchange.count_overhead(time.perf_counter() - audited.waits_since)
        audited.waiting = None
        return window

    def end_dry_run(self) -> None:
        del self._state.dry_runs[:1]
        self._dry_runs_in_epoch += 1
