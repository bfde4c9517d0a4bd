"""Records the optimizers, schedulers, scalers and averaged models that a worker's script constructs.

A script often gives only some of these to `prepare`, and Fabric takes no scheduler at all. A worker that joins needs the state of all.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.optim import Optimizer, lr_scheduler, swa_utils

from paceline import _patches

_alive: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
_optimizers: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()  # It also has the wrappers.


@functools.cache
def install() -> None:
    """Records each such object from now on."""

    def record(usual: Callable[..., None], instance: object, /, *args: Any, **kwargs: Any) -> None:
        usual(instance, *args, **kwargs)
        _alive[id(instance)] = instance
        if isinstance(instance, swa_utils.AveragedModel):  # The write that has made a copy must not count as an update.
            instance.n_averaged = instance.n_averaged.clone()

    def allocate(kind: type, /, *_: Any, **__: Any) -> object:
        instance: object = object.__new__(kind)
        (_optimizers if issubclass(kind, Optimizer) else _alive)[id(instance)] = instance
        return instance

    for kind in (Optimizer, torch.amp.GradScaler, swa_utils.AveragedModel):
        _patches.CONSTRUCTORS.wrap(kind, "__init__", record)
        _patches.CONSTRUCTORS.wrap(kind, "__setstate__", record)  # Pickle and deepcopy call no constructor.
    for base in (Optimizer, lr_scheduler.LRScheduler):  # Many subclasses do not call the constructors of these.
        _patches.CONSTRUCTORS.replace(base, "__new__", staticmethod(allocate))


def has_missed(optimizer: Optimizer) -> bool:
    """Says whether the optimizer is older than the record. Other objects may then be missing too."""
    return id(optimizer) not in _optimizers


def wrappers_of(optimizer: Optimizer) -> list[Optimizer]:
    return [outer for outer in list(_optimizers.values()) if any(value is optimizer for value in list(vars(outer).values()))]


def of(*kinds: type) -> list[Any]:
    """Returns the live objects of these classes."""
    return [instance for instance in list(_alive.values()) if isinstance(instance, kinds)]
