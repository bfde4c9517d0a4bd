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

# The value of each kind of draw, from the arguments of its operator.
_VALUES: dict[str, Callable[..., Any]] = {
    "rand": lambda **_: _UNIFORM,
    "randn": lambda **_: _UNIFORM,
    "randint": lambda high, low=0, **_: (low + high) // 2,
    "randperm": lambda n, **_: torch.arange(n),
    "bernoulli": lambda self, p=None, **_: (self if p is None else p) > 0,
    "normal": lambda mean, std, **_: mean + _UNIFORM * std,
    "uniform": lambda to, **named: named["from"] + _UNIFORM * (to - named["from"]),
}


class FixedDraws(_compat.OperatorMode):
    """Sees each operator of this thread, also those that checkpointing repeats in the backward pass."""

    def __init__(self) -> None:
        super().__init__()
        self.count = 0  # Draws that have got a fixed value.
        self._process = os.getpid()  # A loader's processes inherit the mode.

    def call(self, name: str, arguments: dict[str, Any], run: Callable[..., Any]) -> Any:
        if os.getpid() != self._process:
            return run()
        value = _VALUES.get(name.removesuffix("_").removesuffix("_like"))
        is_reseeded = torch.initial_seed() != SEED and name != "bernoulli_"  # Dropout calls that operator.
        if value is None or self.count >= _MAX_DRAWS or is_reseeded or arguments.get("generator") is not None:
            return run(p=0.0) if name == "native_dropout" else run(dropout=0.0, dropout_p=0.0)  # Fused kernels have these rates.
        self.count += 1
        with torch.random.fork_rng([]):
            return run().copy_(torch.as_tensor(value(**arguments)))


@contextlib.contextmanager
def fixed_draws() -> Iterator[FixedDraws]:
    """Fixes the draws in the block, except those for which the script has its own seed or generator."""
    with torch.random.fork_rng([]), FixedDraws() as draws:
        torch.default_generator.manual_seed(SEED)
        yield draws
