"""One worker's training. An adapter tells the session where the script's loop is, and the session says what to train.

An adapter that owns its loop does this:

    session = paceline.Session.current()
    session.add(model, optimizer, scheduler)
    session.use_loader(loader, accumulation=4, keeps_iterations=False)
    for epoch in range(epochs):
        session.begin_epoch(epoch)
        while window := session.next_window():
            for iteration in window.iterations:
                batch = session.read(iteration)
                session.begin_iteration(iteration)
                (loss_of(batch) * window.scale(iteration)).backward()
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()

`next_window` gets each window from `cursor.py`, and creates a `Step` for it. Read on in `cursor.py`, at
`Cursor.next_window`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import torch
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from paceline import _compat
from paceline._base import environment, process, refusals, saving, watchdog
from paceline._base.arguments import MAX_COUNT, checked_count
from paceline._base.backend import ENDLESS, Assignment, Backend, DecisionsArrived, Effect, Enrollment, Phase
from paceline._base.environment import Settings
from paceline._base.notes import Notes
from paceline._base.saved_in_audits import AuditFiles
from paceline._data import sources
from paceline._data.division import Iteration
from paceline._data.iterables import RowStream
from paceline._data.stream import Batch
from paceline._engines.policy_start import check_early
from paceline._patches import files
from paceline._state.components import Components
from paceline._state.replica import Framework, Progress, Record, Replica
from paceline._state.schedules import Scheduler
from paceline._step import assembly, resume, telemetry
from paceline._step.cursor import Cursor
from paceline._step.gradients import GradientAverager
from paceline._step.membership import Connect, Membership, connect
from paceline._step.phase import OpenPhase
from paceline._step.setup import Setup
from paceline._step.skips import report_disagreement
from paceline._step.step import Step
from paceline._step.update_guard import UpdateGuard
from paceline._step.variables import VariableKeeper
from paceline._step.watchers import diagnostics
from paceline._step.watchers.losses import LossWeigher
from paceline._step.watchers.watcher import Watcher
from paceline._step.window import Kind, Window
from paceline._step.wiring import Watchers
from paceline._worker import TelemetrySender
from paceline.errors import InvalidArgument


class Session:
    """Leads a script through a run, with a frozen `setup`, a `cursor` over epochs and data, and the open `step`.

    Its `Membership` joins the run at the first `next_window`. Its `UpdateGuard` wraps `optimizer.step` and
    `scheduler.step`, its `phase` hooks into the backward pass, and its `watchers` observe the loop. So the adapter
    makes these calls as it would alone. The run reads and writes the script's state only inside `next_window` and
    `leave_epoch`. These two raise SystemExit or KeyboardInterrupt when the run has ended for this worker.
    An adapter may read the fields of the session and its parts, but changes them only through methods.
    """

    def __init__(self, settings: Settings, connect: Connect = connect) -> None:
        self.settings = settings
        self.setup = Setup(settings)
        self.recorder = telemetry.Recorder(self)
        self.notes = Notes(lambda: self.backend)
        self.variables = VariableKeeper(self)
        self.watchers = Watchers(self, self.variables)
        self.cleanup = contextlib.ExitStack()  # Undoes the changes to the script's objects before the next training.
        self._membership = Membership(connect)
        self._update_guard = UpdateGuard(self)
        # Models of this script's finished trainings.
        self._earlier_models: weakref.WeakSet[torch.nn.Module] = weakref.WeakSet()
        self._reset()

    def _reset(self) -> None:
        self.cursor = Cursor(Progress())
        self.step: Step | None = None
        self.components = Components()
        self.phase: OpenPhase | None = None  # None until the training has joined the run.
        self.watchers.attach(())
        self._update_guard.on_update = None
        self._paused: Step | None = None  # Step that waits for its repeat, or until a dummy window has ended.
        self.has_committed = True  # Whether the last window has moved the replica.
        self._following: Step | None = None  # Step that directly follows another one, until its first iteration.
        self._left: Step | None = None  # Step in which the script has left its loop, perhaps by an exception.

    @staticmethod
    def current() -> Session | None:
        """Returns this process's session, or None without a run."""
        return current() if environment.settings else None

    # ---- before the first window ----

    def begin_training(self) -> None:
        """Ends the last training, if there is one.

        Afterwards the session takes other objects, and counts its steps from 0.
        """
        if not self.has_joined:
            return
        self.leave_epoch()
        self.watchers.tell(Watcher.end_training)
        self._join().close()
        for schedule in self.replica.schedules:
            schedule.release()
        self.cleanup.close()
        self._earlier_models.update(map(_compat.unwrap, [*self.components.models, *self.components.prepared]))
        self.recorder = self.recorder.successor()
        step = self.progress.step - self.progress.run_start
        self.setup = Setup(self.settings, Phase(self.setup.phase.training + 1, first_step=step, step=step))
        self._reset()

    def add(self, *objects: object) -> None:
        """Adds models, optimizers, schedulers and gradient scalers.

        Add several optimizers in the order of their steps.

        Raises
        ------
        InvalidArgument
            An object is of another kind, or training has begun.
        """
        self._check_not_joined()
        for component in objects:
            self.components.add(component)
        check_early(self.settings, self.components.optimizers, is_later_training=self.setup.phase.training > 0)
        self._update_guard.guard_optimizers()

    def compare_frozen(self, prepared: Iterable[object]) -> None:
        """Takes all that a framework has prepared.

        The run refuses a worker whose frozen models among these objects differ.

        It leaves out the models of earlier trainings, because a worker may have missed their steps.
        """
        self._check_not_joined()
        models = (_compat.unwrap(model) for model in prepared if isinstance(model, torch.nn.Module))
        self.components.prepared = [model for model in dict.fromkeys(models) if model not in self._earlier_models]

    def add_average(self, average: object) -> None:
        """Makes averaged weights a part of the replica. After a framework's training, they belong to the next one."""
        record = self.replica.decisions if self.has_joined else None
        if record and record.ending is not None and record.training == self.setup.phase.training:
            self.begin_training()
        if self.has_joined:
            raise InvalidArgument(
                "paceline.register_average() was called after the first batch", "call it before the training loop"
            )
        self.components.averages.append(average)

    def configure(self, **options: Any) -> None:
        """Sets fields of the setup, such as `loss_reduction` or `last_step`."""
        self._check_not_joined()
        if "last_step" in options:  # Frameworks accept limits such as max_steps=1e4, or a huge one to train on.
            options["last_step"] = checked_count("the last step", math.ceil(min(options["last_step"], MAX_COUNT)))
        self.setup = dataclasses.replace(self.setup, **options)

    def use_loader(
        self,
        loader: DataLoader[object],
        accumulation: int = 1,
        keeps_iterations: bool = True,
        limit: int | None = None,
    ) -> None:
        """Shares the batches of a loader for which `order.can_share` holds. The loader itself does not change.

        A step has `accumulation` batches, and an epoch at most `limit`. `Division` explains `keeps_iterations`.
        """
        self.use_source(sources.of_loader(loader), accumulation, keeps_iterations, limit)

    def use_source(
        self, source: sources.Source, accumulation: int = 1, keeps_iterations: bool = True, limit: int | None = None
    ) -> None:
        """Does the same for any source of batches."""
        self._check_not_joined()
        self.setup = self.setup.with_source(source, accumulation, keeps_iterations, limit)

    def use_own_data(self, batch_size: int) -> None:
        """The script draws batches of this size by itself."""
        self._check_not_joined()
        self.setup = self.setup.with_own_data(checked_count("the batch size", batch_size, min_value=1))

    def watch_updates(self, on_update: Callable[[Optimizer, bool], bool]) -> None:
        """Reports each `optimizer.step()` to an adapter that cannot see the loop.

        The session calls `on_update(optimizer, False)` before the update, and skips the update if the result is False.
        It calls `on_update(optimizer, True)` afterwards.
        """
        self._update_guard.on_update = on_update

    def start_at(self, step: int, epoch: int | None = None, index: int | None = None, calls: int = 0) -> None:
        """The script goes on from a checkpoint of its own.

        Call it after `use_loader`. A run that has begun keeps its own position.

        `index` is the step's number in its epoch. Without it, a stream is read from its first epoch on. `Progress`
        explains `calls`.
        """
        self._check_not_joined()
        step = checked_count("the checkpoint's step", step)
        if epoch is not None:
            epoch = checked_count("the checkpoint's epoch", epoch)
        epochs, rest = divmod(step, self.setup.epoch_steps or ENDLESS)
        index = rest if index is None else min(index, step)
        self.cursor = Cursor(
            Progress(step, epochs if epoch is None else epoch, step - index, run_start=step, updates=step, calls=calls)
        )
        self.recorder.start_at(step)

    def skip_batches(self, batches: int) -> None:
        """The loader begins its first epoch after this number of batches. That does not change `paceline.steps()`."""
        progress, accumulation = self.progress, self.setup.division.accumulation
        if batches % accumulation:
            raise InvalidArgument(
                f"the loader resumes after {batches} batches, which is inside a step",
                f"save its state after a multiple of {accumulation}",
            )
        index = batches // accumulation
        self.start_at(max(index, progress.step), progress.epoch, index, progress.calls)
        self.progress.updates = progress.updates

    def count_from(self, steps: int) -> None:
        """The script's own loop goes on after `steps` optimizer steps. It chooses its epoch and its batches by itself.

        A script may look at a batch before it loads its checkpoint. A load after the first update changes no count.
        """
        progress, steps = self.progress, checked_count("the checkpoint's step", steps)
        if not self.has_joined:
            self.start_at(steps, progress.epoch, progress.step - progress.epoch_start)
        elif not progress.updates:
            progress.updates = steps

    def skips_checkpoint(self) -> bool:
        """A framework cannot find the script's own checkpoint.

        Returns True if the first machine's replica will replace it.
        """
        skips = self.settings.is_remote and not self.settings.policy and not self.has_joined
        if skips:
            self.configure(lacks_checkpoint=True)
        return skips

    def _check_not_joined(self) -> None:
        if self.has_joined:
            raise InvalidArgument(
                "the training has begun already", "set up its models, optimizers and data before the first batch"
            )

    # ---- one step, in the order of the calls ----

    def begin_epoch(self, epoch: int | None = None) -> None:
        """The script begins a loop over its data: by default the next one.

        The schedulers make up for epochs that it leaves out.
        """
        self.leave_epoch()
        self.cursor.begin_epoch(self.cursor.epoch + 1 if epoch is None else checked_count("the epoch", epoch))
        saving.publish(self.position.epoch, -1)
        if self.has_joined:
            self.variables.begin_loop()

    def next_window(self, or_dummy: bool = False) -> Window | None:
        """Ends the open window, and waits for the next one. Returns None at the end of the epoch.

        With `or_dummy`, an epoch without a window for this worker gets one dummy window, because scripts expect a
        batch.
        """
        phase = self._join()
        if last := self.step:
            phase.books.take_batch(last)
        self.end_window()
        step, self._paused = self._paused, None
        if step:
            self._open(step)
            return self._catch_up(step) or step.window
        try:
            self._follow_new_parameters()
            window = self.cursor.next_window()
        except process.Preempted:  # The loop gets one more window, in which it can see its handler's flag and save.
            return self.dummy_window()
        if window:
            step = self._join().new_step(window)
            self._following = step if last and self.setup.has_own_loop else None
            self._open(step)
            return self._check_schedulers(step) or self._catch_up(step) or window
        return self._catch_up(None) or self._end_loop(last, or_dummy)

    def _join(self) -> OpenPhase:
        """Returns the open phase. The first call of a training connects to the run, and hooks into the model."""
        if self.phase:
            return self.phase
        self.configure(has_variables=self.variables.is_used)
        resume.check_variables(self.setup)
        self.components.knows_position = self.variables.knows_position
        if not self.setup.has_all_components:
            self.components.complete()
        setup = self.setup.with_max_steps().with_first_batch(self.progress.epoch)
        self.setup = self._membership.describe(setup, self.components, self.progress.epoch)
        self._update_guard.guard_optimizers()
        replica = assembly.make_replica(self.setup, self.components, self.progress, self._update_guard, self.variables)
        self.setup = self.setup.with_model(replica.model, replica.optimizers)
        backend = self._membership.join(self.setup, replica)
        for scaler in replica.scalers:
            self._update_guard.guard_scaler(scaler)
        self.phase = self.watchers.begin_training(backend, replica)
        self.variables.begin_loop()
        return self.phase

    def _follow_new_parameters(self) -> None:
        """Begins a new phase if further parameters train, for example after the script has unfrozen a layer.

        The training goes on.
        """
        replica, old = self.replica, self.replica.model
        if not old.has_grown():
            return
        self.cursor.flush()
        self._join().close()
        for parameter in () if self.has_committed else old.added:  # The rollback of the last step did not cover them.
            parameter.grad = None
        phase = assembly.grow_replica(replica, self.components, self._update_guard, self.setup.phase)
        # Another script runs the hooks that have added these parameters only if the run sends it past this epoch.
        if self.setup.starts_epochs_after_wait and not self.cursor.has_had_window:
            phase = phase._replace(epoch=phase.epoch + 1)
            self.cursor.forget_run_epoch()
        self.setup = dataclasses.replace(self.setup, phase=phase).with_model(replica.model, self.components.optimizers)
        self.phase = self.watchers.open_phase(self._membership.enroll(self.setup, replica), replica)

    def set_accumulation(self, first: list[Batch]) -> None:
        """The script has completed its first window under a policy. Each later step has as many batches as `first`."""
        was_dummy = self.window is not None and self.window.is_dummy
        self.end_window()
        backend, replica, awaited = self.backend, self.replica, self.cursor.awaited
        assert isinstance(self.setup.order, RowStream) and not backend.replicates
        self._join().close()
        self.setup.order.regroup(first)
        self.setup = self.setup.with_accumulation(len(first))
        self.phase = self.watchers.begin_training(backend, replica)
        self.watchers.counters.tracker.dry_runs += was_dummy  # The loop's body has run once in place of a step.
        self.cursor.awaited = awaited if isinstance(awaited, Assignment) else None  # The new phase audits anew.

    def _open(self, step: Step) -> Window:
        self.step = step
        self.cursor.enter_loop()
        step.begin_window()
        self.watchers.tell(Watcher.begin_window, step)
        saving.publish(*self.position)
        return step.window

    def read(self, one: Iteration) -> Any:
        """Returns the batch of an iteration of the open window, as the loader collates it.

        Read the iterations in their order.
        """
        assert self.setup.reader is not None
        if self.step:
            self.watchers.tell(Watcher.begin_read, self.step, one)
        if self.step and self.step.window.kind in (Kind.AUDIT_PASS, Kind.DRY_AUDIT_PASS):
            return watchdog.load(self._join().auditor.read, one)
        return watchdog.load(
            self.setup.reader.read, one.indices, (later.indices for later in self._iterations_after(one))
        )

    def _iterations_after(self, one: Iteration) -> Iterator[Iteration]:
        """Returns the iterations that will probably follow an iteration of the open window in this epoch."""
        window = self._paused.window if self._paused and (one.updates or one.weight) else self.window
        assert window
        return self.cursor.iterations_after(window, one)

    def begin_iteration(self, one: Iteration) -> Step:
        """The script runs its loop's body on this iteration of the open window now.

        It ends with the next one, or with the window.
        """
        assert self.step
        if self.step is not self._following:  # Otherwise the script has not run since the last iteration has ended.
            self.step.complete_backward()
            self.watchers.tell(Watcher.end_iteration, self.step)
        self._following = None
        self.recorder.begin_iteration(self.step, one)
        self.step.begin_iteration(one)
        self.watchers.tell(Watcher.begin_iteration, self.step, one)
        return self.step

    def weigh(self, weight: float | torch.Tensor) -> None:
        """The accumulated gradient is a mean over `weight` tokens.

        Call it between `begin_iteration` and the backward pass.
        """
        if self.step:
            self.step.weigh(weight)

    def should_step(self) -> bool:
        """Says whether this iteration ends a window, and its update counts.

        After a window it answers for that window.
        """
        if self.has_joined:
            self.follow_windows()
            self.watchers.counters.dependencies.on_should_step()
        if self.step and (self.setup.order or self.has_trained):
            return self.step.should_step()
        return self.has_committed

    def follow_windows(self) -> None:
        """Notes that the script has asked whether its window ends.

        Such a loop needs no dummy iterations to keep a counter right.

        A question in the window's last iteration proves nothing, because the script may have found that iteration by
        its own counter.
        """
        if self.step and not self.step.ends_window:
            if self.cursor.pads_windows:
                self.step.drop_padding()
            self.cursor.follows_windows = True

    def end_window(self) -> None:
        """The script has completed the open window, if there is one. `next_window` calls this too."""
        if step := self.step:
            step.complete_backward()
            self.step = None
            self.watchers.tell(Watcher.end_iteration, step)
            self.watchers.tell(Watcher.end_window, step)
            step.end_window(self.recorder.end_window)
            self.watchers.tell(Watcher.after_window, step)
            self.has_committed = step.may_commit
            if step.needs_whole_repeat:
                self._paused = self._join().new_step(self.cursor.whole_repeat(step.window))

    # ---- waits and dummy windows ----

    def await_window(self) -> bool:
        """Waits until `next_window` would return at once, and says whether the run has a step for this worker.

        It does not read from a stream, so the script can still call `set_epoch`.
        """
        self._join()
        if self._paused:
            return True
        self._follow_new_parameters()
        return self.cursor.await_window()

    def dummy_window(self, iterations: int = 0) -> Window:
        """Begins a window that changes neither the model, nor an optimizer, nor a scheduler.

        By default it is as long as a real one.

        If the script has not begun to train the open window, `next_window` returns that one again.
        """
        self._join()
        if self.step and not self.step.window.is_dummy and not self.step.has_trained:
            self._pause(self.step)
        self.end_window()
        return self._open(self._join().new_step(self.cursor.dummy_window(iterations)))

    def _check_schedulers(self, step: Step) -> Window | None:
        """Returns a dummy window to run before the step, if a scheduler may lag behind the run.

        On the parameter server, a worker that joins or resumes gets no scheduler's state. The dummy window shows
        whether the script calls its scheduler in each step. The scheduler can then catch up before the first real
        update. An audit's pass shows the same, and saves a loop that may count that iteration.
        """
        setup, schedules = self.setup, self.replica.schedules
        if self.settings.policy and setup.may_count and step.window.is_dry_run:
            for schedule in schedules:
                schedule.begin_check()
        may_lag = self.settings.policy and setup.checked_batch and any(schedule.may_lag for schedule in schedules)
        if not may_lag or step.window.is_dummy:
            return None
        if not setup.order:
            text = (
                "a worker that has joined or resumed has made its first step with the scheduler's first learning rate"
            )
            self.backend.report(Effect.DIFFERENCE, "first_rate", text)
            return None
        for schedule in schedules:
            schedule.begin_check()
        self._pause(step)
        return self._open(self._join().new_step(self.cursor.scheduler_check()))

    def _catch_up(self, step: Step | None) -> Window | None:
        """Returns a dummy window to run before the step, or before the loop ends, if its variables lag behind."""
        kind = self.variables.window_before(step.window if step else None)
        if kind is None:
            return None
        if step:
            self._pause(step)
        return self._open(self._join().new_step(dataclasses.replace(self.cursor.dummy_window(), kind=kind)))

    def _pause(self, step: Step) -> None:
        self.watchers.tell(Watcher.end_iteration, step)
        self.watchers.tell(Watcher.pause_window, step)
        step.pause()
        self._paused, self.step = step, None

    # ---- the end of an epoch and of the script ----

    def _end_loop(self, last: Step | None, or_dummy: bool) -> Window | None:
        is_step_unfinished = last is not None and last.is_aborted and last.window.step == self.progress.step
        if is_step_unfinished and not (self.cursor.is_behind or self.cursor.is_done):
            report_disagreement(
                self.backend, "only some workers have left their loop, and that has ended the epoch for all"
            )
        if or_dummy and not self.cursor.has_had_window:
            return self.dummy_window()
        self.cursor.end_loop()
        self.watchers.tell(Watcher.end_loop)
        self.recorder.flush()
        saving.publish(*self.position)
        return None

    def leave_epoch(self) -> None:
        """The script has left its loop before the end of the epoch.

        Afterwards the model has the steps of all workers.
        """
        self.watchers.tell(Watcher.leave_loop)
        if self._paused:
            self.next_window()
        step = self.step
        self._left = step
        is_untrained = not self.has_trained
        # The dry run has measured nothing, so the next loop repeats it.
        if step and is_untrained and step.window.is_dry_run:
            self._pause(step)
        if step and is_untrained and step.window.counts and self.backend.replicates:
            self._pause(step)
        self.end_window()
        self._paused = None  # `Backend.flush` withdraws the step.
        if step:
            self.watchers.tell(Watcher.break_loop, step)
        self.cursor.leave_epoch()

    def finish(self, error: BaseException | None = None) -> None:
        """Leaves the run. The process calls this at exit, with the exception of a script that has failed."""
        diagnostics.exit_if_device_failed(self.setup, self.step or self._left, self.cursor.progress.step, error)
        if not self.has_joined:
            return self._membership.leave(has_failed=error is not None)
        saving.publish(saving.AFTER_LOOP, saving.AFTER_LOOP)
        self.watchers.tell(Watcher.close)
        self.recorder.finish()
        step, left = self.step, self.step if self.cursor.is_in_epoch else None
        self.cursor.stop()
        if error is None:
            if step and step.has_updated:  # The script calls next() on its loader by itself.
                self.end_window()
            self.watchers.tell(Watcher.end_training, left)
            self.cursor.end_training()
        self.step = None
        self.gradients.abandon_backward()
        if error and diagnostics.restarts_after(self.setup, step or self._left, error):
            return self.backend.abandon()
        self._membership.leave(has_failed=error is not None)

    # ---- what a framework shares with other workers ----

    def share_framework(self, framework: Framework) -> None:
        """Makes a framework's events and counters a part of the replica."""
        self.replica.framework = framework

    def swap_schedulers(self, old: Sequence[Scheduler], new: Sequence[Scheduler]) -> None:
        """A framework steps the `new` schedulers from now on, in place of the `old` ones.

        The two lists may overlap.
        """
        schedulers, schedules = self.components.schedulers, self.replica.schedules
        for schedule in [one for one in schedules if one.scheduler in old and one.scheduler not in new]:
            schedule.release()
            schedules.remove(schedule)
            schedulers.remove(schedule.scheduler)
        for scheduler in [one for one in new if one not in old]:
            schedulers.append(scheduler)
            schedules.append(self._update_guard.guard_scheduler(scheduler))

    @contextlib.contextmanager
    def expecting(self, has_decisions: Callable[[], bool]) -> Iterator[None]:
        """Ends a wait in the block as soon as `has_decisions` finds the main worker's decisions."""
        replica = self.replica
        replica.has_decisions = has_decisions
        try:
            with contextlib.suppress(DecisionsArrived):
                yield
        finally:
            replica.has_decisions = lambda: False

    def share_decisions(self, record: Record) -> None:
        """Makes a framework's decisions a part of every replica."""
        self.replica.decisions = record
        if self.backend.replicates:
            self.backend.share_decisions()

    # ---- where the run is ----

    @property
    def has_joined(self) -> bool:
        return self.phase is not None

    @property
    def progress(self) -> Progress:
        return self.cursor.progress

    @property
    def window(self) -> Window | None:
        return self.step.window if self.step else None

    @property
    def position(self) -> saving.LoopPosition:
        """The script's position, for `paceline.save`."""
        epoch = self.setup.phase.training * ENDLESS + self.cursor.epoch
        if self.step:
            return saving.LoopPosition(epoch, self.step.window.step)
        return saving.LoopPosition(epoch, self.progress.step if self.cursor.is_in_epoch else saving.AFTER_LOOP)

    @property
    def has_trained(self) -> bool:
        return self.step is not None and self.step.has_trained

    @property
    def backend(self) -> Backend:
        return (self.phase or self._join()).backend

    @property
    def replica(self) -> Replica:
        return (self.phase or self._join()).replica

    @property
    def gradients(self) -> GradientAverager:
        return (self.phase or self._join()).gradients

    @property
    def losses(self) -> LossWeigher:
        return self._join().losses


