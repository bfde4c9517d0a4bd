"""Lets all workers call `torch.save` with one path, and then rename, link, copy or remove that file.

The main worker claims each path that it writes: with a marker in the run's folder for the workers of its machine, and
through `claims` for other machines that share the disk. Another worker leaves the main worker's file alone. On the
same machine it also waits until the main worker has done the same thing. It writes all other paths as the script asks,
and notes them in `saved_files`.

A new file takes the place of the old one, because any other worker may be reading it, also from another machine. A
file that the script needs under another descriptor, or that cannot be replaced, is written in place.
"""

from __future__ import annotations

import builtins
import contextlib
import functools
import io
import os
import pathlib
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch

from paceline import _patches
from paceline._base import saved_files, saved_folders, saving
from paceline._base.environment import Settings
from paceline._base.saved_in_audits import AuditFiles
from paceline._patches import claims, late_truncation, old_files
from paceline.errors import Refused

_Function = Callable[..., object]
_MAX_LINKS = 40
_ARCHIVE = re.compile(rb"PK\x03\x04.{26}[^/]*/data\.pkl", re.DOTALL)  # The start of what `torch.save` writes.


class _Wrapped:
    """Stands in for a built-in function. A Python function would become a method if a class had it as an attribute."""

    def __init__(self, original: _Function, wrapper: _Function, module: str) -> None:
        functools.update_wrapper(self, original)
        self._original, self._wrapper, self._process, self.__module__ = original, wrapper, os.getpid(), module

    def __call__(self, *args: object, **kwargs: object) -> object:
        is_other = os.getpid() != self._process or any(name.endswith("dir_fd") for name in kwargs)
        return self._original(*args, **kwargs) if is_other else self._wrapper(self._original, *args, **kwargs)

    def __reduce__(self) -> str:
        return self._original.__name__


