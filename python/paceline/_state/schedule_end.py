"""Finds the step at which a learning-rate schedule ends."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Mapping, Sequence
from typing import Any

from torch.optim import lr_scheduler

from paceline import _compat
from paceline._state.schedules import Schedule

_WSD_PHASES = ("num_warmup_steps", "num_stable_steps", "num_decay_steps")  # Transformers' warm-up, stable, decay.


def training_length(scheduler: object) -> int | None:
    """Returns the steps of the whole training, which `OneCycleLR` and the schedules of Transformers and Diffusers get.

    The `T_max` of `CosineAnnealingLR` is no such length, because it may be one of several cycles.
    """
    arguments = _arguments_of(next(iter(getattr(scheduler, "lr_lambdas", ())), None))
    if all(isinstance(arguments.get(name), int) for name in _WSD_PHASES):
        return _positive(sum(arguments[name] for name in _WSD_PHASES))
    return _positive(arguments.get("num_training_steps", getattr(scheduler, "total_steps", None)))


def stated_end(schedulers: Sequence[Any]) -> int | None:
    """Returns the number of steps after which schedulers that step together have completed their decay.

    A warm-up leaves that to the other schedulers. The result is None if one of the others has no end.
    """
    ends = [_end_of(scheduler) for scheduler in schedulers if not _is_warm_up(scheduler)]
    return max(filter(None, ends)) if ends and all(ends) else None


def _end_of(scheduler: Any) -> int | None:
    if isinstance(scheduler, lr_scheduler.SequentialLR):
        start, last = _compat.last_in_sequence(scheduler)
        end = stated_end([last])
        return end and start + end
    if isinstance(scheduler, lr_scheduler.ChainedScheduler):
        return stated_end(_compat.chained_schedulers(scheduler))
    if isinstance(scheduler, lr_scheduler.CosineAnnealingLR):
        return _positive(scheduler.T_max)
    if isinstance(scheduler, lr_scheduler.LinearLR):  # A learning rate above 0 may stay for the rest of the training.
        return _positive(scheduler.total_iters) if scheduler.end_factor == 0 else None
    if isinstance(scheduler, lr_scheduler.PolynomialLR):
        return _positive(scheduler.total_iters)
    return training_length(scheduler)


def _is_warm_up(scheduler: object) -> bool:
    if isinstance(scheduler, lr_scheduler.LinearLR):
        return scheduler.start_factor <= scheduler.end_factor
    return isinstance(scheduler, lr_scheduler.ConstantLR)


def _arguments_of(function: object) -> Mapping[str, Any]:
    if isinstance(function, functools.partial):
        return function.keywords
    if inspect.isfunction(function):
        with contextlib.suppress(ValueError):  # A variable of the closure has no value yet.
            return inspect.getclosurevars(function).nonlocals
    return {}


def _positive(steps: object) -> int | None:
    """Scripts often compute a length with `/`, or take it from an argument such as 1e4."""
    if isinstance(steps, float) and steps.is_integer():
        steps = int(steps)
    return steps if isinstance(steps, int) and steps > 0 else None


class ScheduleEnd:
    """The step of the run at which a script's schedule ends. `_step/step_limit.py` ends the script's loop there.

    Attributes
    ----------
    length
        Steps of the whole schedule, or 0 if it states no end.
    """

    def __init__(self, schedules: Sequence[Schedule] = (), step: int = 0) -> None:
        self._schedules = schedules
        self.length = stated_end([schedule.scheduler for schedule in schedules]) or 0
        left = self.length - max((_steps_of(schedule) for schedule in schedules), default=0)
        self._end = step + left if left > 0 else 0  # A script may resume after the end on purpose.

    def ahead_of(self, step: int) -> int:
        """Returns the end, or 0 if the run at this step has passed it, or if the schedule does not count steps."""
        counts_steps = all(one.follows_steps or one.is_unobserved for one in self._schedules)
        return self._end if step <= self._end and counts_steps else 0

    def cancel(self) -> None:
        """The script trains on after the end."""
        self._end = 0


def _steps_of(schedule: Schedule) -> int:
    """A `ChainedScheduler` has no count of its own."""
    counts = (getattr(inner, "last_epoch", 0) for inner in _compat.inner_schedulers(schedule.scheduler))
    return max([schedule.steps, *counts])
