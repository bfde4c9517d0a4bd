"""Holds back what a script prints and writes while its loop passes through an epoch that the run has finished.

Such an epoch has one dummy batch, so its metrics are false. The code after its loop runs without a break into the
start of the next epoch, or into the end of the script. Only the next event tells which it was: another loop drops what
was held back, and the script's end releases it.
"""

from __future__ import annotations

import builtins
import contextlib
import dataclasses
import functools
import io
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any, TextIO

from paceline import _patches
from paceline._base import saving
from paceline._base.environment import Settings
from paceline._patches import files, old_files

_Function = Callable[..., object]


class HeldOutput:
    """Collects what Python writes to standard output and standard error, except for Paceline's own messages."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._held: list[tuple[TextIO, str]] = []
        self._patches = contextlib.ExitStack()
        for stream in (sys.stdout, sys.stderr):
            if hasattr(stream, "__dict__"):  # Logging handlers keep the stream, so the object itself must change.
                self._patches.callback(_patches.OUTPUT.wrap(stream, "write", functools.partial(self._write, stream)))
        self._is_holding = True  # The script may keep a reference to the patched method.
        self._patches.callback(setattr, self, "_is_holding", False)

    def _write(self, stream: TextIO, original: Callable[[str], int], text: str) -> int:
        if not self._is_holding or os.getpid() != self._process or "paceline: warning: " in text:
            return original(text)
        self._held.append((stream, text))
        return len(text)

    def drop(self) -> None:
        self._patches.close()

    def release(self) -> None:
        self._patches.close()
        for stream, text in self._held:
            with contextlib.suppress(ValueError, OSError):  # The script has closed the stream.
                stream.write(text)


@dataclasses.dataclass
class _Shadow:
    """A private file that takes the script's writes in place of an existing one."""

    path: str
    original: object  # Identity of the existing file. The shadow is void once somebody has changed that file.
    cleanup: contextlib.ExitStack


