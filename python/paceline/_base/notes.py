"""Sends what the main script of a loop knows to the other workers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paceline._base.backend import Backend


class Notes:
    """The run keeps only the main script's newest message. So each message has all notes, by their names."""

    def __init__(self, backend: Callable[[], Backend]) -> None:
        self._backend = backend
        self._sent: dict[str, object] = {}
        self._received: dict[str, Any] = {}

    def send(self, name: str, value: object) -> None:
        """The value is a tree for `state.pack`. Only the main script calls this."""
        self._sent[name] = value
        self._backend().share_notes(self._sent)

    def take(self, name: str) -> Any:
        """Returns the newest value once, or None. It does not wait."""
        if isinstance(received := self._backend().take_notes(), dict):
            self._received = received
        return self._received.pop(name, None)
