"""Finds the step at which a learning-rate schedule ends."""

from __future__ import annotations

import contextlib
import functools
import inspect

_MAX_SEARCHED_STEPS = 100_000  # The search takes about 0.1 s for each 100,000 steps.
_MIN_LAST_FACTOR = 1e-12  # An exponential decay reaches 0 only by underflow, which is no end.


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


def known_end(scheduler: object) -> int | None:
    """Returns the stated end, or else the first step at which a `LambdaLR` has lowered all learning rates to 0.

    It calls only plain functions. PyTorch saves the attributes of a callable object, so such an object may count its
    calls.
    """
    if total := stated_end(scheduler):
        return total
    functions = getattr(scheduler, "lr_lambdas", ())
    if not functions or not all(inspect.isfunction(one) or isinstance(one, functools.partial) for one in functions):
        return None
    with contextlib.suppress(Exception):  # A function may raise anything beyond the steps that its script makes.
        for step in range(1, _MAX_SEARCHED_STEPS):
            if functions[0](step) <= 0 and all(function(step) <= 0 for function in functions):
                if any(function(step - 1) > _MIN_LAST_FACTOR for function in functions):
                    return step
    return None
