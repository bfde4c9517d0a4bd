"""Sorts the objects that a script trains with, and finds those that it has not named."""

from __future__ import annotations

import dataclasses
import gc
from typing import Any

import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau

from paceline import _compat
from paceline._base.refusals import refuse_sharding
from paceline._state.schedules import Scheduler
from paceline.errors import InvalidArgument

_SCHEDULERS = (LRScheduler, ReduceLROnPlateau)
_SHARDED = ("torch.distributed.fsdp", "torch.distributed._composable.fsdp", "deepspeed.runtime")


@dataclasses.dataclass
class Components:
    """The objects whose state makes up a replica."""

    models: list[torch.nn.Module] = dataclasses.field(default_factory=list)
    optimizers: list[Optimizer] = dataclasses.field(default_factory=list)
    schedulers: list[Scheduler] = dataclasses.field(default_factory=list)
    scalers: list[torch.amp.GradScaler] = dataclasses.field(default_factory=list)
    averages: list[Any] = dataclasses.field(default_factory=list)
    wrappers: dict[Optimizer, object] = dataclasses.field(default_factory=dict)

    def add(self, obj: Any) -> None:
        """Adds one object, without the wrappers of other packages. Raises InvalidArgument if it is of no known kind."""
        group: list[Any]
        if isinstance(obj, torch.nn.Module):
            if any(type(layer).__module__.startswith(_SHARDED) for layer in obj.modules()):
                refuse_sharding("FSDP or DeepSpeed")
            group = self.models
        elif isinstance(obj, Optimizer) or (hasattr(obj, "zero_grad") and isinstance(getattr(obj, "optimizer", None), Optimizer)):
            if hasattr(obj, "optimizer"):
                self.wrappers[obj.optimizer] = obj
            group, obj = self.optimizers, getattr(obj, "optimizer", obj)
        elif isinstance(obj, torch.amp.GradScaler):
            group = self.scalers if obj.is_enabled() else []
        elif hasattr(obj := getattr(obj, "scheduler", obj), "step") and hasattr(obj, "optimizer"):
            group = self.schedulers
        else:
            fix = "leave it out; of a loader, give the DataLoader inside"
            raise InvalidArgument(f"paceline.prepare() cannot use a {type(obj).__name__}", fix)
        if all(obj is not each for each in group):
            group.append(obj)

    def complete(self) -> None:
        """Adds the optimizers, schedulers and scalers of each kind that the script has given none of. A joiner needs their state too."""
        if self._find():
            gc.collect()  # An object that the script has replaced must not count.
            for each in self._find():
                self.add(each)

    def add_newer(self) -> None:
        """Adds the optimizers that the script has made since, with their schedulers. A wrapper shares the groups of its optimizer."""
        found = Components(self.models)
        found.complete()
        known = {id(group) for each in self.optimizers for group in each.param_groups}
        newer = [each for each in found.optimizers if id(each.param_groups[0]) not in known]
        self.optimizers += newer
        self.schedulers += [each for each in found.schedulers if getattr(each, "optimizer", None) in newer]

    def _find(self) -> list[Any]:
        found = _compat.find_instances(Optimizer, torch.amp.GradScaler, *_SCHEDULERS)
        numbers = {each: number for number, each in enumerate(each for model in self.models for each in model.parameters())}

        def first_parameter(optimizer: Optimizer) -> int:
            return min((numbers[each] for group in optimizer.param_groups for each in group["params"] if each in numbers), default=-1)

        optimizers = [each for each in found if isinstance(each, Optimizer) and not self.optimizers and first_parameter(each) >= 0]
        schedulers = [each for each in found if isinstance(each, _SCHEDULERS) and not self.schedulers]
        inner = [each for outer in schedulers for each in _compat.inner_schedulers(outer)]
        groups = {id(optimizer.param_groups[0]) for optimizer in (*self.optimizers, *optimizers)}  # Fabric's wrapper has the same groups.
        schedulers = [each for each in schedulers if each not in inner and id(each.optimizer.param_groups[0]) in groups]
        return [
            *sorted(optimizers, key=first_parameter),
            *sorted(schedulers, key=lambda each: (first_parameter(each.optimizer), type(each).__name__)),
            *(each for each in found if isinstance(each, torch.amp.GradScaler) and not self.scalers),
        ]
