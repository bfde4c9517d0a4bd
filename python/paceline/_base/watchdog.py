"""Tells the run when the script waits for its loader, and rescues a script that hangs.
paceline/runtime/worker/watchdog.h explains it.
"""

from __future__ import annotations

import faulthandler
import os
import sys
import threading
from collections.abc import Callable, Iterator
from typing import TypeVar

from paceline._base.environment import Settings
from paceline._worker import Activity, Watchdog

T = TypeVar("T")

_END = object()


def _ignore(activity: Activity) -> Activity:
    return activity


_mark: Callable[[Activity], Activity] = _ignore  # It does nothing outside a worker's own process.


def load(read: Callable[..., T], *arguments: object) -> T:
    """Marks the wait for one batch on the script's thread. A nested call begins the wait anew."""
    activity = _mark(Activity.LOADING)
    try:
        return read(*arguments)
    finally:
        _mark(activity)


def watched(batches: Iterator[T]) -> Iterator[T]:
    """Yields the batches, and marks the wait for each one."""
    while (batch := load(next, batches, _END)) is not _END:
        yield batch


def start(settings: Settings, give_replica: Callable[[], object]) -> None:
    """Starts the thread that waits for the run's interrupts. It calls `give_replica` before the process ends."""
    global _mark
    watchdog = Watchdog.instance()
    try:
        log = os.open(
            os.path.join(settings.folder_now(), "logs", f"worker-{settings.rank}.log"), os.O_WRONLY | os.O_APPEND
        )
    except OSError:
        log = 2  # The stacks go to standard error.

    def rescue() -> None:
        restarts = False
        while not restarts:
            restarts = watchdog.await_interrupt()
            faulthandler.dump_traceback(log)
            watchdog.stacks_are_logged()
        try:
            # The script may hang with the stream's lock.
            threading.Thread(target=sys.stdout.flush, daemon=True).start()
            give_replica()
        finally:
            watchdog.release()

    faulthandler.register(watchdog.stack_signal(), log)
    os.register_at_fork(after_in_child=_stop_marking)
    threading.Thread(target=rescue, name="paceline-watchdog", daemon=True).start()
    _mark = watchdog.mark


def _stop_marking() -> None:
    global _mark
    _mark = _ignore
