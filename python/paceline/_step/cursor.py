"""Where a worker is in its epochs and its data, and what it trains next.

`Cursor.next_window` asks the engine's client in `_engines/` for an `Assignment`, which names positions in a step. It
turns these positions into the indices of samples, and returns them as a `Window`. Read on in `step.py`, which runs
that window. `audit_windows.py` adds the windows of audits.
"""

from __future__ import annotations

import dataclasses
import enum
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from paceline._base.backend import (
    ENDLESS,
    TRAINING_OVER,
    Assignment,
    Backend,
    Effect,
    Part,
    PartRule,
    Pause,
    Reason,
)
from paceline._data.division import Division, Iteration
from paceline._data.generators import mix_seed, offset_seeds
from paceline._data.order import Order
from paceline._data.partitions import PartitionedOrder
from paceline._data.stream import Stream
from paceline._state.replica import Progress, Replica
from paceline._step.audit_windows import AuditWindows
from paceline._step.setup import Setup
from paceline._step.shuffle import SeedAgreement
from paceline._step.skips import report_disagreement
from paceline._step.step_limit import AtLimit, StepLimit
from paceline._step.window import Kind, Start, Window
from paceline.errors import NotFound

_POLL_SECONDS = 0.05


class Pending(enum.Enum):
    """A reason for a window that needs no new assignment."""

    AUDIT = enum.auto()  # The next window is a dry run, or the step that has waited for the dry runs.
    # This worker has missed the step before a sync point. It gets a dummy, so that its framework validates or saves.
    SYNC = enum.auto()
    DUMMY = enum.auto()  # See `AtLimit`.
    SCHEDULER_CHECK = enum.auto()  # See `AtLimit`.


