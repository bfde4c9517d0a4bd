"""Lets the workers agree on an epoch's foreign seeds, which decide its shuffle. `order.Seeds` explains them."""

from __future__ import annotations

from paceline._base.backend import Assignment, Backend, Effect

_SURE = 2.0**36  # Weight of a worker that knows the number. Guesses of weight 1 vanish beside it.
_BASE = 2**17  # The number travels as two digits, which survive a mean in float32.


class SeedVote:
    """The main worker's count is right, because it validates as the script does alone. But it may be dead, or sit out.

    Then the number from an aborted try of the same step holds, or else the count of the other workers, or else that of the last epoch.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._count = self._earlier_count = 0  # This worker's own counts.
        self._known: int | None = None
        self._was_main = self._has_voted = False

    def begin_epoch(self, count: int, is_main: bool) -> None:
        """A worker that has just started or become the main one may have missed the validation."""
        self._known = count if is_main and self._was_main else None
        self._earlier_count, self._count, self._was_main = self._count, count, is_main
        self._has_voted = False

    def end_epoch(self, agreed: int, shuffles: bool) -> None:
        """A main worker that has sat out learns only from the replica which number the others have taken."""
        if shuffles and not self._has_voted and self._known not in (None, agreed):
            self._report_guess()

    def agree(self, assignment: Assignment, last: int, shuffles: bool) -> int | None:
        """Returns the number for this epoch, or None if the exchange is void. `last` is that of the epoch before."""
        self._has_voted = True
        if self._known is None:  # A worker that has counted too few before does not validate.
            count, weight = self._count, float(self._earlier_count == last or self._count >= last)
        else:
            count, weight = self._known, _SURE
        if (exchange := assignment.exchange) is None:
            return 0 if assignment.mode != "alone" else count if weight else self._guess(last, shuffles)
        if assignment.is_replay or count == last == 0:
            weight = 0.0  # No vector travels then, so a script without other loaders pays nothing.
        vector = exchange.vector
        if weight:
            vector.zero_()  # The run would take what is left there for a gradient.
            vector[0], vector[1] = divmod(count, _BASE)
        exchange.ready(len(vector) if assignment.mode == "coded" else 0, weight)
        if (total := exchange.await_mean()) is None:
            return None
        count = round(float(vector[0])) * _BASE + round(float(vector[1])) if total else self._guess(last, shuffles)
        if total >= _SURE:
            self._known = count
        return count

    def _guess(self, last: int, shuffles: bool) -> int:
        if last and shuffles:
            self._report_guess()
        return last

    def _report_guess(self) -> None:
        text = "an epoch began without the worker that validates, so its shuffle may be another than alone"
        self._backend.report(Effect.DIFFERENCE, "guessed_order", f"{text}. Give the training loader its own torch.Generator")
