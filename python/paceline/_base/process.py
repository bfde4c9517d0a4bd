"""How a worker's process ends: by itself, by a signal, or with its run."""

from __future__ import annotations

import atexit
import contextlib
import functools
import logging
import os
import re
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import TYPE_CHECKING, NoReturn

from paceline import _patches

if TYPE_CHECKING:
    from paceline._worker import Stop

logger = logging.getLogger("paceline")

_INTERRUPTED, _TERMINATED = 130, 143  # Values of paceline/base/exit_code.h.
_STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}


@functools.cache
def warn_once(text: str) -> None:
    logger.warning(text)


class _Signals:
    """Knows which signals have reached the process, whenever the script installs its handlers."""

    def __init__(self, own_handler: object) -> None:
        self._own_handler = own_handler
        self._received, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._writer = writer
        self.handled: set[int] = set()  # Signals that have reached `own_handler`.
        if (other := signal.set_wakeup_fd(writer, warn_on_full_buffer=False)) >= 0:  # An event loop needs it more.
            signal.set_wakeup_fd(other)

    def may_have_stopped_script(self) -> bool:
        """Says whether a signal may have reached a handler of the script. Call it only at exit."""
        if signal.set_wakeup_fd(-1) != self._writer:  # An event loop has got the signals.
            return True
        with contextlib.suppress(BlockingIOError):
            return bool(_STOP_SIGNALS.intersection(os.read(self._received, 1 << 16)) - self.handled)
        return False

    def forward_sigterm(self) -> bool:
        """Returns False if the script has no handler.

        It sends no second signal, because many handlers then end without saving.
        """
        handler = signal.getsignal(signal.SIGTERM)
        if not callable(handler) or handler is self._own_handler:
            return False
        with contextlib.suppress(BlockingIOError):
            if signal.SIGTERM in os.read(self._received, 1 << 16):
                return True
        signal.raise_signal(signal.SIGTERM)
        return True


_signals: _Signals | None = None
_is_ended_by_run = False


class _Interrupted(SystemExit, KeyboardInterrupt):
    """A script can catch this as Ctrl+C. If it does not, the process ends without a traceback.

    SystemExit must be the first base, because only its constructor stores the exit code.
    """


class Preempted(SystemExit):
    """The run has ended, and the script's own handler for SIGTERM has returned.

    It may have set a flag for the script's loop.
    """


class _FailingExit(SystemExit):
    """An exit with a code other than 0.

    It counts only once the interpreter itself reads the code, because the script may catch it.
    """

    cause: BaseException | None = None  # Exception that the script was handling at such an exit, or the exit itself.

    def __getattribute__(self, name: str) -> object:
        if name == "code" and sys._getframe().f_back is None:
            _FailingExit.cause = self.__context__ or self
        return super().__getattribute__(name)


def watch_exit_code() -> None:
    """Lets `watch` see a failure that ends in `sys.exit`.

    Only the agent sees other exits, once the process has ended.
    """

    def exit_with(original: Callable[[object], None], code: object = None) -> None:
        if code not in (None, 0) and threading.current_thread() is threading.main_thread():
            raise _FailingExit(code)
        original(code)

    _patches.EXIT.wrap(sys, "exit", exit_with)


def ending(is_main: bool, stop: Stop) -> BaseException:
    """Logs why the run has ended for this worker, and returns the exception that ends the script."""
    global _is_ended_by_run
    _is_ended_by_run = True
    code, run_code = stop.exit_code, stop.run_exit_code
    if code:
        of_run = "the run has stopped" if run_code in (_INTERRUPTED, _TERMINATED) else "the run has ended"
        what = "this worker ends" if code == _TERMINATED or run_code is None else of_run
        logger.warning("paceline: %s: %s", what, re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", stop.why[:1000]))
    # With the exit code 0, the script would seem to have reached its end.
    if run_code == _TERMINATED and is_main:
        return Preempted(_TERMINATED) if _signals and _signals.forward_sigterm() else SystemExit(_TERMINATED)
    return _Interrupted(_INTERRUPTED) if run_code == _INTERRUPTED and is_main else SystemExit(code)


def report_own_end(to_agent: int, error: BaseException | None) -> None:
    """Tells the agent at exit if the script has reached its end by itself."""
    if error is None and not _is_ended_by_run and _signals and not _signals.may_have_stopped_script():
        from paceline import _worker

        _worker.report_finished(to_agent)


def exit_as_failed(why: str) -> NoReturn:
    """Ends the process, so that the agent starts it again. An exit handler cannot change the exit code otherwise."""
    logger.warning("paceline: %s", why)
    exit_without_cleanup()


def exit_without_cleanup() -> NoReturn:
    """Flushes the output, and ends the process with the exit code 1."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):  # The script may have closed or replaced it.
            stream.flush()
    os._exit(1)


def at_exit(finish: Callable[[BaseException | None], None]) -> None:
    """Calls `finish` at the exit of this process, with the script's error, if any."""
    process = os.getpid()

    def on_exit() -> None:
        if os.getpid() == process:
            with contextlib.suppress(SystemExit, KeyboardInterrupt):
                # Python sets it when it prints a traceback.
                finish(_FailingExit.cause or getattr(sys, "last_value", None))

    atexit.register(on_exit)


def watch(drain: Callable[[], None], finish: Callable[[BaseException | None], None]) -> None:
    """Calls `finish` at exit with the script's error, if any, and `drain` on SIGTERM and SIGUSR1 unless the script
    handles them.
    """
    global _signals
    process = os.getpid()  # A loader's forked processes inherit the handlers.

    def on_signal(number: int, _: FrameType | None) -> None:
        signal.signal(number, signal.SIG_DFL)  # A second signal ends the process at once.
        if os.getpid() == process and _signals:
            _signals.handled.add(number)
            drain()
        else:
            os.kill(os.getpid(), number)

    at_exit(finish)
    if threading.current_thread() is threading.main_thread():
        _signals = _Signals(on_signal)
        for number in (signal.SIGTERM, signal.SIGUSR1):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, on_signal)
