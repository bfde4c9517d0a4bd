"""Sorts the objects that a script trains with, and adds those that it has not named."""

from __future__ import annotations

import dataclasses
import gc
from typing import TypeGuard, TypeVar, cast

import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.swa_utils import AveragedModel

from paceline import _compat
from paceline._base.refusals import refuse_sharding
from paceline._state import instances
from paceline._state.schedules import Scheduler
from paceline._state.tensors import parameters_of
from paceline.errors import InvalidArgument

T = TypeVar("T")

_SHARDED = ("torch.distributed.fsdp", "torch.distributed._composable.fsdp", "deepspeed.runtime")


def _add_once(group: list[T], component: T) -> None:
    if all(component is not known for known in group):
        group.append(component)


def _is_scheduler(obj: object) -> TypeGuard[Scheduler]:
    return hasattr(obj, "step") and hasattr(obj, "optimizer")


def _wraps_optimizer(obj: object) -> bool:
    return hasattr(obj, "zero_grad") and isinstance(getattr(obj, "optimizer", None), Optimizer)


@dataclasses.dataclass
class Components:
    """The objects whose state makes up a replica."""

    models: list[torch.nn.Module] = dataclasses.field(default_factory=list)
    optimizers: list[Optimizer] = dataclasses.field(default_factory=list)
    schedulers: list[Scheduler] = dataclasses.field(default_factory=list)
    scalers: list[torch.amp.GradScaler] = dataclasses.field(default_factory=list)
    averages: list[object] = dataclasses.field(default_factory=list)
    wrappers: dict[Optimizer, object] = dataclasses.field(default_factory=dict)
    prepared: list[torch.nn.Module] = dataclasses.field(default_factory=list)  # A framework's models, trained or not.
    # The settings of each optimizer's groups when the script added it.
    added_groups: dict[Optimizer, list[dict[str, object]]] = dataclasses.field(default_factory=dict)
    # Whether the script has learned a checkpoint's step or variables, and so may have set that step's rate.
    knows_position: bool = False

    def scheduled_keys(self, optimizer: Optimizer) -> set[str]:
        """Returns the settings that the script's own schedule may have moved before the first batch."""
        pairs = zip(self.added_groups.get(optimizer, ()), optimizer.param_groups) if self.knows_position else ()
        return {key for first, group in pairs for key, value in first.items() if group.get(key) is not value}

    def add(self, obj: object) -> None:
        """Adds one object, without the wrappers of other packages.

        Raises InvalidArgument if it is of no known kind.
        """
        if isinstance(obj, torch.nn.Module):
            if any(type(layer).__module__.startswith(_SHARDED) for layer in obj.modules()):
                refuse_sharding("FSDP or DeepSpeed")
            _add_once(self.models, obj)
        elif isinstance(obj, Optimizer) or _wraps_optimizer(obj):
            if hasattr(obj, "optimizer"):
                self.wrappers[obj.optimizer] = obj
            optimizer = cast(Optimizer, getattr(obj, "optimizer", obj))
            _add_once(self.optimizers, optimizer)
            self.added_groups.setdefault(optimizer, list(map(dict, optimizer.param_groups)))
        elif isinstance(obj, torch.amp.GradScaler):
            if obj.is_enabled():
                _add_once(self.scalers, obj)
        else:
            scheduler = getattr(obj, "scheduler", obj)
            if not _is_scheduler(scheduler):
                fix = "give each model, optimizer and scheduler by itself, and the batches as an iterable"
                raise InvalidArgument(f"Paceline cannot use a {type(scheduler).__name__}", fix)
            _add_once(self.schedulers, scheduler)

    def frozen_models(self) -> list[torch.nn.Module]:
        """Returns the prepared models that are neither trained nor an average of the weights, such as a base model or
        a teacher.
        """
        optimizers = [*self.optimizers, *instances.of(Optimizer)]
        trained = set(parameters_of(*(optimizer for optimizer in optimizers if hasattr(optimizer, "param_groups"))))
        changing = [*map(_compat.unwrap, self.models), *self.averages, *instances.of(AveragedModel)]
        return [model for model in self.prepared if model not in changing and trained.isdisjoint(model.parameters())]

    def complete(self) -> None:
        """Adds the optimizers, schedulers and scalers of each kind that the script has given none of.

        A joiner needs their state too.
        """
        if not instances.are_in_variables(self._find()):
            gc.collect()  # An object that the script has replaced must not count.
        for component in self._find():
            self.add(component)

    def add_newer(self) -> None:
        """Adds the optimizers that the script has made since, with their schedulers.

        A wrapper shares the groups of its optimizer.
        """
        found = Components(self.models)
        found.complete()
        known = {id(group) for optimizer in self.optimizers for group in optimizer.param_groups}
        newer = [optimizer for optimizer in found.optimizers if id(optimizer.param_groups[0]) not in known]
        self.optimizers += newer
        self.schedulers += [
            scheduler for scheduler in found.schedulers if getattr(scheduler, "optimizer", None) in newer
        ]

    def _find(self) -> list[object]:
        parameters = (parameter for model in self.models for parameter in model.parameters())
        numbers: dict[torch.Tensor, int] = {parameter: number for number, parameter in enumerate(parameters)}

        def first_parameter(optimizer: Optimizer) -> int:
            return min((numbers[weight] for weight in parameters_of(optimizer) if weight in numbers), default=-1)

        optimizers = [] if self.optimizers else instances.of(Optimizer)
        optimizers = [optimizer for optimizer in optimizers if first_parameter(optimizer) >= 0]
        schedulers = [] if self.schedulers else instances.of(LRScheduler)
        schedulers = [
            scheduler for scheduler in schedulers if hasattr(getattr(scheduler, "optimizer", None), "param_groups")
        ]
        inner = [scheduler for outer in schedulers for scheduler in _compat.inner_schedulers(outer)]
        # Fabric's wrapper has the same groups.
        groups = {id(optimizer.param_groups[0]) for optimizer in (*self.optimizers, *optimizers)}
        schedulers = [
            scheduler
            for scheduler in schedulers
            if scheduler not in inner and id(scheduler.optimizer.param_groups[0]) in groups
        ]
        return [
            *sorted(optimizers, key=first_parameter),
            *sorted(
                schedulers, key=lambda scheduler: (first_parameter(scheduler.optimizer), type(scheduler).__name__)
            ),
            *([] if self.scalers else instances.of(torch.amp.GradScaler)),
        ]
