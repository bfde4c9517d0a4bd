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

# The last three do not call the constructor of their base class.
SCHEDULERS = (lr_scheduler.LRScheduler, lr_scheduler.ReduceLROnPlateau, lr_scheduler.SequentialLR, lr_scheduler.ChainedScheduler)

_alive: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()


@functools.cache
def install() -> None:
    """Records each such object from now on."""

    def record(usual: Callable[..., None], instance: object, /, *args: Any, **kwargs: Any) -> None:
        usual(instance, *args, **kwargs)
        _alive[id(instance)] = instance

    for kind in (Optimizer, torch.amp.GradScaler, swa_utils.AveragedModel, *SCHEDULERS):
        _patches.CONSTRUCTORS.wrap(kind, "__init__", record)
    for kind in (Optimizer, torch.amp.GradScaler):  # Pickle calls no constructor.
        _patches.CONSTRUCTORS.wrap(kind, "__setstate__", record)


def of(*kinds: type) -> list[Any]:
    """Returns the live objects of these classes."""
    return [instance for instance in list(_alive.values()) if isinstance(instance, kinds)]
