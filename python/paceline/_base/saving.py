"""`paceline.save`.

Only the main worker writes a file. The other workers of its machine wait until the main worker has saved, or has gone
past that point without saving.

Another worker never replaces a file, because it cannot know whether the main worker wants to keep that one.
"""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import functools
import hashlib
import io
import mmap
import os
import pathlib
import shutil
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from typing import NamedTuple

import torch

from paceline._base import environment
from paceline._base.process import logger

AFTER_LOOP = 2**62  # Step of a script that has ended an epoch's loop.

_DEADLINE = 600.0  # in seconds
_POLL = 0.005  # in seconds
# Seconds after which a waiting main worker must be waiting for this worker, or be idle. After a loop it may be
# getting the model.
_TIMEOUT_IN_LOOP, _TIMEOUT_AFTER_LOOP = 1.0, 10.0
_DRAFT_PREFIX = ".paceline-"
_ELSEWHERE = -1
_SLOTS = 509  # Paths that share a slot cost only a longer wait.

link, replace, unlink = os.link, os.replace, os.unlink  # `files` wraps those in `os`.


class LoopPosition(NamedTuple):
    epoch: int
    step: int


@contextlib.contextmanager
def draft(path: str | pathlib.Path) -> Iterator[str]:
    """Yields a free name on the path's disk. No other user can open a file of that name, or put a link there."""
    with tempfile.TemporaryDirectory(
        ".part", _DRAFT_PREFIX, os.path.dirname(path) or ".", ignore_cleanup_errors=True
    ) as folder:
        yield os.path.join(folder, os.path.basename(path))  # `torch.save` writes the name into the file.


def is_draft(path: str) -> bool:
    return pathlib.Path(path).parent.name.startswith(_DRAFT_PREFIX)


def write(obj: object, path: pathlib.Path, replaces: bool = True) -> object:
    """Writes a file whole or not at all. Returns its identity."""
    with draft(path) as part:
        torch.serialization.save(obj, part)  # `files` has wrapped torch.save.
        written = identity(part)
        if replaces:
            replace(part, path)
        else:
            with contextlib.suppress(OSError):  # The main worker was first, or the file system has no links.
                link(part, path)
    return written


def copy(source: str, target: str) -> None:
    """Does what `shutil.copy` does without the wrappers of `files`."""
    with io.FileIO(source) as old, open(target, "xb") as new:
        shutil.copyfileobj(old, new)
    shutil.copymode(source, target)


def has_content(name: str) -> bool:
    with contextlib.suppress(OSError):
        return os.path.isfile(name) and os.path.getsize(name) > 0
    return False


def marker(folder: str, name: str) -> pathlib.Path:
    """Returns a path in the run's folder, at which the workers of a machine note a fact about this name."""
    path = pathlib.Path(folder, "main-worker.files", hashlib.sha256(os.fsencode(name)).hexdigest())
    with contextlib.suppress(OSError):
        path.parent.mkdir(exist_ok=True)
    return path


def identity(file: str | int) -> tuple[int, int] | None:
    """Returns the inode, and the time of the last write in nanoseconds."""
    with contextlib.suppress(OSError):
        found = os.stat(file)
        return found.st_ino, found.st_mtime_ns
    return None


