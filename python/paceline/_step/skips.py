"""Finds out whether the scripts of a step have decided alike, although each one sees only its part."""

from __future__ import annotations

import math

from paceline._base.backend import Backend, Effect

_PINNED = -1e9  # Factor for the vote of a worker that cannot repeat the step. It outweighs all other votes.


def report_disagreement(backend: Backend, what: str) -> None:
    text = f"{what}. Each worker's loop sees only its part of a batch. With --split-batches off, each batch stays whole"
    backend.report(Effect.DIFFERENCE, "own_decision", text)


class SkipVote:
    """One number in the header of each exchange says what a worker's script has left out: backward passes, or the last update.

    The number is a logarithm, so that a weighted mean of different votes is no valid vote. All workers get the same mean, also those
    without weight or in a replay. So they all repeat the step, or none does, and the engine sees only a step with more exchanges.
    """

    def __init__(self, backend: Backend, lacks_update: bool, can_repeat: bool) -> None:
        self.can_repeat = can_repeat
        self.must_repeat = False
        self.is_outvoted = False  # Whether this worker has no weight, and has treated its last pass unlike the others.
        self._backend, self._lacks_update = backend, lacks_update
        self._before: int | None = None  # Backward passes before the present pass.
        self._earlier = 0  # Hash of the earlier passes that were skipped.

    def begin_pass(self, backward_passes: int) -> None:
        self._earlier = (2 * self._earlier + self.skips(backward_passes)) % 61
        self._before = backward_passes

    def skips(self, backward_passes: int) -> bool:
        """Says whether the present pass has had no backward pass."""
        return self._before == backward_passes

    def has_skipped(self, backward_passes: int) -> bool:
        return self.skips(backward_passes) or self._earlier > 0

    def cast(self, backward_passes: int) -> float:
        choice = self.skips(backward_passes) + 2 * self._lacks_update + 4 * self._earlier
        return math.log1p(math.pi * choice) * (1 if self.can_repeat else _PINNED)

    def count(self, mean: float, backward_passes: int) -> None:
        value = min(10.0, mean / _PINNED if mean < 0 else mean)  # A bad machine may send any number.
        choice = round(math.expm1(value) / math.pi)
        if math.isclose(value, math.log1p(math.pi * choice), rel_tol=1e-5):
            self.is_outvoted = choice % 2 != self.skips(backward_passes)
        elif mean > 0 and self.can_repeat:
            self.must_repeat = True
        else:
            report_disagreement(self._backend, "only some workers have left out backward() or optimizer.step()")