class SharedFiles:
    """Wraps a worker's file operations.

    `position` says where the script is, and whether it is behind the run. `is_trained` says whether its model has
    weights of the run.
    """

    def __init__(
        self,
        settings: Settings,
        board: Callable[[], saving.StatusBoard | None],
        position: Callable[[], tuple[saving.LoopPosition, bool]],
        is_trained: Callable[[], bool],
        audits: AuditFiles,
    ) -> None:
        self._settings, self._is_trained, self.audits = settings, is_trained, audits
        self._folder, self._board, self._position = settings.folder_now, board, position
        self.old = old_files.of_run(settings.link or settings.folder)
        self._main_since = functools.cache(time.time_ns)  # Time of the first save as a new main worker.
        self._claims, self._process = claims.Claims(settings), os.getpid()
        self.wrap_file_operations: Callable[[], None] = lambda: None
        # Paths that the script has saved to, each with the identity of this worker's last file there.
        self.known: dict[str, object] = {}

    def install(self) -> None:
        """Without other writers, no path is shared before it is saved. So `os` and `shutil` stay until then."""
        settings = self._settings
        if settings.run_is_resumed:
            self.old.watch()
        _patches.SAVE.replace(torch, "save", _Wrapped(torch.save, self.save, "torch"))
        self.wrap_file_operations = functools.cache(self._wrap_file_operations)
        _patches.WRITE_BYTES.wrap(pathlib.Path, "write_bytes", self.write_bytes)
        if settings.locals > 1 or settings.run_is_resumed or settings.is_remote or settings.starts_late:
            self.wrap_file_operations()  # The script may import these functions by their names.

    def _wrap_file_operations(self) -> None:
        wrappers: dict[str, _Function] = {
            "link": self.copy,
            "copyfile": self.copy,
            "rename": self.move,
            "replace": self.move,
            "remove": self.remove,
            "unlink": self.remove,
        }
        for patch, module in ((_patches.FILES, os), (_patches.COPY, shutil)):
            for name in patch.names.split():
                patch.replace(module, name, _Wrapped(getattr(module, name), wrappers[name], module.__name__))
        wrapped_open = _Wrapped(io.open, self.open, "io")
        for owner in (builtins, io):
            _patches.OPEN.replace(owner, "open", wrapped_open)
        if sys.version_info < (3, 11):  # Its pathlib has a reference of its own to `io.open`.
            _patches.OPEN.replace(pathlib.Path, "open", lambda *args, **kwargs: builtins.open(*args, **kwargs))

    def open(
        self, original: _Function, file: Any, mode: str = "r", buffering: int = -1, *args: object, **kwargs: object
    ) -> object:
        """A script may open a file for `torch.save`. That must not empty the file that other workers read."""
        if mode != "wb" or any(args) or any(kwargs.values()) or not name_of(file):
            return original(file, mode, buffering, *args, **kwargs)
        name = os.path.realpath(file)
        is_own, opener = self._is_own(name), self._open_unless_foreign
        is_saved = (name in self.known or self._is_claimed(name)) and not self._is_foreign(name)
        if buffering and is_saved:
            self.keep_older(name, may_link=False)
            raw = late_truncation.LateTruncation(os.fspath(file), mode, opener=lambda p, f: opener(p, f & ~os.O_TRUNC))
            raw.delay()
            opened: object = io.BufferedWriter(raw, max(buffering, io.DEFAULT_BUFFER_SIZE))
        else:
            opened = original(file, mode, buffering, opener=opener)
        if is_own:
            self.known[name] = saving.identity(name)
        return opened

    def _open_unless_foreign(self, path: str, flags: int) -> int:
        """Needs no lock: if the main worker saves after the check, the descriptor belongs to the replaced file."""
        descriptor = os.open(path, flags & ~os.O_TRUNC, 0o666)
        name = os.path.realpath(os.fsdecode(path))
        if self._is_foreign(name) and saving.has_content(name):
            _detach(descriptor)
        elif flags & os.O_TRUNC:
            os.ftruncate(descriptor, 0)
        return descriptor

    def save(self, original: _Function, obj: object, f: object, *args: object, **kwargs: object) -> None:
        saved_folders.note_file(f)
        if name := name_of(f):
            name = _follow_own_links(name)
            self._write(name, name, lambda part: original(obj, part, *args, **kwargs))
        elif isinstance(f, io.BufferedWriter) and f.mode == "wb" and (name := name_of(f.name)):
            self._write_open(os.path.realpath(name), f, lambda: original(obj, f, *args, **kwargs))
        else:
            original(obj, f, *args, **kwargs)

    def write_bytes(self, original: Callable[[pathlib.Path, bytes], int], path: pathlib.Path, data: bytes) -> int:
        """A script may save into a buffer once, and write these bytes to several files, such as its last and its best
        model.
        """
        is_saved = isinstance(data, (bytes, bytearray, memoryview)) and _ARCHIVE.match(bytes(data[:512]))
        if not is_saved or os.getpid() != self._process or not name_of(path):
            return original(path, data)
        self.save(lambda _, part: original(pathlib.Path(part), data), None, path)
        return len(data)

    def copy(self, original: _Function, src: object, dst: object, **kwargs: object) -> object:
        source, name = self._shared_names(src, dst)
        if not name:
            return original(src, dst, **kwargs)
        saved_folders.note_file(name)
        with self._as_follower():
            self._write(_follow_own_links(name), source, lambda part: original(src, part, **kwargs))
        return dst

    def move(self, original: _Function, src: object, dst: object, **kwargs: object) -> None:
        source, name = self._shared_names(src, dst)
        if not name:
            original(src, dst, **kwargs)
            return
        saved_folders.note_file(name)
        with self._as_follower(), self._in_turn(name, source), claims.locked(name, source):
            # Another worker has moved it.
            if self._is_foreign(source) or (not os.path.exists(source) and os.path.exists(name)):
                return
            if self._is_kept(name):
                saving.unlink(source)
            else:
                self._publish(source, name)

    def remove(self, original: _Function, path: object, **kwargs: object) -> None:
        """Another worker may have removed a shared file already.

        A script may remove its best model before it links a new one there.
        """
        name = name_of(path) if self.known else ""
        is_older = self.old.find(name) and not self.old.is_internal(name)
        if name and (name in self.known or self._is_claimed(name) or is_older):
            with claims.locked(name), contextlib.suppress(FileNotFoundError):
                if not self._is_foreign(name):
                    self.keep_older(name)
                    original(path, **kwargs)
        else:
            original(path, **kwargs)

    def keep_older(self, name: str, may_link: bool = True) -> None:
        """A script that has joined, restarted or become the main one does not know the best loss so far either."""
        settings = self._settings
        since = self.old.process_start if settings.starts_late or settings.is_remote else 0
        if not self._is_own(name):
            self.old.keep(name, self._main_since() if settings.is_main_now and settings.rank else since, may_link)

    def _shared_names(self, src: object, dst: object) -> tuple[str, str]:
        """Returns both absolute paths if the script has saved to `src`. Otherwise they are empty."""
        source = name_of(src) if self.known else ""
        return (source, name_of(dst)) if source in self.known else ("", "")

    def _as_follower(self) -> contextlib.AbstractContextManager[None]:
        """The main worker of another machine may move or remove a shared file at any time."""
        return contextlib.nullcontext() if self._leads() else contextlib.suppress(FileNotFoundError)

    def _write_open(self, name: str, file: io.BufferedWriter, write: Callable[[], object]) -> None:
        """Other workers may have opened the same file. So the descriptor moves to a new file, which replaces it."""
        if isinstance(file.raw, late_truncation.LateTruncation):
            file.raw.opened_time = None
        descriptor = file.fileno()
        size = os.lseek(descriptor, 0, os.SEEK_CUR)
        if saving.is_draft(os.readlink(f"/proc/self/fd/{descriptor}")):  # `replay` holds this file back.
            write()
            return
        if size and self.known.get(name) and saving.identity(descriptor) == saving.identity(name):
            write()  # The script adds to the file that it has saved.
            return file.flush()
        start = pathlib.Path(f"/proc/self/fd/{descriptor}").read_bytes() if size else b""

        def write_to(part: str) -> None:
            with io.FileIO(part, "w") as new:
                os.dup2(new.fileno(), descriptor, inheritable=False)
                new.write(start)
            write()
            file.flush()

        _detach(descriptor)
        self._write(name, name, write_to)

    def _write(self, name: str, source: str, write: Callable[[str], object]) -> None:
        with self._in_turn(name, source):
            if self._is_kept(name):
                return
            if is_in_use(name):
                self.keep_older(name, may_link=False)
                self._claim(name, name)
                write(name)
                return self._note_written(name)
            with saving.draft(name) as part:
                write(part)
                with contextlib.suppress(OSError):
                    if os.lstat(name).st_uid == os.stat(part).st_uid:  # Another user must not choose the mode.
                        shutil.copymode(name, part)
                with claims.locked(name):
                    if not self._is_kept(name):
                        self._publish(part, name)

    def _publish(self, source: str, name: str) -> None:
        self.keep_older(name)
        self._claim(source, name)
        self.audits.note(name, saving.identity(source))
        saving.replace(source, name)
        self._note_written(name)

    def _claim(self, file: str, name: str) -> None:
        if self._leads():
            self._claims.add(file, name)

    def _note_written(self, name: str) -> None:
        """A main worker that is behind may have chosen its best model, and never save another.

        Only its initial weights are stale.
        """
        self.known[name] = saving.identity(name)
        self.old.settle(os.path.dirname(name))
        board, (_, is_behind) = self._board(), self._position()
        kind: saved_files.Kind
        if board and board.is_main:
            kind = "stale" if is_behind and not self._is_trained() else "main"
        else:
            kind = "stale" if is_behind else "other"
        saved_files.note_written(self._settings, name, kind)

    @contextlib.contextmanager
    def _in_turn(self, name: str, source: str) -> Iterator[None]:
        """The main worker claims the path before the block.

        Another worker waits for it if it has touched the path or the source.
        """
        board, (position, _) = self._board(), self._position()
        assert board
        self.wrap_file_operations()
        self.known.setdefault(name, None)
        stamp = board.stamp(name, position)
        if leads := self._leads():
            with claims.locked(name), contextlib.suppress(OSError):
                self._marker(name).touch()
        elif (
            self._marker(name).exists()
            or self._marker(source).exists()
            or (source != name and not os.path.exists(source))
        ):
            board.await_save(name, position, stamp)
        yield
        if leads:
            board.publish_save(stamp)

    def _leads(self) -> bool:
        """Says whether this worker writes the shared files.

        A main worker that is behind the run does not, because it would save the newest weights under the name of an
        old epoch.
        """
        board = self._board()
        return board is not None and board.is_main and not self._position()[1]

    def _is_foreign(self, name: str) -> bool:
        """Says whether the path is the main worker's, and has no file of this worker."""
        return self._is_claimed(name) and not self._is_own(name) and not self._leads()

    def _is_claimed(self, name: str) -> bool:
        return self._marker(name).exists() or self._claims.has(name)

    def _is_own(self, name: str) -> bool:
        identity = saving.identity(name)
        return identity is not None and identity == self.known.get(name)

    def _is_kept(self, name: str) -> bool:
        """An audit must replace no file, and neither must a script that passes through the trained epochs."""
        _, is_behind = self._position()
        if self._is_foreign(name):
            return os.path.exists(name)
        return (is_behind or self.audits.is_open()) and not self._is_own(name) and saving.has_content(name)

    def _marker(self, name: str) -> pathlib.Path:
        return saving.marker(self._folder(), name)


