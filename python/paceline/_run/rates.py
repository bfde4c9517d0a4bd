"""Gives a worker with another batch size the learning rates and the schedule of the run's first worker.

Scripts derive these from the batch size, as in `T_max=epochs * len(loader)`. The numbers of a scheduler travel, and so do the keywords of
a `functools.partial`, which Transformers uses. Any other function of a `LambdaLR` must give the same factors on both workers.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import json
from collections.abc import Mapping, Sequence
from typing import Any

from torch.optim import Optimizer

from paceline import _compat, _patches
from paceline._run import facts
from paceline._state.state import fill_in
from paceline.errors import InvalidArgument

_RATES = ("lr", "initial_lr", "max_lr", "min_lr", "momentum")


def describe(optimizers: Sequence[Optimizer], schedulers: Sequence[Any]) -> dict[str, Any]:
    """JSON can hold the result."""
    return {
        "groups": [_plain({name: group.get(name) for name in _RATES}) for group in _groups(optimizers)],
        "schedulers": [_plain(vars(scheduler)) for scheduler in _all(schedulers)],
        "functions": [[_plain(getattr(function, "keywords", {})), facts.curve_checksum(function)] for function in functions_of(schedulers)],
    }


def follow(first: Any, optimizers: Sequence[Optimizer], schedulers: Sequence[Any]) -> None:
    """Takes what `describe` has returned on the first worker. Raises InvalidArgument if the schedule would still differ."""
    if first is None and not schedulers:
        return
    try:
        for group, rates in zip(_groups(optimizers), first["groups"], strict=True):
            group.update(fill_in({name: rates[name] for name in _RATES if name in rates}, group, "the optimizer"))
        functions = {id(own): _adapted(own, *wanted) for own, wanted in zip(functions_of(schedulers), first["functions"], strict=True)}
        for scheduler, values in zip(_all(schedulers), first["schedulers"], strict=True):
            vars(scheduler).update(_taken(vars(scheduler), values))
            if hasattr(scheduler, "lr_lambdas"):
                _patches.RATES.replace(scheduler, "lr_lambdas", [functions[id(own)] for own in scheduler.lr_lambdas])
    except (ValueError, TypeError, KeyError) as problem:
        raise InvalidArgument(
            f"this machine has another batch size than the run, and cannot follow the run's schedule ({problem})",
            "give the function its numbers as keywords, as in LambdaLR(optimizer, functools.partial(decay, total=steps)), "
            "or use the same batch size on all machines",
        ) from problem


def _adapted(function: Any, keywords: Mapping[str, Any], checksum: int) -> Any:
    if isinstance(function, functools.partial):
        function = functools.partial(function, **_taken(function.keywords, keywords))
    if facts.curve_checksum(function) != checksum:
        raise ValueError("the function of its scheduler gives other values")
    return function


def _groups(optimizers: Sequence[Optimizer]) -> list[dict[str, Any]]:
    return [group for optimizer in optimizers for group in optimizer.param_groups]


def _all(schedulers: Sequence[Any]) -> list[Any]:
    return [scheduler for outer in schedulers for scheduler in (outer, *_compat.inner_schedulers(outer))]


def functions_of(schedulers: Sequence[Any]) -> list[Any]:
    return list({id(function): function for scheduler in _all(schedulers) for function in getattr(scheduler, "lr_lambdas", ())}.values())


def _taken(own: Mapping[str, Any], first: Mapping[str, Any]) -> dict[str, Any]:
    taken = {name: fill_in(first[name], value, name) for name, value in _plain(own).items() if name in first}
    return {name: collections.Counter(value) if isinstance(own[name], collections.Counter) else value for name, value in taken.items()}


def _plain(values: Mapping[str, Any]) -> dict[str, Any]:
    """Keeps the finite numbers, and the short collections that JSON can hold."""
    kept = {}
    for name, value in values.items():
        listed = list(value.elements()) if isinstance(value, collections.Counter) else value
        if isinstance(listed, (int, float)) or (isinstance(listed, (list, tuple)) and len(listed) <= 100):
            with contextlib.suppress(TypeError, ValueError):
                kept[name] = json.loads(json.dumps(listed, allow_nan=False))
    return kept
