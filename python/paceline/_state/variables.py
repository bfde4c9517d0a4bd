"""The objects of `paceline.state()`, and the values that they may hold.

`_step/variables.py` decides when their values are saved, restored and sent.
"""

from __future__ import annotations

import collections
import sys
import types
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import torch

from paceline._state.state import NUMBERS, is_plain_array
from paceline.errors import InvalidArgument

UNSET = object()  # Value of a variable that does not exist yet.

_MAX_DEPTH = 32
_MAPPINGS = (dict, collections.OrderedDict, collections.defaultdict, collections.Counter)
_FIX = "keep only numbers, strings, tensors and arrays there, and lists, tuples and dicts of these"


def check(name: str, value: object, depth: int = 0) -> None:
    """Raises InvalidArgument unless `state.pack` can send the value."""
    if value is None or isinstance(value, (str, *NUMBERS)) or is_plain_array(value):
        return
    if isinstance(value, torch.Tensor) and not value.is_complex() and value.layout is torch.strided:
        return
    is_collection = type(value) in (set, collections.deque)  # A subclass would arrive as another type.
    if is_collection and isinstance(value, Iterable) and all(isinstance(item, NUMBERS) for item in value):
        return
    if depth == _MAX_DEPTH:
        raise InvalidArgument(f"paceline.state() cannot keep {name.partition('[')[0]}, which contains itself", _FIX)
    children: Iterable[tuple[object, object]]
    if isinstance(value, dict) and type(value) in _MAPPINGS:
        check(f"a key of {name}", list(value), depth + 1)
        children = value.items()
    elif isinstance(value, (list, tuple)) and type(value) in (list, tuple):
        children = enumerate(value)
    else:
        raise InvalidArgument(f"paceline.state() cannot keep {name}, which is a {type(value).__name__}", _FIX)
    for key, child in children:
        if type(child) not in (int, float, str):  # A long history needs no name for each item.
            check(f"{name}[{key!r}]", child, depth + 1)


def refill(own: object, new: Any) -> Any:
    """Returns the new value. It reuses the script's container, because the script may have another name for it."""
    if isinstance(own, dict) and isinstance(new, dict):
        find = own.__getitem__ if getattr(own, "default_factory", None) else own.get
        items = {key: refill(find(key), child) for key, child in new.items()}
        own.clear()
        for key, child in items.items():  # `Counter.update` would add.
            own[key] = child
    elif isinstance(own, (list, collections.deque)) and type(new) is type(own):
        own.clear()
        own.extend(new)
    elif isinstance(own, set) and isinstance(new, set):
        own.clear()
        own.update(new)
    elif isinstance(own, torch.Tensor) and isinstance(new, torch.Tensor):
        return new.to(own.device)
    else:
        return new
    return own


def _script_lines() -> list[int]:
    """Returns the line of each open call, from the outermost one on. A later line of an iteration compares greater."""
    lines: list[int] = []
    frame: types.FrameType | None = sys._getframe()
    while frame:
        if not frame.f_globals.get("__name__", "").startswith("paceline."):
            lines.append(frame.f_lineno)
        frame = frame.f_back
    return lines[::-1]


class _Provisional(NamedTuple):
    """A value that a discarded iteration has given to a variable that was 0 or None."""

    kept: object
    value: object
    lines: list[int]  # Place of the assignment.


class State(types.SimpleNamespace):
    """Has the variables of a training loop as its attributes.

    A discarded iteration assigns nothing, as it steps no scheduler. So `while state.step < n` is right at once.
    But a script may divide by a count that it has just raised. So the rest of that iteration sees a first value.
    """

    __slots__ = ("_accepts", "_growths", "_provisional")
    _accepts: Callable[[str, object, object], bool]  # Gets the name, the old and the new value.
    _growths: dict[str, Any]
    _provisional: dict[str, _Provisional]

    def __init__(self, values: dict[str, Any], accepts: Callable[[str, object, object], bool]) -> None:
        for name, value in values.items():
            check(name, value)
        super().__init__(**values)
        object.__setattr__(self, "_accepts", accepts)
        object.__setattr__(self, "_growths", {})
        object.__setattr__(self, "_provisional", {})

    def __setattr__(self, name: str, value: object) -> None:
        old = values_of(self).get(name, UNSET)
        if value is not old:
            check(name, value)
        if isinstance(old, (int, float)) and isinstance(value, (int, float)):
            self._growths[name] = self._growths.get(name, 0) + value - old
        if self._accepts(name, old, value):
            self._provisional.pop(name, None)
            vars(self)[name] = value
        else:
            discard(self, name, old, value)

    def __getattr__(self, name: str) -> Any:
        if name not in State.__slots__ and (provisional := self._provisional.get(name)):
            value = provisional.value if _script_lines() >= provisional.lines else provisional.kept
            if value is not UNSET:
                return value
        raise AttributeError(f"paceline.state() has no variable {name!r}")

    def __reduce__(self) -> tuple[Any, ...]:
        return types.SimpleNamespace, (), values_of(self)

    def __repr__(self) -> str:
        return f"state({', '.join(f'{name}={value!r}' for name, value in values_of(self).items())})"


def values_of(state: State) -> dict[str, Any]:
    return vars(state) | {name: one.kept for name, one in state._provisional.items() if one.kept is not UNSET}


def growth_of(state: State, name: str) -> Any:
    """Returns the sum of the script's changes to a number, also of the discarded ones. Other values give None."""
    return state._growths.get(name, 0) if isinstance(values_of(state).get(name), (int, float)) else None


def discard(state: State, name: str, kept: object, value: object) -> None:
    """Leaves a variable at `kept`, although the script has assigned `value`."""
    if kept is None or kept is UNSET or (isinstance(kept, NUMBERS) and kept == 0):
        vars(state).pop(name, None)
        state._provisional[name] = _Provisional(kept, value, _script_lines())
    else:
        vars(state)[name] = kept


def assign(state: State, values: dict[str, Any]) -> None:
    """Gives these variables the run's values. The others stay."""
    own = values_of(state)
    state._provisional.clear()
    vars(state).update(own | {name: refill(own.get(name), value) for name, value in values.items()})
