"""Each worker notes the files that its script saves.

`paceline/launch/script_files.h` reads these notes when the run has ended.

The host then names the main worker's files, and renames the other files that a user could mistake for the result.
A note has four fields, with zero bytes between them: the path, the kind, the worker's rank, and the time of the write
in nanoseconds.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import pathlib
from typing import Literal

from paceline._base.environment import Settings

Kind = Literal["main", "other", "stale"]  # A stale worker has other weights than the run had at the script's position.

_unlink = os.unlink  # `_patches/files.py` wraps the one in `os`.


def note_result(settings: Settings, path: str) -> None:
    """The main worker saves to this file or folder, now or in a moment."""
    _write_note(settings, f"result {path}", [path, "main", settings.rank, 0])


def note_written(settings: Settings, path: str, kind: Kind) -> None:
    """A worker has written this file. The note replaces that of the file's last writer."""
    with contextlib.suppress(OSError):  # Another worker may have moved the file.
        if kind == "main":
            note_result(settings, path)
            _unlink(_note_path(settings, f"writer {path}"))
        else:
            _write_note(settings, f"writer {path}", [path, kind, settings.rank, os.stat(path).st_mtime_ns])


def _note_path(settings: Settings, key: str) -> pathlib.Path:
    return pathlib.Path(settings.folder_now(), "saved-files", hashlib.sha256(os.fsencode(key)).hexdigest())


def _write_note(settings: Settings, key: str, fields: list[str | int]) -> None:
    if not os.path.exists(f"{settings.folder_now()}/training-began"):  # Until then, a script saves only its caches.
        return
    with contextlib.suppress(OSError):
        path = _note_path(settings, key)
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(b"\0".join(os.fsencode(str(field)) for field in fields))
