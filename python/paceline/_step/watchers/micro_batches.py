"""Makes an audit cover a loop that cuts its batch into micro-batches.

An audit has only a few samples, which may fit into one micro-batch. It then takes `loss / 4` for a mean, although the
gradient grows with the number of micro-batches.
"""

from __future__ import annotations


from paceline._agreement import loop_code
from paceline._base.backend import Effect
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline._step.window import Window


class MicroBatches(PhaseWatcher):
    """Compares the backward passes of a batch in real steps and in audit passes."""

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        setup, self._replicates = parts.setup, parts.backend.replicates
        self._batch_size = setup.checked_batch if setup.order and setup.loss_reduction != "sum" else 0
        self._whole = 0  # Passes of a whole batch, or 0 if this worker has had none.
        self._audited: set[int] = set()
        self._depth = 0  # `loop_code.loop_depth` at the start of an audit's pass on the parameter server, or 0.

    def begin_pass(self) -> None:
        """An auditor of the parameter server cannot learn from a whole batch, because no step comes before."""
        if self._batch_size and self._setup.has_own_loop and not (self._replicates or self._audited):
            self._depth = loop_code.loop_depth()

    def note_backward(self) -> None:
        if 0 < self._depth < loop_code.loop_depth():
            self._report(Effect.MIN_PART, "micro_batches", "")

    def note_step(self, window: Window, passes: int) -> None:
        if not (self._batch_size and window.trains):
            return
        samples = len(window.iterations[-1].indices)
        if samples == self._batch_size:
            if passes > max(1, self._whole) and self._setup.has_own_loop and self._setup.settings.is_main_now:
                self._notes.send("passes", passes)  # The first audit may end without a pass of this worker.
            self._whole = passes
        elif self._is_unaudited(window, samples, passes):
            text = (
                "the loop cuts its batch into micro-batches, and the audit has seen only one. "
                "The result is wrong if their losses are means, and are divided by a constant"
            )
            self._report(Effect.UNCHECKED, "micro_batches", text)

    def _is_unaudited(self, window: Window, samples: int, passes: int) -> bool:
        if not (self._replicates or self._audited):  # The main worker of the parameter server makes no audit.
            return passes < self._whole
        return len(self._audited) == 1 and passes > max(self._audited) and not _covers(window, samples, passes)

    def accepts_audit(self, window: Window, passes: int) -> bool:
        """Returns False if the run must repeat the audit, with parts that have at least one micro-batch."""
        if passes:
            self._audited.add(passes)
        if self._setup.has_own_loop and isinstance(whole := self._notes.take("passes"), int) and self._batch_size:
            self._whole = self._whole or whole
        if not (self._replicates and 0 < passes < self._whole) or _covers(window, self._batch_size, self._whole):
            return True
        effect = Effect.MIN_PART if self._batch_size % self._whole else Effect.MULTIPLE
        self._report(effect, "micro_batches", "", -(-self._batch_size // self._whole))
        return False


def _covers(window: Window, samples: int, passes: int) -> bool:
    """Says whether the smallest part is as large as a micro-batch."""
    return max(window.rule.multiple, window.rule.min_part) * passes >= samples