class Cursor:
    """Moves through the epochs and their data, and makes a `Window` of each assignment.

    It needs `attach` before the first window.
    """

    setup: Setup
    backend: Backend
    _replica: Replica
    _limit: StepLimit

    def __init__(self, progress: Progress) -> None:
        self.progress = progress
        self.epoch = progress.epoch - 1  # Epoch of the script's loop. The replica may be in another one.
        self.run_epoch = 0  # Lower bound for the run's epoch.
        self.restores = 0  # Number of times that the run has replaced this worker's state.
        self.is_in_epoch = False
        self.has_had_window = False  # Whether the script has got a window in this epoch.
        self.awaited: Assignment | Pending | None = None  # Result of `await_window`, until its window begins.
        self.rule = PartRule()
        # Whether the script asks where its windows end, and does not count their batches.
        self.follows_windows = False
        # The batches of the last complete epoch, by its number. Its backlog may move into the next epoch.
        self._last_epochs: dict[int, Sequence[Any]] = {}
        self.audits = AuditWindows(self)
        self.must_wait: Callable[[Assignment], bool] = lambda _: False  # See `succession.py`.
        self._is_attached = False

    def attach(self, setup: Setup, backend: Backend, replica: Replica) -> None:
        if not self._is_attached:
            self._seed_agreement = SeedAgreement(backend)
        self.setup, self.backend, self._replica, self._is_attached = setup, backend, replica, True
        self.rule, self.awaited = PartRule(), None
        self._limit = StepLimit(setup, backend, replica)
        self.audits.cancel()

    @property
    def is_behind(self) -> bool:
        """Whether the script's loop is in an epoch that the run has left. Its model is then not that of this epoch."""
        if self.run_epoch == TRAINING_OVER:
            return self.epoch < self.progress.epoch
        return 0 <= self.epoch < self.run_epoch

    @property
    def is_done(self) -> bool:
        """Whether the run makes no more steps."""
        if self.run_epoch == TRAINING_OVER:
            return True
        return self._is_attached and 0 < self.setup.last_step <= self.progress.step

    @property
    def has_followed_stop(self) -> bool:
        """Whether the main script has ended a training on partitioned data, and so this script's training too."""
        return self.run_epoch == TRAINING_OVER and self.setup.has_groups

    @property
    def is_at_max_steps(self) -> bool:
        """Whether `--max-steps` has ended the script's own loop in the replica's epoch.

        The replica stays in that epoch whatever loops follow, so that a resume can continue there.
        """
        if not (self._is_attached and self.setup.settings.max_steps):
            return False
        return self._limit.is_reached and self.progress.step <= self._data_end()

    @property
    def is_in_untrained_epoch(self) -> bool:
        """Whether `--max-steps` has left out a part of the script's epoch, or all of it."""
        return self.is_at_max_steps and (self.epoch > self.progress.epoch or self.progress.step < self._data_end())

    @property
    def resumes_in_loop(self) -> bool:
        """Whether a resume from here would train the rest of this epoch, and run the code after its loop again."""
        return self.setup.order is not None and self.progress.step < self._data_end()

    @property
    def is_at_sync_step(self) -> bool:
        """Whether the framework has yet to validate or save the present replica."""
        return self.backend.replicates and self.setup.sync_step() == self.progress.step

    @property
    def pads_windows(self) -> bool:
        """Whether dummies stand in for the other workers' micro-batches."""
        return self.setup.has_own_loop and not (self.setup.division.keeps_iterations or self.follows_windows)

    @property
    def slices_batches(self) -> bool:
        """Whether the run may divide one of the script's batches."""
        return 2 * self.setup.division.min_samples <= self.setup.division.batch_size

    # ---- from an assignment to a window ----

    def next_window(self) -> Window | None:
        """Returns the first window of the next step."""
        if self.setup.order and not self.has_had_window:
            seeds = self.setup.order.count_foreign_seeds()
            self._seed_agreement.begin_epoch(seeds, self.setup.settings.is_main_now and not self.is_behind)
            if seeds and self.setup.order.shuffles and not self.backend.replicates:
                self.backend.report(
                    Effect.DIFFERENCE,
                    "random_draws",
                    "another loader has drawn seeds, so the shuffle differs from that alone",
                )
        while assignment := self._next_assignment(may_read=True):
            if assignment is Pending.AUDIT:
                self.has_had_window = True
                return self.audits.next_window()
            if assignment is Pending.SYNC:
                return dataclasses.replace(
                    self.dummy_window(), index=self.progress.step - self.progress.epoch_start - 1
                )
            if assignment is Pending.DUMMY:
                return self.dummy_window()
            if assignment is Pending.SCHEDULER_CHECK:
                return self.scheduler_check()
            if self._is_past_stream(assignment):
                continue
            if window := self._window(assignment):
                self._limit.count(window)
                return self.audits.add_to(window, assignment)
        return None

    def await_window(self) -> bool:
        self.awaited = self._next_assignment(may_read=False)
        return self.awaited is not None

    def _next_assignment(self, may_read: bool) -> Assignment | Pending | None:
        """Waits for the next assignment. Returns None at the end of the epoch."""
        if awaited := self.awaited:
            self.awaited = None
            if isinstance(awaited, Assignment):  # `attach` may have reset the rule since.
                self._apply_rule(awaited.rule)
            return awaited
        if self.is_in_epoch and self.audits.has_window:
            return Pending.AUDIT
        while self.is_in_epoch and self.epoch >= max(self.progress.epoch, self.run_epoch):
            if may_read:
                self._catch_up()
            if self.is_at_sync_step:
                return Pending.SYNC
            sync_step = self.setup.sync_step()
            answer = self.backend.next(
                self.progress.epoch, self._epoch_end(), sync_step - self.progress.run_start if sync_step else 0
            )
            if isinstance(answer, Assignment) and self.must_wait(answer):
                time.sleep(_POLL_SECONDS)  # The run may need the replica, which only `next` gives, so this polls.
                continue
            if isinstance(answer, Assignment):
                self.audits.drop_dry_runs()
                self._apply_rule(answer.rule)
                return answer
            if answer.reason in (Reason.AUDIT, Reason.CALIBRATE):
                self._apply_rule(answer.rule)
                kind = Kind.CALIBRATION if answer.reason is Reason.CALIBRATE else Kind.DRY_AUDIT_PASS
                self.audits.begin_dry_runs(answer.audit, kind)
                return self._next_assignment(may_read)
            self._apply_pause(answer)
            has_reached_sync_step = sync_step and sync_step <= self.progress.step
            if answer.reason is Reason.COMPLETE and has_reached_sync_step and self.backend.replicates:
                continue
            if answer.reason is Reason.RESTORED:
                continue
            if self.progress.epoch < self.epoch and not self.is_at_max_steps:
                self._advance_epoch(self.progress.epoch + 1, skipped=1)  # The run has gone back to an older replica.
                continue
            match AtLimit.END if self.is_behind else self._limit.decide(self.progress.step >= self._data_end()):
                case AtLimit.END:
                    break
                case AtLimit.DUMMY:
                    return Pending.DUMMY
                case AtLimit.SCHEDULER_CHECK:
                    return Pending.SCHEDULER_CHECK
        if may_read and self.is_in_epoch:
            self._catch_up()
        self.is_in_epoch = False
        return None

    def _catch_up(self) -> None:
        """Reads a stream up to the replica's step. Inside a step, that would make this worker seem slow."""
        progress, stream = self.progress, self.setup.stream
        if stream and progress.step > progress.epoch_start and self.epoch >= progress.epoch and not self.is_done:
            stream.window(progress.step - progress.epoch_start)

    def _epoch_end(self) -> int:
        """Returns the run's first step after the replica's epoch, or after the training if that ends earlier."""
        end = self._data_end()
        return max(0, min(min(end, self._limit.step or end) - self.progress.run_start, ENDLESS))

    def _data_end(self) -> int:
        """Returns the script's first step after the replica's epoch."""
        if isinstance(self.setup.order, Order):
            self.setup.order.measure(self.progress.epoch)
        has_epochs = self.setup.order or self.setup.own_epoch_steps
        return self.progress.epoch_start + self.setup.epoch_steps if has_epochs else ENDLESS

    def _apply_rule(self, rule: PartRule) -> None:
        """Rounds the smallest part up to the rule's multiple.

        The run applies its rule only to full windows. This makes it hold for a short window too, such as the last one
        of an epoch.
        """
        if rule != self.rule:
            self.rule, division = rule, self.setup.division
            division = dataclasses.replace(division, min_samples=self._rounded_up(division.min_samples))
            self.setup = dataclasses.replace(self.setup, division=division)

    def _rounded_up(self, samples: int) -> int:
        multiple = self.rule.multiple
        return min(-(-samples // multiple) * multiple, max(1, self.setup.division.batch_size))

    def _apply_pause(self, pause: Pause) -> None:
        self._replica.skip_to(self.progress.run_start + pause.step)
        if pause.reason is Reason.BEHIND:
            self.run_epoch = pause.run_epoch
        elif pause.reason is Reason.RESTORED:
            self.restores += 1
            # A replica from the start of the next epoch has the weights with which this epoch has ended.
            ends_epoch = (self.progress.epoch, self.progress.step) == (self.epoch + 1, self.progress.epoch_start)
            self.run_epoch = self.progress.epoch - 1 if ends_epoch else self.progress.epoch
            if not self.setup.order and pause.step:  # A worker that starts again must not draw the same data again.
                offset_seeds(pause.step * 1009)

    def _is_past_stream(self, assignment: Assignment) -> bool:
        """Says whether the assigned step lies after the end of a stream.

        The run does not know a stream's length. The cursor drops such a step, and its next request names the true end
        of the epoch.
        """
        index = self.progress.run_start + assignment.step - self.progress.epoch_start
        return (
            self.setup.stream is not None
            and index > 0
            and not assignment.is_extra
            and not self.setup.stream.window(index)
        )

    def _window(self, assignment: Assignment) -> Window | None:
        """Returns None if the step aborts before the script has seen it."""
        progress, order = self.progress, self.setup.order
        if progress.lacks_checkpoint:
            raise NotFound(
                "no worker of the run has loaded the script's checkpoint", "start the run on the machine that has it"
            )
        step = progress.run_start + assignment.step
        self._replica.skip_to(step)
        if self.epoch > progress.epoch and self.setup.has_own_loop and self.backend.replicates:
            text = (
                "a worker's loop was in a later epoch than the steps that it trained, "
                "which matters if the script uses the epoch"
            )
            self.backend.report(Effect.UNCHECKED, "other_epoch", text)
        # A repeat needs a shared loader to read the same samples again, and an optimizer whose update the session can
        # suppress.
        can_redo = bool(assignment.exchange and order and self._replica.optimizers)
        is_repeatable = can_redo and not progress.carries_gradients
        if assignment.exchange and not is_repeatable:
            assert self.backend.replicates
            self.backend.mark_irreversible()
        is_failed = order is not None and step == progress.epoch_start and not self._agree_on_order(order, assignment)
        if is_failed and is_repeatable:
            assert self.backend.replicates
            self.backend.abort_step()
            return None
        if isinstance(order, Order) and step == progress.epoch_start and not is_failed and self.backend.replicates:
            order.move_script_generators(progress.epoch)
        iterations = self._iterations(assignment)
        if is_repeatable:
            start = Start.REPEATABLE
        elif is_failed:
            start = Start.FAILED
        else:
            start = Start.IRREVERSIBLE
        index = step - progress.epoch_start
        kind = Kind.EXTRA if assignment.is_extra else Kind.STEP
        window = Window(kind, step, progress.epoch, index, iterations, assignment, start, rule=self.rule)
        if self.setup.stream and not assignment.is_extra and step + 1 != self.setup.last_step:
            self.setup.stream.read_ahead(window.index + 1)
        # A script may look at its first batch early.
        if isinstance(order, Order) and window.index + 1 in (2, self.setup.epoch_steps):
            for name, text in order.differences(progress.epoch, self.setup.division.accumulation):
                self.backend.report(Effect.DIFFERENCE, name, text)
        self.has_had_window = True
        return window

    def _agree_on_order(self, order: Order | Stream, assignment: Assignment) -> bool:
        """Returns False if the step has failed."""
        if assignment.step == 0 or assignment.is_extra or order.run_seed is not None:
            return True
        count = self._seed_agreement.agree(assignment, self.progress.foreign_seeds, order.shuffles)
        order.foreign_seeds = count or 0
        return count is not None

    def _iterations(self, assignment: Assignment) -> list[Iteration]:
        if self.setup.is_decoded:  # Each window is one partition of the code.
            return self._partition_iterations(assignment.parts[0])
        if assignment.partitions:
            return self.split(self._group_iterations(assignment))
        division = self._division()
        if self.setup.order:
            iterations = division.iterations(assignment, self.batches_of, self.setup.dummy_batch(self.progress.epoch))
            if assignment.push and division.keeps_iterations and division.accumulation > 1:
                iterations = division.as_one_gradient(iterations, len(self.batches_of(assignment.parts[0].step)))
            return self.split(iterations)
        weight = sum(part.end - part.begin for part in assignment.parts) / division.global_batch
        return [Iteration(None, weight)]

    def _partition_iterations(self, part: Part) -> list[Iteration]:
        setup, seed = self.setup, mix_seed(self.setup.settings.seed, *part)
        assert setup.order, "a gradient code needs a shared loader"
        return self._division().partition(part, seed, self.batches_of, setup.order.any_batch(self.progress.epoch))

    def _group_iterations(self, assignment: Assignment) -> list[Iteration]:
        order = self.setup.order
        assert isinstance(order, PartitionedOrder)
        batches = self.batches_of(assignment.parts[0].step)
        own = [order.select(batch, assignment.partitions) for batch in batches]
        return self._division().selection(batches, own, order.any_batch(self.progress.epoch))

    def _division(self) -> Division:
        """Returns the division of real steps.

        An audit's passes take no batch statistics, so `min_part` does not limit them.
        """
        division = self.setup.division
        min_samples = max(division.min_samples, self._rounded_up(self.rule.min_part))
        pads_window = self.pads_windows
        if (min_samples, pads_window) == (division.min_samples, division.pads_window):
            return division
        return dataclasses.replace(division, min_samples=min_samples, pads_window=pads_window)

    def split(self, iterations: list[Iteration]) -> list[Iteration]:
        sub_batcher = self.setup.sub_batcher
        if sub_batcher.limit and self.setup.can_accumulate:
            return sub_batcher.split(iterations, self._division().min_samples)
        return iterations

    def batches_of(self, run_step: int) -> Sequence[Any]:
        assert self.setup.order
        progress, count = self.progress, self.setup.division.accumulation
        if isinstance(self.setup.order, Stream):
            return self.setup.order.window(progress.run_start + run_step - progress.epoch_start)
        epochs, index = divmod(progress.run_start + run_step - progress.epoch_start, self.setup.epoch_steps)
        if epochs and self.setup.order.run_seed is None:
            if epochs < 0 and progress.epoch + epochs not in self._last_epochs:
                text = "the run has left out some samples of an earlier epoch, which a lost or late worker had owed"
                self.backend.report(Effect.DIFFERENCE, "lost_samples", text)
            return self._last_epochs.get(progress.epoch + epochs, [])[index * count : (index + 1) * count]
        return self.setup.order.batches(progress.epoch + epochs)[index * count : (index + 1) * count]

    # ---- other windows, and reading ahead ----

    def whole_repeat(self, window: Window) -> Window:
        """Returns a window that repeats a step in which only some workers have skipped their parts.

        A script may skip by what it sees, as in `if loss > 10: continue`. In the repeat each script sees all samples,
        so all decide alike. Only the worker of the first part has weight, so each sample counts once.
        """
        assignment, division = window.assignment, self.setup.division
        assert assignment
        decides = any(part.step == assignment.step and part.begin == 0 < part.end for part in assignment.parts)
        parts: Sequence[Part] = [Part(assignment.step, 0, division.global_batch)]
        if 0 < self.setup.sub_batcher.limit < division.batch_size:
            parts = assignment.parts if decides else []
            if decides:
                report_disagreement(
                    self.backend, "a worker has skipped its part, and the whole batch does not fit into memory"
                )
        iterations = self._iterations(dataclasses.replace(assignment, parts=parts))
        iterations = [dataclasses.replace(one, weight=one.weight if decides else 0.0) for one in iterations]
        return dataclasses.replace(window, kind=Kind.WHOLE_REPEAT, iterations=iterations, task=None)

    def dummy_window(self, iterations: int = 0) -> Window:
        """Returns a window without weight. By default it has as many iterations as the script expects in a step."""
        division = self.setup.division
        batch = self._dummy_batch(may_shrink=bool(iterations) or self.rule.has_passed_audit)
        if not iterations:
            expects_all_batches = division.keeps_iterations or self.pads_windows
            iterations = division.accumulation if expects_all_batches else 1
        self.has_had_window = True
        dummies = [Iteration(batch, 0.0, updates=False) for _ in range(iterations)]
        if not self._limit.is_reached:
            return Window(Kind.DUMMY, self.progress.step, self.epoch, 0, dummies)
        # Without a loader, the last step ends before the script calls its scheduler. The dummy suppresses that call.
        for schedule in () if self.setup.order else self._replica.schedules:
            schedule.complete_step()
        window = Window(Kind.PAST_LIMIT, self.progress.step, self.epoch, 0, dummies)
        self._limit.count(window)
        return window

    def scheduler_check(self) -> Window:
        return dataclasses.replace(self.dummy_window(), kind=Kind.SCHEDULER_CHECK)

    def _dummy_batch(self, may_shrink: bool) -> Any:
        """Returns the indices of a dummy's batch, or None without a loader."""
        division, sub_batcher = self.setup.division, self.setup.sub_batcher
        batch = self.setup.dummy_batch(self.progress.epoch)
        if batch is None:
            return None
        if may_shrink and not self.setup.settings.policy:  # The other workers wait for these dummies.
            batch = division.shrink(batch)
        if sub_batcher.limit and division.batch_size:
            batch = batch[: sub_batcher.limit]
        return batch

    def iterations_after(self, window: Window, one: Iteration) -> Iterator[Iteration]:
        own = itertools.islice(itertools.dropwhile(lambda iteration: iteration is not one, window.iterations), 1, None)
        if window.is_dry_run:
            return itertools.chain(own, *(later.iterations for later in self.audits.later_dry_runs))
        later = self.backend.upcoming(window.assignment) if window.assignment else iter(())
        steps = itertools.takewhile(lambda upcoming: upcoming.step < self._epoch_end(), later)
        return itertools.chain(own, itertools.chain.from_iterable(map(self._iterations, steps)))

    # ---- epochs ----

    def begin_epoch(self, epoch: int) -> None:
        is_ahead_of_replica = epoch > self.epoch > self.progress.epoch
        if not self._is_attached:
            self.progress.epoch = epoch
        elif is_ahead_of_replica and self.backend.replicates and not self.setup.settings.is_main_now:
            # A script that is ahead must not make the run skip epochs.
            self._advance_epoch(self.progress.epoch + 1, skipped=0)
        elif epoch > self.progress.epoch and not self.is_at_max_steps:
            self._advance_epoch(epoch, skipped=epoch - 1 - max(self.epoch, self.progress.epoch - 1))
        self.epoch, self.is_in_epoch, self.has_had_window = epoch, True, False
        self.audits.begin_epoch()

    def skip_validation(self) -> None:
        """The script begins its next epoch without running the end of the previous epoch."""
        if self._is_attached:
            self._seed_agreement.skip_validation()

    def forget_run_epoch(self) -> None:
        """The run has named its epoch to a script in an earlier phase.

        The next request brings the answer for the new phase.
        """
        if self.run_epoch != TRAINING_OVER:
            self.run_epoch = min(self.run_epoch, self.epoch)

    def _advance_epoch(self, epoch: int, skipped: int) -> None:
        progress = self.progress
        if self.backend.replicates:
            start = progress.step
        else:  # On the parameter server each epoch has its full length, wherever this script has left its loop.
            start = progress.epoch_start + (epoch - progress.epoch) * self.setup.epoch_steps
        if isinstance(self.setup.order, Stream):
            start = progress.epoch_start + self._leave_stream(self.setup.order)
        elif self.setup.order and progress.step > progress.epoch_start:
            if self.backend.replicates and progress.step - progress.epoch_start == self.setup.epoch_steps:
                self._last_epochs = {progress.epoch: self.setup.order.batches(progress.epoch)}
            self.setup.order.advance(progress.epoch)
        progress.epoch, progress.epoch_start = epoch, start
        for schedule in self._replica.schedules:
            schedule.skip_epochs(skipped)

    def _leave_stream(self, stream: Stream) -> int:
        """Returns how many steps the epoch has had.

        On the parameter server, only the end of the stream ends an epoch.
        """
        steps = self.progress.step - self.progress.epoch_start
        if steps:
            stream.look_for_end(steps)
        if not steps or (steps < self.setup.epoch_steps and not self.backend.replicates):
            return 0
        steps = min(steps, self.setup.epoch_steps)
        stream.advance(steps)
        return steps

    def enter_loop(self) -> None:
        if self.setup.settings.rank and isinstance(self.setup.order, Order) and self.backend.replicates:
            self.setup.order.enter_loop()

    def leave_epoch(self) -> None:
        if self.is_in_epoch and self._is_attached:
            self.flush()
            self.end_loop()
        self.stop()

    def flush(self) -> None:
        """Withdraws a step that has not begun, and merges the local steps."""
        self.audits.withdraw_step()
        while True:
            answer = self.backend.flush()
            self._apply_pause(answer)
            if answer.reason is not Reason.RESTORED:
                return

    def end_loop(self) -> None:
        has_seen_epoch = self.has_had_window and not self.is_behind and self.progress.step > self.progress.epoch_start
        # Under a policy, the workers do not agree on the shuffle.
        if self.setup.order and has_seen_epoch and self.backend.replicates:
            self._seed_agreement.end_epoch(self.progress.foreign_seeds, self.setup.order.shuffles)
        if self.setup.reader:
            self.setup.reader.end_epoch()
        if isinstance(self.setup.order, Order):
            self.setup.order.leave_loop()

    def end_training(self) -> None:
        """The script has run the code after its last epoch. A resume with more epochs must not run that again."""
        setup, progress = self.setup, self.progress
        if not (setup.uses_run_epochs and self.backend.replicates) or self.is_at_max_steps:
            return
        if self.epoch == progress.epoch and progress.epoch_start < progress.step == self._data_end():
            self._advance_epoch(progress.epoch + 1, skipped=0)

    def stop(self) -> None:
        """Ends the epoch, and does not tell the run."""
        self.is_in_epoch, self.awaited = False, None
