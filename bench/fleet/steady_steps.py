"""Times the steps that follow a warm-up.

A short run of a large model would mostly measure its start, in which the tools copy the weights and probe the links.
"""

import math
from typing import NamedTuple

from rows import ACCUMULATED_BATCH, Cell

MIN_STEPS = 3  # PowerSGD compresses from its third step on, and allocates its buffers in that step.
MAX_TIMED_SECONDS = 10


class Limit(NamedTuple):
    """The length of a phase. A slow method ends the phase after `seconds`, if it has made MIN_STEPS."""

    steps: int
    seconds: float = math.inf

    def is_reached(self, steps: int, seconds: float) -> bool:
        return steps >= self.steps or (steps >= MIN_STEPS and seconds >= self.seconds)


PACELINE_WARM_UP = Limit(10, 30)  # The run measures its hosts and links, and the shares settle.
LOCKSTEP_WARM_UP = Limit(18, 60)  # Its second audit ends in step 16. Later audits take 1% of the time.


def limits_for(cell: Cell, period: int | None) -> tuple[Limit, Limit]:
    """Returns the limits of the warm-up and of the timed steps. `period` is that of DiLoCo."""
    if period:  # A part of a period could miss a synchronization.
        return Limit(MIN_STEPS), Limit(period * math.ceil(cell.steps / period))
    timed = Limit(cell.steps, MAX_TIMED_SECONDS)
    if cell.tool == "paceline run":
        has_audits = "--sync" not in cell.options and "--merge" not in cell.options
        return LOCKSTEP_WARM_UP if has_audits else PACELINE_WARM_UP, timed
    return Limit(MIN_STEPS), timed


class StepTimer:
    def __init__(self, warm_up: Limit, timed: Limit) -> None:
        self._warm_up = warm_up
        self._timed = timed
        self._first: tuple[int, float] | None = None  # Step and time at the end of the warm-up.
        self._samples = 0
        self._has_ended = False

    def begin_iteration(self, now: float, step: int, samples: int) -> dict[str, float] | None:
        """Returns the entry for results.json, once. `now` is in seconds since the start.

        `step` is the number of finished steps. An iteration that makes no step, as in an audit, only adds its time.
        """
        if self._first is None and self._warm_up.is_reached(step, now):
            self._first = step, now
        if self._first is None or self._has_ended:
            return None
        steps, seconds = step - self._first[0], now - self._first[1]
        if not self._timed.is_reached(steps, seconds):
            self._samples += samples
            return None
        self._has_ended = True
        return {
            "seconds": seconds / steps,
            "timed steps": steps,
            "first host's share": self._samples / (steps * ACCUMULATED_BATCH),
        }
