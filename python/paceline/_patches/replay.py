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
from collections.abc import Callable
from typing import TextIO

from paceline import _patches
from paceline._base import saving
from paceline._base.environment import Settings
from paceline._patches import files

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
    original: tuple[int, int]  # Identity of the existing file. The shadow is void once somebody has changed that file.
    cleanup: contextlib.ExitStack
    has_only_appends: bool = True


class HeldFiles:
    """Sends the script's writes to shadows of the existing files. The script reads back what it has written.

    `SharedFiles` has the rules for saved models, so their moves pass through.
    """

    def __init__(self, settings: Settings, shared: files.SharedFiles) -> None:
        self._settings, self._shared, self._old = settings, shared, shared.old
        self._process, self._is_holding = os.getpid(), False
        self._shadows: dict[str, _Shadow] = {}
        self._created: set[str] = set()
        self._patches = contextlib.ExitStack()

    def begin_replayed_epoch(self) -> None:
        for name, shadow in list(self._shadows.items()):
            if not files.is_in_use(shadow.path):
                self._drop(name)
        if not self._is_holding:
            self._install()
        self._is_holding = True

    def begin_training(self, unwritten_since: float = 0) -> None:
        """Releases the files that are still open, and those that nobody has written since that time in nanoseconds.

        The other shadows stay readable until `close`, because the script may have written this epoch's data there.
        """
        self._is_holding = False
        for name, shadow in list(self._shadows.items()):
            if files.is_in_use(shadow.path) or shadow.original[1] < unwritten_since:
                self._release(name)

    def close(self) -> None:
        self._is_holding = False
        for name in list(self._shadows):
            self._drop(name)
        self._patches.close()
        self._old.settle()

    def _release(self, name: str) -> None:
        shadow = self._shadows[name]
        if self._settings.is_main_now or saving.identity(name) == shadow.original:
            if shadow.has_only_appends:
                self._old.mark(shadow.path)
            else:
                self._old.keep(name, may_link=True)
            with self._old.paused(), contextlib.suppress(FileNotFoundError):  # The script has removed the folder.
                saving.replace(shadow.path, name)
        self._drop(name)

    def _drop(self, name: str) -> None:
        self._shadows.pop(name).cleanup.close()

    # ---- the script's file operations ----

    def _install(self) -> None:
        self._shared.wrap_file_operations()  # These patches stay, so they must lie below the temporary ones.
        if self._settings.starts_late and self._settings.is_main_now:  # A restart is like a resume.
            self._old.watch(self._old.process_start)
        for owner in (builtins, io):
            self._patches.callback(_patches.OPEN.wrap(owner, "open", self._open))
        for name in ("rename", "replace"):
            self._patches.callback(_patches.FILES.wrap(os, name, self._move))

    def _open(self, original: _Function, file: object, mode: str = "r", *args: object, **kwargs: object) -> object:
        name = "" if kwargs.get("opener") or threading.get_ident() in self._old.paused_threads else _real_name(file)
        path = self._shadow_of(name) if set(mode).isdisjoint("wax+") else self._shadow_for(name, mode)
        if not path:
            return original(file, mode, *args, **kwargs)
        with self._old.paused():  # The file object keeps the script's name, but that file does not change.
            return original(file, mode, *args, **kwargs | {"opener": lambda _, flags: os.open(path, flags)})

    def _move(self, original: _Function, src: str, dst: str, **kwargs: object) -> object:
        source = _real_name(src)
        if kwargs or not source or os.path.islink(src) or source in self._shared.known or not self._is_holding:
            return original(src, dst, **kwargs)
        own = self._shadow_of(source)
        # A dropped shadow would take an older source with it.
        if (own or not self._old.find(source)) and (shadow := self._shadow_for(_real_name(dst), "w")):
            return saving.replace(own or source, shadow)
        return original(own or src, dst)

    def _shadow_of(self, name: str) -> str:
        shadow = self._shadows.get(name)
        is_valid = shadow and shadow.original == saving.identity(name) and os.path.exists(shadow.path)
        return shadow.path if shadow and is_valid else ""

    def _shadow_for(self, name: str, mode: str) -> str:
        """Returns an empty string if the script may write to the file itself, as libraries do in other threads."""
        is_script = os.getpid() == self._process and threading.current_thread() is threading.main_thread()
        if not (self._is_holding and is_script and name) or self._old.is_internal(name):
            return ""
        if not self._shadow_of(name):
            if not saving.has_content(name):
                self._created.add(name)
            if name in self._created or files.is_in_use(name) or not (original := saving.identity(name)):
                return ""
            if name in self._shadows:
                self._drop(name)
            cleanup = contextlib.ExitStack()
            self._shadows[name] = _Shadow(path := cleanup.enter_context(saving.draft(name)), original, cleanup)
            if "w" in mode:
                os.close(os.open(path, os.O_CREAT, os.stat(name).st_mode))
            else:
                saving.copy(name, path)
        self._shadows[name].has_only_appends &= "a" in mode
        return self._shadows[name].path


def _real_name(path: object) -> str:
    name = files.name_of(path)
    return os.path.realpath(name) if name else ""
