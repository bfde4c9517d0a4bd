"""Undoes what a script's hooks have recorded about made-up gradients, such as a score or a flag."""

from __future__ import annotations

import contextlib
import functools
import types
from collections.abc import Iterable, Iterator
from typing import Any

import torch

_MAX_DEPTH = 6  # Enough for a hook that calls a method, which writes into a dictionary of tensors.
_MAX_ENTRIES = 10_000  # A longer container holds data.


@contextlib.contextmanager
def preserved(functions: Iterable[tuple[object, object]], max_values: int) -> Iterator[None]:
    """Takes each function with its module's name. Covers the variables that it names, also inside lists,
    dictionaries and objects of that module.

    It leaves out tensors with more than `max_values`, and weights.
    """
    with contextlib.ExitStack() as undo:
        seen: dict[int, object] = {}
        level = list(functions)
        for _ in range(_MAX_DEPTH):
            fresh = {id(value): (value, module) for value, module in level if id(value) not in seen}
            seen |= fresh
            level = [
                (inner, module) for value, module in fresh.values() for inner in _keep(value, module, max_values, undo)
            ]
        yield


def _keep(value: Any, module: object, max_values: int, undo: contextlib.ExitStack) -> Iterable[object]:
    """Saves one object, and returns those to which it refers."""
    if isinstance(value, torch.Tensor):
        if type(value) is torch.Tensor and not value.requires_grad and value.numel() <= max_values:
            undo.callback(_restore_tensor, value, value.clone())
    elif isinstance(value, functools.partial):
        return [value.func, *value.args, *value.keywords.values()]
    elif isinstance(value, types.MethodType):
        return [value.__func__, value.__self__]
    elif isinstance(value, types.FunctionType):
        return _keep_variables(value, undo) if value.__module__ == module else ()
    elif isinstance(value, (dict, list, tuple)):
        if len(value) <= _MAX_ENTRIES:
            undo.callback(_restore_entries, value, list(value.items() if isinstance(value, dict) else value))
            return list(value.values() if isinstance(value, dict) else value)
    elif type(value).__module__ == module and hasattr(value, "__dict__"):
        return [vars(value)]
    return ()


def _keep_variables(function: types.FunctionType, undo: contextlib.ExitStack) -> list[object]:
    scope = function.__globals__
    named = {name: scope[name] for name in function.__code__.co_names if name in scope}
    undo.callback(scope.update, named)
    values = [*named.values(), *(function.__defaults__ or ())]
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):  # The variable has no value yet.
            values.append(cell.cell_contents)
            undo.callback(setattr, cell, "cell_contents", cell.cell_contents)
    return values


def _restore_tensor(tensor: torch.Tensor, saved: torch.Tensor) -> None:
    with contextlib.suppress(RuntimeError):  # No hook can have written to an expanded or an inference tensor either.
        if tensor.is_sparse or not tensor.equal(saved):
            tensor.data.copy_(saved)


def _restore_entries(container: Any, saved: list[Any]) -> None:
    """Writes only after a change, because another thread may be reading."""
    if isinstance(container, dict):
        if _identities(container.items()) != _identities(saved):
            container.clear()
            for key, value in saved:
                container[key] = value
    elif list(map(id, container)) != list(map(id, saved)):
        container[:] = saved


def _identities(entries: Iterable[tuple[object, object]]) -> list[tuple[int, int]]:
    return [(id(key), id(value)) for key, value in entries]
