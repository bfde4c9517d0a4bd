"""Audits a script's loss on the parameter server (ADR 42). paceline/audit/solo.h plans and judges the passes.

Each pass is one more run of the loop's body, so the main worker makes none. It gets the result from the run.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from paceline._base import advice
from paceline._base.backend import Audit, AuditResult, Effect, Enrollment, PartRule, Sketch, traits_of
from paceline._base.environment import Settings
from paceline._engines import policy_start
from paceline._worker import AuditDecision, PolicyWorker, SoloAudit

_STEPS_PER_PASS = 100  # Steps between two audits, for each pass of all workers. So audits take at most 1% of the time.
_RETRY_STEPS = 20  # Steps until a first audit without a result is repeated. A loss scale has settled by then.
_MIN_PASSES = 4
_MIN_GAP, _COSTLY_GAP = 10, 100  # Steps before an audit near an epoch's end, as in lockstep's AuditSchedule.
_UNEQUAL_PIECES = "If the loop cuts its batch into pieces, weight each piece's mean loss by len(piece) / len(batch)"
_UNAUDITED = (
    "no audit has shown that the parts of a batch add up to the whole, so the run has taken the loss for a mean"
)


class PolicyAudits:
    """Decides when this worker audits, and tells the run what it has found.

    The first audit comes before the worker's first part. If its loop may count its iterations, the worker then leaves
    out as many batches as it has made passes. For a later audit, it leaves them out first. So its count is right in
    each step that it trains. On partitioned data it can leave out no batch, and such a loop has only one audit.
    """

    def __init__(
        self,
        worker: PolicyWorker,
        settings: Settings,
        enrollment: Enrollment,
        scales_loss: bool,
        report: Callable[[Effect, str, str], None],
    ) -> None:
        self._worker, self._settings, self._enrollment, self._report = worker, settings, enrollment, report
        self._has_groups = policy_start.has_groups(enrollment)
        self._keeps_count = enrollment.auditing.may_count and not (self._has_groups or settings.code)
        self._result = AuditResult.NONE
        self._audits = self._passed = 0
        self._passes = 0  # Runs of the loop's body in the open audit, or else in the last one.
        self._tolerance = 0.0
        self._absence = range(0)  # Batches of which this worker wants no part.
        self._is_planned = False  # Whether an audit follows that absence.
        self._next_step: int | None = None  # First step at which it prepares another audit.
        self._findings: list[tuple[Effect, str, str]] = []  # They wait until the worker is in the run.
        self._has_uneven_labels = self._has_inner_loop = self._is_large = False
        self._changed_buffers: Sequence[str] = ()
        self._step = 0  # Step before which the last audit began.
        self.is_open = False
        self._audit: SoloAudit | None = None
        if policy_start.audits(settings, enrollment):
            self._audit = _solo_audit(settings, enrollment, scales_loss)
            self._begin(0)

    @property
    def rule(self) -> PartRule:
        return PartRule(audit_result=max(self._result, self._worker.audit_result()))

    def open_passes(self) -> Audit | None:
        """Returns the passes that the script must make now, if there are any."""
        if not (self._audit and self.is_open):
            return None
        if passes := self._audit.advance():
            return passes
        result = self._audit.decision.result
        # The few samples may have fitted into one piece of the inner loop.
        if self._has_inner_loop and not self._is_large and PartRule(audit_result=result).has_passed_audit:
            self._is_large = True
            self._audit.use_whole_batches()
            # A mean must stay one. The judge refuses a sum if it takes a step for shared.
            self._audit.begin(self._step + (result is AuditResult.MEAN), result)
            return self.open_passes()
        self._end(self._audit.decision)
        return None

    def take(self, sketch: Sketch) -> None:
        assert self._audit
        self._audit.take(sketch)
        self._changed_buffers = sketch.changed_buffers or self._changed_buffers
        if sketch.nanoseconds:  # Otherwise the pass did not fit the batch, and has not run.
            self._passes += 1

    def count_dry_run(self) -> bool:
        if self.is_open:
            self._passes += 1
        return self.is_open

    def before_part(self, step: int, epoch_end: int) -> None:
        """The worker has got a part of this step. An audit may begin."""
        while self._findings:
            self._report(*self._findings.pop())
        if self._next_step is None or self._settings.is_main_now:
            return
        if self._is_planned:
            if step >= self._absence.stop:
                self._begin(step)
        elif step >= self._next_step or self._is_near_end(step, epoch_end):
            if self._keeps_count:
                self._plan_absence(step, epoch_end)
            else:
                self._begin(step)

    def note_slice(self, result: int) -> None:
        """The script trains a part of a batch, in a step with this `AuditResult`."""
        if result <= AuditResult.UNDECIDED:
            fix = advice.choose('. If it is a sum, give paceline.prepare() loss_reduction="sum"', "")
            self._report(Effect.UNCHECKED, "slicing", _UNAUDITED + fix)

    def note_micro_batches(self) -> None:
        """The loop cuts its batch into micro-batches, and the audit's few samples have fitted into one."""
        if self._audit and self._next_step is not None:
            self._audit.use_whole_batches()
            self._next_step = 0

    def note_inner_loop(self) -> None:
        """The script calls backward() in a loop inside its loop over the batches."""
        self._has_inner_loop = True

    def note_uneven_labels(self) -> None:
        """The loss is a mean over labels, and the servers cannot weight the parts by them. DDP does not either."""
        self._has_uneven_labels = True

    def _is_near_end(self, step: int, end: int) -> bool:
        """A term of the loss may begin late, and any epoch may be the last one. So one worker audits before its end.

        That only pays if the run can earn the verdict `same`. Of short epochs, it leaves some out.
        """
        if self._settings.rank != 1 or not traits_of(self._settings.policy).applies_whole_supersteps:
            return False
        gap = max(_MIN_GAP, end // 5, min(end // 2, _COSTLY_GAP) if self._keeps_count else 0)
        last = self._absence_from(step).stop if self._keeps_count else step
        return last + 2 >= end and step - self._step >= gap

    def _absence_from(self, step: int) -> range:
        first = step + 2 + self._enrollment.reads_ahead  # The run may have leased the batches before.
        return range(first, first + (self._passes if self._passed else _MIN_PASSES))

    def _plan_absence(self, step: int, epoch_end: int) -> None:
        """The worker must be back before the epoch ends, because its script may validate there."""
        absence = self._absence_from(step)
        if absence.stop < epoch_end:
            self._absence, self._is_planned = absence, True
            self._tell()

    def _begin(self, step: int) -> None:
        assert self._audit
        self._audit.begin(step, AuditResult(self.rule.audit_result))
        self.is_open, self._is_planned, self._passes, self._step = True, False, 0, step

    def _end(self, decision: AuditDecision) -> None:
        self.is_open = False
        self._audits += 1
        self._findings += decision.findings
        self._result = max(self._result, decision.result)
        if PartRule(audit_result=decision.result).has_passed_audit:
            self._passed += 1
            self._tolerance = max(self._tolerance, decision.limit)
        if decision.warning:
            self._findings.append((Effect.UNCHECKED, "audit", decision.warning))
        if self._keeps_count and self._audits == 1:
            self._absence = range(self._passes)
        self._next_step = self._step_of_next_audit()
        if decision.cause and self._has_uneven_labels and decision.result is AuditResult.DIFFERS:
            text = f"{decision.cause}, because the run weights the parts by their samples, and not by their labels"
            self._findings.append((Effect.DIFFERENCE, "sliced_loss", text))
            self._tell()
        else:
            self._tell(self._refusal(decision) if decision.cause else "")

    def _step_of_next_audit(self) -> int | None:
        if self._result >= AuditResult.DIFFERS or (self._has_groups and self._enrollment.auditing.may_count):
            return None
        if self._result is AuditResult.UNDECIDED and self._audits == 1:
            return _RETRY_STEPS
        passes, auditors = max(self._passes, _MIN_PASSES), max(self._settings.size - 1, self._settings.rank, 1)
        # The workers take turns, so that the others can train meanwhile.
        return self._step + passes * (_STEPS_PER_PASS * auditors + 2 * self._settings.rank)

    def _refusal(self, decision: AuditDecision) -> str:
        reason = _UNEQUAL_PIECES if self._has_inner_loop else decision.advice
        if self._changed_buffers:
            reason = advice.changed_buffer(self._changed_buffers) + (
                "" if "buffer" in decision.cause else f". {reason}"
            )
        text = f"an audit of the loss has failed: {decision.cause}. {reason}"
        if self._has_groups:
            return f"{text}. A batch of partitioned data cannot stay whole"
        return f"{text}. Without {advice.SERVER_OPTION}, the run keeps such batches whole"

    def _tell(self, refusal: str = "") -> None:
        absence = self._absence.start, len(self._absence)
        self._worker.report_audits(self._result, self._passed, self._tolerance, absence, refusal)


def _solo_audit(settings: Settings, enrollment: Enrollment, scales_loss: bool) -> SoloAudit:
    """Audits the parts of one micro-batch if it has two, because an adapter scales the gradients of several."""
    is_inside = enrollment.grain >= 2 * enrollment.min_part
    return SoloAudit(
        positions=enrollment.grain if is_inside else enrollment.global_batch,
        min_part=enrollment.min_part,
        grain=1 if is_inside else enrollment.grain,
        prefers_pairs=enrollment.checked_batch > 1,
        capacity=enrollment.capacity,
        may_count=enrollment.auditing.may_count,
        may_overflow=scales_loss,
        must_split=enrollment.must_split or settings.split_batches == "on",
    )
