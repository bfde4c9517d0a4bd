"""The counts that a script asks for: its optimizer steps, and the workers."""

from __future__ import annotations

import contextlib
import time
import weakref
from collections.abc import Iterable

from torch.optim import Optimizer

from paceline import _copies
from paceline._adapters import saved_steps
from paceline._base import environment
from paceline._step import resume
from paceline._step.session import Session
from paceline.errors import Unavailable


def steps_in_run(session: Session) -> int:
    if not session.cursor.restores and not session.setup.phase.training:  # The run's replica has yet to arrive.
        known = max(session.progress.updates, resume.saved_loop(session.settings).steps)
        if not session.has_joined or known > session.progress.updates:
            session.variables.note_steps(known)
            return known
    step = session.step
    if session.setup.is_decoded and step and step.window.assignment and not step.has_updated:
        # The worker's first partition has counted the step already. A loss may depend on this number, so all
        # partitions need the same one.
        assignment = step.window.assignment
        return session.progress.updates - (assignment.step - assignment.parts[0].step)
    return session.progress.updates


class StepsAlone:
    """Counts the optimizer steps of a script without a run."""

    def __init__(self) -> None:
        self._steps = 0
        self._hook = contextlib.ExitStack()
        self._is_counted: weakref.WeakKeyDictionary[Optimizer, bool] = weakref.WeakKeyDictionary()

    def begin_training(self, optimizers: Iterable[Optimizer]) -> None:
        self._steps = 0
        for earlier in saved_steps.prepared_alone()[0]:
            self._is_counted.setdefault(earlier, False)
        for optimizer in optimizers:
            self.follow(optimizer)

    def follow(self, optimizer: Optimizer) -> None:
        """Counts the steps of this optimizer instead of an earlier one, as a run does."""

        def count(*_: object) -> None:
            self._steps += 1

        self._hook.close()
        self._hook.enter_context(_copies.hidden_hook(optimizer.register_step_post_hook(count)))
        self._is_counted.update(dict.fromkeys(self._is_counted, False) | {optimizer: True})

    def read(self) -> int:
        """A script for Accelerate needs no `prepare`, so this may be the first call."""
        optimizers, schedulers = saved_steps.prepared_alone()
        if optimizers and optimizers[-1] not in self._is_counted:  # As in a run, it begins a new training.
            self._steps = 0
            self.follow(optimizers[-1])
        if optimizers and self._is_counted[optimizers[-1]]:  # Others belong to earlier trainings, as in a notebook.
            return max(self._steps, saved_steps.steps_in(optimizers, schedulers))
        return self._steps


class WorkerCount:
    """Asks the run once a second at most."""

    def __init__(self) -> None:
        self._count, self._asked = 0, float("-inf")

    def read(self, settings: environment.Settings) -> int:
        if time.monotonic() > self._asked + 1:
            with contextlib.suppress(Unavailable):
                status = environment.ask_for_status(settings)
                present = [worker for worker in status["workers"] if worker["state"] != "out"]
                self._count = len(present) + status.get("other_workers", 0)
            self._asked = time.monotonic()
        return self._count or settings.size  # The status counts no worker before training begins.
