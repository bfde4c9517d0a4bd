"""Stops the sharing if a source of ready-made batches gives the workers different ones."""

from __future__ import annotations

import contextlib

from paceline._data import checksums
from paceline._data.iterables import RowStream
from paceline._step.step import Step
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher

_KEPT = 32  # Checksums that wait for a late worker.
_FIX = "give the source a random generator of its own, from which the loop draws nothing, and shuffle in its __iter__"


class SameBatches(PhaseWatcher):
    """Compares the batches 1, 2, 4, 8 and so on of each epoch with those of the main script. No worker waits."""

    def __init__(self, parts: PhaseParts, stream: RowStream, sharing: Sharing) -> None:
        super().__init__(parts)
        self._stream, self._sharing = stream, sharing
        self._own: dict[str, tuple[int, checksums.Checksum]] = {}  # Each with the step of its batch.
        self._main: dict[str, checksums.Checksum] = {}
        self._agreed = 0  # First step after the last equal batch.

    def begin_window(self, step: Step) -> None:
        stream, window, is_main = self._stream, step.window, self._setup.settings.is_main_now
        new, stream.checksums = stream.checksums, []
        for name, number, checksum in new:
            own_step = window.step - window.index + number // stream.accumulation
            self._own.setdefault(f"{self._setup.phase.training} {name} {number}", (own_step, checksum))
        if new:
            self._own = dict(list(self._own.items())[-_KEPT:])
        if new and is_main:
            self._notes.send("batches", {name: checksum for name, (_, checksum) in self._own.items()})
        self.end_loop()

    def before_update(self, step: Step) -> None:
        self.end_loop()

    def end_loop(self) -> None:
        if not self._own or self._setup.settings.is_main_now:
            return
        self._main = self._notes.take("batches") or self._main
        for name in [name for name in self._own if name in self._main]:
            (own_step, checksum), agrees = self._own.pop(name), True
            with contextlib.suppress(TypeError, LookupError):  # A peer may send anything.
                agrees = checksums.agree(checksum, self._main[name])
            if not agrees:
                cause = f"the source has given the workers different batches for step {own_step + 1}"
                return self._sharing.stop("other_batches", cause, _FIX, since=self._agreed)
            self._agreed = own_step + 1
