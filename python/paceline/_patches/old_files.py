"""Keeps the files that a script replaces after a resume or a restart.

Such a script has lost its variables, such as the best loss so far. So it would replace its best model by a worse one.
"""

from __future__ import annotations

import contextlib
import functools
import os
import pathlib
import time
from collections.abc import Callable

from paceline._base import saving
from paceline._base.environment import Settings
from paceline._base.process import logger

_COPIES = 5  # For each path. A further copy replaces the last one.
_WARNINGS = 10


class OldFiles:
    """Keeps one file at most for each path and process, and one more if that process becomes the main worker."""

    def __init__(self, settings: Settings) -> None:
        self._settings, self._start_time = settings, time.time()
        self._replaced: set[tuple[str, bool]] = set()
        self._warnings = 0

    def may_find_some(self) -> bool:
        """Says whether this process may meet the files of an earlier one."""
        return self._settings.is_resumed or self._settings.is_remote or self._worker_marker().exists()

    def keep(self, name: str, duplicate: Callable[[str, str], object] = saving.link) -> None:
        """Call it before the script replaces this file.

        A write in place would also change a link, so it needs a copy.
        """
        if not self._is_at_risk(name) or not saving.has_content(name) or self._has_living_writer(name):
            return
        copies = [pathlib.Path(f"{name}.old{number}") for number in range(1, _COPIES + 1)]
        copy = next((path for path in copies if not path.exists()), copies[-1])
        with saving.draft(copy) as part:
            try:
                duplicate(name, part)
            except OSError:  # The file system has no links.
                saving.copy(name, part)
            saving.replace(part, copy)
        self._warn(
            f"the script replaces {name}, but has lost variables such as its best loss. "
            f"The older file is now {copy.name}"
        )

    def warn_of_loss(self, name: str) -> None:
        """The script has emptied this file by writing to it."""
        if self._is_at_risk(name):
            self._warn(
                f"the script has written to {name} before torch.save, so the run cannot keep an older file there. "
                "Give torch.save the path"
            )

    def note_written(self, name: str) -> None:
        with contextlib.suppress(OSError):
            self._writer_marker(name).write_text(f"{os.getpid()} {saving.identity(name)}")

    def _is_at_risk(self, name: str) -> bool:
        """A machine that has joined does not know whether the run was resumed.

        So it keeps the files that it has found.
        """
        settings = self._settings
        is_new_main = settings.is_main_now and settings.rank != 0
        is_first = (name, is_new_main) not in self._replaced
        self._replaced.add((name, is_new_main))
        identity = saving.identity(name) if settings.is_remote else None
        was_found = identity is not None and identity[1] < self._start_time * 1e9
        return is_first and (self._is_restarted or settings.is_resumed or is_new_main or was_found)

    @functools.cached_property
    def _is_restarted(self) -> bool:
        """Whether an earlier process of this worker has saved a file."""
        try:
            self._worker_marker().touch(exist_ok=False)
        except OSError as error:
            return isinstance(error, FileExistsError)
        return False

    def _worker_marker(self) -> pathlib.Path:
        return saving.marker(self._settings.folder_now(), f"worker {self._settings.rank}")

    def _writer_marker(self, name: str) -> pathlib.Path:
        return saving.marker(self._settings.folder_now(), f"writer of {name}")

    def _has_living_writer(self, name: str) -> bool:
        """Another worker of this machine may have come to the same line first."""
        with contextlib.suppress(OSError, ValueError):
            process, identity = self._writer_marker(name).read_text().split(" ", 1)
            return identity == str(saving.identity(name)) and saving.is_alive(int(process))
        return False

    def _warn(self, text: str) -> None:
        self._warnings += 1
        if self._warnings <= _WARNINGS:
            logger.warning(
                "paceline: warning: %s%s",
                text,
                ". Further files get no such message" if self._warnings == _WARNINGS else "",
            )


of_worker = functools.cache(OldFiles)
