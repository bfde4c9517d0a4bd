"""Finds the step at which a learning-rate schedule ends."""

from __future__ import annotations

import contextlib
import functools
import inspect


def stated_end(scheduler: object) -> int | None:
    """Returns the length that `OneCycleLR` or a schedule of Transformers or Diffusers has got.

    The `T_max` of `CosineAnnealingLR` is no such length, because it may be one of several cycles.
    """
    total = getattr(scheduler, "total_steps", None)
    function = next(iter(getattr(scheduler, "lr_lambdas", ())), None)
    if isinstance(function, functools.partial):
        total = function.keywords.get("num_training_steps")
    elif inspect.isfunction(function):
        with contextlib.suppress(ValueError):  # A variable of the closure has no value yet.
            total = inspect.getclosurevars(function).nonlocals.get("num_training_steps")
    return total if isinstance(total, int) and total > 0 else None
