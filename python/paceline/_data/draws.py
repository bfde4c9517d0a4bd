"""Makes a loop's body treat a sample alike in any batch, by giving PyTorch's random draws fixed values."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypeVar

import torch

from paceline import _compat
from paceline._data.generators import Generators

T = TypeVar("T")
R = TypeVar("R")

SEED = 0x5EED
_UNIFORM = 0.125  # Above the usual rates for dropping a layer, and below those for masking a token.
_MAX_DRAWS = 10_000  # A script may draw until it gets another number.

# The value of each kind of draw, from the arguments of its operator. A mask of dropout gets its mean, so dropout
# changes nothing.
_VALUES: dict[str, Callable[..., torch.Tensor | float]] = {
    "rand": lambda **_: _UNIFORM,
    "randn": lambda **_: _UNIFORM,
    "randint": lambda high, low=0, **_: (low + high) // 2,
    "randperm": lambda n, **_: torch.arange(n),
    "bernoulli": lambda self, p=None, **_: (
        p if isinstance(p, float) and self.is_floating_point() else (self if p is None else p) > 0
    ),
    "exponential": lambda lambd, **_: 1 / lambd,
    "normal": lambda mean, std, **_: mean + _UNIFORM * std,
    "uniform": lambda to, **named: named["from"] + _UNIFORM * (to - named["from"]),
}


class Draws(_compat.OperatorMode):
    """Fixes the draws of this thread, also those that checkpointing repeats in the backward pass.

    Numbers from a seed that the script has just set are the same on all workers, and the script may keep them. So they
    stay as they are.
    """

    def __init__(self, is_paused: Callable[[], bool] = lambda: False) -> None:
        super().__init__(_compat.may_draw)
        self._count = 0
        self.has_own_generator = False  # Whether the script has drawn from a generator that it uses again and again.
        self._is_paused = is_paused
        self._seed = torch.initial_seed()
        self._new_seeds: set[int] = set()
        self._process = os.getpid()  # A loader's processes inherit the mode.

    def call(self, name: str, arguments: dict[str, Any], run: Callable[..., Any]) -> object:
        value, generator = _VALUES.get(name.removesuffix("_").removesuffix("_like")), arguments.get("generator")
        # cuDNN refuses to make the generator of an RNN for a rate of 0. The RNN itself takes that rate, and ignores
        # the generator.
        has_rate = (arguments.get("dropout_p") or arguments.get("dropout")) and name != "_cudnn_init_dropout_state"
        is_fused = has_rate or name.startswith("native_dropout")
        if not (value or is_fused) or os.getpid() != self._process or self._is_paused():
            return run()
        if value and name != "bernoulli_" and self._is_seeded(generator):  # Dropout calls that operator.
            return run()
        self._count += 1
        self.has_own_generator |= generator is not None
        if self._count > _MAX_DRAWS:
            return run()
        if name == "native_dropout_backward":  # Autograd has derived the scale from the script's rate.
            return run(scale=1.0)
        if value is None:
            return run(p=0.0, dropout=0.0, dropout_p=0.0)
        with torch.random.fork_rng([]):
            return run().copy_(torch.as_tensor(value(**arguments)))

    def _is_seeded(self, generator: torch.Generator | None) -> bool:
        if generator is None:
            return torch.initial_seed() != self._seed
        seed = generator.initial_seed()
        if torch.equal(generator.get_state(), torch.Generator(generator.device).manual_seed(seed).get_state()):
            self._new_seeds.add(seed)
        return seed in self._new_seeds


def call_seeded(function: Callable[[T], R], argument: T) -> R:
    """Seeds the global generators, and fixes the draws of the call."""
    Generators().seed(SEED)
    with torch.random.fork_rng([]), Draws():
        return function(argument)
