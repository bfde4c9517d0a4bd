"""Measures the script's own time, from which the run estimates how long the script would take alone."""

from __future__ import annotations

import contextlib
import functools
import math
import time
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from paceline._base.contention import Contention

P = ParamSpec("P")
T = TypeVar("T")

# Minimum seconds between two reads of the kernel's counter. The clock switches a hundred times in a step, mostly in
# quick succession.
_MIN_INTERVAL = 0.001


class ScriptClock:
    """Stops while Paceline's code runs, unless a device is still computing for the script when that code begins."""

    def __init__(self, now: Callable[[], float] = time.perf_counter) -> None:
        self.is_device_busy: Callable[[], bool] = lambda: False
        self._now, self._since, self._seconds = now, now(), 0.0
        self._is_overhead = self._is_stopped = False
        self.contention: Contention | None = None
        self._began = self._since
        self.total = 0.0  # All seconds of the script, up to the last switch.
        # Seconds without a core: within `_seconds`, and in total at `_since`.
        self._waited = self._waited_before = 0.0
        self._asked_at = -math.inf  # Time of the last read of the kernel's counter.

    def begin_training(self, agent: int) -> None:
        """The script asks for its first batch, on the thread that trains.

        `agent` is a process id, or 0 without a run.
        """
        self._began = self._now()
        if agent and not self.contention:
            with contextlib.suppress(OSError):
                self.contention = Contention(agent)
                self._waited_before = self.contention.waited()

    def age(self) -> float:
        """Returns all seconds since `begin_training`."""
        return self._now() - self._began

    def switch(self, is_overhead: bool) -> bool:
        """Says whose code runs from now on, and returns the earlier value."""
        now, before = self._now(), self._is_overhead
        waited = self._waited_before
        if self.contention and not (self._is_stopped and is_overhead) and now >= self._asked_at + _MIN_INTERVAL:
            waited, self._asked_at = self.contention.waited(), now
        if not self._is_stopped:
            self._seconds += now - self._since
            self.total += now - self._since
            self._waited += 0.0 if before else waited - self._waited_before
        self._waited_before = waited
        self._since, self._is_overhead, self._is_stopped = now, is_overhead, is_overhead and not self.is_device_busy()
        return before

    def refresh(self) -> None:
        """Looks at the devices again."""
        self.switch(self._is_overhead)

    def take(self) -> float:
        """Returns the script's seconds since the last call."""
        self.refresh()
        seconds = self._seconds - (self.contention.caused_by_run(self._waited) if self.contention else 0.0)
        self._seconds = self._waited = 0.0
        return max(seconds, 0.0)

    def overhead(self, function: Callable[P, T]) -> Callable[P, T]:
        """Marks a function that the script alone would not call."""

        @functools.wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> T:
            before = self.switch(True)
            try:
                return function(*args, **kwargs)
            finally:
                self.switch(before)

        return call


clock = ScriptClock()
