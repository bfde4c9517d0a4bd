"""Keeps an older file as `NAME.old1` before a resumed script, which has lost its variables, first changes it.

An audit hook shows the changes, also those of a library that has taken `open` early. `_startup/sitecustomize.py` loads
this module before the script's first line, so it imports only the standard library.
"""

from __future__ import annotations

import atexit
import contextlib
import filecmp
import functools
import logging
import os
import re
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from os import link, replace, unlink  # `files` wraps these later.
from pathlib import Path
from shutil import copyfile, copystat
from typing import Any

_COPIES = 5  # For each path. A further copy replaces the last one.
_WARNINGS = 10
_WARNING = "paceline: warning: the script has changed %s, which it has found at its start. The older file is now %s%s"
_MAX_UPDATED_BYTES = 2**28  # For the mode "r+", in which `numpy.memmap` opens a data set by default.
_CACHES = "XDG_CACHE_HOME HF_HOME TORCH_HOME TORCH_EXTENSIONS_DIR TORCHINDUCTOR_CACHE_DIR TRITON_CACHE_DIR".split()


class OldFiles:
    """It needs no lock, so it works for all workers and machines of one disk. `folder` is the run's folder."""

    def __init__(self, folder: str) -> None:
        self._folder, self._warnings, self.process_start = folder, 0, time.time_ns()
        self._since = 0  # Time before which a file is older, in nanoseconds. With 0 the hook is off.
        self._kept: set[tuple[str, int, int]] = set()
        self._known_copies: set[str] = set()  # Copies that this worker has made or warned about.
        self._unsettled: dict[str, list[tuple[str, int, str]]] = {}  # By folder: a file, its `st_ctime_ns`, its copy.
        self.paused_threads: list[int] = []
        self.on_append: Callable[[str], object] = lambda _: None
        atexit.register(self.close)

    def watch(self, since: int = 0) -> None:
        """By default, a file is older if it was written before this machine has entered the run."""
        events = {"open", "os.truncate", "os.remove", "os.rename", "os.utime", "os.listdir", "os.scandir"}
        if not self._since:
            sys.addaudithook(lambda key, args: self._on_event(key, *args) if key in events and self._since else None)
        with contextlib.suppress(OSError):
            since = since or os.stat(f"{self._folder}/config.toml").st_mtime_ns
        self._since = since or self.process_start

    def close(self) -> None:
        self._since = 0
        self.settle()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """The block's file operations are not the script's."""
        self.paused_threads.append(threading.get_ident())
        try:
            yield
        finally:
            self.paused_threads.remove(threading.get_ident())

    def _on_event(self, event: str, path: Any, *args: Any) -> None:
        flags = args[1] if event == "open" else os.O_APPEND if event == "os.utime" else os.O_TRUNC
        if not flags & (os.O_ACCMODE | os.O_TRUNC | os.O_APPEND) or flags & os.O_EXCL:
            return
        caller = sys._getframe(1).f_back  # The import system writes `__pycache__`.
        if threading.get_ident() in self.paused_threads or (caller and "<frozen import" in caller.f_code.co_filename):
            return
        path = args[0] if event == "os.rename" else path or "."  # The source stays an older file under its new name.
        if isinstance(path, int) or (event in ("os.remove", "os.rename") and (args[-1] != -1 or os.path.islink(path))):
            return
        name = os.path.realpath(os.fsdecode(path))
        if event in ("os.listdir", "os.scandir"):
            self.settle(name)
        elif (found := self.find(name)) and not self.is_internal(name):
            if flags & os.O_APPEND and not flags & os.O_TRUNC:
                self.mark(name)
                self.on_append(name)
            elif flags & os.O_TRUNC or found.st_size <= _MAX_UPDATED_BYTES:
                self.keep(name)
        elif not found and flags & os.O_TRUNC:
            self._name_copies_of_others(name, self._since)

    def is_internal(self, name: str) -> bool:
        """Libraries have their files in the declared caches, and in the hidden folders of the user's home."""
        home, here = os.path.realpath(os.path.expanduser("~")), Path(os.path.realpath("/proc/self/cwd"))
        caches = [*filter(None, map(os.environ.get, _CACHES)), *re.findall(rf"^{re.escape(home)}/\.[^/]+/", name)]
        folders = [cache for cache in map(os.path.realpath, caches) if not here.is_relative_to(cache)]
        return any(map(Path(name).is_relative_to, [*folders, os.path.realpath(self._folder)]))

    def find(self, name: str, since: int = 0) -> os.stat_result | None:
        """Returns the status of an older file. An empty one, such as a lock, has nothing to keep."""
        with contextlib.suppress(OSError):
            if (found := os.stat(name)).st_size and os.path.isfile(name) and not re.search(r"\.old\d$", name):
                return found if found.st_mtime_ns < max(since, self._since) or self._marker(found).exists() else None
        return None

    def mark(self, name: str) -> None:
        """The file stays an older one for the workers of this machine, although it gets a new time."""
        with self.paused(), contextlib.suppress(OSError):
            (marker := self._marker(os.stat(name))).parent.mkdir(exist_ok=True)
            marker.touch()

    def _marker(self, found: os.stat_result) -> Path:
        return Path(self._folder, "main-worker.files", f"older-{found.st_dev}-{found.st_ino}")

    def keep(self, name: str, since: int = 0, may_link: bool = False) -> None:
        """Call it before the file changes. A link will do if another file takes its place."""
        found, folder = self.find(name, since), os.path.dirname(name)
        if not found:
            return self._name_copies_of_others(name, max(since, self._since))
        if (name, found.st_ino, found.st_mtime_ns) in self._kept or not os.access(folder, os.W_OK):
            return
        with self.paused(), tempfile.TemporaryDirectory(".part", ".paceline-", folder) as private:
            draft = os.path.join(private, "copy")
            with contextlib.suppress(FileNotFoundError):  # Another worker may keep the file meanwhile, and change it.
                if not (may_link and _try_link(name, draft)):
                    copystat(name, copyfile(name, draft))
                if self.find(name, since) and (copy := _publish(draft, name)):
                    self._unsettled.setdefault(folder, []).append((name, found.st_ctime_ns, copy))
                    self._known_copies.add(copy)
                unlink(self._marker(found))
        self._kept.add((name, found.st_ino, found.st_mtime_ns))

    def settle(self, folder: str = "") -> None:
        """Names the new copies. It drops those whose file has the same bytes again, such as an unpacked data set."""
        folders = [folder] if folder else list(self._unsettled)
        for name, changed, copy in [entry for one in folders for entry in self._unsettled.pop(one, [])]:
            with self.paused(), contextlib.suppress(OSError):
                is_written = os.stat(name).st_ctime_ns != changed and not os.path.samefile(name, copy)
                if is_written and filecmp.cmp(name, copy, shallow=False):
                    self.mark(name)
                    unlink(copy)
                    continue
            self._warn(name, copy)

    def _name_copies_of_others(self, name: str, since: int) -> None:
        """Another worker may have changed the file first, and users see only the main worker's warnings."""
        for copy in _copies_of(name) if since else []:
            with contextlib.suppress(OSError):
                is_new = copy not in self._known_copies and os.stat(copy).st_ctime_ns >= since
                if is_new and not filecmp.cmp(name, copy, shallow=False):
                    self._known_copies.add(copy)
                    self._warn(name, copy)

    def _warn(self, name: str, copy: str) -> None:
        self._warnings += 1
        if self._warnings <= _WARNINGS:
            end = ". Further files get no such message" if self._warnings == _WARNINGS else ""
            logging.getLogger("paceline").warning(_WARNING, name, os.path.basename(copy), end)


def _copies_of(name: str) -> list[str]:
    return [f"{name}.old{number}" for number in range(1, _COPIES + 1)]


def _publish(draft: str, name: str) -> str:
    """Returns the copy's name, or an empty string if another worker or an earlier resume has kept these bytes."""
    for copy in _copies_of(name):
        if _try_link(draft, copy):
            return copy
        if not os.path.exists(copy):  # The file system has no links.
            break
        if os.path.samefile(draft, copy) or filecmp.cmp(draft, copy, shallow=False):
            return ""
    replace(draft, copy)
    return copy


def _try_link(source: str, target: str) -> bool:
    with contextlib.suppress(OSError):
        link(source, target)
        return True
    return False


of_run = functools.cache(OldFiles)
