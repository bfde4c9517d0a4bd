"""How a worker's process ends: by itself, by a signal, or with its run."""

from __future__ import annotations

import atexit
import contextlib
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


class _Signals:
    """Knows which signals have reached the process, whenever the script installs its handlers."""

    def __init__(self, own_handler: object) -> None:
        self._own_handler = own_handler
        self._received, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        if (other := signal.set_wakeup_fd(writer, warn_on_full_buffer=False)) >= 0:  # An event loop needs it more.
            signal.set_wakeup_fd(other)

    def forward_sigterm(self) -> bool:
        """Returns False if the script has no handler. It sends no second signal, because many handlers then end without saving."""
        handler = signal.getsignal(signal.SIGTERM)
        if not callable(handler) or handler is self._own_handler:
            return False
        with contextlib.suppress(BlockingIOError):
            if signal.SIGTERM in os.read(self._received, 1 << 16):
                return True
        signal.raise_signal(signal.SIGTERM)
        return True


_signals: _Signals | None = None


class _Interrupted(KeyboardInterrupt, SystemExit):
    """A script can catch this as Ctrl+C. If it does not, the process ends without a traceback."""


class Preempted(SystemExit):
    """The run has ended, and the script's own handler for SIGTERM has returned. It may have set a flag for the script's loop."""


def ending(is_main: bool, ask: Callable[..., int]) -> BaseException:
    """Logs why the run has ended for this worker, and returns the exception that ends the script. `ask` is the library's `ending`."""
    why, run_code = ctypes.create_string_buffer(1000), ctypes.c_int()
    if code := ask(why, len(why), run_code):
        what = "this worker ends" if code == _TERMINATED or run_code.value < 0 else "the run has ended"
        logger.warning("paceline: %s: %s", what, re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", why.value.decode(errors="replace")))
    if run_code.value == _TERMINATED and is_main and _signals and _signals.forward_sigterm():
        return Preempted(code)
    return _Interrupted(_INTERRUPTED) if run_code.value == _INTERRUPTED and is_main else SystemExit(code)


def watch(drain: Callable[[], None], finish: Callable[[bool], None]) -> None:
    """Calls `finish(has_failed)` at exit, and `drain` on SIGTERM and SIGUSR1 unless the script handles them."""
    global _signals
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
        _signals = _Signals(on_signal)
        for number in (signal.SIGTERM, signal.SIGUSR1):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, on_signal)
