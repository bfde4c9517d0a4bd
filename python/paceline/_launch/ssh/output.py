"""Shows on this terminal what a main worker prints on a host."""

from __future__ import annotations

import codecs
import contextlib
import re
import threading

from paceline._launch.ssh import terminal
from paceline._launch.ssh.host import HostError
from paceline._launch.ssh.workspace import Workspace

# The first machine prints these notices and the progress itself.
_ROUTINE = re.compile(
    r"paceline: (joined the run |the run has (ended|failed)|the (model is|script has saved) on |(.{1,40}, )?step \d+[ ,;]).{0,1000}\n"
)


class Output:
    """The two streams of one `paceline join`. After a cut it goes on where it has stopped."""

    def __init__(self, host: str, has_errors: bool) -> None:
        self._host, self._has_errors = host, has_errors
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
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        for chunk in workspace.follow(self._shown[name], name):
            self._shown[name] += len(chunk)
            text = _ROUTINE.sub("", decoder.decode(chunk)).replace("paceline: ", f"paceline: {self._host}: ")
            terminal.write(1 if name == "out" else 2, text)
