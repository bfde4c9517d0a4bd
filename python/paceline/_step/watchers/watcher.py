"""The interface of all parts that observe a script's loop."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import torch
from torch.autograd.graph import Node

from paceline._data.division import Iteration
from paceline._step.step import Step


class Watcher:
    """Gets the events of a `Session`, in the order of these methods. A subclass overrides those that it needs."""

    def enter_epoch(self) -> None:
        """`paceline.epochs()` yields an epoch that the run has not left. Only `process_watchers` get the event."""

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


class Listeners(dict[str, list[Watcher]]):
    """For the name of an event, the watchers that override its method. Most watchers need few of a step's events."""

    def __init__(self, watchers: Callable[[], Sequence[Watcher]]) -> None:
        self._watchers = watchers

    def __missing__(self, event: str) -> list[Watcher]:
        ignored = getattr(Watcher, event)
        self[event] = [watcher for watcher in self._watchers() if getattr(type(watcher), event) is not ignored]
        return self[event]
