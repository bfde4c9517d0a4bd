"""Records the optimizers, schedulers, scalers and averaged models that a worker's script constructs.

A script often gives only some of these to `prepare`, and Fabric takes no scheduler at all. A worker that joins needs
the state of all. The record also has their first settings, because a checkpoint that the script loads overwrites
these.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import sys
import traceback
import types
import weakref
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import torch
from torch.optim import Optimizer, lr_scheduler, swa_utils

from paceline import _patches

T = TypeVar("T")

_OWN_REFERENCES = 3  # Those of a frame, of a variable, and of the argument of `sys.getrefcount`.

_alive: weakref.WeakValueDictionary[int, object] = weakref.WeakValueDictionary()
_optimizers: weakref.WeakValueDictionary[int, Optimizer] = weakref.WeakValueDictionary()  # It also has the wrappers.


@dataclasses.dataclass
class InitArgs:
    """Says how the script has made an optimizer or a scheduler."""

    # The settings of an optimizer's groups.
    groups: list[dict[str, list[float]]] = dataclasses.field(default_factory=list)
    # The numbers that a scheduler's constructor has got.
    arguments: dict[str, list[float]] = dataclasses.field(default_factory=dict)
    is_overwritten: bool = False  # Whether `load_state_dict` has changed the settings of the groups.


_init_args: dict[int, InitArgs] = {}


@functools.cache
def install() -> None:
    """Records each such object from now on."""

    def record(original: Callable[..., None], instance: object, /, *args: object, **kwargs: object) -> None:
        before = _settings_of(instance)
        original(instance, *args, **kwargs)
        _alive[id(instance)] = instance
        init_args = init_args_of(instance)
        init_args.groups = init_args.groups or _settings_of(instance)
        # `load_state_dict` calls `__setstate__`.
        if before and before != _settings_of(instance):
            init_args.is_overwritten = True
        # The write that has made a copy must not count as an update.
        if isinstance(instance, swa_utils.AveragedModel):
            instance.n_averaged = instance.n_averaged.clone()

    def allocate(kind: type[Any], /, *args: object, **kwargs: object) -> object:
        instance = object.__new__(kind)
        # `isinstance` could ask the object for its `__class__`, which a wrapper may not know before its constructor.
        if issubclass(kind, Optimizer):
            _optimizers[id(instance)] = instance
        else:
            _alive[id(instance)] = instance
            with contextlib.suppress(TypeError, ValueError):  # The constructor names wrong arguments itself.
                given = inspect.signature(kind.__init__).bind(None, *args, **kwargs)
                given.apply_defaults()
                init_args_of(instance).arguments = _numbers_in(given.arguments)
        return instance

    for kind in (Optimizer, torch.amp.GradScaler, swa_utils.AveragedModel):
        _patches.CONSTRUCTORS.wrap(kind, "__init__", record)
        _patches.CONSTRUCTORS.wrap(kind, "__setstate__", record)  # Pickle and deepcopy call no constructor.
    for base in (Optimizer, lr_scheduler.LRScheduler):  # Many subclasses do not call the constructors of these.
        _patches.CONSTRUCTORS.replace(base, "__new__", staticmethod(allocate))


def init_args_of(instance: object) -> InitArgs:
    """The result is empty if the object is older than the record."""
    if id(instance) not in _init_args:
        _init_args[id(instance)] = InitArgs()
        weakref.finalize(instance, _init_args.pop, id(instance))
    return _init_args[id(instance)]


def _settings_of(instance: object) -> list[dict[str, list[float]]]:
    return [_numbers_in(group) for group in vars(instance).get("param_groups", ())]


def _numbers_in(values: Mapping[str, object]) -> dict[str, list[float]]:
    """Returns the entries that are numbers or lists of numbers, each as a list."""
    found = {}
    for key, value in values.items():
        items = value if isinstance(value, (list, tuple)) else [value]
        numbers: list[float] = [item for item in items if isinstance(item, (int, float))]
        if numbers and len(numbers) == len(items):
            found[key] = numbers
    return found


def has_missed(optimizer: Optimizer) -> bool:
    """Says whether the optimizer is older than the record. Other objects may then be missing too."""
    return id(optimizer) not in _optimizers


def wrappers_of(optimizer: Optimizer) -> list[Optimizer]:
    return [
        outer
        for outer in list(_optimizers.values())
        if any(value is optimizer for value in list(vars(outer).values()))
    ]


def are_in_variables(objects: list[object]) -> bool:
    """Says whether a variable of a running function or of its module holds each object.

    That proves them alive. A garbage collection would too, but takes up to a second.
    """
    unseen = set(map(id, objects))
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if unseen:
            unseen -= _ids_of_variables(frame)
    return not unseen


def _ids_of_variables(frame: types.FrameType) -> set[int]:
    variables = frame.f_locals
    ids = set(map(id, [*variables.values(), *frame.f_globals.values()]))
    # Before Python 3.13, a function's frame keeps this copy of its variables, and `del` would then free nothing.
    # The script has the same copy if it has called `locals()`.
    is_copy = isinstance(variables, dict) and frame.f_code.co_flags & inspect.CO_OPTIMIZED
    if is_copy and sys.getrefcount(variables) <= _OWN_REFERENCES:
        variables.clear()
    return ids


def of(kind: type[T]) -> list[T]:
    """Returns the live objects of this class."""
    return [instance for reference in _alive.valuerefs() if isinstance(instance := reference(), kind)]