@contextlib.contextmanager
def locked(path: pathlib.Path, seconds: float) -> Iterator[None]:
    """Waits at most `seconds` for a lock on a file in the run's folder. Without that folder there is no lock."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            file = stack.enter_context(open(path, "ab"))
            for _ in range(round(seconds / _POLL)):
                with contextlib.suppress(BlockingIOError):
                    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                time.sleep(_POLL)
        yield


def preparing_data() -> contextlib.AbstractContextManager[None]:
    """The workers of a machine run the block one after another.

    The first one downloads or builds files, and the others find them.
    """
    assert environment.settings
    return locked(pathlib.Path(environment.settings.folder_now(), "data.lock"), _DEADLINE)


@dataclasses.dataclass
class StatusBoard:
    """Shared memory, in which the main worker publishes where it is and what it has saved. It never waits there.

    Each machine has a board. The words are the main worker's process id, its position, a count of its waits, and a
    stamp of the last save for each slot. The id is 0 until a main worker has been here, and _ELSEWHERE once it has
    been replaced.
    """

    words: memoryview
    is_main: bool
    clock: Callable[[], float] = time.monotonic
    sleep: Callable[[float], object] = time.sleep
    expects_main: bool = True  # Whether the first main worker starts on this machine.
    _saves: tuple[LoopPosition | None, dict[str, int]] = (None, {})  # Number of saves of each path at this position.

    BYTES = 8 * (4 + _SLOTS)

    def __post_init__(self) -> None:
        if self.is_main:
            self.words.cast("B")[:] = bytes(self.BYTES)
            self.publish(LoopPosition(-1, AFTER_LOOP))
            self.words[0] = os.getpid()

    @property
    def has_main(self) -> bool:
        """Whether the main worker runs on this machine."""
        return is_alive(self.words[0])

    def follow(self, is_main: bool) -> None:
        """The run may have made this worker the main one, or have replaced it."""
        if is_main != self.is_main:
            self.is_main = is_main
            if self.words[0] == os.getpid():
                self.words[0] = _ELSEWHERE
            self.__post_init__()

    def publish(self, position: LoopPosition) -> None:
        """Publishes the script's position.

        The script makes no more saves for earlier positions, so nobody needs to wait for them.
        """
        if self.is_main:
            self.words[2] = -1  # A reader must not see the new epoch with the old step.
            self.words[1] = position.epoch
            self.words[2] = position.step

    def publish_wait(self) -> None:
        """The script has waited a while for the run, and goes on waiting."""
        if self.is_main:
            self.words[3] += 1

    def save(self, obj: object, path: pathlib.Path, position: LoopPosition, is_behind: bool = False) -> object:
        """Afterwards the file has what the main worker has saved there up to this position.

        If there is no file, this worker writes one, unless it `is_behind` the run. Then its model is not that of this
        position. On another machine than the main worker's it does nothing. Returns the identity of such a file.
        """
        if self.words[0] == _ELSEWHERE or not (self.words[0] or self.expects_main):
            return None
        name = os.path.realpath(path)
        stamp = self.stamp(name, position)
        if self.is_main and not is_behind:
            write(obj, path)
            self.publish_save(stamp)
            return None
        self.await_save(name, position, stamp)
        if not is_behind and not path.exists() and path.parent.is_dir():
            return write(obj, path, replaces=False)
        return None

    def barrier(self, purpose: str, position: LoopPosition) -> None:
        """The other workers of the main worker's machine wait until it has reached or passed this point."""
        stamp = self.stamp(purpose, position)
        if self.is_main:
            self.publish_save(stamp)
        elif self.words[0] or self.expects_main:
            self.await_save(purpose, position, stamp)

    def stamp(self, name: str, position: LoopPosition) -> tuple[int, int]:
        """Counts a save. Returns its slot and its word, which are the same on all workers."""
        counts = self._saves[1] if self._saves[0] == position else {}
        counts[name] = counts.get(name, 0) + 1
        self._saves = position, counts
        slot = 4 + zlib.crc32(os.fsencode(name)) % _SLOTS
        word = (zlib.crc32(repr((name, *position)).encode()) << 24) + counts[name]
        return slot, word

    def publish_save(self, stamp: tuple[int, int]) -> None:
        self.words[stamp[0]] = stamp[1]

    def await_save(self, name: str, position: LoopPosition, stamp: tuple[int, int]) -> None:
        """Waits until the main worker has made this save, or has gone past this point."""
        slot, word = stamp
        if not self.is_main and not self._await_main(position, lambda: word <= self.words[slot] <= word | 0xFFFFFF):
            logger.warning(
                "paceline: warning: the main worker has not saved %s within %.0f s, so the file may be an older one",
                name,
                _DEADLINE,
            )

    def _await_main(self, position: LoopPosition, is_saved: Callable[[], bool]) -> bool:
        """Returns False at the deadline."""
        words, deadline = self.words, self.clock() + _DEADLINE
        timeout = _TIMEOUT_AFTER_LOOP if position.step == AFTER_LOOP else _TIMEOUT_IN_LOOP
        seen, waits, since = None, words[3], None
        while not is_saved():
            main, lives = LoopPosition(words[1], words[2]), is_alive(words[0])
            # Before the training, a main worker that has not shown itself is still to come. Later it is dead.
            if (lives and main > position) or (not lives and (position.epoch >= 0 or words[0] == _ELSEWHERE)):
                return True
            if main != seen:
                seen, since = main, None
            if words[3] != waits:
                waits = words[3]
                since = self.clock() if since is None else since
                if self.clock() - since >= timeout:
                    return True
            if self.clock() > deadline:
                return False
            self.sleep(_POLL)  # The main worker must not spend time on waking others.
        return True


def is_alive(process: int) -> bool:
    try:
        return process > 0 and pathlib.Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def board() -> StatusBoard | None:
    """Returns this process's board. There is none without a run."""
    if environment.settings is None:
        return None
    own = _open_board(environment.settings)
    own.follow(environment.settings.is_main_now)
    return own


def local_board() -> StatusBoard | None:
    """Returns a second board for a further machine with several workers.

    Its first worker has the part of the main worker there.
    """
    settings = environment.settings
    return _open_local_board(settings) if settings and settings.is_remote and settings.locals > 1 else None


@functools.cache
def _open_board(settings: environment.Settings) -> StatusBoard:
    words = _map_words(settings, "main-worker.state")
    return StatusBoard(words, settings.is_main_now, expects_main=not settings.is_remote)


@functools.cache
def _open_local_board(settings: environment.Settings) -> StatusBoard:
    return StatusBoard(_map_words(settings, "first-worker.state"), settings.local == 0)


def _map_words(settings: environment.Settings, name: str) -> memoryview:
    try:
        with open(pathlib.Path(settings.folder_now(), name), "a+b") as file:
            file.truncate(StatusBoard.BYTES)
            memory = mmap.mmap(file.fileno(), StatusBoard.BYTES)
    except OSError:  # The run's folder is gone. Then nobody waits for the main worker.
        memory = mmap.mmap(-1, StatusBoard.BYTES)
    return memoryview(memory).cast("q")


def publish(epoch: int, step: int) -> None:
    """Calls `StatusBoard.publish` on this process's boards."""
    for own in filter(None, (board(), local_board())):
        own.publish(LoopPosition(epoch, step))


def publish_wait() -> None:
    """Calls `StatusBoard.publish_wait` on this process's boards."""
    for own in filter(None, (board(), local_board())):
        own.publish_wait()
