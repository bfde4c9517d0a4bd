"""Lets an edit of the optimizer's or a scheduler's settings take effect in a resumed run.

A replica brings the settings of the script that has trained it, and would overwrite the edit. So it also says how that
script has first made them. A script that has made them otherwise puts its own values back, as if it had had them from
the first step. The run has refused all edits for which that is impossible (paceline/core/agreement.h).
"""

from __future__ import annotations

import collections
import copy
import inspect
from collections.abc import Collection, Mapping, Sequence
from typing import Any, TypedDict

import numpy
import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from paceline import _compat
from paceline._state import state
from paceline._state.schedules import Schedule, Scheduler

# The values of the facts by their names, for the topics `optimizer` and `schedule`.
SettingFacts = Mapping[str, Mapping[str, str]]


class _OptimizerRecord(TypedDict):
    """The first learning rate of each group, and checksums of the groups' settings and the schedulers' attributes."""

    rates: list[float]
    groups: list[dict[str, int]]
    attributes: list[dict[str, int]]


class EditRecord(TypedDict):
    facts: SettingFacts
    optimizers: list[_OptimizerRecord]


class Edits:
    """Keeps the settings of a script that has not trained yet.

    Without `facts`, the script takes the settings of each replica.
    """

    def __init__(
        self,
        optimizers: Sequence[Optimizer] = (),
        schedules: Sequence[Schedule] = (),
        facts: SettingFacts | None = None,
    ) -> None:
        self._facts = facts
        self._optimizers = [_FirstSettings(optimizer, schedules) for optimizer in optimizers] if facts else []
        self._record: EditRecord | None = (
            {"facts": facts, "optimizers": [one.record for one in self._optimizers]} if facts else None
        )

    def state_dict(self) -> EditRecord | None:
        return self._record

    def apply(self, received: EditRecord | None) -> bool:
        """Call it after loading a replica, with the `state_dict()` of its script.

        Returns True if it has changed a schedule.
        """
        if not self._facts:
            self._record = received
        if not (self._facts and received):
            return False
        edited = {
            topic
            for topic, values in self._facts.items()
            if any(received["facts"][topic].get(name, value) != value for name, value in values.items())
        }
        pairs = zip(self._optimizers, received["optimizers"]) if edited else ()
        return any([own.restore(record, has_other_schedule="schedule" in edited) for own, record in pairs])


class _FirstSettings:
    """The groups of one optimizer, and the attributes of its schedulers, before the first step."""

    def __init__(self, optimizer: Optimizer, schedules: Sequence[Schedule]) -> None:
        self._optimizer = optimizer
        self._present = schedules  # A framework's hook may replace a scheduler in this list.
        self._schedules = [one for one in schedules if _belongs_to(one.scheduler, optimizer)]
        self._schedulers = [inner for one in self._schedules for inner in _with_parts(one.scheduler)]
        # A scheduler may refer to these.
        self._shared = set(map(id, [optimizer.param_groups, *optimizer.param_groups]))
        self._groups = [self._copy(group, without=state.MACHINE_OPTIONS) for group in optimizer.param_groups]
        self._attributes = [
            self._copy(vars(scheduler), without=("optimizer", "step")) for scheduler in self._schedulers
        ]
        self.record: _OptimizerRecord = {
            "rates": [_number(group.get("initial_lr", group.get("lr"))) for group in self._groups],
            "groups": list(map(_checksums, self._groups)),
            "attributes": list(map(_checksums, self._attributes)),
        }

    def restore(self, other: _OptimizerRecord, has_other_schedule: bool) -> bool:
        """Sets each value that the script of the record `other` has made otherwise.

        Returns True if the schedule has changed.

        A learning rate keeps the factor by which it has decayed.
        """
        for number, group in enumerate(self._optimizer.param_groups[: len(self._groups)]):
            first, keys = self._groups[number], _other_keys(self.record["groups"][number], other["groups"][number])
            group.update(self._copy({key: first[key] for key in keys - {"lr"}}))
            # A scheduler has added such keys, as `initial_lr`.
            if keys - self._optimizer.defaults.keys():
                has_other_schedule = True
            rate, old = self.record["rates"][number], other["rates"][number]
            if rate != old:
                set_rate(group, rate * _number(group["lr"]) / old if old else rate)
        present = [one for one in self._present if _belongs_to(one.scheduler, self._optimizer)]
        if has_other_schedule and present == self._schedules and len(present) == 1 and present[0].is_repeatable:
            self._replay(self._schedules[0])
        elif has_other_schedule:
            self._restore_attributes(other)
        return has_other_schedule

    def _restore_attributes(self, other: _OptimizerRecord) -> None:
        """The script gives its scheduler a metric or a position, or chooses among several schedulers.

        So their state stays.
        """
        for scheduler, first, own, old in zip(
            self._schedulers, self._attributes, self.record["attributes"], other["attributes"]
        ):
            vars(scheduler).update(self._copy({key: first[key] for key in _other_keys(own, old)}))
            _compat.refresh_last_rates(scheduler)

    def _replay(self, schedule: Schedule) -> None:
        """Makes all the scheduler's steps again.

        Most schedulers compute a learning rate from the one before, so new attributes are not enough.
        """
        steps = schedule.steps
        for group, first in zip(self._optimizer.param_groups, self._groups):
            set_rate(group, first["lr"])
        for scheduler, first in zip(self._schedulers, self._attributes):
            vars(scheduler).update(self._copy(first))
        schedule.replay(steps)

    def _copy(self, values: Mapping[str, object], without: Collection[str] = ()) -> dict[str, Any]:
        """Copies what a step or `load_state_dict` may change in place.

        `deepcopy` would follow a function to the whole model.
        """

        def copied(value: object) -> object:
            if id(value) in self._shared or inspect.isroutine(value):
                return value
            if isinstance(value, (torch.nn.Module, torch.nn.Parameter)):
                return value
            if type(value) is list or type(value) is tuple:
                return type(value)(map(copied, value))
            if isinstance(value, torch.Tensor):
                return value.clone()
            if callable(value) or isinstance(value, (dict, set, collections.deque, numpy.ndarray)):
                return copy.copy(value)
            return value

        return {key: copied(value) for key, value in values.items() if key not in without}


def _belongs_to(scheduler: Scheduler, optimizer: Optimizer) -> bool:
    """A scheduler may have a wrapper of the optimizer, which shares its groups."""
    return any(group is optimizer.param_groups[0] for group in getattr(scheduler.optimizer, "param_groups", ()))


def _with_parts(scheduler: object) -> list[object]:
    """Returns the scheduler and those inside it, such as the one that follows a warm-up."""
    found = [scheduler]
    for outer in found:
        values = [
            item for value in vars(outer).values() for item in (value if isinstance(value, (list, tuple)) else [value])
        ]
        found += [value for value in values if isinstance(value, LRScheduler) and value not in found]
    return found


def _number(rate: object) -> float:
    """An optimizer that finds its own learning rate may have None."""
    return float(rate) if isinstance(rate, (int, float, torch.Tensor)) else 0.0


def _checksums(values: Mapping[str, object]) -> dict[str, int]:
    return {key: state.checksum(value) for key, value in values.items()}


def _other_keys(own: dict[str, int], other: dict[str, int]) -> set[str]:
    return {key for key, checksum in own.items() if other.get(key, checksum) != checksum}


def set_rate(group: dict[str, Any], rate: float | torch.Tensor) -> None:
    group["lr"] = group["lr"].fill_(rate) if isinstance(group["lr"], torch.Tensor) else rate
