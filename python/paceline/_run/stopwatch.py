"""Estimates how long a script would take alone, from the parts of batches that it trains under a policy."""

from __future__ import annotations

import collections
import statistics

_REMEMBERED = 32  # Laps from which the usual time of a lap is taken.
_OUTLIER = 3  # A lap that takes this many times as long as usual contains other work than training.


class _Laps:
    """Separates the time that comes with each lap from rare work, such as warming up, validating and saving."""

    def __init__(self) -> None:
        self._recent: collections.deque[float] = collections.deque(maxlen=_REMEMBERED)
        self._seconds = self._usual_seconds = 0.0
        self._size = self._usual_size = 0.0

    def add(self, seconds: float, size: float = 1.0) -> None:
        self._recent.append(seconds / size)
        is_first = len(self._recent) == 1
        if not is_first and seconds / size <= _OUTLIER * statistics.median_low(self._recent):
            self._usual_seconds += seconds
            self._usual_size += size
        self._seconds += seconds
        self._size += size

    @property
    def mean(self) -> float:
        """Seconds of a usual lap of size 1."""
        return self._usual_seconds / self._usual_size if self._usual_size else 0.0

    @property
    def excess(self) -> float:
        """Seconds that all laps together have taken beyond the usual."""
        return max(0.0, self._seconds - self._size * self.mean)


class Stopwatch:
    """Takes the script's own seconds, without Paceline's work and waits.

    The time up to `optimizer.step()` grows with the samples, so a quarter of a batch counts four times. The rest of the loop's body
    runs once for each step alone. A device that a part does not fill would be faster alone, so the estimate is an upper bound.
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
        return self._parts.mean and self._parts.mean + self._rests.mean

    @property
    def side_seconds(self) -> float:
        """Total time of the work beside the steps."""
        return self._parts.excess + self._rests.excess + self._outside
