"""Delays the truncation of a saved file by `open(path, "wb")` until the script uses the file.

If it gives the file to `torch.save`, a new file replaces the old one, which other workers can read until then.
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable
from typing import Any


def _after_truncation(method: Callable[..., object]) -> Any:
    def call(file: LateTruncation, *args: object) -> object:
        file.truncate_now()
        return method(file, *args)

    return call


class LateTruncation(io.FileIO):
    """A file that loses its old content at its first use. Its opener must leave out `O_TRUNC`."""

    opened_time: int | None = None  # Time of the file's last write, in nanoseconds. None if no truncation is due.
    write, seek, truncate, fileno, close = (
        _after_truncation(getattr(io.FileIO, name)) for name in ("write", "seek", "truncate", "fileno", "close")
    )

    def delay(self) -> None:
        """Moves that time back, because a write within the same tick of the disk's clock would not change it."""
        found = os.fstat(descriptor := super().fileno())
        try:
            os.utime(descriptor, ns=(found.st_atime_ns, found.st_mtime_ns - 1))
            self.opened_time = os.fstat(descriptor).st_mtime_ns
        except OSError:  # Only the owner may set a file's time.
            super().truncate(0)

    def truncate_now(self) -> None:
        """The script or another process may have written the file by its name since. Those bytes stay."""
        opened_time, self.opened_time = self.opened_time, None
        if opened_time is not None and opened_time == os.fstat(super().fileno()).st_mtime_ns:
            super().truncate(0)
