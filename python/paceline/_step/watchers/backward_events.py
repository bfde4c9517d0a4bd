"""Tells the parts of a session about each backward pass of an iteration."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from paceline._data.division import Iteration
from paceline._patches import backward
from paceline._step.step import Step
from paceline._step.watchers.backward_writes import BackwardWrites
from paceline._step.watchers.bfloat16 import BFloat16Watch
from paceline._step.watchers.watcher import Listeners, PhaseParts, PhaseWatcher, Watcher


class BackwardEvents(PhaseWatcher):
    """Gives the loss to `gradients`, and sends `before_backward` to the `listeners`."""

    def __init__(self, parts: PhaseParts, writes: BackwardWrites, listeners: Listeners) -> None:
        super().__init__(parts)
        self._writes, self._listeners = writes, listeners
        self._bfloat16, self._is_audited = BFloat16Watch(parts.backend), False

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._is_audited = step.window.task is not None
        backward.observe(self._around)

    def end_iteration(self, step: Step | None = None) -> None:
        backward.observe(None)

    close = end_iteration

    @contextlib.contextmanager
    def _around(self, call: backward.Call) -> Iterator[None]:
        setup, roots = self._setup, call.roots
        if setup.order and not setup.logs_whole_loss:
            self._gradients.announce_loss(call.loss)
        self._bfloat16.check(roots, self._is_audited)
        marks = self._writes.begin_backward()
        if setup.division.batch_size:
            self._listeners.tell(Watcher.before_backward, roots)
        yield
        self._writes.end_backward(marks)