class HeldFiles:
    """Sends the script's writes to shadows of the existing files. The script reads back what it has written.

    `SharedFiles` has the rules for saved models, so their moves pass through.
    """

    def __init__(self, settings: Settings, shared: files.SharedFiles) -> None:
        self._settings, self._shared, self._old = settings, shared, old_files.of_worker(settings)
        self._process, self._start_time = os.getpid(), time.time()
        self._is_holding = False
        self._shadows: dict[str, _Shadow] = {}
        self._created: set[str] = set()
        self._patches: contextlib.ExitStack | None = None

    def begin_replayed_epoch(self) -> None:
        for name, shadow in list(self._shadows.items()):
            if not files.is_in_use(shadow.path):
                self._drop(name)
        self._patches = self._patches or self._install()
        self._is_holding = True

    def begin_training(self) -> None:
        """A file that is still open belongs to this epoch.

        The other shadows stay readable until `close`, because the script may have written this epoch's data there.
        """
        self._is_holding = False
        for name, shadow in list(self._shadows.items()):
            if files.is_in_use(shadow.path):
                self._release(name)

    def release(self) -> None:
        for name in list(self._shadows):
            self._release(name)

    def close(self) -> None:
        self._is_holding = False
        for name in list(self._shadows):
            self._drop(name)
        if self._patches:
            self._patches.close()
        self._patches = None

    def _release(self, name: str) -> None:
        shadow = self._shadows[name]
        if self._settings.is_main_now or saving.identity(name) == shadow.original:
            self._old.keep(name)
            with contextlib.suppress(FileNotFoundError):  # The script has removed the folder.
                saving.replace(shadow.path, name)
            self._old.note_written(name)
        self._drop(name)

    def _drop(self, name: str) -> None:
        self._shadows.pop(name).cleanup.close()

    # ---- the script's file operations ----

    def _install(self) -> contextlib.ExitStack:
        self._shared.wrap_file_operations()  # These patches stay, so they must lie below the temporary ones.
        sys.addaudithook(self._keep_if_missed)
        patches = contextlib.ExitStack()
        for owner in (builtins, io):
            patches.callback(_patches.OPEN.wrap(owner, "open", self._open))
        wrappers: dict[str, _Function] = {
            "rename": self._move,
            "replace": self._move,
            "remove": self._remove,
            "unlink": self._remove,
        }
        for name, wrapper in wrappers.items():
            patches.callback(_patches.FILES.wrap(os, name, wrapper))
        return patches

    def _open(self, original: _Function, file: object, mode: str = "r", *args: object, **kwargs: object) -> object:
        name = "" if kwargs.get("opener") else _real_name(file)
        if set(mode).isdisjoint("wax+"):
            path = self._shadow_of(name)
        elif self._holds(name):
            path = self._shadow_of(name) or self._new_shadow(name, is_emptied="w" in mode)
        else:
            path = ""
        if path:  # The file object keeps the script's name.
            kwargs["opener"] = lambda _, flags: os.open(path, flags)
        return original(file, mode, *args, **kwargs)

    def _keep_if_missed(self, event: str, arguments: tuple[Any, ...]) -> None:
        """A library may have taken `open` before the patch, as `numpy.savetxt` has. A copy saves the file then."""
        if self._is_holding and event == "open" and arguments[2] & os.O_TRUNC:
            name = _real_name(arguments[0])
            if self._holds(name) and self._is_older(name) and not _is_called_by_patch():
                self._old.keep(name, saving.copy)

    def _move(self, original: _Function, src: str, dst: str, **kwargs: object) -> object:
        source, name = _real_name(src), _real_name(dst)
        if kwargs or not source or os.path.islink(src) or self._shared.has_saved(source) or not self._holds(name):
            return original(src, dst, **kwargs)
        own = self._shadow_of(source)
        if not own and self._is_older(source):  # A dropped shadow would take that file with it.
            self._old.keep(name)
        elif shadow := self._shadow_of(name) or self._new_shadow(name, is_emptied=True):
            return saving.replace(own or source, shadow)
        return original(own or src, dst)

    def _remove(self, original: _Function, path: str, **kwargs: object) -> object:
        """The file must disappear, because a script may remove files until few enough are left."""
        name = "" if kwargs or os.path.islink(path) else _real_name(path)
        if self._holds(name) and self._is_older(name):
            self._old.keep(name)
        return original(path, **kwargs)

    def _holds(self, name: str) -> bool:
        """Other threads and processes belong to libraries, which know nothing of epochs."""
        is_script = os.getpid() == self._process and threading.current_thread() is threading.main_thread()
        is_internal = name.startswith(os.path.realpath(self._settings.folder_now()) + os.sep)
        return self._is_holding and is_script and bool(name) and not is_internal

    def _is_older(self, name: str) -> bool:
        """Says whether the file is from before this process."""
        identity = saving.identity(name)
        return identity is not None and identity[1] < self._start_time * 1e9

    def _shadow_of(self, name: str) -> str:
        shadow = self._shadows.get(name)
        is_valid = shadow and shadow.original == saving.identity(name) and os.path.exists(shadow.path)
        return shadow.path if shadow and is_valid else ""

    def _new_shadow(self, name: str, is_emptied: bool) -> str:
        """Returns an empty string if the script may write to the file itself."""
        if not saving.has_content(name):
            self._created.add(name)
        if name in self._created or files.is_in_use(name):
            return ""
        if name in self._shadows:
            self._drop(name)
        cleanup = contextlib.ExitStack()
        path = cleanup.enter_context(saving.draft(name))
        self._shadows[name] = _Shadow(path, saving.identity(name), cleanup)
        if is_emptied:
            os.close(os.open(path, os.O_CREAT, os.stat(name).st_mode))
        else:
            saving.copy(name, path)
        return path


def _is_called_by_patch() -> bool:
    """Says whether the event of an audit hook comes from the `open` of this package."""
    return sys._getframe(2).f_globals.get("__package__") == __package__


def _real_name(path: object) -> str:
    name = files.name_of(path)
    return os.path.realpath(name) if name else ""
