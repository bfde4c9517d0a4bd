"""Lets a session decide whether a call of `optimizer.step()` updates the model."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

import torch
from torch.optim import Optimizer

from paceline import _compat

__all__ = ["UpdateListener", "guard"]


class UpdateListener(Protocol):
    def before_update(self, optimizer: Optimizer) -> bool:
        """The script has called `step`. Returns False if it is clear already that the step must change nothing."""

    def may_update(self, optimizer: Optimizer) -> bool:
        """The gradients are complete. Returns whether the optimizer applies them."""

    def after_update(self, optimizer: Optimizer) -> None:
        """The call ends, with or without an update."""


class _NoUpdate(Exception):
    """Leaves an optimizer's step from inside its closure."""


def guard(optimizer: Optimizer, listener: UpdateListener) -> None:
    """Wraps the `step` of any optimizer. A step that is left out still runs its closure once."""

    def step(inner: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        closure = args[0] if args and callable(args[0]) else kwargs.get("closure")
        result = None

        def checked_closure() -> Any:
            nonlocal result
            assert closure
            result = closure()
            if not listener.may_update(optimizer):
                raise _NoUpdate
            return result

        if not listener.before_update(optimizer):
            with torch.enable_grad():
                result = closure() if closure else None
        elif closure is None:
            result = inner(*args, **kwargs) if listener.may_update(optimizer) else None
        else:
            try:
                result = inner(checked_closure, *args[1:], **kwargs) if args else inner(**kwargs | {"closure": checked_closure})
            except _NoUpdate:
                pass
        listener.after_update(optimizer)
        return result

    _compat.wrap_step(optimizer, step)
