"""Notices when a loop has other iterations than alone, and what in the script depends on their number."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Container, Iterator
from typing import Any, NamedTuple

import torch

from paceline._base.backend import Backend, Effect
from paceline._state.replica import Replica
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watcher import Watcher


class Shift(enum.Enum):
    """A reason for other iterations."""

    REPEAT = "the run has repeated a step"
    SKIP = "a worker has skipped steps that were made without it"
    EXTRA = "a worker has had extra iterations, for example for the partitions of a code"
    MICRO_BATCHES = "each worker runs only its own micro-batches"


class Dependency(NamedTuple):
    """A part of the script whose result changes with these shifts."""

    kind: str
    what: str
    fix: str
    shifts: frozenset[Shift] = frozenset(Shift)


_SETTINGS = Dependency(
    "own_schedule",
    "the script seems to set its optimizer's settings from its own counter",
    "Compute them from paceline.steps() before optimizer.step()",
)
_SCHEDULER = Dependency(
    "scheduler_in_window",
    "the script calls its scheduler for each micro-batch",
    "Call it under `if paceline.should_step():`",
    frozenset({Shift.MICRO_BATCHES}),
)
_WEIGHTS = Dependency("own_update", "the script changes its weights by itself", "Do that under `if paceline.should_step():`")
_GRADIENTS = Dependency(
    "kept_gradients",
    "the script keeps its gradients after optimizer.step()",
    "Call optimizer.zero_grad() in each step",
    frozenset({Shift.REPEAT, Shift.SKIP}),
)
_LENGTH = Dependency("left_loop", "the script seems to end its loop by its own counter", "End it when `paceline.steps() >= limit`")
_STEP_LIMIT = _LENGTH._replace(shifts=frozenset({Shift.REPEAT, Shift.SKIP}))
_LIMIT = _LENGTH._replace(shifts=frozenset({Shift.MICRO_BATCHES}))
_AVERAGE_OF_PASSES = Dependency(
    "averaged_weights",
    "the script averages its weights",
    "Call paceline.register_average(ema) before the training, and update the average under `if paceline.should_step():`",
)
_AVERAGE_OF_UPDATES = _AVERAGE_OF_PASSES._replace(shifts=frozenset({Shift.REPEAT, Shift.EXTRA}))
_UNREGISTERED_AVERAGE = _AVERAGE_OF_PASSES._replace(shifts=frozenset({Shift.SKIP}))
_STALE_AVERAGE = _UNREGISTERED_AVERAGE._replace(fix="Register and update the average on all workers")


class CounterWatch(Watcher):
    """Reports findings. A dependency makes the run wait for late workers. Together with a shift, in any order, it ends exactness.

    It pins no step, because the workers may notice a dependency at different times.
    """

    def __init__(self, setup: Setup, backend: Backend, replica: Replica) -> None:
        self._setup, self._backend, self._replica = setup, backend, replica
        self._shifts: set[Shift] = set()
        self._dependencies: set[Dependency] = set()
        self._reported: set[tuple[Effect, str]] = set()
        self._step: Step | None = None
        self._next_step = replica.progress.step
        self._check_turns = 0  # Turns of a check since the last step. They stand for the steps that the run has made meanwhile.
        self._surplus = 0  # Number of check turns that the script has counted as steps, but the run has not made.
        self._has_checked = False
        self._is_settled = False  # Whether the script has changed its settings, or has called its optimizer, in this turn.
        self._is_repeat = False  # Whether it has done so in an earlier attempt at the open step.
        self._settings: list[dict[str, Any]] = []
        self._weights: list[torch.Tensor] = []  # Some weights at the start of the turn.
        self._knows_steps = False  # Whether the script has called `steps` in this turn, and after the last update.
        self._kept_steps = -2  # Last result of `steps` that the script has kept or compared.
        self._has_left = False  # Whether the script has left a loop without the help of `steps`.
        self._has_trained_epoch = False
        self._skipped_part = False  # Whether the script has skipped its part in the last turn.
        self._skips_by_size = False  # Whether it has ever trained a whole batch whose part it had skipped.
        self._has_lost_batch = False  # Whether all workers have skipped their parts of a batch, which the run does not repeat.
        self._has_asked = False  # Whether the script has called `should_step` in this pass.
        self.uses_should_step = False
        self._ends_by_steps = False  # Whether the loop's limit counts whole windows.

    # ---- the script ----

    def on_steps(self, keeps_or_compares: bool) -> None:
        self._check_settings()
        self._knows_steps = True
        if keeps_or_compares:
            self._kept_steps = self._replica.progress.updates

    def on_should_step(self) -> None:
        self._check_settings()
        self._has_asked = self.uses_should_step = True

    def takes_back_surplus(self) -> bool:
        """Says whether the script shall not count this step. That is safe only after the calls of its optimizer and its schedulers."""
        is_done = self._step is not None and self._step.has_stepped and all(each.is_level for each in self._replica.schedules)
        if takes := self._surplus > 0 and is_done:
            self._surplus -= 1
        return takes

    def on_loop(self, limits: Container[str | None]) -> None:
        """A worker that counts only its own micro-batches may never reach the limit, so no early end would show it."""
        self._ends_by_steps = "steps" in limits
        if "iterations" in limits:
            self._dependencies.add(_LIMIT)

    def before_update(self, step: Step) -> None:
        self._is_settled = True
        self._check_settings()

    def after_update(self, step: Step) -> None:
        """Some optimizers keep their state among their settings."""
        self._settings, self._knows_steps = self._read_settings(), False

    @contextlib.contextmanager
    def scheduling(self, has_arguments: bool) -> Iterator[None]:
        """A scheduler steps in the block. It follows the run's steps, unless the script gives it a position."""
        self._check_settings()
        if self._step and not self._step.ends_window:
            self._dependencies.add(_SCHEDULER)
        yield
        if not has_arguments:
            self._settings = self._read_settings()

    # ---- the session ----

    def begin_turn(self, step: Step) -> None:
        # After an abort, a late worker may get another worker's replica.
        self._is_repeat &= step.turn.step == self._next_step and _are_equal(self._settings, self._read_settings())
        self._step, self._settings, self._weights = step, self._read_settings(), self._replica.model.sample(2)
        self._is_settled = False
        self._knows_steps = self._kept_steps == self._replica.progress.updates
        self._replica.averages.note_weights()
        self._replica.averages.have_moved()  # An update between two turns belongs to a whole step or to an epoch.

    def end_pass(self, step: Step) -> None:
        # Without a loader a turn ends inside optimizer.step(), so the update of an average falls into the next turn.
        if self._replica.averages.have_moved() and self._setup.order and not step.turn.is_check:
            if not step.ends_window:
                self._dependencies.add(_AVERAGE_OF_PASSES)
            elif not (self._has_asked and step.may_commit):
                self._dependencies.add(_AVERAGE_OF_UPDATES)
        if step.ends_window and step.needs_earlier_gradients:
            self._dependencies.add(_GRADIENTS)
        self._has_asked = False

    def after_turn(self, step: Step) -> None:
        turn = step.turn
        self._check_settings()
        self._step = None
        self._replica.averages.end_turn()
        if turn.is_check:
            self._check_turns, self._has_checked = self._check_turns + 1, True
        elif shift := self._shift_of(step):
            self._shifts.add(shift)
        if turn.assignment and not step.may_commit and not self._replica.model.still_has(self._weights):
            self._dependencies.add(_WEIGHTS)
        if turn.assignment:
            self._has_trained_epoch = True
            self._is_repeat = self._is_settled and (step.is_aborted or turn.is_partial)
            self._note_skips(step)
            self._note_position(turn.step)
            self._next_step += turn.counts and not step.is_aborted
            self._report()

    def end_loop(self, is_early: bool, has_updated: bool = False) -> None:
        """An exception also ends a loop early. So that counts only after an update, or if the script goes on or ends well."""
        progress, is_main = self._replica.progress, self._setup.settings.is_main_now
        if is_early and self._setup.has_own_loop and self._has_trained_epoch and self._kept_steps < progress.updates - 1:
            self._has_left |= is_main or Shift.SKIP not in self._shifts
            if has_updated:  # The run may end before this script does.
                self._report()
        self._step, self._has_trained_epoch = None, False
        if not self._check_turns:
            self._note_position(progress.step)
        self._replica.averages.note_weights()
        if self._shifts and is_main:  # The script may have freed its average when it ends.
            self._replica.averages.search(only_if_cheap=True)

    def finish(self, is_early: bool) -> None:
        self.end_loop(is_early)
        if self._setup.settings.is_main_now and self._shifts:
            self._replica.averages.search()
        if self._shifts:
            self._report()

    # ---- private ----

    def _note_position(self, step: int) -> None:
        turns, self._check_turns = self._check_turns, 0
        if turns and step < self._next_step + turns:
            self._shifts.add(Shift.EXTRA)
            self._surplus += self._next_step + turns - step
        elif step != self._next_step + turns:
            self._shifts.add(Shift.SKIP if step > self._next_step else Shift.REPEAT)
        self._next_step = step

    def _note_skips(self, step: Step) -> None:
        """The run repeats no step that all workers skip. They may skip by a counter, and a repeat would shift that counter."""
        self._skips_by_size |= step.turn.is_whole_repeat and self._skipped_part and not step.has_skipped
        self._skipped_part = step.has_skipped and not step.turn.is_whole_repeat and step.turn.weight > 0
        self._has_lost_batch |= self._skipped_part and not step.is_aborted and step.turn.passes[0].weight < 1
        if self._skips_by_size and self._has_lost_batch:
            text = "all workers have skipped their parts of a batch that the script alone may have trained. Use --split-batches off"
            self._say(Effect.DIFFERENCE, "unchecked", text)

    def _shift_of(self, step: Step) -> Shift | None:
        if step.is_aborted:
            return Shift.REPEAT
        if not step.turn.counts:
            return Shift.EXTRA
        if self._setup.order and len(step.turn.passes) != step.turn.window(self._setup):
            return Shift.EXTRA if self._setup.division.keeps_passes else Shift.MICRO_BATCHES
        return None

    def _read_settings(self) -> list[dict[str, Any]]:
        groups = (group for each in self._replica.optimizers for group in each.param_groups)
        return [group | {"lr": group["lr"].item()} if torch.is_tensor(group.get("lr")) else dict(group) for group in groups]

    def _check_settings(self) -> None:
        """Judges what the script has changed since the last look. A change between two loops belongs to an epoch."""
        step, setup = self._step, self._setup
        before, self._settings = self._settings, self._read_settings()
        if step is None or step.turn.assignment is None or _are_equal(before, self._settings):
            return
        self._is_settled = True
        # A true function of the step changes nothing between the updates of two attempts. Lightning numbers partitions differently.
        is_proven = (step.is_aborted if step.has_stepped else self._is_repeat) and (setup.has_own_loop or not setup.settings.code)
        if is_proven or (setup.has_own_loop and not self._knows_steps and step.turn.index > 0):
            self._dependencies.add(_SETTINGS)

    def _report(self) -> None:
        averages, setup = self._replica.averages, self._setup
        if self._has_checked and averages.has_unregistered and (averages.is_teacher or setup.settings.is_main_now):
            self._shifts.add(Shift.SKIP)  # The average lacks the weights of those steps.
        is_unwatched = averages.has_unregistered or (bool(averages.registered) and not setup.order)
        implied = {
            _STEP_LIMIT if self._ends_by_steps and not self._surplus else _LENGTH: self._has_left,
            _UNREGISTERED_AVERAGE: averages.has_unregistered,
            _AVERAGE_OF_UPDATES: is_unwatched and not self.uses_should_step,
            _STALE_AVERAGE: averages.is_stale and Shift.SKIP in self._shifts,
        }
        shifts = [each for each in Shift if each in self._shifts]
        for each in (*self._dependencies, *filter(implied.get, implied)):
            if each.shifts - {Shift.MICRO_BATCHES}:
                self._say(Effect.WAITS, each.kind, f"the run waits for late workers, because {each.what}. {each.fix}")
            if causes := [shift.value for shift in shifts if shift in each.shifts]:
                self._say(Effect.DIFFERENCE, each.kind, f"{causes[0]}, and {each.what}. {each.fix}")
        if shifts and setup.has_own_loop:
            text = f"the loop's own counters have shifted, because {shifts[0].value}. Use paceline.steps() for limits and intervals"
            self._say(Effect.NOTE, "counters", text)
        self._advise_should_step()

    def _advise_should_step(self) -> None:
        setup, division = self._setup, self._setup.division
        window = division.accumulation * self._replica.progress.period
        is_too_small = 0 < division.batch_size < max(2, setup.settings.size) * division.least and not setup.is_indivisible
        if setup.has_own_loop and setup.order and division.keeps_passes and window > 1 and is_too_small:
            self._say(
                Effect.NOTE,
                "should_step",
                f"a batch of {division.batch_size} is too small to divide, but the workers could share the {window} batches of a step. "
                f"Step under `if paceline.should_step():`, in the file that calls prepare(..., gradient_accumulation_steps={window})",
            )

    def _say(self, effect: Effect, kind: str, text: str) -> None:
        if (effect, kind) not in self._reported and self._backend.replicates:
            self._reported.add((effect, kind))
            self._backend.report(effect, kind, text)


def _are_equal(first: object, second: object) -> bool:
    try:
        return first == second
    except (RuntimeError, ValueError):  # A new array compares by element.
        return False
