"""The adapters for a script that has its own loop. `prepare` creates one of them.

`LoaderLoop` replaces the loader's `__iter__`, so `for batch in loader` runs `LoaderLoop._batches`. That generator asks
the session for each window, and yields the window's batches. Read on in `_step/session.py`, at `Session.next_window`.
"""

from __future__ import annotations

import contextlib
import operator
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import TYPE_CHECKING, Any

import torch
from torch.optim import Optimizer

from paceline import _patches
from paceline._adapters.batch_count import BatchCount
from paceline._adapters.position import LoaderPosition
from paceline._adapters.same_inputs import SameInputsWatch
from paceline._adapters.stand_in import StandInWatch
from paceline._agreement.batching import ask_run
from paceline._base import advice, saved_epochs
from paceline._base.backend import Effect
from paceline._base.loop_kind import LoopKind
from paceline._base.process import logger, warn_once
from paceline._data import sources
from paceline._data.division import Division, Iteration
from paceline._data.iterables import OnePassStream
from paceline._data.order import Order
from paceline._data.sources import Source
from paceline._step.session import Session
from paceline._step.step import Step
from paceline._step.window import Kind, Window
from paceline.errors import InvalidArgument

if TYPE_CHECKING:
    from accelerate.data_loader import DataLoaderShard


_MAX_EMPTY_EPOCHS = 1000


def _has_peeked_at_finished_epoch(session: Session, first: int) -> bool:
    """A replica from the next epoch's start may arrive there. The script stays only for code that nobody has run."""
    epoch, settings = session.cursor.epoch, session.settings
    if settings.policy or not session.has_joined or not first <= epoch < session.progress.epoch:
        return False
    if session.variables.is_used:
        return not session.variables.lacks_end_of(epoch)
    return not (settings.is_main_now and saved_epochs.loop_end(settings, epoch, is_newest=True))


def _skip_finished_epochs(session: Session, epoch: int, peek_at: Callable[[int], None]) -> int:
    """Returns the first epoch from `epoch` on that the run has not left. `peek_at` begins an epoch."""

    def skip_to(later: int) -> None:
        session.cursor.skip_validation()
        peek_at(later)

    if (
        session.cursor.is_in_epoch
        and session.cursor.epoch + 1 == session.progress.epoch
        and not session.settings.policy
    ):
        skip_to(session.progress.epoch)  # The replica is from the next epoch's start.
    while (session.cursor.is_behind or _has_peeked_at_finished_epoch(session, epoch)) and not session.cursor.is_done:
        if session.settings.policy and session.cursor.epoch >= max(epoch, session.progress.epoch):
            # The script leaves out the epoch that the session has looked at too, and no replica brings its schedulers.
            session.leave_epoch()
            for schedule in session.replica.schedules:
                schedule.skip_epochs(1)
        skip_to(session.cursor.run_epoch if session.cursor.is_behind else session.progress.epoch)
    return max(epoch, session.progress.epoch if session.cursor.is_behind else session.cursor.epoch)


def follow_other_loader(session: Session, loader: object) -> None:
    """Shows the `Books` the batches of a loader that stays whole. A validation has no step between two of them."""

    def batches(whole: Iterator[object]) -> Iterator[object]:
        since = None
        for batch in whole:
            if session.phase and since is not None and torch.is_grad_enabled():
                session.phase.books.take_other_batch(since)
            since = session.phase.books.windows if session.phase else 0
            yield batch

    start = type(loader).__iter__  # type: ignore[attr-defined]
    undo = _patches.LOADER.override(
        loader, "__iter__", lambda own: batches(start(own)) if torch.is_grad_enabled() else start(own)
    )
    session.cleanup.callback(undo)


