"""Finds the parts of a script whose result a `Mismatch` would change. The constants below list them."""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import NamedTuple, SupportsFloat

import torch

from paceline._base import transfers
from paceline._base.backend import Effect
from paceline._state.replica import Replica
from paceline._step.cursor import Cursor
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.mismatches import Mismatch, MismatchTracker
from paceline._step.watchers.watcher import Watcher


class Dependency(NamedTuple):
    """A part of the script whose result changes with these mismatches, even if the script keeps no count."""

    kind: str
    text: str
    mismatches: tuple[Mismatch, ...] = tuple(Mismatch)


_ASK = "under `if paceline.should_step():`"
_SETTINGS = Dependency(
    "own_schedule", "the script sets its optimizer by its own counter. Use paceline.steps() before optimizer.step()"
)
_SCHEDULER = Dependency(
    "scheduler_in_window", f"the scheduler steps for each micro-batch. Call it {_ASK}", (Mismatch.MICRO_BATCHES,)
)
_WEIGHTS = Dependency("own_update", f"the script changes its weights by itself. Do that {_ASK}")
_GRADIENTS = Dependency(
    "kept_gradients", "the script keeps its gradients. Call zero_grad() in each step", (Mismatch.REPEAT, Mismatch.SKIP)
)
_AVERAGE_OF_ITERATIONS = Dependency(
    "averaged_weights",
    f"the script averages its weights. Call paceline.register_average(ema), and update it on all workers {_ASK}",
)
_AVERAGE_OF_UPDATES = _AVERAGE_OF_ITERATIONS._replace(mismatches=(Mismatch.REPEAT, Mismatch.EXTRA))
# An extra iteration harms a watched average only if it moves that average, and the run sees that.
_AVERAGE_OF_STEPS = _AVERAGE_OF_ITERATIONS._replace(mismatches=(Mismatch.REPEAT,))
_UNSHARED_AVERAGE = _AVERAGE_OF_ITERATIONS._replace(mismatches=(Mismatch.SKIP,))


class _Asked(enum.Enum):
    """The script's last call of `should_step`."""

    NEVER = enum.auto()
    EARLIER = enum.auto()
    IN_THIS_ITERATION = enum.auto()


class Dependencies(Watcher):
    """Collects each `Dependency` that the script shows."""

    def __init__(self, setup: Setup, replica: Replica, cursor: Cursor) -> None:
        self.weights: list[torch.Tensor] = []  # Some weights at the start of the window.
        self._setup, self._replica, self._cursor = setup, replica, cursor
        self._found: set[Dependency] = set()
        self._asked = _Asked.NEVER
        # `Cursor.restores` when a dry run last moved an average. Only a restore undoes that.
        self._averaged_at: int | None = None
        self._dummy_averaged_at: int | None = None  # The same for a dummy, as a resume has before its restore.
        self._settings: list[SupportsFloat] = []  # The optimizers' settings before the last update.
        self._aborted: tuple[int, list[float]] | None = None  # The last aborted step, and the settings of its update.

    def begin_window(self, step: Step) -> None:
        if self.weights is not self._replica.trained_sample():
            self.weights = self._replica.model.sample(2)
        self._replica.averages.have_moved()  # An update between two windows belongs to a whole step or to an epoch.

    def on_should_step(self) -> None:
        self._asked = _Asked.IN_THIS_ITERATION

    def on_scheduler(self, step: Step | None) -> None:
        if step and not step.ends_window:
            self._found.add(_SCHEDULER)

    def before_update(self, step: Step) -> None:
        values: list[object] = []
        rates: list[SupportsFloat] = []
        for optimizer in self._replica.optimizers:
            for group in optimizer.param_groups:
                values += *group.values(), *group.get("betas", ())
                if (rate := group.get("lr")) is not None:  # It may be a tensor on a device.
                    rates.append(transfers.number(rate))
        self._settings = [value for value in values if isinstance(value, (int, float))]
        self._settings += rates

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        """Two attempts at a step must have the same settings.

        Some optimizers keep their state among their settings.
        """
        if step.is_aborted:
            self._aborted = step.window.step, list(map(float, self._settings))
        elif step.counts and self._aborted:
            if self._aborted[0] == step.window.step and self._aborted[1] != list(map(float, self._settings)):
                self._found.add(_SETTINGS)
            self._aborted = None

    def end_iteration(self, step: Step) -> None:
        # Without a loader a window ends inside optimizer.step(), so the update of an average falls into the next
        # window.
        if self._replica.averages.have_moved() and self._setup.order:
            if step.window.is_dry_run:
                self._averaged_at = self._cursor.restores
            elif not step.ends_window:
                self._found.add(_AVERAGE_OF_ITERATIONS)
            elif step.window.is_dummy:
                self._dummy_averaged_at = self._cursor.restores
            elif not (self._asked is _Asked.IN_THIS_ITERATION and step.may_commit):
                self._found.add(_AVERAGE_OF_STEPS if step.window.counts else _AVERAGE_OF_UPDATES)
        if step.ends_window and step.needs_earlier_gradients:
            self._found.add(_GRADIENTS)
        if self._asked is _Asked.IN_THIS_ITERATION:
            self._asked = _Asked.EARLIER

    def after_window(self, step: Step) -> None:
        if step.window.traits.assigned:
            if self._averaged_at == self._cursor.restores:
                self._found.add(_AVERAGE_OF_UPDATES)
            if not step.may_commit and not self._replica.model.still_has(self.weights):
                self._found.add(_WEIGHTS)
        # Inside its own loop, no code of the script runs between two windows.
        self.weights = self._replica.trained_sample() if step.may_commit and self._setup.has_own_loop else []

    def end_loop(self) -> None:
        self.weights = []

    def diagnostics(self, tracker: MismatchTracker) -> Iterator[tuple[Effect, str, str]]:
        """Yields the arguments for `Backend.report`.

        For an unregistered average, it first adds the dry runs to `tracker` as a skip.
        """
        averages, setup = self._replica.averages, self._setup
        if tracker.has_made_dry_run and averages.has_unregistered and setup.settings.is_main_now:
            tracker.seen.add(Mismatch.SKIP)  # The average lacks the weights of those steps.
        if averages.has_unregistered or (averages.is_stale and Mismatch.SKIP in tracker.seen):
            self._found.add(_UNSHARED_AVERAGE)
        if self._dummy_averaged_at == self._cursor.restores:
            self._found.add(_AVERAGE_OF_UPDATES)
        for kind, text, causes in self._found | self._suspected():
            if causes != (Mismatch.MICRO_BATCHES,):
                yield Effect.WAITS, kind, f"the run waits for late workers, because {text}"
            if cause := tracker.first_of(*causes):
                yield Effect.DIFFERENCE, kind, f"{tracker.text(cause)}, and {text}"

    def _suspected(self) -> set[Dependency]:
        """If the run cannot see when an average is updated, only a call of `should_step` clears the script."""
        averages = self._replica.averages
        is_unwatched = averages.has_unregistered or (averages.registered and not self._setup.order)
        if is_unwatched and self._asked is _Asked.NEVER:
            return {_AVERAGE_OF_UPDATES}
        return set()
