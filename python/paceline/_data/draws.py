"""Makes a loop's body treat a sample alike in any batch, by giving PyTorch's random draws fixed values."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from typing import Any

import torch

from paceline import _compat

SEED = 0x5EED
_UNIFORM = 0.125  # Above the usual rates for dropping a layer, and below those for masking a token.
_MAX_DRAWS = 10_000  # A script may draw until it gets another number.

# The value of each kind of draw, from the arguments of its operator. A mask of dropout gets its mean, so dropout changes nothing.
_VALUES: dict[str, Callable[..., Any]] = {
    "rand": lambda **_: _UNIFORM,
    "randn": lambda **_: _UNIFORM,
    "randint": lambda high, low=0, **_: (low + high) // 2,
    "randperm": lambda n, **_: torch.arange(n),
    "bernoulli": lambda self, p=None, **_: p if isinstance(p, float) and self.is_floating_point() else (self if p is None else p) > 0,
    "exponential": lambda lambd, **_: 1 / lambd,
    "normal": lambda mean, std, **_: mean + _UNIFORM * std,
    "uniform": lambda to, **named: named["from"] + _UNIFORM * (to - named["from"]),
}


class Draws(_compat.OperatorMode):
    """Counts or fixes the draws of this thread, also those that checkpointing repeats in the backward pass."""

    def __init__(self, are_fixed: bool) -> None:
        super().__init__()
        self._are_fixed = are_fixed
        self.count = 0
        self._process = os.getpid()  # A loader's processes inherit the mode.

    def call(self, name: str, arguments: dict[str, Any], run: Callable[..., Any]) -> Any:
        if os.getpid() != self._process:
            return run()
        value = _VALUES.get(name.removesuffix("_").removesuffix("_like"))
        self.count += value is not None or name == "native_dropout" or bool(arguments.get("dropout_p"))
        if not self._are_fixed:
            return run()
        if value is None or self.count >= _MAX_DRAWS:
            return run(p=0.0) if name == "native_dropout" else run(dropout=0.0, dropout_p=0.0)  # Fused kernels have these rates.
        with torch.random.fork_rng([]):
            return run(generator=None).copy_(torch.as_tensor(value(**arguments)))


@contextlib.contextmanager
def fixed_draws() -> Iterator[None]:
    """Fixes the draws in the block."""
    with torch.random.fork_rng([]), Draws(are_fixed=True):
        torch.default_generator.manual_seed(SEED)
        yield