class LoaderLoop:
    """Follows `for batch in loader`. A window ends when the script asks for the batch after it, or leaves the loop."""

    def __init__(self, session: Session, batches: Any, accumulation: int, keeps_iterations: bool = True) -> None:
        """`batches` is a `Source`, or a loader that has one."""
        source = batches if isinstance(batches, Source) else sources.choose(batches)
        assert source, "the workers cannot share this loader"
        loader = source.iterable
        self._session, self._source = session, source
        self._resumed_batches = 0  # Batches of the present epoch before the script's own checkpoint.
        self._loop: object = None  # Token of the newest loop. Python may close an older loop late.
        self._first_window: Window | None = None
        self._next_epoch: int | None = None
        self._skipped = 0  # Epochs that `enter` has left out since the last loop.
        self._empty_epochs = 0
        self._error: BaseException | None = None  # Error for the next loop to raise.
        session.configure(has_own_loop=True)
        session.cleanup.callback(setattr, self, "_loop", None)
        session.use_source(source, accumulation, keeps_iterations)
        self._position = LoaderPosition(session, source)
        stand_in = StandInWatch(session, source) if source.has_rows else None
        is_accelerated = hasattr(loader, "base_dataloader") and not stand_in
        if not stand_in and (skipped := getattr(loader, "skip_batches", 0)):  # Accelerate's loader resumes a stream.
            if skipped % accumulation:
                raise InvalidArgument(
                    f"the loader skips {skipped} batches, which ends inside a step",
                    f"skip a multiple of {accumulation}",
                )
            index = skipped // accumulation
            session.start_at(max(index, session.progress.step), epoch=0, index=index)
        if not is_accelerated and isinstance(session.setup.order, Order):
            session.setup.order.watch_set_epoch(session.cleanup)
        self._accumulation = accumulation
        self._count = BatchCount(accumulation)
        self._has_one_backward = True  # Whether each iteration of the last window has had one backward pass.
        self._is_advised = False
        self._stream_length = operator.length_hint(loader) if session.setup.stream else 0
        if run := session.setup.run_batching:  # Scripts compute schedules and the end of an epoch from the length.
            own, length = len(loader), run.length
            session.cleanup.callback(
                _patches.LOADER.override(loader, "__len__", lambda _: length if torch.is_grad_enabled() else own)
            )
        whole = type(loader).__iter__

        def parts() -> Iterator[object]:
            if self._position.is_used_up():
                return whole(loader)  # type: ignore[no-any-return]
            if stand_in:
                return stand_in.follow(self._batches())
            return self._accelerated_batches(loader) if is_accelerated else self._batches()

        # Without gradients the script evaluates on its training data, and needs all of it.
        undo = _patches.LOADER.override(
            loader, "__iter__", lambda _: parts() if torch.is_grad_enabled() else whole(loader)
        )
        session.cleanup.callback(undo)

    def _batches(self) -> Generator[object, None, None]:
        session = self._session
        loop = self._loop = object()
        try:
            for window in self._windows():
                for iteration in self._iterations(window):
                    batch = session.read(iteration)
                    step = self._begin_iteration(iteration)
                    yield batch
                    if self._loop is not loop:
                        return
                    step.complete_backward()
                    self._end_iteration(step)
            self._position.has_ended = True
        except GeneratorExit:
            # An exception in the loop's body comes here too. So a window that is half trained stays open.
            is_whole = session.step is not None and (session.step.has_updated or not session.has_trained)
            if self._loop is loop and is_whole and not self._is_peeking():
                try:
                    session.leave_epoch()
                except BaseException as error:  # Python would ignore it here.
                    self._error = error
            raise

    def _iterations(self, window: Window) -> Iterable[Iteration]:
        return window.iterations

    def _windows(self) -> Iterator[Window]:
        session, window = self._session, self._begin()
        self._count.begin_epoch(self._resumed_batches)
        if session.setup.prefetcher:  # timm's loop divides by zero after two repeated steps.
            text = "the run waits for late workers, so that the prefetcher gives no more than len(loader) batches"
            session.backend.report(Effect.WAITS, "prefetcher", text)
        if session.cursor.has_followed_stop:
            self._pass_empty_epoch()
        elif window and window.kind is Kind.DUMMY and not session.settings.is_main_now:
            warn_once(
                "paceline: warning: this worker is idle in this epoch and has old weights, "
                "so its own log lines are stale. Write logs and scores under `if paceline.is_main():`"
            )
        if window and session.setup.division.keeps_iterations:
            self._advise()
        while window:
            if not session.cursor.follows_windows:
                window = self._align(window)
            yield window
            self._has_one_backward = session.gradients.backward_passes == len(window.iterations)
            if window.counts and not self._is_advised and session.progress.period:
                self._advise()
            window = session.next_window()

    def _pass_empty_epoch(self) -> None:
        """The main script has stopped early. A loop without an end of its own would now run forever."""
        self._empty_epochs += 1
        if self._empty_epochs > _MAX_EMPTY_EPOCHS:
            raise InvalidArgument(
                "the main script has ended the training, but this script's loop over the epochs does not end",
                "write `for epoch in paceline.epochs(N)`",
            )

    def _begin(self, epoch: int | None = None) -> Window | None:
        """Begins an epoch, and returns its first window.

        If the script has only looked at that window, it comes again.
        """
        session = self._session
        if error := self._error:
            self._error = None
            raise error
        epoch, self._next_epoch = self._next_epoch if epoch is None else epoch, None
        resumed_batches = self._position.begin_loop()
        if not self._is_peeking() or epoch not in (None, session.cursor.epoch):
            self._resumed_batches = resumed_batches
            if not session.cursor.awaited or epoch != session.cursor.epoch:
                session.begin_epoch(epoch)
            if isinstance(session.setup.stream, OnePassStream):
                session.setup.stream.begin_epoch()
            self._first_window = self._open_epoch()
        elif session.step:
            session.step.take_savepoint()
            if session.setup.stream:
                session.setup.stream.note_other_loop()
        return self._first_window

    def _open_epoch(self) -> Window | None:
        return self._session.next_window(or_dummy=True)

    def _is_peeking(self) -> bool:
        """The script has an epoch's first window and has not trained on it, as after `next(iter(loader))`."""
        return (
            self._first_window is not None
            and self._first_window is self._session.window
            and not self._session.has_trained
        )

    def _align(self, window: Window) -> Window:
        """Returns the window, or first a dummy window if the script's own count of batches is off.

        `BatchCount` explains why.
        """
        session = self._session
        length = self._stream_length or session.setup.epoch_batches
        if dummies := self._count.dummies_before(window, session.progress, length):
            return session.dummy_window(min(dummies, self._accumulation))
        if session.step and self._count.steps_too_often(window):
            if (
                session.setup.can_accumulate
                and session.setup.division.keeps_iterations
                and self._has_one_backward
                and self._accumulation > 1
            ):
                return session.step.defer_update()
            text = "after a repeated step, the loop's own count has made it step too often. Use paceline.should_step()"
            session.backend.report(Effect.DIFFERENCE, "batch_count", text)
        return window

    def _advise(self) -> None:
        """Says how the workers can share whole batches of a step, if that would be faster."""
        session, setup, division = self._session, self._session.setup, self._session.setup.division
        accumulation = division.accumulation * max(1, session.progress.period)
        min_samples = max(division.min_samples, session.cursor.rule.multiple, session.cursor.rule.min_part)
        is_too_small = 0 < division.batch_size < max(2, setup.settings.size) * min_samples
        is_slow = session.cursor.pads_windows or (division.keeps_iterations and is_too_small)
        if accumulation == 1 or not is_slow or setup.settings.policy or self._is_advised:
            return
        if division.keeps_iterations and setup.settings.run_is_resumed:  # It keeps the checkpoint's division.
            return
        allow = advice.declaration()
        if (division.batch_size == 1 or setup.keeps_batches_whole) and not setup.settings.exact:
            allow = f"add --accept-difference counter, or {allow}"
        if advice.caller == "script":
            fix = "Step under `if paceline.should_step():`"
            if division.accumulation < accumulation:
                fix += f", and give paceline.prepare() gradient_accumulation_steps={accumulation}"
            if division.keeps_iterations and setup.loop_kind is not LoopKind.DECLARED:
                fix += f". If the loop depends on no counter, also {allow}"
        elif advice.caller == "Accelerate" and division.keeps_iterations and division.accumulation > 1:
            fix = f"If the loop depends on no counter, {allow}"
        else:
            return
        self._is_advised = True
        text = f"the workers would be faster if they shared the {accumulation} batches of a step. {fix}"
        session.backend.report(Effect.NOTE, "should_step", text)

    def _begin_iteration(self, one: Iteration) -> Step:
        return self._session.begin_iteration(one)

    def _end_iteration(self, step: Step) -> None:
        self._count.add(step.has_stepped)

    def enter(self, epoch: int) -> int:
        """Returns the first epoch from `epoch` on that the run has not left. The next loop trains it."""
        session = self._session
        if self._source.iterator is not None:
            raise InvalidArgument(
                "paceline.epochs() cannot tell where an epoch of an iterator ends",
                "loop `while paceline.steps() < N`, or prepare an object that has __iter__ and no __next__",
            )
        if not session.has_joined:
            session.configure(uses_run_epochs=True)
        if self._position.is_used_up():
            return epoch
        with session.variables.between_epochs():
            if not session.has_joined:
                self._join_at(epoch)
            self._next_epoch = _skip_finished_epochs(session, epoch, self._peek_at)
        self._skipped += self._next_epoch - epoch
        return self._next_epoch

    def _join_at(self, epoch: int) -> None:
        """Joining reads from a stream, which the script may set up first. So a run that begins now joins later."""
        session, dataset = self._session, self._source.loader.dataset
        if isinstance(session.setup.order, Order):
            session.setup.order.expect_set_epoch(epoch)
            self._begin(epoch)
        elif session.settings.run_is_resumed or session.settings.starts_late:
            if epoch and hasattr(dataset, "set_epoch"):  # The run compares the samples of the script's first epoch.
                dataset.set_epoch(epoch)
            self._peek_at(epoch)

    def _peek_at(self, epoch: int) -> None:
        if self._session.setup.stream:  # The script has not called `set_epoch` yet.
            self._session.begin_epoch(epoch)
            self._session.await_window()
        else:
            self._begin(epoch)

    def _accelerated_batches(self, loader: DataLoaderShard) -> Iterator[object]:
        """Does what Accelerate's loader does: it moves batches to the device, and ends the accumulation with the
        epoch.
        """
        from accelerate.utils import send_to_device

        session = self._session
        # The loader of a stream has none.
        device = loader.device if hasattr(loader, "device") else loader.state.device
        loader.begin()
        if session.setup.stream:
            loader.set_epoch(loader.iteration + self._skipped)
            self._skipped = 0
        try:
            with contextlib.closing(self._batches()) as batches:
                for batch in batches:
                    assert session.step
                    window = session.step.window
                    ends_early = (
                        window.index + 1 >= session.setup.epoch_steps or len(window.iterations) != self._accumulation
                    )
                    loader.end_of_dataloader = ends_early and session.step.ends_window
                    yield batch if device is None else send_to_device(batch, device)
            if session.setup.stream is not None:
                loader.iteration += 1
        finally:
            loader.end()


