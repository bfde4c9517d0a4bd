"""Keeps the variables of `paceline.state()` in step with the run (ADR 43).

The keeper copies them at the end of each window. It rolls back to that copy after a discarded window, puts it into
each snapshot, and sends the main script's copy to the other workers.
"""

from __future__ import annotations

import contextlib
import functools
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch

from paceline._base.backend import Effect, traits_of
from paceline._data.division import Iteration
from paceline._state import variables
from paceline._state.variable_copies import Copy, Place, Position, Values, copy_of, differing
from paceline._state.variables import State
from paceline._step.step import Step
from paceline._step.telemetry import SessionState
from paceline._step.watchers.watcher import Watcher
from paceline._step.window import Kind, Window
from paceline.errors import InvalidArgument

_MAX_CATCH_UP = 16  # steps
_RECENT_COPIES = 4
# Larger values are not sent in each step, so that packing them takes about 3% of the time.
_FREE_BYTES, _SECONDS_PER_BYTE = 16 << 10, 3e-6


class MainCopies:
    """Lets another worker tell which values the main script has, or would have if it were still there.

    A script may change a variable only under `is_main()`, such as its best loss. It changes others on all workers.
    """

    def __init__(self) -> None:
        self.main: Copy | None = None  # The newest one that has arrived.
        self._own: dict[Position, Copy] = {}

    def add_own(self, copy: Copy) -> None:
        self._own[copy.position] = copy
        for position in list(self._own)[:-_RECENT_COPIES]:
            if not self.main or position != self.main.position:
                del self._own[position]

    def changes(self) -> Values:
        """Returns the variables in which the main script differed from this one when it last sent its values."""
        if not self.main:
            return []
        own = self._own.get(self.main.position)
        return differing(self.main.read(), own.read() if own else [])


