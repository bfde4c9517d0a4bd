"""Gives a worker with another batch size the learning rates and the schedule of the run's first worker.

Scripts derive these from the batch size: `T_max=epochs * len(loader)`, or a `LambdaLR` whose function knows the last step.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import json
import math
import types
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from torch.optim import Optimizer

from paceline import _compat
from paceline.errors import InvalidArgument

_RATES = ("lr", "initial_lr", "max_lr", "min_lr", "momentum")
_PROBED_STEPS = (0, 1, 3, 10, 30, 100, 300, 1000, 3000, 10_000, 100_000)


def describe(optimizers: Sequence[Optimizer], schedulers: Sequence[Any]) -> dict[str, Any]:
    """Returns the rates, the numbers in the schedulers, and those that their functions use. JSON can hold the result."""
    groups = [group for each in optimizers for group in each.param_groups]
    return {
        "groups": [{name: group[name] for name in _RATES if _is_plain(group.get(name))} for group in groups],
        "schedulers": [{name: _listed(value) for name, value in vars(each).items() if _is_plain(value)} for each in _all(schedulers)],
        "functions": [{"numbers": _numbers(each), "values": _probe(each)} for each in _functions(schedulers)],
    }


def follow(described: Any, optimizers: Sequence[Optimizer], schedulers: Sequence[Any]) -> None:
    """Takes what `describe` has returned on the first worker.

    Raises
    ------
    InvalidArgument
        The schedule would not be that of the first worker.
    """
    try:
        if described is None and not schedulers:
            return
        for group, rates in zip([group for each in optimizers for group in each.param_groups], described["groups"], strict=True):
            group.update({name: rates[name] for name in _RATES if name in rates})
        for scheduler, values in zip(_all(schedulers), described["schedulers"], strict=True):
            for name, own in vars(scheduler).items():
                if name in values and _is_plain(own):
                    vars(scheduler)[name] = collections.Counter(values[name]) if isinstance(own, collections.Counter) else values[name]
        replaced = {}
        for function, first in zip(_functions(schedulers), described["functions"], strict=True):
            replaced[id(function)] = _with_numbers(function, first["numbers"])
            if not all(a == b or math.isclose(a, b, abs_tol=1e-9) for a, b in zip(_probe(replaced[id(function)]), first["values"])):
                raise ValueError("the function of its scheduler gives other values")
    except (ValueError, TypeError, KeyError) as problem:
        raise InvalidArgument(
            f"this machine has another batch size than the run, and cannot follow the run's schedule ({problem})",
            "compute the schedule from len(loader) after paceline.prepare(), or use the same batch size on all machines",
        ) from problem
    for scheduler in _all(schedulers):
        if hasattr(scheduler, "lr_lambdas"):
            scheduler.lr_lambdas = [replaced[id(each)] for each in scheduler.lr_lambdas]


def _all(schedulers: Sequence[Any]) -> list[Any]:
    return [each for outer in schedulers for each in (outer, *_compat.inner_schedulers(outer))]


def _functions(schedulers: Sequence[Any]) -> list[Any]:
    return list({id(each): each for scheduler in _all(schedulers) for each in getattr(scheduler, "lr_lambdas", ())}.values())


def _is_plain(value: object) -> bool:
    """Says whether this is a finite number, or a short collection that JSON can hold."""
    is_short = isinstance(value, (list, tuple, collections.Counter)) and len(value) <= 100
    try:
        return (is_short or isinstance(value, (int, float))) and bool(json.dumps(value, allow_nan=False))
    except (TypeError, ValueError):
        return False


def _listed(value: Any) -> Any:
    return list(value.elements()) if isinstance(value, collections.Counter) else value


def _places(function: Any, depth: int = 3) -> Iterator[tuple[Any, Callable[[Any], None]]]:
    """Yields each value that a function reads from outside, with a way to set it. Equal code gives the same order."""
    if isinstance(function, functools.partial):
        spaces, names = [function.keywords], list(function.keywords)
        found: list[tuple[Any, Callable[[Any], None]]] = []
    elif code := getattr(getattr(function, "__func__", function), "__code__", None) or getattr(type(function).__call__, "__code__", None):
        spaces, names = (
            [getattr(function, "__globals__", {}), getattr(getattr(function, "__self__", function), "__dict__", {})],
            code.co_names,
        )
        found = []
        for cell in getattr(function, "__closure__", None) or ():
            with contextlib.suppress(ValueError):  # The cell is empty.
                found.append((cell.cell_contents, functools.partial(setattr, cell, "cell_contents")))
    else:
        return

    def entries(space: dict[str, Any]) -> list[tuple[Any, Callable[[Any], None]]]:
        return [(space[name], functools.partial(space.__setitem__, name)) for name in names if name in space]

    for value, assign in found + [each for space in spaces for each in entries(space)]:
        if isinstance(value, (types.FunctionType, functools.partial)):
            yield from _places(value, depth - 1) if depth else ()
        elif hasattr(value, "__dict__") and not isinstance(value, (types.ModuleType, type)):  # This may be `args`.
            yield from entries(vars(value))
        else:
            yield value, assign


def _numbers(function: Any) -> list[Any]:
    return [value if _is_plain(value) else None for value, _ in _places(function)]


def _with_numbers(function: Any, numbers: list[Any]) -> Callable[[int], Any]:
    """The script keeps its own numbers, such as `args.batch_size`. So they are exchanged only during a call."""

    def call(step: int) -> Any:
        with contextlib.ExitStack() as undo:
            for (own, assign), number in list(zip(_places(function), numbers)):
                if number is not None:
                    undo.callback(assign, own)
                    assign(number)
            return function(step)

    return call


def _probe(function: Any) -> list[float]:
    """Returns some values of the function, with -1 where it has none. A counter in the function stays as it is."""
    values = []
    for step in _PROBED_STEPS:
        try:
            value = float(_with_numbers(function, _numbers(function))(step))
        except Exception:  # The step may lie beyond the end of the schedule.
            value = -1.0
        values.append(value if math.isfinite(value) else -1.0)
    return values
