"""Tells the workers of other machines which files of a shared disk are the main worker's.

No worker knows which disks it shares, and each machine may mount a disk at another path. So the claim is stored with
the file, as an extended attribute. A disk without such attributes gets a hidden folder beside the file instead.
Another machine may mount a disk without its attributes, so a file that has the attribute gets the sticky bit too.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import json
import os
import pathlib
import shutil
import stat
import time
from collections.abc import Iterator
from typing import NamedTuple

from paceline._base import environment
from paceline._base.environment import Settings

_FOLDER = ".paceline-main"
_LOCK = ".paceline-lock"
_LOCK_SECONDS = 5.0  # A stopped or killed worker holds up the others no longer.
_POLL = 0.005  # in seconds


class _Hosts(NamedTuple):
    """What this host knows of the run's hosts."""

    own_address: str = ""
    main_address: str | None = None  # Address of the main worker's host, unless that is this host.
    is_alone: bool = False  # Whether the run has one host, which listens only on its loopback address.

    @classmethod
    def read(cls, settings: Settings) -> _Hosts:
        try:
            cluster = json.loads(pathlib.Path(settings.folder_now(), "map.json").read_bytes())
        except (OSError, ValueError):
            return cls()
        own_address, main_address = "", None
        for host in cluster["hosts"]:
            if host["id"] == cluster["self"]:
                own_address = host["address"]
            elif 0 <= cluster["main_worker"] - host["first_worker"] < host["workers"]:
                main_address = host["address"]
        return cls(own_address, main_address, len(cluster["hosts"]) == 1 and own_address.startswith("127."))


class Claims:
    """Writes and reads the claims of one run."""

    def __init__(self, settings: Settings) -> None:
        self._settings, self._machine = settings, environment.machine_name()

    def add(self, file: str, name: str) -> None:
        """Claims the path `name`. Call it before `file` moves there."""
        hosts = _Hosts.read(self._settings)
        claim = json.dumps([self._settings.run_id, self._machine, hosts.own_address]).encode()
        with contextlib.suppress(OSError):
            try:
                os.setxattr(file, _attribute(name), claim)
            except OSError:
                if not hosts.is_alone:  # The folder would needlessly surprise a script that lists its files.
                    _claim_file(name).parent.mkdir(exist_ok=True)
                    _claim_file(name).write_bytes(claim)
            else:
                os.chmod(file, os.stat(file).st_mode | (0 if hosts.is_alone else stat.S_ISVTX))

    def has(self, name: str) -> bool:
        """Says whether the main worker of this run has written the file from another host.

        This machine's own claims do not count. It may have lost the main worker since, and must still be able to
        replace the files on its own disk. Two hosts may have one name, so the address decides then.
        """
        try:
            try:
                claim = os.getxattr(name, _attribute(name))
            except OSError as error:
                if error.errno == errno.ENOTSUP and os.stat(name).st_mode & stat.S_ISVTX:
                    return True  # Only a machine with another mount of this disk can have set the bit.
                claim = _claim_file(name).read_bytes()
            run_id, machine, address = json.loads(claim)
        except (OSError, ValueError):
            return False
        if run_id != self._settings.run_id:
            return False
        return bool(machine != self._machine or address == _Hosts.read(self._settings).main_address)


@contextlib.contextmanager
def locked(*names: str) -> Iterator[None]:
    """Locks the folders of these paths, so that no claim can arrive between a worker's check and its write."""
    with contextlib.ExitStack() as stack:
        for folder in sorted({os.path.dirname(name) for name in names}):
            lock = os.path.join(folder, _LOCK)
            _acquire(lock)
            stack.callback(shutil.rmtree, lock, ignore_errors=True)
        yield


def _acquire(lock: str) -> None:
    """`mkdir` is atomic on every network file system. `fcntl` locks may hold only for one machine."""
    deadline = time.monotonic() + _LOCK_SECONDS
    with contextlib.suppress(OSError):  # The write that follows reports a missing or full disk.
        while time.monotonic() < deadline:
            with contextlib.suppress(FileExistsError):
                return os.mkdir(lock)
            time.sleep(_POLL)


def _attribute(name: str) -> str:
    """The attribute depends on the file's name, because links and copies of the file have its attributes too."""
    return f"user.paceline.{_key(name)}"


def _claim_file(name: str) -> pathlib.Path:
    return pathlib.Path(name).with_name(_FOLDER) / _key(name)


def _key(name: str) -> str:
    return hashlib.sha256(os.fsencode(os.path.basename(name))).hexdigest()[:16]