def _detach(descriptor: int) -> None:
    """Points the descriptor to a file without a name, so that its writes reach nobody."""
    with tempfile.TemporaryFile() as unused:
        os.dup2(unused.fileno(), descriptor, inheritable=False)


def is_in_use(name: str) -> bool:
    """Says whether the file must stay the same file: this process has it open, or it is a mount point, as in a
    container.
    """
    if not os.path.exists(name):
        return False
    for descriptor in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            if os.path.samestat(os.fstat(int(descriptor)), os.stat(name)):
                return True
    return os.fsencode(name).replace(b" ", rb"\040") in pathlib.Path("/proc/self/mounts").read_bytes().split()


def _follow_own_links(name: str) -> str:
    """Another user's link must not choose the file that this user replaces.

    The kernel checks only links that it follows itself.
    """
    for _ in range(_MAX_LINKS):
        if not os.path.islink(name):
            return name
        if os.lstat(name).st_uid not in (0, os.geteuid()):
            break
        folder, file = os.path.split(os.path.join(os.path.dirname(name), os.readlink(name)))
        name = os.path.join(os.path.realpath(folder), file)
    raise Refused("this link is another user's, or leads to itself", "remove it, or name another file", name)


def name_of(path: object) -> str:
    """Returns the absolute path of a regular or missing file in a folder that this process can write to, or else an
    empty string.
    """
    if not isinstance(path, (str, os.PathLike)) or (os.path.exists(path) and not os.path.isfile(path)):
        return ""
    folder, name = os.path.split(os.fsdecode(path))
    folder = os.path.realpath(folder)
    return os.path.join(folder, name) if os.access(folder, os.W_OK) and not folder.startswith("/proc/") else ""
