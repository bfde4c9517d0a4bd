"""Lets the workers agree on the shuffle of an epoch.

Other loaders, such as that of a validation, draw seeds from the same generator as the training loader. The number of
these foreign seeds decides the next shuffle, and it differs if only one worker validates. `order.Seeds` has the
details.
"""

from __future__ import annotations

from paceline._base.backend import Assignment, Backend, Certainty, Effect, StepFlags


class SeedAgreement:
    """Chooses one count of foreign seeds for all workers.

    The main worker's count is right, because that worker validates as the script does alone. If it is lost or idle,
    the workers take the first of these that exists: the result of an aborted try of this step, the other workers'
    count, the last epoch's count.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._count = self._earlier_count = 0  # This worker's own counts.
        self._known: int | None = None
        self._was_main = self._has_taken_part = False
        self._will_skip = self._has_skipped = False  # Whether the script leaves out the code before an epoch.

    def begin_epoch(self, count: int, is_main: bool) -> None:
        """A worker that has just started or become the main one may have missed the validation."""
        self._has_skipped, self._will_skip = self._will_skip and not count, False
        self._known = count if is_main and self._was_main and not self._has_skipped else None
        self._earlier_count, self._count, self._was_main = self._count, count, is_main
        self._has_taken_part = False

    def skip_validation(self) -> None:
        """The script skips to the run's epoch, as after a resume. So a count of 0 says nothing about that epoch."""
        self._will_skip = True

    def end_epoch(self, agreed: int, shuffles: bool) -> None:
        """A main worker that has been idle learns only from the replica which number the others have taken."""
        if shuffles and not self._has_taken_part and self._known not in (None, agreed):
            self._report_guess(Effect.DIFFERENCE, "differs")

    def agree(self, assignment: Assignment, last: int, shuffles: bool) -> int | None:
        """Returns the number for this epoch, or None if the exchange fails. `last` is that of the epoch before."""
        self._has_taken_part = True
        flags = self._own_flags(last)
        if exchange := assignment.exchange:
            exchange.set_flags(flags)
            exchange.ready(0, 0.0)  # Without weight no vector is sent.
            if exchange.await_mean() is None:
                return None
            flags = exchange.reduced_flags().result
        elif assignment.mode != "alone":
            return 0
        if flags.certainty == Certainty.KNOWN:
            self._known = int(flags.seeds)
        elif flags.certainty == Certainty.NONE and shuffles:
            self._report_guess(Effect.UNCHECKED, "may differ")
        return last if flags.certainty == Certainty.NONE else int(flags.seeds)

    def _own_flags(self, last: int) -> StepFlags:
        if self._known is not None:
            return StepFlags(certainty=Certainty.KNOWN, seeds=self._known)
        validates = self._earlier_count == last or self._count >= last  # Otherwise it has counted too few before.
        if validates and not self._has_skipped:
            return StepFlags(certainty=Certainty.COUNTED, seeds=self._count)
        return StepFlags()

    def _report_guess(self, effect: Effect, verb: str) -> None:
        text = (
            f"an epoch's shuffle {verb} from that of plain Python, because it depends on a validation that the run "
            "has not seen. Give the training loader its own torch.Generator"
        )
        self._backend.report(effect, "guessed_order", text)
