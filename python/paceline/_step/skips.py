"""Finds out whether the scripts of a step have decided alike, although each one sees only its part."""

from __future__ import annotations

from paceline._base import advice
from paceline._base.backend import Backend, Effect, ReducedFlags, StepFlags


def report_disagreement(backend: Backend, what: str) -> None:
    text = f"{what}. Each worker's loop sees only its part of a batch. {advice.WHOLE_BATCHES}"
    backend.report(Effect.DIFFERENCE, "own_decision", text)


class SkipTracker:
    """Tells the other workers in the step flags what the script has left out: backward passes, or the last update.

    All workers get the same reduced flags. So they all repeat the step, or none does, and the engine sees only a step
    with more exchanges.
    """

    def __init__(self, backend: Backend, lacks_update: bool, can_repeat: bool) -> None:
        self.can_repeat = can_repeat
        self.must_repeat = False
        # Whether this worker has no weight, and has treated its last iteration unlike the others.
        self.is_overruled = False
        self._backend, self._lacks_update = backend, lacks_update
        self._before: int | None = None  # Backward passes before the present iteration.
        self._earlier = 0  # Hash of the earlier iterations that were skipped.

    def begin_iteration(self, backward_passes: int) -> None:
        bit = 1 if self.skips(backward_passes) else 0
        self._earlier = (2 * self._earlier + bit) % 61
        self._before = backward_passes

    def skips(self, backward_passes: int) -> bool:
        """Says whether the present iteration has had no backward pass."""
        return self._before == backward_passes

    def has_skipped(self, backward_passes: int) -> bool:
        return self.skips(backward_passes) or self._earlier > 0

    def flags(self, backward_passes: int) -> StepFlags:
        skips = self.skips(backward_passes)
        return StepFlags(skips, self._lacks_update, self._earlier, vetoes_repeat=not self.can_repeat)

    def follow(self, reduced: ReducedFlags, backward_passes: int) -> None:
        if not reduced.skips_differ:
            self.is_overruled = reduced.result.skips_backward != self.skips(backward_passes)
        elif self.can_repeat and not reduced.result.vetoes_repeat:
            self.must_repeat = True
        else:
            report_disagreement(self._backend, "only some workers have left out backward() or optimizer.step()")
