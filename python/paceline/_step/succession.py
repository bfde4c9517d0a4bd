"""Only a loop that has run each iteration may take the place of the main script (ADR 36).

Each script tells its agent whether its count is right, and the leader chooses (paceline/cluster/main_worker.h).
A script may find its count wrong only after that choice. It then trains nothing until the leader has chosen again.
"""

from __future__ import annotations

from collections.abc import Callable

from paceline import _worker
from paceline._base import environment
from paceline._base.backend import Assignment
from paceline._base.loop_kind import LoopKind
from paceline._step.step import Step
from paceline._step.telemetry import SessionState
from paceline._step.watchers.mismatches import MismatchTracker
from paceline._step.watchers.watcher import Watcher


class Succession(Watcher):
    """`tracker` returns that of the present training."""

    def __init__(self, session: SessionState, tracker: Callable[[], MismatchTracker]) -> None:
        settings, self._session, self._tracker = session.setup.settings, session, tracker
        # Whether the script has begun to work as the main one. From then on, the verdict names each mismatch.
        self._leads = settings.is_main_now and not settings.starts_late
        self._is_first_main = self._leads
        self._is_right: bool | None = None  # What the agent knows.

    def must_wait(self, assignment: Assignment) -> bool:
        """Says whether the script must not train this assignment yet."""
        step = self._session.cursor.progress.run_start + assignment.step
        expected = self._tracker().expected_step
        if step > expected and not self._is_first_main:  # A lost host may have returned with more steps.
            self._leads = False
        self._check(not assignment.is_extra and step == expected)
        is_chosen = bool(_worker.is_main())
        self._leads = is_chosen and self._is_right is not False
        return is_chosen and not self._leads

    def begin_window(self, step: Step) -> None:
        self._check(step.window.counts or step.window.is_dry_run)

    def after_window(self, step: Step) -> None:
        self._check(True)
        if self._is_right is None and step.window.counts:
            self._tell(True)

    def end_loop(self) -> None:
        cursor = self._session.cursor
        self._check(not cursor.is_behind and cursor.progress.step == self._tracker().expected_step)

    def _check(self, is_in_step: bool) -> None:
        self._leads &= bool(_worker.is_main())
        if not self._leads and self._is_right is not False and (self._tracker().first or not is_in_step):
            self._tell(False)

    def _tell(self, is_right: bool) -> None:
        setup = self._session.cursor.setup
        if not setup.has_own_loop or setup.loop_kind is not LoopKind.COUNTING:
            return
        self._is_right = is_right
        if not is_right:
            environment.decline_main_role()
        _worker.report_count(setup.settings.to_agent, is_right)
