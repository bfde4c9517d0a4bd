"""Brings the script's state in an older checkpoint to the current format.

The state has a number of its own, because a run under a policy may copy it unread into a newer checkpoint. That number
is the checkpoint format in which the state last changed. CONTRIBUTING.md says how to add a migration.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

_FIRST_FORMAT = 1  # Its states have no number.


def _add_backlogs(stored: dict[str, Any]) -> None:
    averages = stored["averages"]
    averages["backlogs"] = [{"missed": 0, "updated_steps": 0, "has_gaps": False} for _ in averages["states"]]


def _add_variables(stored: dict[str, Any]) -> None:
    stored.update(variables=None, ends_epoch=False)


# Each function changes a `Replica.snapshot` of the format before into its own format. It gets the tree of
# `state.unpack`, whose tensors are still in the file. The keys `optimizers` and `attributes` may be missing.
_MIGRATIONS: dict[int, Callable[[dict[str, Any]], None]] = {
    2: _add_backlogs,
    5: _add_variables,
}

FORMAT = max(_MIGRATIONS)


def migrate(stored: dict[str, Any]) -> dict[str, Any]:
    """Returns the same tree. Raises ValueError if a newer version of Paceline has written it."""
    number = stored.get("format", _FIRST_FORMAT)
    if number > FORMAT:
        raise ValueError(f"it has format {number}, but this version of Paceline reads formats up to {FORMAT}")
    for target in sorted(_MIGRATIONS):
        if number < target:
            _MIGRATIONS[target](stored)
            stored["format"] = target
    return stored
