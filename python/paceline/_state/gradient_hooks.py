"""Tests whether a script's hook of a parameter gives the same on the parts of a batch as on the whole."""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import torch

from paceline import _compat
from paceline._data.generators import Generators
from paceline._state import hook_variables

_SCALES = ((1e8, 1.0), (1.0, 1.0), (1e-4, 1e-4))  # Sizes of two gradients. Any limit lies below the first one.
_TOLERANCE = 0.02  # Rounding in bfloat16 explains less.


class Hook(NamedTuple):
    parameter: torch.Tensor
    function: Callable[[torch.Tensor], Any]
    is_after_accumulation: bool  # Such a hook gets the parameter, and changes its `.grad`.

    @property
    def code(self) -> object:
        """Equal for the hooks that one line of the script makes."""
        function = _unwrapped(self.function)
        return getattr(function, "__code__", type(function))

    def __str__(self) -> str:
        if file := getattr(self.code, "co_filename", ""):
            return f"the hook at {os.path.basename(file)}:{getattr(self.code, 'co_firstlineno', 0)}"
        return f"the hook {getattr(_unwrapped(self.function), '__name__', '')}".rstrip()


def hooks_of(parameters: Sequence[torch.Tensor]) -> Iterator[Hook]:
    """Leaves out Paceline's own hooks."""
    for parameter in parameters:
        for is_after, functions in enumerate(_compat.gradient_hooks(parameter)):
            for function in functions:
                inner = _unwrapped(function)
                if not str(getattr(getattr(inner, "__self__", inner), "__module__", "")).startswith("paceline."):
                    yield Hook(parameter, function, bool(is_after))


def first_nonlinear(hooks: Sequence[Hook]) -> Hook | None:
    """The hooks' own variables are afterwards as before."""
    functions = [(hook.function, getattr(_unwrapped(hook.function), "__module__", None)) for hook in hooks]
    max_values = max((hook.parameter.numel() for hook in hooks), default=0)
    with _compat.without_operator_modes(), hook_variables.preserved(functions, max_values):
        return next((hook for hook in hooks if not is_linear(hook)), None)


def is_linear(hook: Hook) -> bool:
    """Calls the hook with made-up gradients. The mean of its results must be its result for their mean.

    A hook that raises an exception or exits for large values changes no gradient there.
    """
    parameter, generator = hook.parameter, torch.Generator().manual_seed(0)
    largest = torch.finfo(parameter.dtype).max / 16
    with _compat.without_operator_modes(), torch.no_grad(), Generators().preserved():
        noise = [torch.randn(parameter.shape, generator=generator, device="cpu").to(parameter) for _ in range(2)]
        for scales in _SCALES:
            first, second = (values * min(scale, largest) for values, scale in zip(noise, scales))
            with contextlib.suppress(Exception, SystemExit):
                of_mean = _call(hook, (first + second) / 2)
                mean = (_call(hook, first) + _call(hook, second)) / 2
                if (of_mean - mean).norm() > _TOLERANCE * mean.norm():
                    return False
    return True


def _call(hook: Hook, gradient: torch.Tensor) -> torch.Tensor:
    parameter, result = hook.parameter, None
    if hook.is_after_accumulation:
        own, parameter.grad = parameter.grad, gradient
        try:
            hook.function(parameter)
            result = torch.zeros_like(gradient) if parameter.grad is None else parameter.grad
        finally:
            parameter.grad = own
    else:
        result = hook.function(gradient)
    return (gradient if result is None else result).float()


def _unwrapped(function: object) -> object:
    while isinstance(function, functools.partial):
        function = function.func
    return function
