"""Finds a variable that grows with the samples of a worker's part, and by which the script's loop decides."""

from __future__ import annotations

import contextlib
import inspect
import math
import numbers
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping
from types import FunctionType
from typing import NamedTuple

import torch

from paceline import _compat
from paceline._agreement import loop_code
from paceline._agreement.loop_code import Path, Use
from paceline._state.schedules import Schedule
from paceline._state.variables import State, growth_of

Values = dict[tuple[str, Use], tuple[float, list[float | None]]]  # By the file: each value, and those of its divisors.


class Growth(NamedTuple):
    """The change of a variable in one window."""

    rows: int
    iterations: int
    change: float


def read_loop(schedules: Iterable[Schedule]) -> Values:
    """Returns the numbers by which the running loops and the schedulers decide. It runs no code of the script."""
    values: Values = {}
    schedulers = [one for own in schedules for one in (own.scheduler, *_compat.inner_schedulers(own.scheduler))]
    for file, uses, scope in _scopes(schedulers):
        for use in uses:
            if (value := _read(scope, use.path)) is not None:
                owners = _follow(scope, use.path)[:-1]
                is_restored = any(isinstance(owner, State) or id(owner) in map(id, schedulers) for owner in owners)
                divisors = [_read(scope, path) for path in use.divisors]
                values.setdefault((file, use._replace(is_restored=is_restored)), (value, divisors))
    return values


def _scopes(schedulers: Iterable[object]) -> Iterator[tuple[str, list[Use], Mapping[str, object]]]:
    frames = loop_code.script_frames()
    for frame in frames:
        if uses := loop_code.uses(file := frame.f_code.co_filename, frame.f_lineno):
            yield file, uses, ChainMap(frame.f_locals, frame.f_globals)
    for scheduler in schedulers:
        for owner, function in _rate_functions(scheduler):
            if isinstance(function, FunctionType):
                scope = {"self": owner}
                with contextlib.suppress(ValueError):  # One of its variables has no value yet.
                    variables = inspect.getclosurevars(function)
                    scope |= {**variables.globals, **variables.nonlocals}
                yield function.__code__.co_filename, loop_code.rate_uses(function, scope, frames), scope


def _rate_functions(scheduler: object) -> Iterator[tuple[object, object]]:
    """Yields the functions of a `LambdaLR`, and the members of a class outside PyTorch, each after its `self`."""
    for given in getattr(scheduler, "lr_lambdas", ()):
        yield getattr(given, "__self__", None), getattr(given, "__func__", given)
    for kind in type(scheduler).__mro__:
        if not kind.__module__.startswith("torch."):
            yield from ((scheduler, member) for member in vars(kind).values())


class Counts:
    """Collects how the deciding variables grow in windows of different sizes."""

    def __init__(self, has_exact_rows: bool) -> None:
        self._has_exact_rows = has_exact_rows  # Whether a loader has given the rows. Otherwise they are estimates.
        self._growths: dict[tuple[str, Use], list[Growth]] = {}

    def add(self, before: Values, after: Values, rows: int, iterations: int) -> Use | None:
        """Takes the values around a window. Returns a use of a variable that has counted the rows so far."""
        for key in filter(before.__contains__, after):
            use, (old, old_divisors), (new, divisors) = key[1], before[key], after[key]
            growths = self._growths.setdefault(key, [])
            growths.append(Growth(rows, iterations, new - old))
            is_harmless = divisors != old_divisors or (use.tests_zero and new > old)
            if not is_harmless and self._follows_rows(use, growths):
                return use
        return None

    def _follows_rows(self, use: Use, growths: list[Growth]) -> bool:
        if len({one.rows for one in growths}) == 1:  # With many workers, each one makes a single audit pass.
            return all(use.adds_size(one.rows, one.change) for one in growths)
        counts_steps = len({one.change for one in growths}) == 1
        if counts_steps or len({one.change / one.iterations for one in growths}) == 1:
            return False
        rates = [one.change / one.rows for one in growths]
        if all(math.isclose(rate, rates[0]) for rate in rates):
            return True
        # A count of tokens gets another number from each row.
        is_sum = bool(use.addends) and self._has_exact_rows and all(isinstance(one.change, int) for one in growths)
        return is_sum and min(rates) > 1


def _follow(scope: Mapping[str, object], path: Path) -> list[object]:
    """Returns the object at each part of the path."""
    found = [scope.get(str(path[0]))]
    for key in path[1:]:
        if isinstance(owner := found[-1], State) and (growth := growth_of(owner, str(key))) is not None:
            found.append(growth)
        else:
            found.append(dict.get(owner if isinstance(owner, dict) else _attributes(owner), key))
    return found


def _read(scope: Mapping[str, object], path: Path) -> float | None:
    value = _follow(scope, path)[-1]
    if isinstance(value, torch.Tensor) and value.ndim == 0 and not (value.is_floating_point() or value.is_meta):
        value = value.item()
    if isinstance(value, bool) or not isinstance(value, (numbers.Integral, float)):
        return None
    return value if isinstance(value, float) else int(value)


def _attributes(owner: object) -> dict[object, object]:
    attributes = getattr(owner, "__dict__", None)
    return attributes if isinstance(attributes, dict) else {}
