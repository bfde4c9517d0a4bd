"""Unpacks an archive that a host has made. The host may be an attacker.

Invariants:
  (1) An archive fills one new folder, with nothing but folders and regular files. So no path in it leads elsewhere.
  (2) The folder holds no repository, because a shell's prompt may call git there, and git runs the commands
      in a repository's settings.
  (3) Each byte of a file has really been received, and `Quota` has allowed it.
  (4) The memory does not grow with the archive.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from typing import IO, cast

from paceline._launch.ssh import terminal
from paceline._launch.ssh.host import HostError

_MAX_BYTES = 10**12
_MAX_FILES = 10**6  # Folders and links count too.
_RESERVE_BYTES = 5 * 10**9
# Room for a path and a link's target of 4 kB each, and for the 10 kB that tarfile reads ahead.
_MAX_HEADER_BYTES = 1 << 15
_MAX_DEPTH = 100  # Python creates and deletes folders by recursion.
_MAX_NAMED_LINKS = 1000
_CHUNK_BYTES = 1 << 20
_REPOSITORIES = {".git", ".hg", ".jj", ".sl"}


class Quota:
    """The bytes and files that one host may still put on the disk of `folder`.

    On a nearly full disk the reserve is half of the free space, so that a small model can still be downloaded.
    """

    def __init__(self, folder: Path) -> None:
        self._folder, disk = folder, os.statvfs(folder)
        self._reserve = min(_RESERVE_BYTES, shutil.disk_usage(folder).free // 2)
        # Btrfs counts no inodes.
        self._max_files = min(_MAX_FILES, disk.f_favail // 2) if disk.f_files else _MAX_FILES
        self._bytes = self._files = 0

    def take(self, files: int, size: int) -> None:
        """Raises HostError unless these files, of `size` bytes in all, may be written."""
        self._files, self._bytes = self._files + files, self._bytes + size
        if self._files > self._max_files:
            raise HostError(
                f"it sends more than {self._max_files} files; pack them into one archive there, or copy them yourself"
            )
        if self._bytes > _MAX_BYTES:
            raise HostError(f"it sends more than {terminal.size(_MAX_BYTES)}; copy the files that you need yourself")
        self.check_room(size)

    def check_room(self, size: int) -> None:
        """It asks the disk each time, because other hosts and programs write there too."""
        if shutil.disk_usage(self._folder).free - size < self._reserve:
            problem = f"{terminal.size(size)} more would leave less than {terminal.size(self._reserve)} free"
            raise HostError(f"{problem}; make room in {self._folder} on this machine")


def unpack(stream: IO[bytes], folder: Path, show: Callable[[int], None], quota: Quota | None = None) -> list[str]:
    """Creates `folder`, and returns the script's links, which it leaves out. `show` gets the bytes so far."""
    quota = quota or Quota(folder.parent)
    folder.mkdir(0o700)
    links: list[str] = []
    for member, content in _members(stream):
        name = _checked_name(member)
        path = folder / _without_repository(name)
        parents = path.parents[: len(name.parts)] if content else ()
        new_folders = [parent for parent in parents if not parent.exists()]
        quota.take(1 + len(new_folders), member.size)
        if member.issym() and name.is_relative_to("files") and len(links) < _MAX_NAMED_LINKS:
            links.append(f"{name} -> {member.linkname}")
        if not content:
            continue
        path.parent.mkdir(parents=True, exist_ok=True)
        with (
            open(path, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file,
            contextlib.ExitStack() as undo,
        ):
            undo.callback(path.unlink)  # A broken transfer leaves only whole files.
            while chunk := content.read(_CHUNK_BYTES):
                quota.check_room(member.size - file.tell())
                file.write(chunk)
                show(member.offset_data + file.tell())
            file.flush()
            undo.pop_all()
    stream.read(_CHUNK_BYTES)  # tar pads its archive, and fails if nobody reads that.
    (folder / ".gitignore").write_text("*\n")
    return links


class _BoundedStream:
    """tarfile reads a header of any length into memory. This stream raises an error after `end` bytes."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream, self._position = stream, 0
        self.end = _MAX_HEADER_BYTES

    def read(self, size: int) -> bytes:
        if self._position + size > self.end:
            raise HostError("its archive has a header that is too long; do not trust that machine")
        data = self._stream.read(size)
        self._position += len(data)
        return data


def _members(stream: IO[bytes]) -> Iterator[tuple[tarfile.TarInfo, IO[bytes] | None]]:
    """Yields each entry, with its content if it is a regular file."""
    bounded = _BoundedStream(stream)
    try:
        with tarfile.open(fileobj=cast(IO[bytes], bounded), mode="r|") as archive:
            while member := archive.next():
                if member.issparse() or member.size < 0:
                    raise HostError(
                        "its archive has a sparse file, which Paceline never asks for; do not trust that machine"
                    )
                bounded.end = archive.offset + _MAX_HEADER_BYTES
                yield member, archive.extractfile(member) if member.isfile() else None
                vars(archive).update(members=[], pax_headers={})  # tarfile keeps all that it has read.
    except (ValueError, IndexError, OverflowError) as error:  # tarfile does not check all numbers in a header.
        raise HostError("its archive is damaged") from error


def _checked_name(member: tarfile.TarInfo) -> PurePosixPath:
    name = PurePosixPath(member.name)
    if name.is_absolute() or ".." in name.parts or "\0" in member.name:
        raise HostError(f"it has tried to write {name}, outside the folder; do not trust that machine")
    if len(name.parts) > _MAX_DEPTH:
        raise HostError(f"it sends a path of more than {_MAX_DEPTH} folders; copy the files that you need yourself")
    return name


def _without_repository(name: PurePosixPath) -> PurePosixPath:
    """Renames what makes a repository, since the host deletes its copy.

    For git, any folder with a file HEAD may be one.
    """
    name = PurePosixPath(*(f"{part}.fetched" if part.lower() in _REPOSITORIES else part for part in name.parts))
    return name.with_suffix(".fetched") if name.name.lower() == "head" else name