@functools.cache
def current() -> Session:
    """Returns this process's session. Call it only if `environment.settings` is set."""
    assert environment.settings

    def connect_process(setup: Setup, enrollment: Enrollment, replica: Replica) -> Backend:
        with contextlib.suppress(OSError):  # `--on` tells a script's downloads from its results by this file's time.
            open(f"{setup.settings.folder_now()}/training-began", "x").close()
        backend = connect(setup, enrollment, replica)
        environment.follow_main_worker()
        watchdog.start(setup.settings, lambda: backend.finish(False, False) if backend.replicates else None)
        session.recorder.start(TelemetrySender.instance())
        process.watch(backend.drain, session.finish)
        # This runs before `finish`, which waits for the run.
        process.at_exit(functools.partial(process.report_own_end, setup.settings.to_agent))
        _name_seed(setup.settings)
        return backend

    session = Session(environment.settings, connect_process)
    session.watchers.watch_process(shared_files())
    refusals.advisers.append(lambda error: diagnostics.advice_for(session.setup, session.step or session._left, error))
    return session


def _name_seed(settings: Settings) -> None:
    if settings.script_seed and settings.is_main_now and torch.initial_seed() == settings.script_seed:
        process.logger.warning(
            "paceline: the script sets no seed. To repeat this run, add --set run.script_seed=%d", settings.script_seed
        )


@functools.cache
def shared_files() -> files.SharedFiles:
    """Returns what lets all workers save to one path. Call it only if `environment.settings` is set."""

    def is_trained() -> bool:
        return current().has_joined and bool(current().replica.trained_sample())

    def is_in_audit() -> bool:
        window = current().window
        return window is not None and window.is_dry_run and not settings.is_main_now

    assert environment.settings
    settings, audits = environment.settings, AuditFiles(is_in_audit)
    # A new main worker has the only files of its machine.
    process.at_exit(lambda _: None if settings.is_main_now else audits.remove())
    return files.SharedFiles(
        settings, saving.board, lambda: (current().position, current().cursor.is_behind), is_trained, audits
    )
