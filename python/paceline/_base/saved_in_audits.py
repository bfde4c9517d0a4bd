"""An audit's pass is one more run of the loop's body, so it may save a file that plain Python would not save.

The script may read or rename that file at any later time. So the worker removes it only when it ends.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from paceline._base import saving


class AuditFiles:
    """Has the files that this worker's audits have created. `is_open` says whether the script is in such a pass."""

    def __init__(self, is_open: Callable[[], bool]) -> None:
        self.is_open = is_open
        self._created: dict[str, object] = {}  # With the identity of each file.

    def note(self, name: str, identity: object) -> None:
        """This worker puts a file with that identity at the path. Call it before an existing file is replaced."""
        if not (identity and self.is_open()):
            return
        if not saving.has_content(name) or saving.identity(name) in (identity, self._created.get(name)):
            self._created[name] = identity

    def remove(self) -> None:
        """Leaves the paths to which any worker has saved since."""
        for name, identity in self._created.items():
            if saving.identity(name) == identity:
                with contextlib.suppress(OSError):
                    saving.unlink(name)
