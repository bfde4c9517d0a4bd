"""Delays the truncation of a saved file by `open(path, "wb")` until the script uses the file.

If it gives the file to `torch.save`, a new file replaces the old one, which other workers can read until then.
"""

from __future__ import annotations

import io
import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class LateTruncation(io.FileIO):
    """A file that loses its old content at its first use. Its opener must leave out `O_TRUNC`."""

    is_due = True
    _opened_time = -1  # Time of the file's last write, in nanoseconds.

    def delay(self) -> None:
        """Moves that time back, because a write within the same tick of the disk's clock would not change it."""
        descriptor = super().fileno()
        found = os.fstat(descriptor)
        os.utime(descriptor, ns=(found.st_atime_ns, found.st_mtime_ns - 1))
        self._opened_time = os.fstat(descriptor).st_mtime_ns

    def write(self, data: ReadableBuffer, /) -> int:
        self.truncate_now()
        return super().write(data)

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        self.truncate_now()
        return super().seek(offset, whence)

    def truncate(self, size: int | None = None, /) -> int:
        self.truncate_now()
        return super().truncate(size)

    def fileno(self) -> int:
        self.truncate_now()
        return super().fileno()

    def close(self) -> None:
        try:
            self.truncate_now()
        finally:
            super().close()

    def truncate_now(self) -> None:
        """The script or another process may have written the file by its name since. Those bytes stay."""
        if self.is_due and not self.closed:
            self.is_due = False
            if self._opened_time in (-1, os.fstat(super().fileno()).st_mtime_ns):
                super().truncate(0)


def cancel(file: io.BufferedWriter) -> bool:
    """Leaves the old content in place. Says whether it is still there."""
    if not isinstance(file.raw, LateTruncation) or not file.raw.is_due:
        return False
    file.raw.is_due = False
    return True
