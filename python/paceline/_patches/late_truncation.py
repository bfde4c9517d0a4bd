"""Delays the truncation of `open(path, "wb")` until the script uses the file.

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
        """A forked process may have written already. It shares the offset, so its bytes stay."""
        if self.is_due and not self.closed:
            self.is_due = False
            super().truncate(self.tell())


def cancel(file: io.BufferedWriter) -> bool:
    """Leaves the old content in place. Says whether it is still there."""
    if not isinstance(file.raw, LateTruncation) or not file.raw.is_due:
        return False
    file.raw.is_due = False
    return True
