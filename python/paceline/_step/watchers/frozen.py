"""Checks that the buffers which count as frozen really stay as they are."""

from __future__ import annotations

from paceline._base.backend import Effect
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher


class FrozenWatch(PhaseWatcher):
    """Reads their bits, because a version counter misses writes through `.data` and those of custom kernels.

    That reads all buffers. So it happens after 1, 2, 4, ... windows, and when a loop ends.
    """

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._sums = self._model.frozen.buffer_sums()
        self._windows = 0

    def end_window(self, step: Step) -> None:
        self._windows += 1
        if self._model.frozen.owners and (self._windows.bit_count() == 1 or step.window.is_last(self._setup)):
            self._check()

    def leave_loop(self) -> None:
        self._check()

    def _check(self) -> None:
        before, self._sums = self._sums, self._model.frozen.buffer_sums()
        if changed := [name for name in before if self._sums.get(name) != before[name]]:
            text = (
                f"the buffer {changed[0]} of a quantized layer has changed. "
                "It counts as frozen, so the run neither shares nor saves it"
            )
            self._backend.report(Effect.UNCHECKED, "frozen_buffer", text)
