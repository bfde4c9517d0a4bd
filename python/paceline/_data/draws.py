"""Makes a loop's body treat a sample alike in any batch: without dropout, batch statistics and PyTorch's random draws."""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch.nn import functional

SEED = 0x5EED
_UNIFORM = 0.125  # Above the usual rates for dropping a layer, and below those for masking a token.
_MAX_CALLS = 10_000  # A script may draw until it gets another number.
_DROPOUTS = ("dropout", "dropout1d", "dropout2d", "dropout3d", "alpha_dropout", "feature_alpha_dropout")

_Function = Callable[..., Any]


def _draw(value: _Function) -> _Function:
    """Replaces the numbers of a draw by `value` of its arguments. A script may keep what it draws with its own seed, so that stays."""

    def draw(usual: _Function, *args: Any, **kwargs: Any) -> Any:
        if kwargs.get("generator") is not None or torch.initial_seed() != SEED:
            return usual(*args, **kwargs)
        state, result = torch.get_rng_state(), usual(*args, **kwargs)
        torch.set_rng_state(state)
        result.detach().copy_(torch.as_tensor(value(*args, **kwargs)).detach())
        return result

    return draw


def _middle(*args: Any, **kwargs: Any) -> int:
    bounds = [0, *(each for each in (*args, kwargs.get("low"), kwargs.get("high")) if isinstance(each, int))]
    return sum(bounds[-2:]) // 2


def _batch_norm(notify: _Function, usual: _Function, inputs: torch.Tensor, weight: Any, bias: Any, *args: Any) -> Any:
    mean, variance, is_training, *rest = args
    if is_training and len(inputs) > 1:  # Weight standardisation has a batch of one.
        notify()
    if mean is None:
        mean = (inputs if weight is None else weight).new_zeros(inputs.shape[1])
        variance = mean + 1
    return usual(inputs, weight, bias, mean, variance, False, *rest)


def _attention(usual: _Function, *args: Any, dropout_p: float = 0.0, **kwargs: Any) -> Any:
    return usual(*(0.0 if number == 4 else each for number, each in enumerate(args)), **kwargs)


_REPLACEMENTS: list[tuple[object, tuple[str, ...], _Function]] = [
    (functional, _DROPOUTS, lambda usual, input, *_, **__: input.clone()),
    (functional, ("scaled_dot_product_attention",), _attention),
    (torch, ("rand", "rand_like", "randn", "randn_like"), _draw(lambda *_, **__: _UNIFORM)),
    (torch, ("randint", "randint_like"), _draw(_middle)),
    (torch, ("randperm",), _draw(lambda n, **_: torch.arange(n))),
    (torch, ("bernoulli",), _draw(lambda input, p=None, **_: (input if p is None else p) > 0)),
    (torch, ("normal",), _draw(lambda mean=0.0, std=1.0, *_, **__: mean + _UNIFORM * std)),
    (torch.Tensor, ("normal_",), _draw(lambda _, mean=0.0, std=1.0, **__: mean + _UNIFORM * std)),
    (torch.Tensor, ("uniform_",), _draw(lambda _, low=0.0, to=1.0, **__: low + _UNIFORM * (to - low))),
    (torch.Tensor, ("bernoulli_",), _draw(lambda _, p=0.5, **__: p > 0)),
]


@contextlib.contextmanager
def fixed_draws(on_batch_norm: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Replaces PyTorch's functions in the block. A `TorchFunctionMode` would miss what checkpointing repeats in the backward pass."""
    process, calls_left = os.getpid(), _MAX_CALLS
    batch_norm: _Function = functools.partial(_batch_norm, on_batch_norm)

    def wrap(usual: _Function, replacement: _Function) -> _Function:
        @functools.wraps(usual)
        def call(*args: Any, **kwargs: Any) -> Any:
            nonlocal calls_left
            calls_left -= 1
            return replacement(usual, *args, **kwargs) if calls_left > 0 and os.getpid() == process else usual(*args, **kwargs)

        return call

    with contextlib.ExitStack() as undo:
        undo.callback(torch.set_rng_state, torch.get_rng_state())
        torch.default_generator.manual_seed(SEED)
        for owner, names, replacement in [*_REPLACEMENTS, (torch, ("batch_norm",), batch_norm)]:
            for name in names:
                usual = getattr(owner, name)
                if name in vars(owner):
                    undo.callback(setattr, owner, name, usual)
                else:
                    undo.callback(delattr, owner, name)
                setattr(owner, name, wrap(usual, replacement))
        try:
            yield
        finally:
            calls_left = 0  # The script may have kept a reference to a replacement.
