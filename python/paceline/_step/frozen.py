"""Checks that the buffers which count as frozen really stay as they are."""

from __future__ import annotations

from paceline._base.backend import Backend, Effect
from paceline._state.tensors import FlatModel
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watcher import Watcher


class FrozenWatch(Watcher):
    """Reads their bits, because a version counter misses writes through `.data` and those of custom kernels.

    That takes an iteration over the buffers. So it happens after 1, 2, 4, ... turns, and when a loop ends.
    """

    def __init__(self, setup: Setup, backend: Backend, model: FlatModel) -> None:
        self._setup, self._backend, self._model = setup, backend, model
        self._sums = model.frozen_buffer_sums()
        self._turns = 0

    def end_turn(self, step: Step) -> None:
        setup, turn = self._setup, step.turn
        self._turns += 1
        if self._turns.bit_count() == 1 or turn.index + 1 == setup.epoch_steps or turn.step + 1 == setup.last_step:
            self._check()

    def leave_loop(self) -> None:
        self._check()

    def _check(self) -> None:
        before, self._sums = self._sums, self._model.frozen_buffer_sums()
        if changed := [name for name in before if self._sums.get(name) != before[name]]:
            text = f"the buffer {changed[0]} of a quantized layer has changed. It counts as frozen, so the run neither shares nor saves it"
            self._backend.report(Effect.UNCHECKED, "frozen_buffer", text)
