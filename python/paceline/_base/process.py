"""How a worker's process ends: by itself, by a signal, or with its run."""

from __future__ import annotations

import atexit
import ctypes
import logging
import os
import re
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType

logger = logging.getLogger("paceline")

_INTERRUPTED, _TERMINATED = 130, 143  # Values of paceline/base/exit_code.h.


class _Interrupted(KeyboardInterrupt, SystemExit):
    """A script can catch this as Ctrl+C. If it does not, the process ends without a traceback."""


def ending(is_main: bool, ask: Callable[..., int]) -> BaseException:
    """Logs why the run has ended for this worker, and returns the exception that ends the script. `ask` is the library's `ending`."""
    why, run_code = ctypes.create_string_buffer(1000), ctypes.c_int()
    if code := ask(why, len(why), run_code):
        what = "this worker ends" if code == _TERMINATED or run_code.value < 0 else "the run has ended"
        logger.warning("paceline: %s: %s", what, re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", why.value.decode(errors="replace")))
    return _Interrupted(_INTERRUPTED) if run_code.value == _INTERRUPTED and is_main else SystemExit(code)


def watch(drain: Callable[[], None], finish: Callable[[bool], None]) -> None:
    """Calls `finish(has_failed)` at exit, and `drain` on SIGTERM and SIGUSR1 unless the script handles them."""
    process = os.getpid()  # A loader's forked processes inherit the handlers.

    def on_signal(number: int, _: FrameType | None) -> None:
        signal.signal(number, signal.SIG_DFL)  # A second signal ends the process at once.
        if os.getpid() == process:
            drain()
        else:
            os.kill(os.getpid(), number)

    def on_exit() -> None:
        if os.getpid() == process:
            try:
                finish(hasattr(sys, "last_value"))  # Python sets it when it prints a traceback.
            except (SystemExit, KeyboardInterrupt):
                pass

    atexit.register(on_exit)
    if threading.current_thread() is threading.main_thread():
        for number in (signal.SIGTERM, signal.SIGUSR1):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, on_signal)
