"""Notices when a script is about to read or set the `.grad` of a parameter. PyTorch has no hook for that.

The parameters' class has a property of that name only between a backward pass and the first access. So optimizers and
compiled code work on the plain attribute.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

import torch

from paceline import _compat, _patches

_PLAIN: Any = torch.Tensor.grad

_armed: list[ReadWatch] = []
_undos: dict[type, _patches.Undo] = {}


class ReadWatch:
    """After `arm`, it calls `on_read` before the first access to one of these gradients.

    Only the thread that has made the watch counts, and neither the hooks of a backward pass nor the compiler.
    """

    def __init__(self, parameters: Sequence[torch.Tensor], on_read: Callable[[], None]) -> None:
        self._ids, self._on_read = set(map(id, parameters)), on_read
        self._thread = threading.get_ident()
        are_parameters = all(issubclass(type(parameter), torch.nn.Parameter) for parameter in parameters)
        self._owner = torch.nn.Parameter if are_parameters else torch.Tensor

    def arm(self) -> None:
        if self not in _armed:
            _armed.append(self)
        if self._owner not in _undos:
            _undos[self._owner] = _patches.GRADIENTS.replace(self._owner, "grad", _WATCHED)

    def disarm(self) -> None:
        if self in _armed:
            _armed.remove(self)
        while _undos and not _armed:
            _undos.popitem()[1]()

    def before_access(self, tensor: torch.Tensor) -> None:
        is_script = threading.get_ident() == self._thread and not (
            _compat.is_in_backward() or _compat.is_in_compiler()
        )
        if is_script and id(tensor) in self._ids:
            self.disarm()
            self._on_read()


def _watched(access: Callable[..., object]) -> Callable[..., Any]:
    def watched(tensor: torch.Tensor, *value: object) -> object:
        for watch in _armed.copy():
            watch.before_access(tensor)
        return access(tensor, *value)

    return _compat.never_compiled(watched)


_WATCHED = property(_watched(_PLAIN.__get__), _watched(_PLAIN.__set__), _watched(_PLAIN.__delete__))
