"""Estimates how long a script would take alone, from the parts of batches that it trains under a policy."""

from __future__ import annotations

import collections
import math
import statistics

_REMEMBERED = 32  # Laps from which the usual time of a lap is taken.
_SMALL = 0.7  # A lap below this share of the usual size calibrates the fixed time.
_OUTLIER = 3  # A lap that takes this many times as long as usual contains other work than training.


class _Laps:
    """Separates the time that comes with each lap from rare work, such as warming up, validating and saving.

    A usual lap takes a fixed time, and a time in proportion to its size. A lap that is much smaller than its
    neighbours shows how large the fixed time is.
    """

    def __init__(self) -> None:
        self._recent: collections.deque[tuple[float, float]] = collections.deque(maxlen=_REMEMBERED)  # size, seconds
        # Estimates of the fixed time, in seconds.
        self._fixed: collections.deque[float] = collections.deque(maxlen=_REMEMBERED)
        self._seconds = self._size = 0.0
        self._usual_seconds = self._usual_size = self._usual_laps = 0.0

    def add(self, seconds: float, size: float = 1.0) -> None:
        is_cold = not self._size
        self._seconds += seconds
        self._size += size
        if is_cold:
            return
        self._recent.append((size, seconds))
        slowest = _OUTLIER * statistics.median_low(took / own for own, took in self._recent)
        if seconds / size > slowest:
            return
        self._usual_seconds += seconds
        self._usual_size += size
        self._usual_laps += 1
        self._calibrate_fixed_time(seconds, size, slowest)

    def _calibrate_fixed_time(self, seconds: float, size: float, slowest: float) -> None:
        """Draws a line through a small lap and the usual laps. Its value at size 0 estimates the fixed time."""
        usual_size = statistics.median_high(own for own, _ in self._recent)
        if size >= _SMALL * usual_size:
            return
        usual_times = [took for own, took in self._recent if own == usual_size and took / own <= slowest]
        if usual_times:
            slope = (statistics.fmean(usual_times) - seconds) / (usual_size - size)
            self._fixed.append(seconds - slope * size)

    @property
    def whole(self) -> float:
        """Seconds of a usual lap of size 1, or 0 before the second lap."""
        if not self._usual_laps:
            return 0.0
        fixed = 0.0
        if len(self._fixed) > 2:  # Samples may differ in cost, so only the time above the standard error counts.
            sure = statistics.fmean(self._fixed) - statistics.stdev(self._fixed) / math.sqrt(len(self._fixed))
            fixed = min(max(sure, 0.0), self._usual_seconds / self._usual_laps)
        return fixed + (self._usual_seconds - self._usual_laps * fixed) / self._usual_size

    @property
    def excess(self) -> float:
        """Seconds that all laps together have taken beyond the usual."""
        return (
            max(0.0, self._seconds - self._size * self._usual_seconds / self._usual_size) if self._usual_laps else 0.0
        )


class Stopwatch:
    """Takes the script's own seconds, without Paceline's work and waits.

    The time up to `optimizer.step()` grows with the samples, and the rest of the loop's body does not. Under `bsp` all
    parts are equal. Their fixed time then stays unknown, and the estimate is an upper bound.
    """

    def __init__(self) -> None:
        self._parts, self._rests = _Laps(), _Laps()
        self._outside = 0.0

    def add_part(self, seconds: float, share: float) -> None:
        """The script has loaded this share of a batch, and has computed its gradient."""
        self._parts.add(seconds, share)

    def add_rest(self, seconds: float) -> None:
        """The script has run the rest of its loop's body."""
        self._rests.add(seconds)

    def add_outside(self, seconds: float) -> None:
        """The script has worked between two epochs."""
        self._outside += seconds

    @property
    def step_seconds(self) -> float:
        """Time of a step with the whole batch, or 0 before the second part."""
        return self._parts.whole and self._parts.whole + self._rests.whole

    @property
    def side_seconds(self) -> float:
        """Total time of the work beside the steps."""
        return self._parts.excess + self._rests.excess + self._outside
