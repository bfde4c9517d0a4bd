"""One worker's training. An adapter tells the session where the script's loop is, and the session says what to train.

An adapter that owns its loop does this:

    session = paceline._step.session.current()
    session.add(model, optimizer, scheduler)
    session.use_loader(loader, accumulation=4, keeps_passes=False)
    for epoch in range(epochs):
        session.begin_epoch(epoch)
        while turn := session.next_turn():
            for each in turn.passes:
                batch = session.read(each)
                session.begin_pass(each)
                (loss_of(batch) * turn.scale(each)).backward()
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Literal

import torch
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from paceline._base import environment, process, watchdog
from paceline._base.backend import ENDLESS, TRAINING_OVER, Assignment, Backend, Enrollment, Pause, Reason
from paceline._base.environment import Settings
from paceline._base.process import logger
from paceline._data.division import Division, Pass
from paceline._data.generators import seed_all, seed_apart
from paceline._data.order import Order, OwnDataOrder
from paceline._data.reader import Reader
from paceline._data.stream import Stream, is_stream
from paceline._run import facts, rates, saving
from paceline._run.batching import Batching, ask_run, rebatched
from paceline._state.components import Components
from paceline._state.replica import Progress, Replica
from paceline._state.schedules import Schedule
from paceline._state.tensors import FlatModel
from paceline._step import telemetry, updates
from paceline._step.coded import CodedBackend
from paceline._step.gradients import GradientAverager
from paceline._step.memory import Accumulator, Cutter, is_out_of_memory, report_out_of_memory, training_bytes
from paceline.errors import InvalidArgument

__all__ = ["Options", "Pass", "Session", "Turn", "current"]

_SAMPLE_EVERY = 16  # After so many exact steps, the workers compare some weights.


@dataclasses.dataclass
class Options:
    """What the script asks for. None keeps the setting of `paceline run`. They count until the first turn."""

    local_steps: int | None = None  # With 0 the run chooses.
    sync: str | None = None
    split_batches: bool | None = None
    loss_reduction: Literal["mean", "sum"] = "mean"
    after_refresh: Callable[[], object] | None = None
    last_step: int = 0  # The script's training ends before this step. It is 0 if the script does not say.
    optimizer_settings: dict[str, object] = dataclasses.field(default_factory=dict)  # A framework's clipping must agree too.

    def splits(self, settings: Settings) -> bool:
        """Says whether the lockstep back end serves the script."""
        if settings.code or self.split_batches is not None:
            return bool(settings.code or self.split_batches)
        return settings.split_batches == "on" or (settings.split_batches == "auto" and not self.sync)


@dataclasses.dataclass
class Turn:
    """This worker's work in one optimizer step.

    Attributes
    ----------
    step
        So many steps come before this one, since the start of the script's training.
    epoch, index
        It is the step with that index in that epoch.
    passes
        There is at least one.
    assignment
        It is None in a dummy turn, which changes nothing.
    """

    step: int
    epoch: int
    index: int
    passes: list[Pass]
    assignment: Assignment | None
    has_updated: bool = False  # The script has called an optimizer.

    @property
    def counts(self) -> bool:
        """This is false in dummy and extra turns, and before a code's last partition. They move neither the step count nor a scheduler."""
        return self.assignment is not None and not self.assignment.is_extra and not self.assignment.is_partial

    @property
    def weight(self) -> float:
        """The passes have the samples of so many batches of the script."""
        return sum(each.weight for each in self.passes)

    def scale(self, one: Pass) -> float:
        """Returns the factor for a pass's mean loss with which the accumulated gradient is the mean over this turn."""
        return one.weight / self.weight if self.weight else 1.0


def connect(settings: Settings, options: Options, enrollment: Enrollment, replica: Replica) -> Backend:
    """Joins the run with the back end that the settings ask for."""
    if options.splits(settings):
        from paceline._run.lockstep import LockstepBackend

        return LockstepBackend(settings, enrollment, replica)
    from paceline._run.policy import PolicyBackend

    return PolicyBackend(settings, enrollment, replica)