class VariableKeeper(Watcher):
    """Owns the objects of `paceline.state()`. It serves all trainings of the script."""

    def __init__(self, session: SessionState) -> None:
        self._session = session
        self._states: list[State] = []
        self._copies = MainCopies()
        self._saved: Copy | None = None  # The values before the open window.
        self._assigned: Values = []  # The objects that the variables named then.
        self._step: Step | None = None  # The window whose iterations the script runs.
        self._before_sub_batch: Callable[[], Values] | None = None
        self._is_ahead = False  # Whether the values belong to a place that the script has yet to reach.
        self._is_stale = False  # Whether the script may have read values that the run has replaced since.
        self._is_between_epochs = False
        self._is_past_limit = False
        self._early_steps: int | None = None  # Result of `paceline.steps()` before the run has named its step.
        self._has_trained = False
        self._leads = session.setup.settings.is_main_now and not session.setup.settings.starts_late
        self._share_at = 0.0  # By `time.monotonic`.
        self._counted: dict[str, int] = {}  # Counters that a discarded window has raised by 1, with their old values.
        self._stepped: set[torch.optim.Optimizer] = set()  # Optimizers that the script has called in this window.

    @property
    def is_used(self) -> bool:
        return bool(self._states)

    @property
    def knows_position(self) -> bool:
        """Whether a script that has not joined yet has got a checkpoint's step or variables."""
        return bool(self._early_steps or (self._states and self._saved))

    def register(self, values: dict[str, Any]) -> State:
        """Returns a new object. It has the run's values if there are any."""
        if self._session.has_joined and self._session.cursor.is_in_epoch and not self._states:
            raise InvalidArgument("paceline.state() was called after the first batch", "call it before the loop")
        state = State(values, self._accepts)
        for saved in self._saved.read()[len(self._states) :][:1] if self._saved else ():
            variables.assign(state, saved)
        self._states.append(state)
        return state

    # ---- the replica ----

    def state_dict(self) -> dict[str, object] | None:
        if not (self._saved and self._states):
            return None
        return (self._saved if self._leads else self._main_values()).state_dict()

    def load_state_dict(self, stored: dict[str, Any] | None) -> None:
        if stored is None:
            return
        copy, own = Copy.from_state_dict(stored), self._saved
        # The script began with these values, and has run the code before its loop since.
        is_known = own and copy.place is Place.OUTSIDE_LOOP and copy.position[:2] == own.position[:2]
        # The replica also replaces a rate that the script has set by these values.
        self._is_stale |= self.is_used and copy.position.step > 0 and not self._is_between_epochs
        if is_known and not self._is_between_epochs:
            return
        self._adopt(copy)
        if self._session.has_joined and self._session.backend.replicates:
            self._receive()  # If the run has gone back, that message is from its future.
            self._copies.main = copy
        self._copies.add_own(copy)
        self._is_ahead = copy.place is not Place.OUTSIDE_LOOP

    def _adopt(self, copy: Copy) -> None:
        is_new = any(differing(copy.read(), self._saved.read() if self._saved else []))
        self._is_stale |= copy.place is Place.IN_UPDATE or (is_new and not self._is_between_epochs and self.is_used)
        self._saved = copy
        self._load(copy.read())

    def _load(self, values: Values) -> None:
        for state, group in zip(self._states, values):
            variables.assign(state, group)
        self._assigned = self._values()

    def _values(self) -> Values:
        return list(map(variables.values_of, self._states))

    def _main_values(self) -> Copy:
        """Returns what comes closest to the main script's values. They may lack its last step."""
        assert self._saved
        self._receive()
        own, main, changes = self._saved, self._copies.main, self._copies.changes()
        if not main or not any(changes) or main.position.step > max(own.position.step, self._run_step()):
            return own
        if main.position >= own.position._replace(step=own.position.step - 1):
            return main
        values = [group | changed for group, changed in zip(own.read(), changes + [{}] * len(self._states))]
        return Copy(own.position, own.place, copy_of(values))

    def _run_step(self) -> int:
        return self._session.cursor.progress.step

    def _receive(self) -> None:
        if stored := self._session.notes.take("variables"):
            with contextlib.suppress(Exception):  # Bytes from a peer can make the parsers raise anything.
                self._copies.main = Copy.from_state_dict(stored)

    # ---- the script's loop ----

    @contextlib.contextmanager
    def between_epochs(self) -> Iterator[None]:
        """`paceline.epochs()` begins an epoch in this block. The script has yet to run the code before its batches."""
        self._is_between_epochs = True
        try:
            yield
        finally:
            self._is_between_epochs = False

    def lacks_end_of(self, epoch: int) -> bool:
        """Says whether the values are from before the code that follows this epoch's batches."""
        saved = self._saved
        return saved is not None and saved.place is not Place.OUTSIDE_LOOP and saved.position.epoch <= epoch

    def note_steps(self, steps: int) -> None:
        """The script has asked for the run's step, and has got this machine's best knowledge."""
        self._early_steps = steps

    def begin_loop(self) -> None:
        """The script asks for its first window, or for the first one of an epoch."""
        cursor = self._session.cursor
        if self._saved and cursor.is_at_max_steps and cursor.resumes_in_loop:
            return
        if self._states and not self._is_ahead and not cursor.is_behind:
            is_outside = self._is_between_epochs or not self._session.setup.order
            self._save(Place.OUTSIDE_LOOP if is_outside else Place.AT_BATCH, 0)

    def window_before(self, window: Window | None) -> Kind | None:
        """Says which dummy the script must run before this window of the run, or before the end of its loop."""
        session = self._session
        if session.cursor.is_behind or (window and not window.counts) or not session.setup.has_own_loop:
            return None
        early_steps, self._early_steps = None if self._is_between_epochs else self._early_steps, None
        # The replica has another step, or has replaced the rate that the script has set for that step.
        is_replaced = early_steps is not None and (early_steps or session.cursor.progress.updates)
        if window and is_replaced and session.cursor.restores and not session.setup.may_count:
            return Kind.DUMMY
        if not (self._saved and self._states) or self._saved.position.training != session.setup.phase.training:
            return None
        step = window.step if window else self._run_step()
        self.follow_role()
        if self._saved.position.step < step:
            self._receive()
            if (main := self._copies.main) and self._saved.position < main.position and main.position.step <= step:
                self._adopt(main)
                self._copies.add_own(main)
        missed = step - self._saved.position.step
        if not self._needs_each_step():
            return None
        if self._is_stale and (window or missed > 0):
            return Kind.DUMMY
        is_other_epoch = self._saved.position.epoch < session.cursor.epoch and self._saved.place is Place.AT_BATCH
        if missed > 1 or is_other_epoch:
            self._report_gap("a worker has gone on with the variables of an earlier step")
        return Kind.CATCH_UP if 0 < missed <= _MAX_CATCH_UP else None

    def _needs_each_step(self) -> bool:
        """Under an asynchronous policy, only the main script's values matter."""
        settings = self._session.setup.settings
        if self._session.backend.main_misses_steps:
            return False
        is_synchronous = traits_of(settings.policy).applies_whole_supersteps if settings.policy else not settings.merge
        return self._leads or is_synchronous

    def follow_role(self) -> None:
        """A successor of the main script takes that script's values."""
        leads, self._leads = self._leads, self._session.setup.settings.is_main_now
        if leads or not (self._leads and self._saved and self._states and self._session.has_joined):
            return
        own, values = self._saved, self._main_values()
        main, changes = self._copies.main, self._copies.changes()
        if not main or not any(changes):
            return
        may_repeat = self._is_discarding() or (self._step is None and self._session.cursor.is_in_epoch)
        if main.position > own.position and not may_repeat:  # This script has yet to get there.
            self._leads = False
            return
        if may_repeat:
            self._adopt(values)
        else:
            self._load(changes)
        if main.position < own.position and not (may_repeat and values is main):
            self._report_gap("the main script was lost before it had sent its newest variables")

    def _report_gap(self, text: str) -> None:
        self._session.backend.report(Effect.UNCHECKED, "variables", f"{text}, so paceline.state() may lack a change")

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        # After --max-steps, the loop may count up to its own limit. The run keeps the values of its last step.
        self._is_past_limit = step.window.kind is Kind.PAST_LIMIT
        if not self._saved or not self._states or self._is_past_limit:
            return
        if self._before_sub_batch:
            self._load(self._before_sub_batch())
        if step is not self._step:
            self._enter(step)
        self._before_sub_batch = copy_of(self._values()) if one.ends_batch is False else None

    def _enter(self, step: Step) -> None:
        assert self._saved
        session, is_ahead = self._session, self._is_ahead
        settings, is_replay = session.setup.settings, self._is_in_finished_epoch()
        is_same_training = self._saved.position.training == session.setup.phase.training
        if is_replay and is_same_training and settings.run_is_resumed and self._leads and not self._has_trained:
            raise InvalidArgument(
                "the loop would run its finished epochs again, and so change the variables of paceline.state()",
                "write `for epoch in paceline.epochs(N)`, which skips them",
            )
        if is_ahead:  # The values include what the script has just done again, before its first batch.
            self._load(self._saved.read())
            self._is_ahead = is_replay or self._saved.place is Place.IN_UPDATE
        elif self._saved.place is Place.OUTSIDE_LOOP and not is_replay and session.setup.order:
            self._save(Place.AT_BATCH, 0)
        self._step = step

    def _is_in_finished_epoch(self) -> bool:
        cursor, saved = self._session.cursor, self._saved
        if cursor.is_behind:
            return True
        own = self._session.setup.phase.training, cursor.epoch
        return self._is_ahead and saved is not None and own < (saved.position.training, saved.position.epoch)

    def _is_discarding(self) -> bool:
        if self._step:
            return self._before_sub_batch is not None or not self._counts(self._step)
        return self._session.has_joined and self._is_in_finished_epoch()

    def _counts(self, step: Step) -> bool:
        """Says whether the loop's body runs for a step that its variables lack."""
        assert self._saved
        window, session = step.window, self._session
        if not window.assignment or step.is_aborted:
            return window.kind is Kind.CATCH_UP
        if not window.assignment.push or not window.assignment.parts or session.backend.main_misses_steps:
            return window.counts
        # After a fault, a worker may train several parts of a step. Under BSP, only the last one sees the new weights.
        own = session.cursor.progress.run_start + window.assignment.parts[0].step
        is_synchronous = traits_of(session.setup.settings.policy).applies_whole_supersteps
        has_pushed = step.has_updated and not 0 < len(self._stepped) < len(session.replica.optimizers)
        if is_synchronous and has_pushed and session.replica.next_own_step == own:
            return False
        return window.counts or own == self._saved.position.step

    def _accepts(self, name: str, old: object, new: object) -> bool:
        """The script assigns a variable."""
        is_discarding = self._is_discarding()
        if self._step and type(old) is int and type(new) is int:
            if self._counted.pop(name, None) == old and new == old + 2:
                self._report_outer_counter(name)
            if is_discarding and new == old + 1:
                self._counted[name] = old
        return not is_discarding

    @functools.cache  # noqa: B019  The keeper lives as long as the process.
    def _report_outer_counter(self, name: str) -> None:
        text = (
            f"state.{name} has counted an iteration that the run has discarded, so it follows another counter. "
            f"Loop `while state.{name} < N`, and add 1 to it in each step"
        )
        self._session.backend.report(Effect.DIFFERENCE, "outer_counter", text)
        self._session.backend.report(Effect.NOTE, "outer_counter", text)

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        """The step may have failed by now."""
        self._stepped.add(optimizer)
        if step is self._step and not self._counts(step):
            for state, assigned in zip(self._states, self._assigned):
                for name, value in vars(state).copy().items():
                    if value is not (kept := assigned.get(name, variables.UNSET)):
                        variables.discard(state, name, kept, value)

    def after_window(self, step: Step) -> None:
        self._stepped.clear()
        if step is not self._step:  # The script has not seen this window.
            return
        assert self._saved
        counts, self._step, self._before_sub_batch = self._counts(step), None, None
        if counts:
            self._has_trained, self._is_ahead = True, False
            missed = step.window.step - self._saved.position.step if step.window.counts else 0
            self._save(Place.AT_BATCH if self._session.setup.order else Place.IN_UPDATE, missed + 1)
        else:
            self._load(self._saved.read())
            self._is_ahead &= self._is_in_finished_epoch()
        self._is_stale = False

    def pause_window(self, step: Step) -> None:
        if step is self._step:
            self._step = None

    def end_loop(self) -> None:
        if self._is_ahead and self._saved:
            self._load(self._saved.read())
            self._is_ahead = self._is_in_finished_epoch()

    def end_training(self, left: Step | None = None) -> None:
        cursor = self._session.cursor
        if self._states and not self._is_ahead and cursor.progress.step and not cursor.resumes_in_loop:
            self._save(Place.OUTSIDE_LOOP, 0)

    def _save(self, place: Place, steps: int) -> None:
        """The values cover `steps` more steps than the saved ones."""
        if self._is_past_limit:
            return
        session, saved = self._session, self._saved
        training, cursor = session.setup.phase.training, session.cursor
        first = saved.position.step if saved and saved.position.training == training else cursor.progress.step
        self._assigned = self._values()
        self._saved = Copy(Position(training, first + steps, cursor.epoch), place, copy_of(self._assigned))
        if not self._leads:
            self._receive()
            self._copies.add_own(self._saved)
        elif session.setup.settings.is_main_now and time.monotonic() >= self._share_at:
            session.notes.send("variables", self._saved.state_dict())
            self._share_at = time.monotonic() + (len(self._saved.packed) - _FREE_BYTES) * _SECONDS_PER_BYTE
