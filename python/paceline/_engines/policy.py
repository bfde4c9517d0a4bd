"""The back end of the parameter server. It drives a `PolicyWorker` (python/worker/bind_policy.cc).

The run hands out the positions of one stream. Each step of the script has the same number of them, which is 1 for
whole batches.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import math
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Literal, cast

import torch
from torch.optim import Optimizer
from torch.utils.dlpack import to_dlpack

from paceline._base import gpu, process, saving
from paceline._base.backend import (
    ENDLESS,
    TRAINING_OVER,
    Assignment,
    Effect,
    Enrollment,
    Part,
    Pause,
    Reason,
    Sketch,
    traits_of,
)
from paceline._base.environment import Settings
from paceline._engines import policy_start, pull
from paceline._engines.buffers import pushed_buffers
from paceline._engines.main_loop import MainRates, why_main_misses_steps
from paceline._engines.main_script import ENDED_EARLY, MainScript
from paceline._engines.optimizer_calls import OptimizerCalls
from paceline._engines.policy_audits import PolicyAudits
from paceline._engines.policy_state import PolicyState
from paceline._engines.push import Push
from paceline._engines.result import TrainingResult
from paceline._engines.server_optimizer import GroupOptions, ServerOptimizer, unscaling
from paceline._engines.tables import sent_whole, tables_of
from paceline._engines.weight_guard import WeightGuard
from paceline._state.replica import Replica
from paceline._worker import Answer

_MAX_DIAGNOSTIC = 500  # Characters. protocol::Finding allows 2000 bytes.
_LAST_PULL_WAITS = 30  # Waits of 100 ms for the last step's weights, before the script fetches them.
_TIMING_EVERY = 0.5  # Seconds between two reports of the script's times.
_LATE_UPDATE = (
    "an optimizer has left out its step in a batch. The servers still apply the other optimizers' steps, "
    "but your script sees those only in its next batch"
)


class PolicyBackend:
    """Joins the run when it is made. It is a `ServerBackend`.

    The worker pushes the gradient of each part, and the servers apply it. After a fault, a worker may get several
    parts of one step, and then only the first one moves its schedulers. Under a gradient code, several workers compute
    a part with the same random numbers. With partitioned data, a part is what the step has in some partitions.

    Raises
    ------
    InvalidArgument
        The run does not take this worker, or the servers cannot do what its optimizer does.
    """

    replicates: Literal[False] = False
    on_edit: Callable[[], None]
    on_other_rates: Callable[[], object]

    def __init__(self, settings: Settings, enrollment: Enrollment, replica: Replica) -> None:
        policy_start.check_script(settings, enrollment, replica)
        self._settings = settings
        self._enrollment = enrollment
        self._replica = replica
        self._step_positions = policy_start.step_positions(enrollment)
        self.main_misses_steps = bool(why_main_misses_steps(settings, self._step_positions == 1))
        self._has_groups = policy_start.has_groups(enrollment)
        self._batch = (0, 0)  # First position and count of what the run gives this worker now.
        self._began = time.perf_counter()
        self._resumed = self._began  # Time at which the script last got a part or new weights.
        self._push_seconds = 0.0  # Time of the push's hooks in the open part, which one machine would not spend.
        self._side_seconds = 0.0  # Total time of the script outside its parts.
        self._timing_due = 0.0  # Time at which the run gets the next times.
        self._warn = functools.cache(functools.partial(process.logger.warning, "paceline: warning: %s"))
        self._has_position = False
        self._is_restored = False  # Whether the run has replaced some state, and the session does not know it yet.
        self._trained_epoch: int | None = None  # Epoch of this worker's last batch.
        self._update = OptimizerCalls()
        # Whether the script has ended a window without a step of each optimizer, and the run does not know that yet.
        self._has_unreported_end = False
        self._is_over = False
        self._has_final_weights = False
        self._servers = ServerOptimizer(replica.model, replica.optimizers)
        self._own_weights = replica.model.sample(2)
        self._last_step = replica.progress.run_start + enrollment.last_step if enrollment.last_step else 0
        self._worker = policy_start.join(settings, enrollment, replica, self._servers, self._limit())
        process.at_exit(lambda _: self._worker.leave())  # Its thread must end even if `finish` is never called.
        report_difference = functools.partial(self.report, Effect.DIFFERENCE)
        self._tables = tables_of(self._worker, replica.model)
        self._buffers = pushed_buffers(replica.model, settings, enrollment)
        self._push = Push(
            self._worker,
            replica,
            self._tables,
            report_difference,
            self._warn,
            lambda: self.on_edit(),
            overlaps=not enrollment.is_decoded,
        )
        self._guard = WeightGuard(replica.model, self._tables, self._read_sent, report_difference)
        self._state = PolicyState(self._worker, settings, replica, self._servers)
        self.share_notes, self.take_notes = self._state.share_notes, self._state.take_notes
        self._report_unchecked = functools.cache(self._worker.report_unchecked)
        self._audits = PolicyAudits(self._worker, settings, enrollment, replica.scales_loss, self.report)
        self.result = TrainingResult(self._worker, settings, replica)
        self._main = (
            MainScript(self._worker, settings, replica, report_difference, self.result, enrollment.auditing.may_count)
            if self._has_groups
            else None
        )
        self._is_synchronous = traits_of(settings.policy).applies_whole_supersteps
        # PyTorch's schedulers on BSP's workers, and those of a framework, are all at the same step.
        is_by_hand = replica.has_own_rates and not (enrollment.auditing.can_add_dry_runs or self.main_misses_steps)
        rates = MainRates(self._worker, settings, self._is_synchronous, lambda: self.on_other_rates())
        may_differ = self._step_positions > 1 and not self._has_groups and (is_by_hand or not self._is_synchronous)
        self._main_rates = rates if may_differ else None
        if narrow := {weight.dtype for weight in replica.model.parameters} & {torch.bfloat16, torch.float16}:
            text = f"the servers keep float32 weights, so they apply small updates that {narrow.pop()} would round off"
            report_difference("float32_weights", text)
        if text := self._servers.substitution:
            report_difference("optimizer", text)
        model, sparse = replica.model, replica.model.sparse_weights()
        for name, tensor in zip(model.names[: model.dense_count], model.tensors()):
            if tensor in sparse:
                self._warn(sent_whole(name))

    def next(self, epoch: int, until: int, sync_step: int) -> Assignment | Pause:
        if pause := self._skip_to_run_epoch(epoch) or self._audit_pause():
            return pause
        self._side_seconds += time.perf_counter() - self._resumed
        answer = self._await_position(until)
        # The model has exact weights between two batches, but a code needs the same weights on all workers.
        if answer is Answer.HOLD:
            self._guard.compare()
            self._worker.done()
            answer = self._await_position(until)
        self._report_timing(ends_loop=answer is not Answer.TRAIN)
        if self._main and (final := self.result.final()):
            return self._follow_end(final.step)
        if self._main and answer is not Answer.TRAIN:
            self.result.confirm(self._step_of_weights())
        if not self._has_position:
            self._has_position = True
            self._is_restored |= policy_start.adopt_start(
                self._worker.start(), self._enrollment.epoch_steps, self._replica
            )
            self._is_restored |= self._state.begin()
        part = self._part(*self._batch)
        if self._is_restored:
            self._is_restored = False
            return Pause(Reason.RESTORED, self._reached_step(part))
        if answer is Answer.TRAIN:
            self._audits.before_part(part.step, until)
            return self._audit_pause() or self._begin_part(part)
        self._guard.check_tables()
        return self._leave_epoch(epoch, until, part)

    def _skip_to_run_epoch(self, epoch: int) -> Pause | None:
        """The first audit comes before the worker learns its position. It must not run a finished epoch's code."""
        settings, progress = self._settings, self._replica.progress
        if self._has_position or not self._audits.is_open or not (settings.run_is_resumed or settings.starts_late):
            return None
        if self._ask(self._worker.await_first_state) is Answer.OVER:
            return None
        run_epoch = self._state.first_epoch(self._ends_epoch_itself)
        return Pause(Reason.BEHIND, progress.step - progress.run_start, run_epoch) if epoch < run_epoch else None

    @property
    def _ends_epoch_itself(self) -> bool:
        """Whether the script runs the code after an epoch's loop, if the run is resumed exactly there."""
        variables = self._replica.variables
        return self._settings.is_main_now or bool(variables and variables.is_used and not self._settings.starts_late)

    def _audit_pause(self) -> Pause | None:
        passes, progress = self._audits.open_passes(), self._replica.progress
        if passes is None:
            return None
        return Pause(Reason.AUDIT, progress.step - progress.run_start, rule=self._audits.rule, audit=passes)

    def send_sketch(self, sketch: Sketch) -> None:
        self._audits.take(sketch)

    def count_dry_run(self) -> bool:
        return self._audits.count_dry_run()

    def _step_of_weights(self) -> int:
        return self._replica.progress.run_start + self._part(*self._batch).step

    def _follow_end(self, step: int) -> Pause:
        """The main script has ended its training before `step`, so this script's loop ends too."""
        self._take_final_weights(step)
        return Pause(Reason.BEHIND, step - self._replica.progress.run_start, TRAINING_OVER)

    def _take_final_weights(self, step: int) -> None:
        if self._has_final_weights:
            return
        self._has_final_weights = True
        is_current = self._has_position and self._step_of_weights() == step
        has_later_buffers = self._replica.progress.step > step and self._replica.model.buffer_count
        if (has_later_buffers or not is_current) and not self.result.fetch_weights() and not is_current:
            self._is_over = True
            process.exit_as_failed("this script has not got the final weights, so it cannot continue")
        self._guard.note_final_weights()
        self.result.confirm(step)

    def _final_step(self) -> int | None:
        """Returns the step at which the training ends, counted from the run's start, or None if that is unknown."""
        limit = self._limit()
        return limit - self._replica.progress.run_start if limit else None

    def _limit(self) -> int:
        """Returns the script's first step after the training, or 0."""
        return self._last_step or self._replica.schedule_end.ahead_of(self._replica.progress.step)

    def _reached_step(self, part: Part) -> int:
        """The stream of parts goes on after the training's end."""
        final_step = self._final_step()
        return part.step if final_step is None else min(part.step, final_step)

    def _begin_part(self, part: Part) -> Assignment:
        progress = self._replica.progress
        # A part without samples moves the schedulers too, and pushes no learning rate.
        if part.step >= progress.step - progress.run_start:
            self._replica.skip_to(progress.run_start + part.step)
            self._replica.step_groups = [dict(group) for group in self._servers.hyperparameters()]
        self._push.begin()
        self._push_seconds = 0.0
        return self._assignment(part, progress.step - progress.run_start)

    def _leave_epoch(self, epoch: int, until: int, part: Part) -> Pause:
        """The next part belongs to a later epoch. Decides whether the script may treat its own epoch as complete."""
        reached = self._reached_step(part)
        has_trained_this_epoch = self._trained_epoch == epoch
        if self._settings.is_main_now and has_trained_this_epoch:
            self._state.offer(until)
        if has_trained_this_epoch:
            return Pause(Reason.COMPLETE, until)
        epochs_behind = self._epochs_behind(reached, until)
        # A worker that has trained before has only missed this epoch's batches, so the run may be in the next one.
        is_new_worker = self._trained_epoch is None
        tolerated_epochs = 0 if is_new_worker else 1
        if epochs_behind <= tolerated_epochs:
            return Pause(Reason.COMPLETE, until)
        return Pause(Reason.BEHIND, reached, self._replica.progress.epoch + epochs_behind)

    def _epochs_behind(self, reached: int, until: int) -> int:
        """Returns the number of epochs by which the script is behind the run."""
        progress = self._replica.progress
        # At an epoch's first position the main worker has the model of the epoch before, and may save it as that.
        # The same holds for all workers at the training's end.
        counts_previous_step = self._ends_epoch_itself or reached == self._final_step()
        step = reached - 1 if counts_previous_step else reached
        if not self._enrollment.epoch_steps:  # The script must read each epoch to find its end.
            return 1 if step >= until else 0
        return (progress.run_start + step - progress.epoch_start) // self._enrollment.epoch_steps

    def upcoming(self, after: Assignment) -> Iterator[Assignment]:
        if self._enrollment.is_decoded:  # The lease also has the partitions of other workers.
            return
        last, max_batches = after.parts[0], self._enrollment.reads_ahead + 2
        # BSP leases one step at a time, in the order of the ranks.
        if self._is_synchronous and self._step_positions > 1:
            yield from (self._assignment(last._replace(step=step)) for step in itertools.count(last.step + 1))
        while True:  # The run leases more batches while the loader reads.
            known = [self._part(*batch) for batch in [self._batch, *self._worker.upcoming(max_batches)]]
            if last not in known[:-1]:
                return
            last = known[known.index(last) + 1]
            yield self._assignment(last)

    def end_step(self, sample: Sequence[float]) -> None:
        self._trained_epoch = self._replica.progress.epoch
        missing = [optimizer for optimizer in self._replica.optimizers if optimizer not in self._update.stepped]
        if not missing:
            self._update = OptimizerCalls()
            return
        if self._update.stepped or self._replica.progress.open_steps:
            self._servers.check_skipped(missing)
        if self._update.taken:
            self._warn(_LATE_UPDATE)
        self._has_unreported_end = True  # If an exception has ended the window, the batch must go back to the run.

    def report(self, effect: Effect, kind: str, text: str, number: int = 0) -> None:
        if effect is Effect.DIFFERENCE:  # A run with a policy repeats no step.
            self._worker.report_difference(kind, text)
        elif effect is Effect.UNCHECKED:
            self._report_unchecked(kind, text[:_MAX_DIAGNOSTIC])
            if kind == "micro_batches":
                self._audits.note_micro_batches()
        elif effect is Effect.NOTE:
            self._warn(text)
        elif effect is Effect.SLICED:
            self._audits.note_slice(number)
        elif effect is Effect.MULTIPLE and kind == "sliced_loss":
            self._audits.note_uneven_labels()
        elif effect is Effect.MIN_PART and kind == "micro_batches":
            self._audits.note_inner_loop()

    def flush(self) -> Pause:
        """The script's next loop goes on where the stream is."""
        self._report_timing(ends_loop=True)
        if self._main and (final := self.result.final()):
            self._take_final_weights(final.step)
        elif self._main and self._has_position:
            self.result.confirm(self._step_of_weights())
        self._guard.check_tables()
        return Pause(Reason.COMPLETE, self._replica.progress.step - self._replica.progress.run_start)

    def state_facts(self, profile: dict[str, Any]) -> None:
        self._worker.state_facts(json.dumps({"profile": profile}))

    def check_gradients(self) -> None:
        self._push.check_between_passes()

    def share_loss(self, loss: float) -> None:
        self._update.loss = loss if math.isfinite(loss) else None

    def mean_loss(self) -> float | None:
        return self._worker.loss() if self._update.is_applied else None

    def drain(self) -> None:
        self._worker.drain()

    def finish(self, is_valid: bool, has_failed: bool) -> None:
        ends_early = False
        error = None if has_failed else self._guard.last_error(self._warn)
        has_failed = has_failed or error is not None
        try:
            if not self._is_over:
                ends_early = not has_failed and self._is_still_needed()
                if self._main and self._settings.is_main_now and not has_failed:
                    self.result.await_others()
                self._state.end(has_failed, self._enrollment.epoch_steps)
                self._ask(lambda: self._worker.finish(has_failed or ends_early))
        finally:
            self._worker.leave()
        if error:
            sys.excepthook(type(error), error, None)
            process.exit_without_cleanup()
        if ends_early:
            process.exit_as_failed(ENDED_EARLY)

    def _is_still_needed(self) -> bool:
        if self._main is None or self._settings.is_main_now:
            return False
        progress = self._replica.progress
        self.result.confirm(ENDLESS)
        return self._main.run_continues(progress.step - progress.run_start)

    def abandon(self) -> None:
        self._worker.leave()

    def _part(self, position: int, count: int) -> Part:
        step, begin = divmod(position, self._step_positions)
        return Part(step, begin, begin + count if self._step_positions > 1 else self._enrollment.global_batch)

    def _assignment(self, part: Part, next_step: int = 0) -> Assignment:
        """The schedulers have counted the steps before `next_step` already."""
        is_extra = part.step < next_step
        push = functools.partial(self._send, is_extra)
        return Assignment(
            max(next_step, part.step),
            "pushed",
            [part],
            is_extra,
            rule=self._audits.rule,
            on_gradient=self._add,
            push=push,
            partitions=self._worker.partitions() if self._has_groups else (),
        )

    def _add(self, index: int) -> None:
        began = time.perf_counter()
        self._update.has_later_backward = bool(self._update.stepped)
        self._push.add(index)
        self._push_seconds += time.perf_counter() - began

    def _own_seconds(self) -> float:
        """Returns the time that the script would also need for the open part without Paceline."""
        self._replica.model.await_devices()
        return time.perf_counter() - self._resumed - self._push_seconds

    def _send(self, is_extra: bool, optimizer: Optimizer, weight: float) -> None:
        seconds, began = self._own_seconds(), time.perf_counter()
        self._update.add(optimizer, self._replica)
        keeps_step_options = is_extra and self._replica.step_groups  # The schedulers have moved on since that step.
        if not keeps_step_options:
            if self._main and len(self._update.stepped) == 1:
                self._main.before_push(self._part(*self._batch).step)
            self._note_hyperparameters(optimizer)
        if self._main and self.result.final():  # Hosts with copies could make this step without the main script.
            return
        self._take_gradients(optimizer, weight)
        if len(self._update.stepped) < len(self._replica.optimizers):
            self._push_seconds += time.perf_counter() - began
            return
        self._guard.check()
        if self._trained_epoch is None:
            gpu.share(self._replica.model.accelerators())
        self._end_push(seconds)
        if self._trained_epoch is None and self._settings.is_main_now:  # A short run may have no checkpoint.
            self._guard.check_all_rows_next()
        # The script finds the new weights after its step, as it does alone.
        has_counted_step = len(self._update.stepped) > 1 and not is_extra
        with self._state.between_optimizers() if has_counted_step else contextlib.nullcontext():
            self._update.is_applied = self._await_position(ENDLESS, is_in_step=True) is not Answer.RETURN
        self._replica.next_own_step = self._replica.progress.run_start + self._part(*self._batch).step

    def _note_hyperparameters(self, optimizer: Optimizer) -> None:
        """The scheduler of an optimizer that has stepped earlier may have moved on already."""
        groups, noted = self._servers.hyperparameters(), self._replica.step_groups
        renewed = self._servers.groups_of(optimizer) if noted else range(len(groups))
        self._replica.step_groups = [
            dict(group) if number in renewed else noted[number] for number, group in enumerate(groups)
        ]

    def _take_gradients(self, optimizer: Optimizer, weight: float) -> None:
        factor = unscaling(optimizer)
        if factor is None:
            if self._has_groups:
                self.report(Effect.DIFFERENCE, "overflow", "a GradScaler has left out one host's part of a step")
            return
        correction = 1.0
        if self._enrollment.is_decoded:  # A code weights a part by its positions, but a short batch has other shares.
            correction = round(weight * self._step_positions / self._batch[1], 9)
        self._servers.check_gradients(optimizer)
        buffers = self._buffers.to_push(self._part(*self._batch), self._batch[1] / self._step_positions)
        self._push.take(self._servers.tensors_of(optimizer), factor, correction, buffers)
        self._update.taken.append(optimizer)
        self._update.weight = weight

    def _end_push(self, seconds: float) -> None:
        """Sends the gradients that the optimizers have taken. Without any, the script has skipped its step."""
        push, update = self._push, self._update
        options = cast("list[GroupOptions]", self._replica.step_groups)
        if self._main_rates and options:
            options = self._main_rates.for_push(self._part(*self._batch).step, options)
        if update.taken:
            for optimizer in self._replica.optimizers:
                if optimizer not in update.taken:
                    push.leave_out(self._servers.tensors_of(optimizer))
        else:
            push.skip()
            options = [{**config, "lr": 0.0} for config in self._servers.configs]
        groups = self._servers.with_skipped(options, push.present) if math.isfinite(update.weight) else []
        self._worker.end_step(
            groups, update.weight, push.clipping.max_norm, push.clipping.max_value, seconds, update.loss
        )

    def _report_timing(self, ends_loop: bool) -> None:
        """Sends the script's time outside its steps, for the estimate of the speed-up.

        Only the main worker reports it, because only its script does all that the script would do alone. On another
        worker, a stall would look like such work.
        """
        now = time.perf_counter()
        if self._settings.is_main_now and (ends_loop or now >= self._timing_due):
            self._timing_due = now + _TIMING_EVERY
            self._worker.report_timing(self._side_seconds, now - self._began)

    def _await_position(self, until: int, is_in_step: bool = False) -> Answer:
        waits = itertools.count()

        def ask_for_batch() -> Answer:
            answer, self._batch = self._worker.next(until * self._step_positions)
            final = self.result.final() if self._main and answer in (Answer.WAIT, Answer.OVER) else None
            # The weights after a step that the main script has made too are on their way, unless this worker has
            # become idle.
            is_due = final and is_in_step and answer is Answer.WAIT and self._step_of_weights() < final.step
            return Answer.RETURN if final and not (is_due and next(waits) < _LAST_PULL_WAITS) else answer

        answer = self._ask(ask_for_batch, is_in_step)
        if self._main:
            self._main.announce()
        self._resumed = time.perf_counter()
        if answer is Answer.OVER:
            self._is_over = True
            raise process.ending(self._settings.is_main_now, self._worker.ending())
        return answer

    def _ask(self, question: Callable[[], Answer], is_in_step: bool = False) -> Answer:
        """Calls `question` until the session has something to do.

        Meanwhile it serves the run's requests for the replica. Inside `optimizer.step()`, the servers may have applied
        the step already, while the script's averages and its loss scale still lack it. So a request waits there until
        the step has ended, or until no new weights come.
        """
        if self._has_unreported_end:
            self._has_unreported_end = False
            seconds = self._own_seconds()
            self._guard.compare()
            if self._main and self._settings.is_main_now and not self._update.stepped:
                self._main.before_push(self._part(*self._batch).step)
            self._end_push(seconds)
            self._update = OptimizerCalls()
        while True:
            if not is_in_step:
                self._state.send_if_requested()
            match answer := question():
                case Answer.WAIT:
                    self._state.send_if_requested()
                    if self._main:
                        self._main.while_waiting()
                    saving.publish_wait()
                case Answer.STATE:
                    self._state.is_wanted = True
                    self._guard.check_all_rows_next()
                case Answer.READ:  # The first parameters have one shard.
                    self._replica.model.read(self._replica.model.view(*self._worker.shards()))
                    self._worker.done()
                case Answer.WRITE:
                    self._write_model()
                    self._worker.done()
                case _:
                    return answer

    def _read_sent(self, offset: int, out: torch.Tensor) -> bool:
        return self._worker.read(offset, to_dlpack(out))

    def _write_model(self) -> None:
        self._guard.note_pull(pull.store(self._worker, self._replica.model))
        for table in self._tables:
            table.pull()
        self._replica.mark_refreshed()
        # A script without a loader has computed a gradient of its own weights by now.
        if not self._has_position and not self._replica.model.still_has(self._own_weights):
            self._is_restored = True
        self._buffers.note_pull()
