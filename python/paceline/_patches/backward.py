"""The one wrapper of `torch.autograd.backward`, which `Tensor.backward` calls too."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NamedTuple

import torch
from torch.autograd.graph import Node

from paceline import _compat, _patches


class Call(NamedTuple):
    """The first two arguments of a backward pass."""

    tensors: object
    gradients: object

    @property
    def roots(self) -> list[Node | None]:
        tensors = self.tensors if isinstance(self.tensors, (list, tuple)) else [self.tensors]
        return [getattr(tensor, "grad_fn", None) for tensor in tensors]

    @property
    def loss(self) -> torch.Tensor | None:
        """The number at which the pass begins, or None if it begins at something else."""
        if not isinstance(self.tensors, torch.Tensor) or self.gradients is not None:
            return None
        return self.tensors if self.tensors.numel() == 1 and self.tensors.is_floating_point() else None


Observer = Callable[[Call], AbstractContextManager[object]]

_checks: list[Callable[[Call], None]] = []
_thread = threading.local()  # Its `observer` is that of `observe`.


def add_check(check: Callable[[Call], None]) -> None:
    """Calls `check` before each backward pass of the process, also inside the capture of a CUDA graph."""
    _install()
    _checks.append(check)


def observe(observer: Observer | None) -> None:
    """Runs this thread's backward passes inside the observer's context, until the next call."""
    _install()
    _thread.observer = observer


@functools.cache
def _install() -> None:
    _patches.BACKWARD.wrap(torch.autograd, "backward", _backward)


def _backward(
    original: Callable[..., None], tensors: object, grad_tensors: object = None, *args: object, **kwargs: object
) -> None:
    if torch.compiler.is_compiling():  # The compiler must not trace the thread's state.
        return original(tensors, grad_tensors, *args, **kwargs)
    call, observer = Call(tensors, grad_tensors), getattr(_thread, "observer", None)
    for check in _checks:
        check(call)
    # Checkpointing nests a backward pass in another one.
    if observer is None or _compat.is_capturing() or _compat.is_in_backward():
        return original(tensors, grad_tensors, *args, **kwargs)
    with observer(call):
        original(tensors, grad_tensors, *args, **kwargs)
