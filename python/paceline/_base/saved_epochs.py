"""Tells a replay which writes at the edges of the finished epochs the earlier script has made.

- A script may crash in the validation after an epoch's last step. That epoch's row is then missing.
- A resumed script begins its first epoch before the run can know that it replays, and may repeat a row.
"""

from __future__ import annotations

import contextlib
import os
import pathlib
import sys

from paceline._base import saving
from paceline._base.environment import Settings


def note_loop_end(settings: Settings, epoch: int, is_complete: bool) -> None:
    """The main script has left the epoch's loop. `is_complete` says that it has also run the code after that loop."""
    with contextlib.suppress(OSError):
        _note(settings).write_text(f"{epoch} {is_complete:d}")


def loop_end(settings: Settings, epoch: int, is_newest: bool) -> int:
    """Returns the time of that note in nanoseconds, or 0 if the epoch is complete.

    `is_newest` says that the run has no later step. The script may then have stopped before it left that loop.
    The folders of the run's earlier parts lie beside its own.
    """
    own = _note(settings)
    with contextlib.suppress(OSError, ValueError):
        notes = pathlib.Path(settings.folder_now()).parent.glob(f"*/{own.parent.name}/{own.name}")
        newest = max(notes, key=os.path.getmtime)
        noted, is_complete = map(int, newest.read_text().split())
        if noted == epoch and not is_complete:
            return newest.stat().st_mtime_ns
        if noted < epoch and is_newest:
            return sys.maxsize
    return 0


def _note(settings: Settings) -> pathlib.Path:
    return saving.marker(settings.folder_now(), f"loop end of {settings.run_id}")


def undo_repeated_start(name: str, before: os.stat_result) -> None:
    """Undoes the appends since that status, if the file begins with the same bytes."""
    with contextlib.suppress(OSError), open(os.open(name, os.O_RDWR | os.O_APPEND), "rb") as file:
        file.seek(before.st_size)
        added = file.read()
        if 0 < len(added) <= before.st_size and added == os.pread(file.fileno(), len(added), 0):
            os.ftruncate(file.fileno(), before.st_size)
            os.utime(file.fileno(), ns=(before.st_atime_ns, before.st_mtime_ns))