class Session:
    """Knows the models, optimizers and schedulers of a script, the order of its data, and its step.

    It joins the run at the first `next_turn`. It wraps `optimizer.step` and `scheduler.step`, and hooks into the backward pass. So the
    adapter calls these as it would alone. The run reads and writes the script's state only inside `next_turn` and `leave_epoch`.
    These two raise SystemExit or KeyboardInterrupt when the run has ended for this worker.
    """

    def __init__(self, settings: Settings, connect: Callable[[Settings, Options, Enrollment, Replica], Backend] = connect) -> None:
        self.settings = settings
        self.options = Options()
        self.components = Components()
        self.division = Division()
        self.own_batching = Batching()  # The script has this one. `division` follows the run's.
        self.run_batching: Batching | None = None  # This is set if the script trains the run's batches instead of its own.
        self.cutter = Cutter()
        self.progress = Progress()
        self.recorder = telemetry.Recorder(self)
        self.epoch = -1  # The script's loop is in this one. The replica may be in another one.
        self.run_epoch = 0  # The run has reached at least this one.
        self.turn: Turn | None = None
        self.restores = 0  # So often has the run replaced this worker's state.
        self.on_update: Callable[[Optimizer, bool], bool] | None = None  # See `before_update`.
        self._connect = connect
        self._loader: DataLoader[Any] | None = None
        self._order: Order | Stream | None = None
        self._reader: Reader | Stream | None = None
        self._awaited: Assignment | None = None  # `await_turn` has got it, and `next_turn` has not begun it.
        self._joined: tuple[Backend, Replica, GradientAverager] | None = None
        self._guarded: list[Optimizer] = []
        self._pass: Pass | None = None
        self._untrained: Turn | None = None  # The script has left its loop before this turn's backward pass, perhaps by an exception.
        self._held_updates = 0  # The script has called an optimizer so often in passes of this turn that must not update.
        self._is_in_epoch = False
        self._has_had_turn = False  # in this epoch
        self._is_in_part = False  # The script has got less than a whole batch, and has not completed its turn.
        self._postponed: tuple[Turn, bool] | None = None  # It has the turn, and whether that is void.
        self._undo: Callable[[], None] | None = None
        self._device_event: Any = None

    # ---- before the first turn ----

    def add(self, *objects: object) -> None:
        """Adds models, optimizers, schedulers and gradient scalers. Of several optimizers, add the one last that steps last.

        Raises
        ------
        InvalidArgument
            An object is of another kind, or training has begun.
        """
        if self.has_joined:
            raise InvalidArgument("paceline.prepare() was called before", "call it once, with everything")
        for each in objects:
            self.components.add(each)
        self._guard_optimizers()

    def use_loader(
        self, loader: DataLoader[Any], accumulation: int = 1, keeps_passes: bool = True, is_hidden: bool = False, limit: int | None = None
    ) -> None:
        """Shares the batches of a loader for which `order.can_share` holds. The loader itself does not change.

        A step has `accumulation` batches, and an epoch at most `limit`. `Division` explains `keeps_passes`, and `Order` `is_hidden`.
        If the run has other batches, `division` and `epoch_steps` are those of the run afterwards, and no pass is larger than the loader's.
        """
        if is_stream(loader):
            self._order = self._reader = stream = Stream(loader, accumulation, limit)
            self._meet_run(Batching(stream.batch_size, accumulation, limit or ENDLESS), accumulation if keeps_passes else 0)
            if run := self.run_batching:
                stream.follow(run.batch_size, run.accumulation, run.length)
            self.division = Division(stream.batch_size, stream.accumulation, keeps_passes or stream.accumulation == 1)
            self._loader = loader
            return
        size = 0
        if loader.batch_sampler is not None:
            size = getattr(loader.batch_sampler, "batch_size", None) or -(-len(loader.dataset) // max(1, len(loader)))  # type: ignore[arg-type]
        length = min(len(loader), limit or len(loader))
        self._meet_run(
            Batching(size, accumulation, length), accumulation if keeps_passes else 0, can_follow=rebatched(loader, 1) is not None
        )
        ordered = loader
        if run := self.run_batching:
            ordered, size, accumulation = rebatched(loader, run.batch_size) or loader, run.batch_size, run.accumulation
            limit = run.length if length < len(loader) or self._has_own_data else None
        self._order = (OwnDataOrder if self._has_own_data else Order)(ordered, is_hidden, limit)
        self._reader = Reader(loader, is_seeded=bool(self.settings.code))
        self.division, self._loader = Division(size, accumulation, keeps_passes or accumulation == 1), loader

    def use_own_data(self, batch_size: int) -> None:
        """The script draws batches of so many samples by itself. If the run has other batches, `division` is that of the run afterwards."""
        self._meet_run(Batching(batch_size, self.division.accumulation), self.division.accumulation)
        self.division = dataclasses.replace(self.division, batch_size=(self.run_batching or self.own_batching).batch_size)

    def start_at(self, step: int, epoch: int | None = None, index: int | None = None) -> None:
        """The script goes on from a checkpoint of its own. Call it after `use_loader`. A run that has begun keeps its own position.

        `index` is the step's number in its epoch. Without it, a stream is read from its first epoch on.
        """
        epochs, rest = divmod(step, self.epoch_steps or ENDLESS)
        index = rest if index is None else min(index, step)
        self.progress = Progress(step, epochs if epoch is None else epoch, step - index, run_start=step, updates=step)
        self.epoch = self.progress.epoch - 1

    # ---- where the run is ----

    @property
    def has_joined(self) -> bool:
        return self._joined is not None

    @property
    def stream(self) -> Stream | None:
        return self._order if isinstance(self._order, Stream) else None

    @property
    def epoch_batches(self) -> int:
        """An epoch has so many batches. It is 0 without a shared loader, and ENDLESS until the end of a stream is in sight."""
        return self._order.length if self._order else 0

    @property
    def epoch_steps(self) -> int:
        return -(-self.epoch_batches // self.division.accumulation)

    @property
    def moment(self) -> saving.Moment:
        """The script is here."""
        if self.turn:
            return saving.Moment(self.epoch, self.turn.step)
        return saving.Moment(self.epoch, self.progress.step if self._is_in_epoch else saving.AFTER_LOOP)

    @property
    def is_behind(self) -> bool:
        """The script's loop is in an epoch that the run has left. Its model is not that of this epoch."""
        return self.epoch < self.progress.epoch if self.run_epoch == TRAINING_OVER else 0 <= self.epoch < self.run_epoch

    @property
    def is_done(self) -> bool:
        """The run makes no more steps."""
        return self.run_epoch == TRAINING_OVER or 0 < self.options.last_step <= self.progress.step

    @property
    def is_awaited(self) -> bool:
        """`await_turn` has found a turn, which has not begun."""
        return self._awaited is not None

    @property
    def has_trained(self) -> bool:
        """The script has made a backward pass or an optimizer step in the open turn."""
        return self.turn is not None and (self.turn.has_updated or self.gradients.backward_passes > 0)

    @property
    def backend(self) -> Backend:
        return self._join()[0]

    @property
    def replica(self) -> Replica:
        return self._join()[1]

    @property
    def gradients(self) -> GradientAverager:
        return self._join()[2]

    # ---- the loop ----

    def begin_epoch(self, epoch: int | None = None) -> None:
        """The script begins a loop over its data: by default the next one. The schedulers make up for epochs that it leaves out."""
        self.leave_epoch()
        epoch = self.epoch + 1 if epoch is None else epoch
        if not self.has_joined:
            self.progress.epoch = epoch
        elif epoch > self.progress.epoch:
            self._advance_epoch(epoch, skipped=epoch - 1 - max(self.epoch, self.progress.epoch - 1))
        self.epoch, self._is_in_epoch, self._has_had_turn = epoch, True, False
        saving.show(epoch, -1)

    def await_turn(self) -> bool:
        """Waits until `next_turn` would return at once, and says whether the run has a step for this worker.

        It does not read from a stream, so the script can still call `set_epoch`.
        """
        self._awaited = self._ask(may_read=False)
        return self._awaited is not None

    def next_turn(self, or_dummy: bool = False) -> Turn | None:
        """Ends the open turn, and waits for the next one. Returns None at the end of the epoch.

        With `or_dummy`, an epoch without a turn for this worker gets one dummy turn, because scripts expect a batch.
        """
        self.end_turn()
        if self._postponed:
            postponed, self._postponed = self._postponed, None
            return self._open(*postponed)
        while assignment := self._ask(may_read=True):
            if not self._is_past_stream(assignment):
                return self._begin_turn(assignment)
        if or_dummy and not self._has_had_turn:
            return self.dummy_turn()
        if self._reader:
            self._reader.end_epoch()
        self.recorder.flush()
        saving.show(*self.moment)
        return None

    def dummy_turn(self, passes: int = 0) -> Turn:
        """Begins a turn that changes neither the model, nor an optimizer, nor a scheduler. By default it has the passes of a window.

        If the script has not begun to train the open turn, `next_turn` returns that one again.
        """
        if self.turn and self.turn.assignment and not self.has_trained:
            self._postponed, self.turn = (self.turn, self.gradients.is_void), None
            if self._undo:
                self._undo()
        self.end_turn()
        batch = self._order.any_batch(self.progress.epoch) if self._order else None
        if batch is not None and self.cutter.limit and self.division.batch_size:
            batch = batch[: self.cutter.limit]
        passes = passes or ((self.cutter.window or self.division.accumulation) if self.division.keeps_passes else 1)
        return self._open(Turn(self.progress.step, self.epoch, 0, [Pass(batch, 0.0, updates=False)] * passes, None))

    def read(self, one: Pass) -> Any:
        """Returns the batch of a pass of the open turn, as the loader collates it. Read the passes in their order."""
        assert self._reader
        with watchdog.loading():
            return self._reader.read(one.indices, (each.indices for each in self.passes_after(one)))

    def passes_after(self, one: Pass) -> Iterator[Pass]:
        """Returns the passes that will probably follow this one of the open turn, to the end of the epoch."""
        turn = self._postponed[0] if self._postponed and one.updates else self.turn
        assert turn
        own = itertools.islice(itertools.dropwhile(lambda each: each is not one, turn.passes), 1, None)
        later = self.backend.upcoming(turn.assignment) if turn.assignment else iter(())
        steps = itertools.takewhile(lambda each: each.step < self._until(), later)
        return itertools.chain(own, itertools.chain.from_iterable(map(self._passes, steps)))

    def begin_pass(self, one: Pass) -> None:
        """The script runs its loop's body on this pass of the open turn now. The pass ends with the next one, or with the turn."""
        gradients = self.gradients
        self._pass, self._is_in_part = one, one.updates and one.weight < 1 and self.division.batch_size > 0
        self.recorder.begin_pass(one)
        gradients.weight = one.weight + (gradients.weight if gradients.is_pending and one.ends_batch is None else 0)
        if one.ends_batch is not None:
            self._begin_piece(one)
        gradients.deferred = 0 if one.exchanges or not self.progress.is_aligned else sys.maxsize
        gradients.factor = one.factor
        if self.options.loss_reduction == "sum" and one.weight:  # The gradient becomes that of a whole batch.
            gradients.factor /= one.weight
        if one.seed is not None:
            seed_all(one.seed)

    def weigh(self, weight: float) -> None:
        """The accumulated gradient is a mean over so many tokens. Call it between `begin_pass` and the backward pass."""
        if self.turn and self._pass and self.options.loss_reduction == "mean":
            self.gradients.weight = float(weight) if self._pass.weight else 0.0

    def end_turn(self) -> None:
        """The script has completed the open turn, if there is one. `next_turn` calls this too."""
        turn, progress = self.turn, self.progress
        if turn is None:
            return
        backend, replica, gradients = self._join()
        if gradients.is_pending:
            gradients.average()
        if self._undo:
            self._undo()
        self.turn = self._pass = self._undo = None
        self._is_in_part = False
        if turn.assignment and turn.counts:
            is_closed = turn.has_updated or turn.assignment.mode == "coded"  # No gradient outlasts a coded step.
            progress.count_step(turn.step, is_closed, gradients.backward_passes > 0, self.epoch_steps)
            if self._order and gradients.is_void and turn.index == 0:
                self._order.foreign_seeds = 0  # Some workers may not have heard the number.
        self.recorder.end_turn(turn, gradients.is_void)
        if turn.assignment:
            replica.mark_trained()
            self._keep_pace_with_device(replica.model.parameters[0].device)
            is_sampled = turn.assignment.exchange is not None and turn.index % _SAMPLE_EVERY == 0
            backend.end_step(replica.drift_sample(with_order=turn.index == 0) if is_sampled else [])
        gradients.begin(None)

    def leave_epoch(self) -> None:
        """The script has left its loop before the end of the epoch. Afterwards the model has the steps of all workers."""
        self._awaited = None
        if self._postponed:
            self.next_turn()
        self._untrained = None if self.has_trained else self.turn
        if self.turn and self.turn.counts and not self.has_trained and self.backend.replicates:
            self.turn = self._pass = self._undo = None  # The step does not count, because `flush` withdraws it.
            self.gradients.begin(None)
        self.end_turn()
        if self._is_in_epoch and self.has_joined:
            while (answer := self.backend.flush()).reason is Reason.RESTORED:
                self._take(answer)
            self._take(answer)
            if self._reader:
                self._reader.end_epoch()
        self._is_in_epoch = False

    def finish(self, has_failed: bool = False) -> None:
        """Leaves the run. The process calls this at exit."""
        if self._joined is None:
            return
        backend, replica, _ = self._joined
        saving.show(saving.AFTER_LOOP, saving.AFTER_LOOP)
        self.recorder.finish()
        error = getattr(sys, "last_value", None)
        if has_failed and error and is_out_of_memory(error):
            if (samples := self._samples_at_once(self.turn or self._untrained)) > self.division.least:
                report_out_of_memory(self.settings, error, samples)
                self._is_in_epoch, self.turn = False, None
                return backend.abandon()
            logger.warning("paceline: a smaller part of the batch would not help. Start fewer workers on this machine, or free some memory")
        elif has_failed and self._is_in_part:
            logger.warning(
                "paceline: this worker had a part of the batch. If the script needs whole batches, pass split_batches=False to "
                "paceline.prepare(), or --split-batches off to `paceline run`"
            )
        is_idle = self.progress.step > 1 and self.components.optimizers and not self.progress.updates
        if is_idle and self.settings.is_main_now and not has_failed:
            logger.warning("paceline: the script has never called optimizer.step(). If it skips short batches, use drop_last=True instead")
        if self.turn and self.turn.has_updated and not has_failed:  # The script calls next() on its loader by itself.
            self.end_turn()
        self._is_in_epoch, self.turn = False, None
        backend.finish(not has_failed and replica.is_as_trained(), has_failed)

    # ---- the optimizers call these (updates.UpdateListener) ----

    def before_update(self, optimizer: Optimizer) -> bool:
        """An adapter that cannot see the loop sets `on_update`. It gets False before a step and True after it, and may forbid the step."""
        if self.on_update and not self.on_update(optimizer, False):
            return False
        return self._pass is None or self._pass.updates

    def may_update(self, optimizer: Optimizer) -> bool:
        if self.turn is None or self.turn.assignment is None:
            return self.turn is None
        gradients = self.gradients
        self.progress.is_aligned = self._pass is None or self._pass is self.turn.passes[-1]
        if gradients.is_pending or not gradients.backward_passes:  # A script may set its gradients by hand.
            gradients.average()
        has_gradient = self.turn.weight > 0 or self.turn.assignment.exchange is not None
        if not has_gradient or gradients.is_void or self.backend.takes_update(optimizer):
            return False
        if not self.replica.scales_loss:  # A GradScaler may have unscaled only some gradients so far.
            gradients.screen(is_scaled=False)
        return not gradients.is_void

    def rate_factor(self, optimizer: Optimizer) -> float:
        assignment = self.turn.assignment if self.turn else None
        if assignment is None or assignment.mode != "local":
            return 1.0
        positions = sum(each.end - each.begin for each in assignment.parts)
        return updates.local_rate_factor(optimizer, min(1.0, max(1, positions) / self.division.units))

    def mean_loss(self, loss: torch.Tensor) -> torch.Tensor:
        return loss.new_tensor(self.gradients.mean_of(loss.item() * self.gradients.factor)) if self.turn else loss

    def after_update(self, optimizer: Optimizer, was_allowed: bool) -> None:
        progress = self.progress
        if turn := self.turn:
            counts = was_allowed and turn.counts
            self._held_updates += not was_allowed
            if not (counts and turn.has_updated):
                progress.updates += counts
                for schedule in self.replica.schedules:
                    schedule.note_update(counts)
            progress.calls += counts
            turn.has_updated |= was_allowed or turn.assignment is None
        elif progress.open_steps:  # After its loop, the script applies the gradients of the last batches. All workers have the same.
            if optimizer is self.components.optimizers[-1]:
                progress.updates, progress.open_steps = progress.updates + 1, 0
                self.replica.mark_trained()
        elif (self.has_joined or self._order) and not self.is_behind:
            updates.warn_of_step_outside_loop()
        if self.on_update:
            self.on_update(optimizer, True)

    # ---- private ----

    def _guard_optimizers(self) -> None:
        for each in self.components.optimizers[len(self._guarded) :]:
            updates.guard(each, self)
            self._guarded.append(each)

    def _join(self) -> tuple[Backend, Replica, GradientAverager]:
        if self._joined:
            return self._joined
        components, options = self.components, self.options
        components.complete()
        profile = self._profile()
        self._guard_optimizers()
        model = FlatModel(components.models, components.optimizers)
        self.division = dataclasses.replace(self.division, least=min(model.least_part(), max(1, self.division.batch_size)))
        if run := self.run_batching:
            options.last_step = options.last_step and run.last_step
        schedules = [Schedule(each, self._holds_schedulers, lambda: self.turn is not None) for each in components.schedulers]
        replica = Replica(model, components.optimizers, schedules, components.scalers, self._order, self.progress, options.after_refresh)
        if self._order:
            self._order.begin(self.progress.epoch)
            if self.stream and "data" not in profile["accepted"]:
                profile["facts"] += facts.of_stream(self.stream)
            if self.settings.rank:
                seed_apart(self.settings.rank)
            self._order.count_foreign_seeds()  # What was drawn so far does not count.
        backend = self._connect(self.settings, options, self._enrollment(profile, replica), replica)
        if run:
            rates.follow(run.schedule, components.optimizers, components.schedulers)
        if self._order and not backend.replicates:
            self._order.run_seed = self.settings.seed
        is_coded = bool(self.settings.code)
        if is_coded:
            backend = CodedBackend(backend, replica, self.settings.seed)
        scales = options.loss_reduction == "sum" or (is_coded and self.division.accumulation > 1)
        self._joined = backend, replica, GradientAverager(replica.model, components.scalers, scales, overlaps=not is_coded)
        return self._joined

    @property
    def _has_own_data(self) -> bool:
        return "data" in self.settings.accept_difference.split(",")

    def _profile(self) -> dict[str, Any]:
        """Describes the script as it would train alone."""
        accepted, settings = self.settings.accept_difference.split(","), self.options.optimizer_settings
        profile = facts.collect(self.components, self._loader, self.progress.epoch, settings, accepted)
        if self.run_batching:  # `rates.follow` gives this worker the run's schedule.
            profile["facts"] = [each for each in profile["facts"] if not each["counts_steps"]]
        return profile | {"batch_size": self.own_batching.samples if self.division.batch_size else self.division.accumulation}

    def _enrollment(self, profile: dict[str, Any], replica: Replica) -> Enrollment:
        division, options = self.division, self.options
        is_even = self._order is None or self._order.has_even_windows(division.accumulation)
        return Enrollment(
            units=division.units,
            least=division.least,
            grain=1 if division.keeps_passes or division.accumulation == 1 else max(1, division.batch_size),
            capacity=self._capacity(),
            has_passes=self._can_cut(),
            batching=(self.run_batching or self._batching()).to_json(),
            epoch_steps=0 if self.stream else self.epoch_steps,
            last_step=max(0, options.last_step - self.progress.run_start),
            samples=division.batch_size * division.accumulation if is_even else 0,
            local_steps=options.local_steps,
            must_split=options.split_batches is True,
            sync=options.sync or "",
            profile=profile,
            weight_bytes=sum(each.nbytes for each in replica.model.parameters if each.is_cpu),
            training_bytes=training_bytes(replica.model, replica.optimizers),
            reads_ahead=-(-self._reader.depth // division.accumulation) if self._reader else 0,
        )

    def _ask(self, may_read: bool) -> Assignment | None:
        """Waits for the next assignment. Returns None at the end of the epoch."""
        if awaited := self._awaited:
            self._awaited = None
            return awaited
        while self._is_in_epoch and self.epoch >= max(self.progress.epoch, self.run_epoch):
            if may_read:
                self._catch_up()
            answer = self.backend.next(self.progress.epoch, self._until())
            if isinstance(answer, Assignment):
                return answer
            self._take(answer)
            if answer.reason is not Reason.RESTORED and self.progress.epoch < self.epoch:
                self._advance_epoch(self.progress.epoch + 1, skipped=1)  # The run has gone back to an older replica.
            elif answer.reason is not Reason.RESTORED:
                break
        if may_read and self._is_in_epoch:
            self._catch_up()
        self._is_in_epoch = False
        return None

    def _catch_up(self) -> None:
        """Reads a stream up to the replica's step. Inside a step, that would make this worker seem slow."""
        progress = self.progress
        if self.stream and self.has_joined and progress.step > progress.epoch_start and self.epoch >= progress.epoch and not self.is_done:
            self.stream.window(progress.step - progress.epoch_start)

    def _is_past_stream(self, assignment: Assignment) -> bool:
        """The run does not know where a stream ends. It learns that when the session asks again, with the true end of the epoch."""
        index = self.progress.run_start + assignment.step - self.progress.epoch_start
        return self.stream is not None and index > 0 and not assignment.is_extra and not self.stream.window(index)

    def _meet_run(self, own: Batching, window: int, can_follow: bool = True) -> None:
        """Learns the run's batches, and how many samples this worker takes at once. `Cutter` explains `window`."""
        run, limit = ask_run(self.settings)
        self.own_batching = own
        if run and can_follow and run.can_replace(own):
            self.run_batching, limit = run, min(limit or own.batch_size, own.batch_size)
            logger.warning(
                "paceline: a step of the run has %d samples, and one of this script has %d. This worker trains the run's steps with the "
                "run's learning rate, and takes at most %d samples at once",
                *(run.samples, own.samples, limit),
            )
        elif run and self._has_own_data and not self.stream and run.differs_only_in_length(own):
            self.run_batching = run
        self.cutter = Cutter(limit, window)

    def _batching(self) -> Batching:
        division, components = self.division, self.components
        schedule = rates.describe(components.optimizers, components.schedulers) if division.batch_size else None
        return Batching(division.batch_size, division.accumulation, self.own_batching.length, self.options.last_step, schedule)

    def _can_cut(self) -> bool:
        """Says whether the script can compute a part in pieces. The partitions of a code must be computed alike on all workers."""
        optimizers = self.components.optimizers
        is_simple = len(optimizers) == 1 and not updates.needs_closure(optimizers[0])
        return is_simple and self._order is not None and self.division.batch_size > 0 and not self.settings.code

    def _capacity(self) -> int:
        """Returns how many positions of a step the script computes without further runs of its loop."""
        division, cutter = self.division, self.cutter
        if not cutter.limit or not division.batch_size or (self._can_cut() and not cutter.window):
            return division.units
        accumulation = (self.run_batching or self.own_batching).accumulation
        if self._order and not self._can_cut():
            is_too_small = cutter.limit < division.batch_size and not self.options.splits(self.settings)
            if is_too_small or cutter.window not in (0, accumulation):
                raise InvalidArgument(
                    f"this machine takes {cutter.limit} samples at once, and the run's step has {accumulation} x {division.batch_size}. "
                    "Several passes need one optimizer without a closure, and no gradient code",
                    "use split batches, and the same gradient accumulation on all machines",
                )
        return max(division.least, min(division.units, cutter.limit * (cutter.window or accumulation) // accumulation))

    def _begin_piece(self, one: Pass) -> None:
        assert self.turn
        gradients, window, count = self.gradients, self.cutter.window, len(self.turn.passes)
        if one is self.turn.passes[0] or gradients.accumulator is None:
            ratio = window / self.division.accumulation if self.options.loss_reduction == "mean" else 1.0
            gradients.accumulator, self._held_updates = Accumulator(self.replica.model.parameters, ratio, gradients.loss_scale), 0
        gradients.accumulator.begin(one)
        if one.updates and count > window:
            is_missing = (
                self._held_updates < count // window - 1 and gradients.backward_passes >= count - 1 and not self.replica.scales_loss
            )
            if is_missing or self.progress.period > 1 or (self._held_updates and not gradients.backward_passes):
                raise InvalidArgument(
                    "this worker computes its part of a batch in several passes, which needs backward() and optimizer.step() in each step",
                    "give gradient_accumulation_steps to paceline.prepare() if the script accumulates gradients",
                )

    def _samples_at_once(self, turn: Turn | None) -> int:
        """Returns the size of the turn's largest pass, or 0 if a pass cannot be divided."""
        if not turn or turn.has_updated or not self.division.batch_size:
            return 0
        if self._order:
            return max(len(each.indices) for each in turn.passes)
        samples = round(turn.weight * self.division.batch_size)
        return min(samples, self.cutter.limit or samples)

    def _until(self) -> int:
        """Returns the run's first step after the replica's epoch."""
        end = self.progress.epoch_start + self.epoch_steps if self._order else ENDLESS
        return max(0, min(min(end, self.options.last_step or end) - self.progress.run_start, ENDLESS))

    def _take(self, pause: Pause) -> None:
        self.replica.skip_to(self.progress.run_start + pause.step)
        if pause.reason is Reason.BEHIND:
            self.run_epoch = pause.run_epoch
        elif pause.reason is Reason.RESTORED:
            self.restores += 1
            self.run_epoch = self.progress.epoch
            if not self._order and pause.step:  # A worker that starts again must not draw the same data again.
                seed_apart(pause.step * 1009)

    def _advance_epoch(self, epoch: int, skipped: int) -> None:
        progress = self.progress
        # Without replicas all workers share one stream of whole epochs, wherever this script has left its loop.
        start = progress.step if self.backend.replicates else progress.epoch_start + (epoch - progress.epoch) * self.epoch_steps
        if isinstance(self._order, Stream):
            start = progress.epoch_start + self._leave_stream(self._order)
        elif self._order and progress.step > progress.epoch_start:
            self._order.advance(progress.epoch)
        progress.epoch, progress.epoch_start = epoch, start
        for schedule in self.replica.schedules:
            schedule.skip_epochs(skipped)

    def _leave_stream(self, stream: Stream) -> int:
        """Returns how many steps the epoch has had. Without replicas only the end of the stream ends it."""
        steps = self.progress.step - self.progress.epoch_start
        if steps:
            stream.look_for_end(steps)
        if not steps or (steps < self.epoch_steps and not self.backend.replicates):
            return 0
        steps = min(steps, self.epoch_steps)
        stream.advance(steps)
        return steps

    def _begin_turn(self, assignment: Assignment) -> Turn:
        progress = self.progress
        self.replica.model.check_frozen()
        step = progress.run_start + assignment.step
        self.replica.skip_to(step)
        is_void = self._order is not None and step == progress.epoch_start and not self._agree_on_order(self._order, assignment)
        turn = Turn(step, progress.epoch, step - progress.epoch_start, self._passes(assignment), assignment)
        if self.stream and not assignment.is_extra and step + 1 != self.options.last_step:
            self.stream.window(turn.index + 1)  # The adapters must know whether this step is the epoch's last.
        return self._open(turn, is_void)

    def _open(self, turn: Turn, is_void: bool = False) -> Turn:
        exchange = turn.assignment.exchange if turn.assignment else None
        self.gradients.begin(exchange, is_void, turn.assignment.screen if turn.assignment and (turn.weight or exchange) else None)
        self._undo = None if turn.weight or exchange else self.replica.model.set_aside()
        self.turn, self._has_had_turn = turn, True
        saving.show(*self.moment)
        return turn

    def _agree_on_order(self, order: Order | Stream, assignment: Assignment) -> bool:
        """Tells all workers how many seeds the main one has drawn for other loaders. Returns False if the step is void."""
        exchange = assignment.partition.run if assignment.partition else assignment.exchange
        if assignment.partition and not exchange:  # The first partition has done it.
            return True
        count = order.count_foreign_seeds()
        if assignment.step == 0 or assignment.is_extra or order.run_seed is not None:
            return True
        if assignment.mode == "alone":
            order.foreign_seeds = count
        elif exchange and assignment.mode in ("exact", "coded"):
            # The number travels as the weight of an exchange. With a weight of 0, no vector travels.
            weight = count if self.settings.is_main_now else 0
            if weight:
                exchange.vector.zero_()  # The run would take what is left there for a gradient.
            exchange.ready(len(exchange.vector) if assignment.partition else 0, weight)
            total = exchange.await_mean()
            order.foreign_seeds = round(total or 0)
            return total is not None
        return True

    def _passes(self, assignment: Assignment) -> list[Pass]:
        if self._order:
            division = self.division
            passes = division.passes(assignment, self._window, self._order.any_batch(self.progress.epoch))
            return self.cutter.cut(passes, division.accumulation, division.least) if self.cutter.limit and self._can_cut() else passes
        weight = sum(each.end - each.begin for each in assignment.parts) / self.division.units
        return [Pass(None, weight, seed=assignment.partition.seed if assignment.partition else None)]

    def _window(self, run_step: int) -> Sequence[Any]:
        assert self._order
        progress, count = self.progress, self.division.accumulation
        if isinstance(self._order, Stream):
            return self._order.window(progress.run_start + run_step - progress.epoch_start)
        epochs, index = divmod(progress.run_start + run_step - progress.epoch_start, self.epoch_steps)
        if epochs and self._order.run_seed is None:
            return []  # The script has left that epoch early.
        return self._order.batches(progress.epoch + epochs)[index * count : (index + 1) * count]

    def _holds_schedulers(self) -> bool:
        if self.turn is None:
            return self.epoch < self.progress.epoch  # The replica has passed the end of this epoch.
        if self._order is None and self.turn.assignment:  # The optimizer has ended the turn that the call belongs to.
            return False
        return not self.turn.counts or (self._pass is not None and not self._pass.updates)

    def _keep_pace_with_device(self, device: torch.device) -> None:
        """A script hands work to a GPU and goes on. So the time of a step is known only if it waits for the step before."""
        if device.type != "cpu" and hasattr(module := getattr(torch, device.type, None), "Event"):
            earlier, self._device_event = self._device_event, module.Event()  # type: ignore[union-attr]
            self._device_event.record()
            if earlier is not None:
                earlier.synchronize()


@functools.cache
def current() -> Session:
    """Returns this process's session. Call it only if `environment.settings` is set."""
    assert environment.settings

    def connect_process(settings: Settings, options: Options, enrollment: Enrollment, replica: Replica) -> Backend:
        backend = connect(settings, options, enrollment, replica)
        environment.follow_main_worker()
        watchdog.start(settings, lambda: backend.finish(False, False) if backend.replicates else None)
        session.recorder.start(telemetry.Sender())
        process.watch(backend.drain, session.finish)
        return backend

    session = Session(environment.settings, connect_process)
    return session
