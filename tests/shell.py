"""An interactive shell on a pseudo-terminal, whose screen the terminal emulator pyte renders."""

import contextlib
import fcntl
import os
import pathlib
import select
import signal
import struct
import subprocess
import sys
import termios
import time

import pyte
import pytest

from conftest import BIN, DEADLINE

PROMPT = "ready>"
COMMANDS = {"bash": ["bash", "--norc", "--noprofile"], "zsh": ["zsh", "-f"]}


class Shell:
    def __init__(self, folder, name="bash", columns=80, rows=24, **environment):
        self.screen = pyte.HistoryScreen(columns, rows, history=10_000)
        self.stream = pyte.ByteStream(self.screen)
        self.bytes = b""
        self.master, slave = os.openpty()
        self.resize(columns, rows)
        path = f"{BIN}:{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
        ours = {
            "PATH": path,
            "HOME": str(folder),
            "PS1": PROMPT + " ",
            "TERM": "xterm",
            "LANG": "C.UTF-8",
            "OMP_NUM_THREADS": "1",
        }

        def take_terminal():
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
            for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTSTP):
                signal.signal(number, signal.SIG_DFL)

        self.process = subprocess.Popen(
            COMMANDS[name],
            cwd=folder,
            env=ours | environment,
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
            preexec_fn=take_terminal,
        )
        os.close(slave)
        self.wait_for_prompt()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        os.close(self.master)  # The shell and its jobs get SIGHUP.
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(DEADLINE)
        self.process.kill()

    def resize(self, columns, rows):
        self.screen.resize(rows, columns)
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def type(self, keys):
        os.write(self.master, keys.encode())

    def lines(self):
        """The scrollback and the screen, without empty lines."""
        past = ["".join(row[x].data for x in range(self.screen.columns)) for row in self.screen.history.top]
        return [line.rstrip() for line in past + self.screen.display if line.strip()]

    def wait_for(self, what, look):
        """Renders the output until look(lines) is true, and returns these lines."""
        end = time.monotonic() + DEADLINE
        while not look(lines := self.lines()):
            if not select.select([self.master], [], [], max(0, end - time.monotonic()))[0] or time.monotonic() > end:
                pytest.fail("\n".join([f"waited {DEADLINE:.0f} s for {what}:", *lines]))
            data = os.read(self.master, 1 << 16)
            self.bytes += data
            self.stream.feed(data)
        return lines

    def wait_for_prompt(self, after=""):
        """Waits for a line that contains `after`, and for a prompt as the last line."""
        return self.wait_for("the prompt", lambda lines: lines[-1:] == [PROMPT] and after in "\n".join(lines))
