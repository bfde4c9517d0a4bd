"""Feeds a framework's loop from a `Session`. The adapters for Transformers and Lightning share this code."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader

from paceline import _patches
from paceline._adapters import hub
from paceline._adapters.best_weights import BestWeights
from paceline._adapters.decisions import Decisions
from paceline._base import advice, watchdog
from paceline._base.backend import ENDLESS, TRAINING_OVER, Effect
from paceline._base.process import logger
from paceline._data.division import Iteration, with_one_exchange
from paceline._data.generators import offset_seeds
from paceline._data.order import Order
from paceline._step.session import Session
from paceline._step.window import Window
from paceline.errors import InvalidArgument

LATE_VALIDATION = "the main worker has validated or saved at other steps than alone"


@dataclasses.dataclass
class Work:
    """This worker's micro-batches in one window.

    Attributes
    ----------
    accumulation
        Number of micro-batches that the framework accumulates in this step when it trains alone.
    shares
        For each micro-batch, the part of the script's micro-batch that it has.
    """

    window: Window
    iterations: list[Iteration]
    batches: list[Any]
    accumulation: int
    shares: list[float]

    def factor(self, number: int) -> float:
        """Returns the factor for a micro-batch's loss that makes this worker's gradient as large as that of the whole
        window.
        """
        total = sum(self.shares)
        return self.accumulation * self.shares[number] / total if total else 0.0


class Feeder:
    """Hands out a worker's work, epoch by epoch. It skips the epochs that the run has finished.

    Each epoch has at least one `Work`, which may be a dummy, because frameworks and their callbacks expect a batch.
    Without a shared `loader`, each worker reads whole windows of its own data, and its epochs are its own.
    With `is_manual`, the script calls its optimizer after each micro-batch.
    """

    def __init__(
        self,
        session: Session,
        loader: DataLoader[object] | None,
        accumulation: int,
        limit: int | None = None,
        is_manual: bool = False,
    ) -> None:
        if session.setup.has_own_loop:
            raise InvalidArgument(
                "paceline.prepare() has got the objects of a Trainer", "leave that call out, or add --no-attach"
            )
        advice.caller = "Trainer"
        hub.note_saves()
        self.session = session
        self._seed = torch.initial_seed()  # The script's own seed, before `offset_seeds` changes it.
        self.accumulation = accumulation
        self.is_shared = loader is not None
        self._shown = 0  # The run's step at the end of the last work.
        self.decisions = Decisions(session)
        self._steps_after: Callable[[int], Iterable[int]] = lambda _: ()
        self._synced = -1  # Last step inside an epoch at which the run has waited for the main worker.
        self._is_ahead = False  # Whether the session has begun an epoch that the framework has not.
        # Called after each wait for a window, before a record applies.
        self.before_window: Callable[[], None] = lambda: None
        # Gets the loop's next epoch, and may name an earlier one.
        self.pass_epochs: Callable[[int], int] = lambda epoch: epoch
        self.best = BestWeights(session)
        self._start: tuple[int, int] | None = None  # Step and epoch with which this script has begun.
        session.configure(phase=session.setup.phase._replace(lingers=True))
        if loader is not None:
            session.use_loader(loader, accumulation, keeps_iterations=is_manual, limit=limit)
        elif session.settings.rank:
            offset_seeds(session.setup.seed_offset)
        else:
            logger.warning(
                "paceline: warning: the workers cannot share this data, so the run cannot divide a batch. "
                "Under --sync, give each worker "
                "other data, for example by adding paceline.rank() to the seed of the samplers"
            )

    @property
    def length(self) -> int:
        """Batches in an epoch, as in `Setup.epoch_batches`."""
        return self.session.setup.epoch_batches

    @property
    def is_main(self) -> bool:
        """Whether this worker logs and saves now."""
        return self.session.settings.is_main_now and self.decisions.leads and not self.session.cursor.is_behind

    def sync_at(self, steps_after: Callable[[int], Iterable[int]]) -> None:
        """The run waits for the main worker wherever the framework validates or saves.

        `steps_after` gives the next such steps.
        """

        def sync_step() -> int | None:
            progress = self.session.progress
            return min(steps_after(max(self._shown, progress.step - 1, progress.epoch_start)), default=None)

        self._shown, self._steps_after = self.session.progress.step, steps_after
        self.session.configure(sync_step=sync_step)

    def end_work(self, window: Window) -> bool:
        """Ends the window, and says whether the framework may validate and save now.

        After the last step of an epoch or of the training it must wait for the epoch's end, when the model has the
        steps of all workers.
        """
        session, progress = self.session, self.session.progress
        session.end_window()
        if is_due := session.cursor.is_at_sync_step:
            session.cursor.flush()
            self.decisions.note_change()
            self._synced = progress.step
        self._shown = max(self._shown, progress.step)
        return not self._is_after_last_step() and (is_due or (window.counts and progress.step > window.step))

    def expect(self, scheduler: object, interval: str) -> None:
        """The framework steps this scheduler after each "step" or "epoch". This joins the run."""
        for schedule in self.session.replica.schedules:
            if schedule.scheduler is scheduler:
                schedule.expect(interval)

    def begin_epoch(self) -> None:
        """Waits for the first window of the next epoch. Afterwards `session.cursor.epoch` is the true one."""
        session = self.session
        if self._start and self.is_main:
            epochs = session.cursor.epoch + 1 if self.is_shared else session.cursor.epoch
            self.decisions.publish(session.progress.step, epochs)
        self._start = self._start or (session.progress.step, session.progress.epoch)
        if not self.is_shared:
            if session.cursor.epoch < 0:
                session.begin_epoch()
            return
        if not self._is_ahead:
            self._enter_epoch()
        self._is_ahead = False
        if isinstance(session.setup.order, Order) and session.progress.step == session.progress.epoch_start:
            session.setup.order.forget(session.progress.epoch)
        while not session.await_window() and session.cursor.is_behind:
            self._enter_epoch()
        self.before_window()
        self.decisions.follow()

    def await_main(self, has_decisions: Callable[[], bool], ends_epoch: bool, ends_training: bool) -> None:
        """Waits for the main worker's decisions, such as an early stop.

        It waits only at sync points, where the run pauses anyway.

        The worker asks for its next window meanwhile. So it serves the run as usual, and the wait ends if the run goes
        on without a record.
        """
        session, progress = self.session, self.session.progress
        is_sync_point = ends_training or (self.is_shared and (ends_epoch or self._synced == progress.step))
        if has_decisions() or not is_sync_point or not session.backend.replicates:
            return
        if ends_training:
            session.leave_epoch()
            session.recorder.flush()
        elif ends_epoch and not self._is_ahead:
            self._enter_epoch()
            self._is_ahead = True
        with session.expecting(has_decisions):
            if ends_training:
                session.backend.await_next_training()
            else:
                session.await_window()

    def end_training(self) -> None:
        """Ends a training. All workers but the main one wait here.

        They return if the main script trains again, and can then read the files that it has saved. Otherwise they
        raise SystemExit. On several partitions they all return, because each host wants the model.
        """
        session = self.session
        if not session.settings.is_main_now:
            session.leave_epoch()
            session.recorder.flush()
        if session.setup.has_groups:
            self.best.end_training()
            if session.settings.is_first_remote:
                hub.allow_saves()
        elif not session.settings.is_main_now:
            if not session.backend.replicates:  # The servers allow no second training.
                raise SystemExit(0)
            session.backend.await_next_training()
            torch.manual_seed(self._seed)  # The next training's sampler may take its order from this seed.
            hub.restrict_to_main()
            self.decisions.follow_ending()
        if session.settings.is_main_now and session.has_joined:
            self.decisions.finish()
            # Under a policy the last evaluation follows the loop, and the run's time must cover it.
            if not session.backend.replicates:
                session.backend.flush()

    def steps_of_others(self) -> Iterator[int]:
        """Moves the main worker through the steps before its next batch, and yields the count of steps after each one.

        Under a policy, other workers make these steps. The framework must still log, validate and save after them, and
        has the same model for all of them. The last step of an epoch or of the training is not among them, because the
        end of the epoch follows it.
        """
        session, progress, setup = self.session, self.session.progress, self.session.setup
        if not (self.is_shared and self.is_main):
            return
        end = min(
            session.replica.next_own_step + 1, progress.epoch_start + setup.epoch_steps, setup.last_step or ENDLESS
        )
        steps = range(progress.step + 1, end)
        sync_steps = [step for step in steps if step in self._steps_after(step - 1)]
        if len(sync_steps) > 1:
            text = (
                "the main worker has validated or saved the same model for several steps, "
                "because other workers have made them"
            )
            session.backend.report(Effect.DIFFERENCE, "late_validation", text)
        for step in steps:
            if setup.stream and not setup.stream.window(step - progress.epoch_start):
                return
            session.replica.skip_to(step)
            yield step

    def next_work(self, own_data: Iterator[object], redo_validation: Callable[[bool], bool]) -> Work | None:
        """Ends the open window, and waits for the next one. Returns None at the end of the epoch.

        It reads `own_data` only if no loader is shared. If the last main worker was lost during a validation, it calls
        `redo_validation`. That function gets True if the last step has ended an epoch, and returns False if the
        training stops.
        """
        session, decisions = self.session, self.decisions
        if decisions.has_changed and self.is_main and not self._is_after_last_step():
            decisions.publish(session.progress.step, session.cursor.epoch)
        batches = [] if self.is_shared else list(itertools.islice(watchdog.watched(own_data), self.accumulation))
        window = session.next_window(or_dummy=True) if self.is_shared or batches else None
        self.before_window()
        decisions.follow()
        lacks_own_record = decisions.record is None or decisions.is_foreign
        is_dry_run = window is not None and window.is_dry_run
        if self.is_main and lacks_own_record and not is_dry_run:
            if not self._take_over(redo_validation):
                return None
        if window is None:
            return None
        return self._shared_work(window) if self.is_shared else _own_work(window, batches)

    def _shared_work(self, window: Window) -> Work:
        batches = list(map(self.session.read, window.iterations))
        shares = [iteration.weight for iteration in window.iterations]
        return Work(window, window.iterations, batches, window.accumulation(self.session.setup), shares)

    def _enter_epoch(self) -> None:
        cursor = self.session.cursor
        run_epoch = 0 if cursor.run_epoch == TRAINING_OVER else cursor.run_epoch
        self.session.begin_epoch(self.pass_epochs(max(cursor.epoch + 1, cursor.progress.epoch, run_epoch)))

    def _is_after_last_step(self) -> bool:
        progress, setup = self.session.progress, self.session.setup
        return progress.step - progress.epoch_start == setup.epoch_steps or progress.step == setup.last_step

    def _take_over(self, redo_validation: Callable[[bool], bool]) -> bool:
        """Looks for a validation that no main worker has completed. Returns False if the training stops."""
        cursor, progress, decisions = self.session.cursor, self.session.progress, self.decisions
        assert self._start
        record = decisions.record or decisions.publish(*self._start)
        due = min(self._steps_after(max(record.step, progress.epoch_start)), default=ENDLESS)
        if open_epochs := max(0, cursor.epoch - record.epochs):
            due = progress.epoch_start
        if decisions.deciders and (due < progress.step or open_epochs > 1):
            text = (
                f"no main worker has validated at step {due}, "
                "so the best model or an early stop may be another one than alone"
            )
            self.session.backend.report(Effect.UNCHECKED, "decisions", text)
        if due == progress.step and not cursor.is_at_sync_step and not self._is_after_last_step():
            if not redo_validation(open_epochs > 0):
                return False
            decisions.publish(progress.step, cursor.epoch)
        return True


def _own_work(window: Window, batches: list[object]) -> Work:
    """Returns a window of whole batches from this worker's own data. Only the last one exchanges the gradient."""
    whole = Iteration(None, window.weight, updates=window.iterations[-1].updates)
    iterations = with_one_exchange([whole] * len(batches))
    return Work(window, iterations, batches, len(batches), [1.0] * len(batches))


def next_multiple(count: int, period: int) -> int:
    return (count // period + 1) * period


def start_lazily(loader: DataLoader[object], skips_first: bool = False) -> None:
    """Makes `iter(loader)` do nothing until the first batch is read.

    A framework calls `iter` on a loader that the session reads instead. That must start no processes, and draw no
    random numbers. With `skips_first` the first loop is empty, because Lightning reads a batch of a stream ahead.
    """
    start, loops = type(loader).__iter__, itertools.count(0 if skips_first else 1)

    def batches(self: DataLoader[object]) -> Iterator[object]:
        yield from start(self)

    _patches.LOADER.override(loader, "__iter__", lambda self: batches(self) if next(loops) else iter(()))
