"""Lets all workers call `torch.save` with one path or open file, and then rename, link, copy or remove that file.

The main worker claims each path that it writes, with a marker in the run's folder. Another worker leaves the main worker's file alone,
and waits until the main worker has done the same thing. It writes all other paths as the script asks.
"""

from __future__ import annotations

import builtins
import contextlib
import functools
import hashlib
import io
import os
import pathlib
import secrets
import shutil
import sys
from collections.abc import Callable, Iterator
from typing import Any

import torch

from paceline._run import saving

_Function = Callable[..., Any]
_replace, _unlink = os.replace, os.unlink  # The functions before `install`.
_CLAIMS = "main-worker.files"
_LOCK_SECONDS = 5.0  # A stopped worker holds up the others no longer.


class _OpenPart(io.BufferedWriter):
    """A file that goes to its place when the script closes it."""

    def __init__(self, name: str, part: str, publish: Callable[[], None]) -> None:
        (raw := io.FileIO(part, "w")).name = name
        super().__init__(raw)
        self._part, self._publish = part, publish

    def close(self) -> None:
        if not self.closed:
            super().close()
            self._publish()
            with contextlib.suppress(OSError):
                _unlink(self._part)


class SharedFiles:
    """Wraps a worker's file operations. `position` returns the script's moment, and whether it is behind the run."""

    def __init__(
        self, folder: Callable[[], str], board: Callable[[], saving.Board | None], position: Callable[[], tuple[saving.Moment, bool]]
    ) -> None:
        self._folder, self._board, self._position = folder, board, position
        self._process = os.getpid()
        self._known: dict[str, object] = {}  # Paths that the script has saved to, each with the identity of this worker's last file there.

    def install(self) -> None:
        wrappers: list[tuple[Any, tuple[str, ...], _Function]] = [
            (torch, ("save",), self.save),
            (builtins, ("open",), self.open),
            (os, ("rename", "replace"), self.move),
            (os, ("link",), self.copy),
            (shutil, ("copyfile",), self.copy),
            (os, ("remove", "unlink"), self.remove),
        ]
        for owner, names, wrapper in wrappers:
            for name in names:
                setattr(owner, name, self._wrap(getattr(owner, name), wrapper))
                getattr(owner, name).__module__ = owner.__name__  # Pickle finds a function by its name.

    def save(self, usual: _Function, obj: object, f: Any, *args: Any, **kwargs: Any) -> None:
        if name := _name_of(f):
            name = os.path.realpath(name)
            self._write(name, name, lambda part: usual(obj, part, *args, **kwargs))
        else:
            usual(obj, f, *args, **kwargs)

    def open(self, usual: _Function, file: Any, mode: str = "r", *args: Any, **kwargs: Any) -> Any:
        """Opening would empty the main worker's file. Only a function that calls `torch.save` gets another file."""
        if mode != "wb" or args or kwargs or not {"torch", "save"} <= set(sys._getframe(2).f_code.co_names) or not _name_of(file):
            return usual(file, mode, *args, **kwargs)
        own = _part_beside(name := os.path.realpath(_name_of(file)))
        return _OpenPart(os.fspath(file), own, lambda: self._write(name, name, lambda part: _replace(own, part)))

    def copy(self, usual: _Function, src: Any, dst: Any, **kwargs: Any) -> Any:
        if not self._known or (source := _name_of(src)) not in self._known or not (name := _name_of(dst)):
            return usual(src, dst, **kwargs)
        self._write(name, source, lambda part: usual(src, part, **kwargs))
        return dst

    def move(self, usual: _Function, src: Any, dst: Any, **kwargs: Any) -> None:
        if not self._known or (source := _name_of(src)) not in self._known or not (name := _name_of(dst)):
            usual(src, dst, **kwargs)
            return
        with self._in_turn(name, source), self._locked():
            if self._is_foreign(source) or (not os.path.exists(source) and os.path.exists(name)):  # Another worker has moved it.
                return
            if self._is_kept(name):
                _unlink(source)
            else:
                usual(src, dst, **kwargs)
                self._known[name] = _identity(name)

    def remove(self, usual: _Function, path: Any, **kwargs: Any) -> None:
        """Another worker may have removed a shared file already."""
        if self._known and (name := _name_of(path)) and (name in self._known or self._is_foreign(name)):
            with self._locked(), contextlib.suppress(FileNotFoundError):
                if not self._is_foreign(name):
                    usual(path, **kwargs)
        else:
            usual(path, **kwargs)

    def _wrap(self, usual: _Function, wrapper: _Function) -> _Function:
        @functools.wraps(usual)
        def call(*args: Any, **kwargs: Any) -> Any:
            is_other = os.getpid() != self._process or any(name.endswith("dir_fd") for name in kwargs)
            return usual(*args, **kwargs) if is_other else wrapper(usual, *args, **kwargs)

        return call

    def _write(self, name: str, source: str, write: Callable[[str], object]) -> None:
        part = _part_beside(name)
        with self._in_turn(name, source):
            if self._is_kept(name):
                return
            try:
                write(part)
                with contextlib.suppress(OSError):
                    shutil.copymode(name, part)
                with self._locked():
                    if not self._is_kept(name):
                        self._known[name] = _identity(part)
                        _replace(part, name)
            finally:
                with contextlib.suppress(OSError):
                    _unlink(part)

    @contextlib.contextmanager
    def _in_turn(self, name: str, source: str) -> Iterator[None]:
        """The main worker claims the path before the block. Another worker waits for it if it has touched the path or the source."""
        board, (moment, _) = self._board(), self._position()
        assert board
        self._known.setdefault(name, None)
        stamp = board.stamp(name, moment)
        if leads := self._leads():
            with self._locked(), contextlib.suppress(OSError):
                self._marker(name).touch()
        elif self._marker(name).exists() or self._marker(source).exists() or (source != name and not os.path.exists(source)):
            board.await_save(name, moment, stamp)
        yield
        if leads:
            board.show_save(stamp)

    def _leads(self) -> bool:
        """A main worker that is behind the run would save today's model as an old one."""
        board = self._board()
        return board is not None and board.is_main and not self._position()[1]

    def _is_foreign(self, name: str) -> bool:
        """Says whether the path is the main worker's, and has no file of this worker."""
        is_own = (identity := _identity(name)) is not None and identity == self._known.get(name)
        return not is_own and not self._leads() and self._marker(name).exists()

    def _is_kept(self, name: str) -> bool:
        return self._is_foreign(name) and os.path.exists(name)

    def _marker(self, name: str) -> pathlib.Path:
        return pathlib.Path(self._folder(), _CLAIMS, hashlib.sha256(os.fsencode(name)).hexdigest())

    def _locked(self) -> contextlib.AbstractContextManager[None]:
        """No claim comes between a worker's look at a marker and its change."""
        return saving.locked(pathlib.Path(self._folder(), _CLAIMS, "lock"), _LOCK_SECONDS)


def _name_of(path: object) -> str:
    """Returns the absolute path of a regular or missing file in a folder that this process can write to, or else an empty string."""
    if not isinstance(path, (str, os.PathLike)) or (os.path.exists(path) and not os.path.isfile(path)):
        return ""
    folder, name = os.path.split(os.fsdecode(path))
    return os.path.join(os.path.realpath(folder), name) if os.access(folder or ".", os.W_OK) else ""


def _part_beside(name: str) -> str:
    return os.path.join(os.path.dirname(name), f".paceline-{secrets.token_hex(8)}.part")


def _identity(name: str) -> object:
    with contextlib.suppress(OSError):
        found = os.stat(name)
        return found.st_ino, found.st_mtime_ns
    return None
