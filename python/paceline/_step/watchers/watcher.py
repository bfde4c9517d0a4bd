"""The interface of all parts that observe a script's loop."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Concatenate, NamedTuple, ParamSpec

import torch
from torch.autograd.graph import Node

from paceline._base.backend import Backend
from paceline._base.notes import Notes
from paceline._data.division import Iteration
from paceline._state.replica import Replica
from paceline._step.cursor import Cursor
from paceline._step.gradients import GradientAverager
from paceline._step.setup import Setup
from paceline._step.step import Step

P = ParamSpec("P")


class Watcher:
    """Gets the events of a `Session`, in the order of these methods. A subclass overrides those that it needs."""

    def begin_window(self, step: Step) -> None:
        """A window begins, or goes on after a pause."""

    def begin_read(self, step: Step, one: Iteration) -> None:
        """The session reads the batch of an iteration. The iteration before may still be open."""

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        """The script runs its loop's body now."""

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        """A backward pass begins at these nodes. Only a script whose batches have a known size gets the event."""

    def before_update(self, step: Step) -> None:
        """The script has called an optimizer. The event comes again after the optimizer's closure."""

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        """The optimizer's call has ended, with or without an update."""

    def end_iteration(self, step: Step) -> None:
        """The open iteration is over, if there is one."""

    def pause_window(self, step: Step) -> None:
        """The step pauses for a dummy window or at the end of the loop."""

    def end_window(self, step: Step) -> None:
        """The script has completed the window. The step has not committed or aborted yet."""

    def after_window(self, step: Step) -> None:
        """The window's outcome is known."""

    def end_loop(self) -> None:
        """The epoch has no further window for this worker."""

    def leave_loop(self) -> None:
        """The script leaves its loop, or begins another one. A window may still be open."""

    def break_loop(self, step: Step) -> None:
        """The script has left its loop inside this step, whose window has ended now."""

    def end_training(self, left: Step | None = None) -> None:
        """The training has ended without an error, perhaps inside the step `left`. At exit, this follows `close`."""

    def close(self) -> None:
        """The phase or the process ends. The watcher removes its hooks."""


class PhaseParts(NamedTuple):
    """What the watchers of one phase observe."""

    setup: Setup
    backend: Backend
    replica: Replica
    cursor: Cursor
    gradients: GradientAverager
    notes: Notes


class PhaseWatcher(Watcher):
    """Lives as long as one phase. Its `_report` sends each diagnostic once."""

    def __init__(self, parts: PhaseParts) -> None:
        self._setup, self._backend, self._replica, self._cursor, self._gradients, self._notes = parts
        self._model, self._report = parts.replica.model, functools.cache(parts.backend.report)


class Listeners(dict[Callable[..., None], list[Callable[..., None]]]):
    """For each event, the methods that override it. Most watchers need few of a step's events."""

    _watchers: Sequence[Watcher] = ()

    def attach(self, watchers: Sequence[Watcher]) -> None:
        """From now on, only these watchers get the events, in this order."""
        self._watchers = watchers
        self.clear()

    def tell(self, event: Callable[Concatenate[Watcher, P], None], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """`event` is a method of the class `Watcher`."""
        for method in self[event]:
            method(*args, **kwargs)

    def __missing__(self, event: Callable[..., None]) -> list[Callable[..., None]]:
        methods = (getattr(watcher, event.__name__) for watcher in self._watchers)
        return self.setdefault(event, [method for method in methods if method.__func__ is not event])
