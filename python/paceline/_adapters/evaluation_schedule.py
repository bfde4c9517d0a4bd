"""Decides who computes which batch of an evaluation. It is pure: the caller hands in the time, in seconds."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence

_PLANS = 16  # A plan lasts for one in this number of the open batches.
_OVERDUE_FACTOR = 2  # A batch is overdue after this multiple of its expected time.
_MARGIN = 1.05  # Factor for a helper's time. If two workers would finish together, the main worker needs no message.
_DECAY = 0.9


class Pace:
    """Seconds for a unit of cost. Recent work counts most."""

    def __init__(self) -> None:
        self._seconds = self._cost = 0.0

    def add(self, seconds: float, cost: float) -> None:
        self._seconds, self._cost = self._seconds * _DECAY + seconds, self._cost * _DECAY + cost

    @property
    def value(self) -> float:
        """The pace, or 0 before the first work."""
        return self._cost and self._seconds / self._cost


@dataclasses.dataclass
class _Helper:
    slowness: float
    pace: Pace = dataclasses.field(default_factory=Pace)
    tasks: list[int] = dataclasses.field(default_factory=list)
    began: float = 0.0  # Start of its first task.


class Schedule:
    """The main worker goes through the batches in their order, and computes the first one itself.

    Helpers work from the far end.

    Invariants:
      (1) A helper gets a batch only if it would finish it before the main worker.
      (2) The main worker waits for a batch no longer than it would need for it.
      (3) Two workers have the same batch only if the first one is overdue or too slow.

    `slowness` has each helper's time over that of the main worker. It serves until the helper's first result.
    """

    def __init__(self, costs: Sequence[float], slowness: Mapping[int, float]) -> None:
        self._costs, self._pace = costs, Pace()
        self._helpers = {rank: _Helper(factor) for rank, factor in slowness.items()}
        self._done: set[int] = set()
        self._next_plan = 0  # Batch at which the plan is old.

    @property
    def tasks(self) -> dict[int, list[int]]:
        """The batches of each helper that has any, in the order in which it computes them."""
        return {rank: list(helper.tasks) for rank, helper in self._helpers.items() if helper.tasks}

    @property
    def helpers(self) -> Collection[int]:
        return self._helpers.keys()

    def own_seconds(self, batch: int) -> float:
        return self._costs[batch] * (self._pace.value or 1.0)  # Only ratios matter in the first plan.

    def add_own(self, batch: int, seconds: float) -> None:
        self._pace.add(seconds, self._costs[batch])

    def add_result(self, rank: int, batch: int, seconds: float, earliest: float, now: float) -> None:
        """The result has arrived between `earliest` and `now`."""
        helper = self._helpers[rank]
        helper.pace.add(seconds, self._costs[batch])
        helper.began = min(max(helper.began + seconds, earliest), now)
        self._done.add(batch)
        if batch in helper.tasks:  # The results before it are lost.
            del helper.tasks[: helper.tasks.index(batch) + 1]
        if not helper.tasks:
            self._next_plan = 0

    def dismiss(self, rank: int) -> None:
        self._helpers.pop(rank, None)
        self._next_plan = 0

    def plan(self, batch: int, now: float) -> bool:
        """The main worker needs this batch next. Returns whether the tasks have changed."""
        if batch < self._next_plan and not self._owner(batch):
            return False
        before, free = self.tasks, self._keep_first_tasks(batch, now)
        taken = self._done.union(*(self._helpers[rank].tasks for rank in free))
        rest = [later for later in range(batch, len(self._costs)) if later not in taken]
        self._next_plan = batch + len(rest) // _PLANS
        own_end = now + sum(map(self.own_seconds, rest))
        for last in reversed(rest) if free else ():
            end, rank = min((time + self._seconds(self._helpers[rank], last), rank) for rank, time in free.items())
            if end >= own_end or last == 0:
                break
            self._helpers[rank].tasks.append(last)
            free[rank], own_end = end, own_end - self.own_seconds(last)
        return self.tasks != before

    def deadline(self, batch: int, now: float) -> float:
        """Returns the time until which the main worker waits for this batch, after `plan`."""
        if not (helper := self._owner(batch)):
            return now
        seconds = sum(self._seconds(helper, task) for task in helper.tasks)
        return min(now + self.own_seconds(batch), helper.began + _OVERDUE_FACTOR * seconds)

    def _keep_first_tasks(self, batch: int, now: float) -> dict[int, float]:
        """Takes back the tasks that have not begun, or that come too late.

        Returns when each helper is free, unless it is overdue.
        """
        free = {}
        for rank, helper in self._helpers.items():
            del helper.tasks[1:]
            seconds = sum(self._seconds(helper, task) for task in helper.tasks)
            if helper.tasks and now >= helper.began + _OVERDUE_FACTOR * seconds:
                continue  # It keeps its task. The result shows that it is back.
            if helper.tasks and helper.began + seconds < now + self._own_seconds_until(batch, helper.tasks[0]):
                free[rank] = max(now, helper.began + seconds)
            else:
                helper.tasks, helper.began, free[rank] = [], now, now
        return free

    def _own_seconds_until(self, first: int, last: int) -> float:
        return sum(map(self.own_seconds, range(first, last + 1)))

    def _owner(self, batch: int) -> _Helper | None:
        owners = (helper for helper in self._helpers.values() if batch in helper.tasks[:1] + helper.tasks[-1:])
        return max(owners, key=lambda helper: helper.began, default=None)

    def _seconds(self, helper: _Helper, batch: int) -> float:
        return _MARGIN * (helper.pace.value * self._costs[batch] or helper.slowness * self.own_seconds(batch))