class OwnDataLoop:
    """Follows a script that draws its own data. A window ends with the step of its last optimizer.

    The training is one endless epoch, unless the script gives `set_epoch_steps` a length. The run may then complete an
    epoch before the script's inner loop ends. The remaining iterations are dummies.
    """

    def __init__(self, session: Session, accumulation: int) -> None:
        self._session = session
        self._is_stale = False  # Whether the gradient belongs to a model that the run has replaced.
        self._first_epoch: int | None = None
        self._inputs = SameInputsWatch(session)
        session.configure(division=Division(accumulation=accumulation), has_own_loop=True)
        session.watch_updates(self._on_update)

    def set_epoch_steps(self, steps: int | None) -> None:
        """Takes the optimizer steps of an epoch from `paceline.epochs`, or None if the script does not name them."""
        session = self._session
        if steps is None:
            if session.settings.is_main_now and not session.setup.epoch_steps:
                warn_once(
                    "paceline: warning: paceline.epochs() cannot skip finished epochs, because no loader is shared. "
                    "A resumed or restarted script repeats them. Name an epoch's length: paceline.epochs(n, steps=...)"
                )
        elif not session.has_joined:
            session.configure(own_epoch_steps=steps, uses_run_epochs=True)
        elif steps != session.setup.epoch_steps:
            raise InvalidArgument(
                f"paceline.epochs() got steps={steps} after the training has begun",
                "use one length for all epochs, and call paceline.batch_size() only inside that loop",
            )

    def enter(self, epoch: int) -> int:
        """Begins the first epoch from `epoch` on that the run has not left, and returns it."""
        session = self._session
        if not session.setup.epoch_steps:
            return epoch
        if session.has_joined:
            self._begin_epoch(epoch)
        else:
            self._first_epoch = epoch
            # Joining needs the batch size. If no script has named one yet, the run has finished no epoch either.
            run, _ = ask_run(session.settings, session.setup.phase.training, waits=True)
            if run is None:
                return epoch
            if run.batch_size:
                session.use_own_data(run.batch_size)
            self._begin()
        epoch = _skip_finished_epochs(session, epoch, self._begin_epoch)
        if epoch != session.cursor.epoch:
            self._begin_epoch(epoch)
        for schedule in session.replica.schedules:  # A replica may have arrived.
            schedule.complete_step()
        return epoch

    def batch_size(self, whole: int) -> int:
        """Returns this worker's part of a batch."""
        session = self._session
        # The script evaluates. The run could not write into tensors that are made now.
        if torch.is_inference_mode_enabled():
            return whole
        if not session.has_joined:
            session.use_own_data(whole)
            self._begin()
        if not session.window:
            if not torch.is_grad_enabled():  # The script validates between two epochs.
                return whole
            self._begin_iteration(session.dummy_window())
        if torch.is_grad_enabled():
            session.recorder.follow_step(False)
            assert session.step
            session.step.complete_backward()  # The next batch has its own mean.
            self._inputs.begin_batch()
        assert session.window
        division = session.setup.division
        size = sum(
            division.boundary(part.end, whole) - division.boundary(part.begin, whole) for part in session.window.parts
        )
        return min(whole, max(size, division.min_samples), session.setup.sub_batcher.limit or whole)

    def _on_update(self, optimizer: Optimizer, is_after: bool) -> bool:
        session = self._session
        if not session.has_joined:
            self._begin()
            self._is_stale = session.cursor.restores > 0
        if not is_after and not session.window:  # The run has completed the epoch.
            for parameter in session.replica.model.parameters:  # The dummy's rollback would bring them back.
                parameter.grad = None
            self._begin_iteration(session.dummy_window())
        if is_after and optimizer is session.components.optimizers[-1]:
            if not self._is_stale:
                self._inputs.end_step()
                self._next_window()
                session.recorder.follow_step(True)
            self._is_stale = False
        return not self._is_stale

    def _begin(self) -> None:
        session = self._session
        if session.settings.rank == 0 and not session.setup.division.batch_size:
            logger.warning(
                "paceline: warning: no loader is shared, so the run cannot divide a batch. "
                "To allow that, give paceline.prepare() the batches, or draw paceline.batch_size(n) samples. "
                "The global random generators differ between the workers. Add paceline.rank() to the seed of others"
            )
        session.begin_epoch(self._first_epoch)
        self._next_window()
        drops_step = session.setup.division.batch_size or (session.window and session.window.is_dummy)
        for schedule in session.replica.schedules if drops_step else ():
            schedule.complete_step()

    def _begin_epoch(self, epoch: int) -> None:
        self._session.begin_epoch(epoch)
        self._next_window()

    def _next_window(self) -> None:
        """Opens no window after an epoch's last step, because a dummy would undo what the script does there."""
        session = self._session
        if window := session.next_window():
            self._begin_iteration(window)
        elif not session.setup.epoch_steps:
            self._begin_iteration(session.dummy_window())

    def _begin_iteration(self, window: Window) -> None:
        session = self._session
        session.begin_iteration(window.iterations[0]).defer_exchange(session.setup.division.accumulation - 1)
