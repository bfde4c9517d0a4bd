"""Notices when the run has made steps without the main worker of a script that saves inside its loop."""

from __future__ import annotations

import functools

from paceline._base.backend import Backend, Effect
from paceline._base.saving import StatusBoard
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher
from paceline._step.window import Window

_TEXT = (
    "the script saves inside its loop, but the run has made some steps without the main worker. "
    "The files of those steps are missing. "
    "Save after each epoch instead, because the run waits for the main worker there"
)


class MissedSaves(Watcher):
    """Only a script's own loop needs this.

    A framework tells the run in which steps it saves, and the run waits there.
    """

    def __init__(self, backend: Backend, board: StatusBoard) -> None:
        self._report, self._board = functools.cache(backend.report), board
        self._has_saved = self._has_gap = False
        self._next_step: int | None = None

    def end_window(self, step: Step) -> None:
        if step.window.assignment and self._board.is_main:
            if self._follows_gap(step.window):
                self._has_gap = True
            if self._board.has_saved_in_step:
                self._has_saved = True
            self._next_step = step.window.step + 1
            if self._has_saved and self._has_gap:
                self._report(Effect.UNCHECKED, "missed_saves", _TEXT)

    def _follows_gap(self, window: Window) -> bool:
        """An earlier main process may have died in a step before it saved there.

        Between two epochs it has missed nothing yet.
        """
        died, self._board.predecessor = self._board.predecessor, None
        if self._next_step is not None:
            return window.step > self._next_step
        return died is not None and (window.step > died.step if died.is_in_step else window.index > 0)
