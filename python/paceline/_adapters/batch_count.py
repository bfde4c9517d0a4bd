"""Keeps a loop's own count of its batches in step with the run's windows.

Without this, one repeated step or one new worker makes the workers call their optimizers after different batches.
Their weights then drift apart. Frameworks, and loops that ask `should_step`, do not need it.
"""

from __future__ import annotations

from paceline._state.replica import Progress
from paceline._step.window import Window

_MAX_DUMMIES = 256  # The other workers wait while this worker counts up to them.


class BatchCount:
    """Mirrors the counter `i` of a script that steps if `(i + 1) % n == 0 or i + 1 == len(loader)`.

    Missed and repeated steps shift `i`, and dummy iterations correct it. For example, with n = 4 a loop that is 3
    batches behind the start of its window gets 3 dummies first.

    After a repeat, `i + 1 == len(loader)` holds too early, so that batch must be a dummy. If the script steps there,
    dummies fill the short last window at its front, and the script steps after the last batch again. A script that
    compares with `>=` steps on each batch from there on. Another dummy shows that.
    """

    def __init__(self, accumulation: int) -> None:
        self._accumulation = accumulation
        self._count = 0
        self._length, self._period = 0, 1  # Batches in an epoch, and between two updates.
        self._has_stepped = False  # Whether the script has called its optimizer in the last iteration.
        self._steps_at_end: bool | None = None
        self._steps_past_end: bool | None = None

    def begin_epoch(self, skipped: int = 0) -> None:
        """`skipped` counts the epoch's batches before the script's own checkpoint."""
        self._count = skipped

    def add(self, has_stepped: bool) -> None:
        """The script has run its loop's body once."""
        self._count, self._has_stepped = self._count + 1, has_stepped
        if self._count % self._period and self._count == self._length and self._steps_at_end is None:
            self._steps_at_end = has_stepped
        if self._count % self._period and self._count > self._length and self._steps_past_end is None:
            self._steps_past_end = has_stepped

    def steps_too_often(self, window: Window) -> bool:
        """Says whether the script will call its optimizer inside this window, whatever dummies come before it."""
        is_whole = window.counts and window.iterations[0].ends_batch is None
        return (
            is_whole
            and bool(self._steps_past_end)
            and self._period > 1
            and self._count + len(window.iterations) > self._length
        )

    def dummies_before(self, window: Window, progress: Progress, length: int) -> int:
        """Returns how many dummies must come before this window at least. Ask again after them."""
        period = max(1, progress.period) * self._accumulation
        self._length, self._period = length, 1
        if window.assignment is None:
            return 0
        if window.assignment.mode == "pushed":
            return self._dummies_before_push(len(window.iterations))
        if window.assignment.is_extra:  # The script must step after its last batch.
            return -(self._count + len(window.iterations)) % period
        if window.iterations[0].ends_batch is None:  # Sub-batches fill whole windows, and suit a step on any batch.
            self._period = period

        position = window.index * self._accumulation
        missed = position - self._count  # It is negative if the loop is ahead, for example after a repeat.
        if not progress.period:  # The run has had no update yet, so the script's period is unknown.
            if missed >= 0:
                return min(missed, progress.open_steps * self._accumulation)
            if self._awaits_first_update(progress):
                return 1
        if self._period == 1 or missed == 0:
            return missed % period
        return self._dummies_for_shifted_count(position, len(window.iterations))

    def _dummies_before_push(self, iterations: int) -> int:
        """A worker under a policy leaves out whole steps. Its loop must step only after the last iteration."""
        period, end = self._accumulation, self._count + iterations
        if period > 1 and self._count < self._length < end:
            return self._length - self._count
        return 0 if end == self._length and self._count % period == 0 else -end % period

    def _awaits_first_update(self, progress: Progress) -> bool:
        """After the first step has aborted, only the script's next update shows where its window ends."""
        return not progress.open_steps and not self._has_stepped and self._count < _MAX_DUMMIES

    def _dummies_for_shifted_count(self, position: int, iterations: int) -> int:
        """Aligns a loop that accumulates gradients, and whose count differs from the window's `position`."""
        length, period = self._length, self._period
        missed = position - self._count
        short_batches = length % period  # Batches of the epoch's last window if it is short, or else 0.

        # Only the exact count is safe until the script has shown whether it steps after the epoch's last batch.
        if short_batches and self._steps_at_end is None and 0 < missed <= _MAX_DUMMIES:
            return missed
        if missed < 0 and self._meets_end_early(iterations):
            return missed % period or period  # At least one dummy, because the script may step on that batch.
        is_short_window = position >= length - short_batches
        if is_short_window and self._steps_at_end:  # Dummies fill its front, so that it ends with a full period.
            return (missed - length) % period
        return missed % period

    def _meets_end_early(self, iterations: int) -> bool:
        """Says whether the script's check for the epoch's end may make it step in the next iterations."""
        end = self._count + iterations
        covers_short_end = self._length % self._period != 0 and self._count < self._length <= end
        passes_end_first = end > self._length and self._steps_past_end is None
        return covers_short_end or passes_end_first
