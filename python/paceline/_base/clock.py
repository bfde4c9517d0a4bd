"""Measures the script's own time, from which the run estimates how long the script would take alone."""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


class ScriptClock:
    """Stops while Paceline's code runs, unless a device is still computing for the script when that code begins."""

    def __init__(self, now: Callable[[], float] = time.perf_counter) -> None:
        self.is_device_busy: Callable[[], bool] = lambda: False
        self._now, self._since, self._seconds = now, now(), 0.0
        self._is_overhead = self._is_stopped = False

    def switch(self, is_overhead: bool) -> bool:
        """Says whose code runs from now on, and returns the earlier value."""
        now, before = self._now(), self._is_overhead
        if not self._is_stopped:
            self._seconds += now - self._since
        self._since, self._is_overhead, self._is_stopped = now, is_overhead, is_overhead and not self.is_device_busy()
        return before

    def refresh(self) -> None:
        """Looks at the devices again."""
        self.switch(self._is_overhead)

    def take(self) -> float:
        """Returns the script's seconds since the last call."""
        self.refresh()
        seconds, self._seconds = self._seconds, 0.0
        return seconds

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
