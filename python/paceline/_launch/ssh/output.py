"""Shows on this terminal what a main worker prints on a host.

Invariant: a host's line cannot pass for one of Paceline's own, because it begins with the host's name in brackets.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import re
import threading

from paceline._launch.ssh import terminal
from paceline._launch.ssh.host import HostError
from paceline._launch.ssh.workspace import Workspace

# The first machine prints these notices and the progress itself.
_ROUTINE = re.compile(
    r"paceline: (joined the run |the run has (ended|stopped|failed)|the (model is|script has saved) on |"
    r"worker \d+ on this machine is the main worker |step \d+[/ ]).{0,1000}\n"
)
_MAX_LINE_LETTERS = 1 << 20


class Output:
    """The two streams of one `paceline join`. After a cut it goes on where it has stopped."""

    def __init__(self, host: str, has_errors: bool) -> None:
        self._has_errors = has_errors
        self._lines = {"out": Lines(host, 1), "err": Lines(host, 2)}
        self._shown = {"out": 0, "err": 0}  # bytes

    def follow(self, workspace: Workspace) -> None:
        """Lasts until `paceline join` or the connection ends."""
        errors = threading.Thread(target=self._copy_errors, args=(workspace,), daemon=True)
        errors.start()
        try:
            self._copy(workspace, "out")
        finally:
            errors.join(10)

    def _copy_errors(self, workspace: Workspace) -> None:
        if self._has_errors:
            with contextlib.suppress(HostError):  # The other stream reports it.
                self._copy(workspace, "err")

    def _copy(self, workspace: Workspace, name: str) -> None:
        for chunk in workspace.follow(self._shown[name], name):
            self._shown[name] += len(chunk)
            self._lines[name].add(chunk)
        self._lines[name].close()


class Lines:
    """Labels the lines of one stream. A carriage return begins a line too.

    It writes each line in one piece. Otherwise another message could come between the label and the rest of the line.
    """

    def __init__(self, host: str, descriptor: int) -> None:
        self._label, self._descriptor = f"[{host}] ", descriptor
        self._is_data = descriptor == 1 and _has_own_destination()
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._rest = ""  # The unfinished line.
        self._last = ""  # The text of the last write.

    def add(self, chunk: bytes) -> None:
        *lines, self._rest = re.split(r"(?<=\n)|(?=\r)", self._rest + self._decoder.decode(chunk))
        for line in lines:
            self._write(line)
        if len(self._rest) > _MAX_LINE_LETTERS:
            self._write(self._rest)
            self._rest = ""
        elif self._rest.startswith("\r") and self._rest.strip():
            # A progress bar appears at once, and its next write covers it.
            self._write(self._rest)

    def close(self) -> None:
        if self._rest:
            self.add(b"\n")

    def _write(self, line: str) -> None:
        if not line or (line == self._last and line.startswith("\r") and not line.endswith("\n")):
            return
        self._last = line
        start = "\r" if line.startswith("\r") else ""
        text = _ROUTINE.sub("", terminal.without_escapes(line.removeprefix(start)))
        is_suspect = start or text.lstrip().startswith("paceline")
        label = self._label if text.strip() and (is_suspect or not self._is_data) else ""
        terminal.write(self._descriptor, start + label + text)


def _has_own_destination() -> bool:
    """Says whether standard output goes to a file or a pipe without Paceline's messages.

    A program may then parse it.
    """
    with contextlib.suppress(OSError):
        return not os.isatty(1) and not os.path.sameopenfile(1, 2)
    return True
