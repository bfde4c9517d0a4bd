"""Prints messages about other machines, and lets `ssh` ask its questions."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator

_ESCAPE = re.compile(r"\033\[[\d;?]{0,20}[A-Za-z]")

run_process = 0  # Process ID of the run on this machine, while it lives.


def say(text: str) -> None:
    """The text may quote a host. So all further lines are indented, and none can pass for a message of its own."""
    lines = re.sub(r"\n {0,2}", "\n  ", without_escapes(text).replace("\r", " "))
    write(2, f"paceline: {lines}\n", clear="\r\033[K")  # The script may be drawing a progress bar.


def without_escapes(text: str) -> str:
    return "".join(letter if letter.isprintable() or letter in "\n\r\t" else " " for letter in _ESCAPE.sub("", text))


def write(descriptor: int, text: str, clear: str = "") -> None:
    """Drops escape sequences.

    On a terminal the text takes the run's stream, because the run draws its live block below that stream.
    """
    text = without_escapes(text)
    if run_process and os.isatty(descriptor):
        with (
            contextlib.suppress(OSError),
            open(os.open(f"/proc/{run_process}/fd/{descriptor}", os.O_WRONLY | os.O_NOCTTY), "w") as stream,
        ):
            stream.write(clear + text)
            return
    with contextlib.suppress(OSError, UnicodeError):
        print(text, end="", file=sys.stdout if descriptor == 1 else sys.stderr, flush=True)


def belongs_to(group: int) -> bool:
    """Returns whether standard input is a terminal with this process group in the foreground."""
    with contextlib.suppress(OSError):
        return os.tcgetpgrp(0) == group
    return False


@contextlib.contextmanager
def lend(group: int) -> Iterator[None]:
    """Puts a process group in the foreground, as a shell does."""
    original = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    try:
        os.tcsetpgrp(0, group)
        os.killpg(group, signal.SIGCONT)  # It has stopped if it asked too early.
        yield
    finally:
        os.tcsetpgrp(0, os.getpgrp())
        signal.signal(signal.SIGTTOU, original)


def size(count: int) -> str:
    power = min((len(str(count)) - 1) // 3, 4)
    return f"{count / 1000**power:.1f} {' kMGT'[power]}B" if power else f"{count} bytes"


def some(names: Iterable[str], max_names: int = 5) -> str:
    names = sorted(names)
    return ", ".join(names[:max_names]) + (f" and {len(names) - max_names} more" if len(names) > max_names else "")


def progress_bar(label: str, total: int) -> Callable[[int], None]:
    """Returns a function that takes the bytes so far.

    Several machines and the script share the terminal, so it prints whole lines.
    """
    shown, due = 0, time.monotonic() + 2

    def show(done: int) -> None:
        nonlocal shown, due
        filled = min(20, 20 * done // max(total, 1))
        if filled > shown and time.monotonic() > due:
            shown, due = filled, time.monotonic() + 2
            say(f"{label}: [{'#' * filled:20}] {size(min(done, total))} of {size(total)}")

    return show
