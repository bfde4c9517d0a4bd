"""Measures the time for which the run's other threads and processes keep the script from its core."""

from __future__ import annotations

import contextlib
import os
import pathlib
import threading
import time

_MIN_WAIT = 0.03  # Seconds of waiting between two scans of all processes. Linux counts in steps of 10 ms.
_WAIT_OVER_SCAN = 200  # A scan takes some milliseconds on the script's thread, and delays the step of all workers.


class Contention:
    """Linux counts how long the calling thread waits for a core, but not for whom.

    Other programs and the script's own children would also delay the script alone. So the run takes only the share of
    the wait that the `agent` and its other descendants have of the load on these cores. The constructor raises OSError
    if the kernel has no counters.
    """

    def __init__(self, agent: int, proc: pathlib.Path = pathlib.Path("/proc")) -> None:
        self._agent, self._proc = agent, proc
        self._thread = proc / f"self/task/{threading.get_native_id()}"
        self._counters = os.open(self._thread / "schedstat", os.O_RDONLY)
        self._share = self._waited = 0.0
        self._until_scan = _MIN_WAIT
        self._ticks = self._scan()

    def waited(self) -> float:
        """Returns the total seconds that the thread has waited for a core. Sleeping is no such wait."""
        with contextlib.suppress(OSError):  # The thread may have ended.
            self._waited = 1e-9 * int(os.pread(self._counters, 100, 0).split()[1])
        return self._waited

    def caused_by_run(self, seconds: float) -> float:
        """Returns the run's share of a recent wait."""
        self._until_scan -= seconds
        if self._until_scan <= 0:
            began, before = time.thread_time(), self._ticks
            with contextlib.suppress(OSError):
                self._ticks = self._scan()
            run, everybody = (now - then for now, then in zip(self._ticks, before))
            if everybody > 0:
                self._share = min(max(run / everybody, 0.0), 1.0)
            self._until_scan = max(_MIN_WAIT, _WAIT_OVER_SCAN * (time.thread_time() - began))
        return self._share * seconds

    def _scan(self) -> tuple[int, int]:
        """Returns the CPU ticks of the run and those of all programs, both without the script's thread."""
        ticks: dict[int, int] = {}
        children: dict[int, list[int]] = {}
        for name in filter(str.isdigit, os.listdir(self._proc)):
            with contextlib.suppress(OSError, IndexError):  # The process has just ended.
                parent, ticks[int(name)] = _parent_and_ticks(f"{self._proc}/{name}")
                children.setdefault(parent, []).append(int(name))
        children.pop(os.getpid(), None)
        run = [self._agent]
        for pid in run:
            run.extend(children.pop(pid, ()))
        cores = {f"cpu{core}" for core in os.sched_getaffinity(0)}
        lines = (line.split(maxsplit=4) for line in (self._proc / "stat").read_text().splitlines())
        everybody = sum(int(count) for line in lines if line[0] in cores for count in line[1:4])
        own = _parent_and_ticks(str(self._thread))[1]
        return sum(ticks.get(pid, 0) for pid in run) - own, everybody - own


def _parent_and_ticks(folder: str) -> tuple[int, int]:
    with open(f"{folder}/stat", "rb", buffering=0) as file:
        fields = file.read().rpartition(b")")[2].split()  # From field 3 of proc(5) on.
    return int(fields[1]), int(fields[11]) + int(fields[12])
