"""One step of one worker, from its first iteration to its commit or abort.

The session begins and ends each window. In between, the script's `backward()` runs the hooks of `gradients.py`, and
its `optimizer.step()` reaches `Step.may_update` through `update_guard.py`. Read on in these two files.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable

import torch
from torch.optim import Optimizer

from paceline import _compat
from paceline._base import advice
from paceline._base.backend import AuditResult, Backend, Effect
from paceline._data.division import Iteration
from paceline._data.generators import seed_all
from paceline._state.replica import Replica
from paceline._state.savepoint import Savepoint
from paceline._state.tensors import parameters_of
from paceline._step import updates
from paceline._step.gradients import GradientAverager
from paceline._step.memory import Accumulator
from paceline._step.setup import Setup
from paceline._step.skips import SkipTracker
from paceline._step.window import Kind, Start, Window
from paceline.errors import InvalidArgument

_SAMPLE_EVERY = 16  # Synchronous steps between two drift checks.
# Updates before the run concludes that a script accumulates gradients. Earlier steps may lack an update because of bad
# gradients.
_SETTLED_AFTER = 8


class Step:
    """Runs a list of iterations, and then commits or aborts. Only a commit moves the replica.

    Some iterations cannot commit: a dummy, a sub-batch before the last one, and the rest of a failed step. In these
    iterations, the update guard suppresses the calls of optimizers, schedulers and scalers. A `Savepoint` undoes the
    other changes, such as those of batch norm's statistics.

    A failed step usually aborts, and the run repeats it. But nothing can undo an update, so the first update makes the
    step irreversible. An irreversible step commits even if it fails, and the run trains its samples later. So does
    a failed step of a main loop that may count its iterations.
    """

    def __init__(
        self, window: Window, setup: Setup, backend: Backend, replica: Replica, gradients: GradientAverager
    ) -> None:
        self.window = window
        self.has_updated = False  # Whether the script has called an optimizer in this window.
        # Whether it has called an optimizer or a scaler in this iteration, even if the call was suppressed.
        self.has_stepped = False
        # Whether the script has left out a backward pass in the synchronous step that has ended.
        self.has_skipped = False
        self.has_diverged = False  # Whether this replica lacks a change that the others have made in the step.
        # Whether another worker's GradScaler has left out the present call of an optimizer.
        self.is_call_dropped = False
        self._setup, self._backend, self._replica, self._gradients = setup, backend, replica, gradients
        self._iteration: Iteration | None = None
        self.allows_update = True  # False inside an iteration that must not update.
        self._is_weighed = False  # Whether an iteration counts by something else than its samples.
        self._suppressed_updates = 0  # Optimizer calls in iterations that must not update.
        self._is_irreversible = window.start is not Start.REPEATABLE
        self._counts_if_failed = setup.may_count and setup.settings.is_main_now
        self._has_failed: bool | None = None  # Outcome of a step that has ended.
        self._exchange = window.assignment.exchange if window.assignment else None
        # A group without samples in this step pushes too, because the others may need its learning rate.
        has_partitions = bool(window.assignment and window.assignment.partitions)
        self._has_gradient = window.trains or self._exchange is not None or has_partitions
        self._is_refused = window.rule.audit_result == AuditResult.DIFFERS
        # Whether the loss adds up its samples.
        self.is_sum = setup.loss_reduction == "sum" or window.rule.audit_result == AuditResult.SUM
        self._roll_back: Callable[[], None] = lambda: None
        self._skip_tracker = SkipTracker(backend, False, False)

    @property
    def is_failed(self) -> bool:
        """Whether an exchange has failed, or the run has refused the gradient."""
        return self._gradients.is_failed if self._has_failed is None else self._has_failed

    @property
    def is_aborted(self) -> bool:
        """Whether the run repeats this step. That is known from the failed exchange on."""
        if self._is_irreversible or not self.is_failed:
            return False
        return self.needs_whole_repeat or not self._counts_if_failed

    @property
    def needs_whole_repeat(self) -> bool:
        """Whether the step has aborted because only some workers have skipped their parts.

        The run's step is still open then.
        """
        return self._skip_tracker.must_repeat

    @property
    def may_commit(self) -> bool:
        """Whether the present iteration may move the replica."""
        return self.window.traits.commits and self.allows_update and (self._is_irreversible or not self.is_aborted)

    @property
    def counts(self) -> bool:
        """Whether the present iteration moves the step count and the schedulers."""
        return self.window.counts and self.may_commit

    @property
    def pushes(self) -> bool:
        """Whether a call of an optimizer sends its gradients to the servers."""
        assignment = self.window.assignment
        return bool(assignment and assignment.push) and self._has_gradient and self.may_commit

    @property
    def has_trained(self) -> bool:
        """Whether the script has made a backward pass or an optimizer step."""
        return self.has_updated or self._gradients.backward_passes > 0

    @property
    def backward_passes(self) -> int:
        return self._gradients.backward_passes

    @property
    def needs_earlier_gradients(self) -> bool:
        """Whether an abort would drop gradients that the script has kept."""
        return self.window.start is Start.REPEATABLE and self._gradients.adds_to_earlier_step

    @property
    def ends_window(self) -> bool:
        """Whether the present iteration is the window's last.

        Without a shared loader an adapter makes its own iterations.
        """
        one = self._iteration
        return one is None or (one is self.window.iterations[-1] if self._setup.order else one.exchanges)

    # ---- the window and its iterations begin ----

    def begin_window(self) -> None:
        window = self.window
        self.has_updated, self._iteration, self.allows_update = False, None, True
        check_norm = on_gradient = None
        if window.assignment and self._has_gradient:
            check_norm, on_gradient = window.assignment.check_norm, window.assignment.on_gradient
        self._gradients.begin(self._exchange, window.start is Start.FAILED, check_norm, window.assignment)
        self._gradients.is_audit_only = window.traits.measures
        self._gradients.on_gradient = on_gradient
        if self._exchange:
            lacks_update = self._replica.progress.open_steps > 0
            can_repeat = window.counts and not self._is_irreversible
            self._gradients.skip_tracker = self._skip_tracker = SkipTracker(self._backend, lacks_update, can_repeat)
        if not self._has_gradient:
            self._roll_back = self._replica.model.stash_gradients()
        self.take_savepoint()

    def take_savepoint(self) -> None:
        """Saves the state to which an abort rolls back.

        A script may peek at its first batch and then initialise its model. The adapter calls this again then, so an
        abort keeps that work.
        """
        if not self._is_irreversible:
            self._roll_back = Savepoint(self._replica.model).roll_back

    def begin_iteration(self, one: Iteration) -> None:
        if self._setup.order and one is not self._iteration:  # A script may look at its first batch before it trains.
            self._skip_tracker.begin_iteration(self._gradients.backward_passes)
        self._iteration, gradients = one, self._gradients
        self.has_stepped, self.allows_update = False, one.updates
        for schedule in self._replica.schedules if self._setup.order else ():
            schedule.begin_iteration()
        gradients.weight = one.weight + (gradients.weight if gradients.is_pending and one.ends_batch is None else 0)
        if one.ends_batch is not None:
            self._begin_sub_batch(one)
        gradients.deferred = 0 if one.exchanges or not self._replica.progress.is_aligned else sys.maxsize
        gradients.factor = one.factor
        self._note_slicing(is_sliced=0 < one.weight < 1 and self.window.trains)
        if self._is_refused and self.window.trains and one.whole is not None and self._setup.sub_batcher.limit:
            text = "a batch does not fit into memory, and its parts give another result than the whole batch"
            self._backend.report(Effect.DIFFERENCE, "sliced_loss", text)
        if self.is_sum and one.weight:  # The gradient becomes that of a whole batch.
            gradients.apply_factors()
            gradients.factor /= one.weight
        if one.seed is not None:
            seed_all(one.seed)

    def _begin_sub_batch(self, one: Iteration) -> None:
        gradients, iterations = self._gradients, self.window.iterations
        if one is iterations[0] or gradients.accumulator is None:
            gradients.accumulator = Accumulator(self._replica.model.parameters, gradients.loss_scale)
            self._suppressed_updates = 0
        gradients.accumulator.begin(one)
        has_added_iterations = len(iterations) > self._setup.sub_batcher.accumulation
        if one.updates and has_added_iterations and not self._has_followed_sub_batches():
            raise InvalidArgument(
                "this worker computes its part in several iterations, "
                "which needs backward() and optimizer.step() in each step",
                f"{advice.accumulation()} if the script accumulates gradients",
            )

    def _has_followed_sub_batches(self) -> bool:
        """Says whether the script has called `backward()` and its optimizer in the sub-batches before the last."""
        count, backward_passes = len(self.window.iterations), self._gradients.backward_passes
        has_few_updates = self._suppressed_updates < count // self._setup.sub_batcher.accumulation - 1
        has_all_passes = backward_passes >= count - 1
        # A GradScaler may have left out the missing calls of the optimizer.
        if has_few_updates and has_all_passes and not self._replica.scales_loss:
            return False
        if self._replica.progress.period > 1:  # The script accumulates gradients across steps.
            return False
        has_stepped_without_backward = self._suppressed_updates > 0 and backward_passes == 0
        return not has_stepped_without_backward

    def _note_slicing(self, is_sliced: bool) -> None:
        rule, progress = self.window.rule, self._replica.progress
        if is_sliced:
            self._backend.report(Effect.SLICED, "slicing", "", rule.audit_result)
        if self._is_refused or 1 < self._setup.division.batch_size <= rule.multiple:
            progress.has_refused_slices = True
        elif is_sliced and progress.has_refused_slices:
            text = (
                "slicing has changed the gradient earlier in the training, though not for the samples of a later audit"
            )
            self._backend.report(Effect.UNCHECKED, "unconfirmed", text)

    # ---- the script calls its optimizer ----

    def complete_backward(self) -> None:
        """The script has made the backward passes of a batch. Their exchange ends, so its outcome is known."""
        gradients, one = self._gradients, self._iteration
        gradients.complete_backward()
        if gradients.has_edited_open and one and 0 < one.weight < 1 and self.window.trains:
            text = (
                "the script has changed a gradient through a reference of its own, before the workers had averaged it"
            )
            self._backend.report(Effect.DIFFERENCE, "early_clipping", f"{text}. Read it from .grad after backward()")

    def should_step(self) -> bool:
        """Says whether an update would count now.

        If the answer is False, the script skips `optimizer.step()`. So this method does the bookkeeping of a
        suppressed call.
        """
        self.complete_backward()
        is_suppressed = not self.may_commit
        # An iteration that only accumulates has no call of the optimizer to make up for.
        would_call_optimizer = self.ends_window or not self.allows_update
        if is_suppressed and would_call_optimizer and not self.has_stepped:
            self.count_update(self.allows_update)
        if not self.ends_window:
            return False
        # On the servers no replica undoes the script's own work. But a loop that may count must show its schedulers.
        if self.window.is_dry_run and not (self._backend.replicates or self._setup.may_count):
            return False
        return self.may_commit or self.window.traits.fakes_step

    def may_update(self, optimizer: Optimizer) -> bool:
        """Completes the gradients, and says whether the optimizer applies them."""
        if self.window.traits.assigned:
            self._complete_gradients()
        if not self.may_commit:
            return False
        self._replica.progress.is_aligned = self._iteration is None or self._iteration is self.window.iterations[-1]
        return self._has_gradient and not self._gradients.is_failed and self._route_gradients(optimizer)

    def _complete_gradients(self) -> None:
        """Exchanges what no backward pass has exchanged. A script may set its gradients by hand."""
        gradients = self._gradients
        may_be_older = self.has_updated or self._replica.progress.open_steps
        has_one_factor = len({one.weight for one in self.window.iterations}) == 1
        if not gradients.scale_own(has_one_factor and not may_be_older):
            text = (
                "the run cannot weight the gradients that the script sets by hand. "
                "Use torch.autograd.backward(parameters, gradients)"
            )
            self._backend.report(Effect.DIFFERENCE, "manual_gradients", text)
        if gradients.is_pending or not gradients.backward_passes:
            gradients.average()

    def _route_gradients(self, optimizer: Optimizer) -> bool:
        """The gradients go to the servers, to nobody after an overflow, or to the optimizer.

        Returns True in the last case.
        """
        assignment = self.window.assignment
        assert assignment
        if assignment.push:
            assignment.push(optimizer, self._pushed_weight())
        elif assignment.has_scaler and not self._replica.scales_loss and self._gradients.has_overflow(optimizer):
            self._skip_like_scaler(optimizer)
        elif self._passes_norm_check():
            self.mark_irreversible()
            self._check_sparse_rows(optimizer)
            return True
        return False

    def _check_sparse_rows(self, optimizer: Optimizer) -> None:
        """SGD and Adagrad treat a missing row like a row of zeros."""
        lacking = self._gradients.exchange.lacking_rows
        if not lacking or isinstance(optimizer, (torch.optim.SGD, torch.optim.Adagrad)):
            return
        if not lacking.isdisjoint(parameters_of(optimizer)):
            text = f"{type(optimizer).__name__} has missed a row of a sparse gradient, because its mean was exactly 0"
            self._backend.report(Effect.DIFFERENCE, "sparse_rows", f"{text}. {advice.WHOLE_BATCHES}")

    def _pushed_weight(self) -> float:
        """Returns the weight of the pushed gradient, which covers all iterations of the window.

        A gradient code fixes its weights in advance. So under a code the weight is the share of the samples, and never
        a count of tokens. The same holds for a summed loss.
        """
        setup, division = self._setup, self._setup.division
        has_several_batches = division.keeps_iterations and division.accumulation > 1
        if not (setup.is_decoded or has_several_batches or self.is_sum):
            return self._gradients.weight
        if self._is_weighed and setup.checked_batch and setup.is_decoded:
            text = "a gradient code weights the parts of a batch by their samples, and not by their tokens"
            self._backend.report(Effect.UNCHECKED, "token_weights", text)
        elif self._is_weighed and setup.checked_batch:
            fix = "Use a larger batch without accumulation" if setup.has_groups else "Leave out --sync"
            text = f"the run has weighted the slices of a step's batches by samples, and not by tokens. {fix}"
            self._backend.report(Effect.DIFFERENCE, "sliced_loss", text)
        return self.window.weight / (self.window.accumulation(setup) if setup.order else 1)

    def _skip_like_scaler(self, optimizer: Optimizer) -> None:
        """Another worker's GradScaler skips this update.

        It still calls a fused optimizer, and that call makes the step irreversible.
        """
        self.is_call_dropped = not _compat.skips_overflow_itself(optimizer)
        if not self.is_call_dropped:
            self.mark_irreversible()

    def _passes_norm_check(self) -> bool:
        if not self._replica.scales_loss:  # A GradScaler may have unscaled only some gradients so far.
            self._gradients.check_norm(is_scaled=False)
        return not self._gradients.is_failed

    def mark_irreversible(self) -> None:
        """The step can no longer abort. All workers must call this before the same exchange."""
        if not self._is_irreversible:
            self._is_irreversible, self._skip_tracker.can_repeat = True, False
            if self._backend.replicates:
                self._backend.mark_irreversible()

    def rate_factor(self, optimizer: Optimizer) -> float:
        assignment = self.window.assignment
        if assignment is None or assignment.mode != "local":
            return 1.0
        positions = sum(part.end - part.begin for part in assignment.parts)
        return updates.local_rate_factor(optimizer, min(1.0, max(1, positions) / self._setup.division.global_batch))

    def count_update(self, was_allowed: bool) -> None:
        progress, counts = self._replica.progress, was_allowed and self.counts
        self.has_stepped = True
        if not was_allowed:
            self._suppressed_updates += 1
        is_further_optimizer = counts and self.has_updated  # The optimizers of one step make one update together.
        if not is_further_optimizer:
            if counts:
                progress.updates += 1
            for schedule in self._replica.schedules:
                schedule.note_update(counts)
        if counts:
            progress.calls += 1
        if was_allowed or not self.window.traits.assigned:
            self.has_updated = True

    def count_scaler_update(self) -> None:
        # After an overflow the scaler does not call the optimizer.
        self.has_stepped, self.is_call_dropped = True, False

    # ---- the window ends ----

    def end_window(self, record: Callable[[Step, bool], None]) -> None:
        """Completes the window's exchange. Then the step commits or aborts. `record` learns whether it has failed."""
        window, gradients = self.window, self._gradients
        if self._skip_tracker.can_repeat and self.ends_window and self._skip_tracker.skips(gradients.backward_passes):
            gradients.is_pending = True  # The other workers must learn of the skip, also if it concerns only a dummy.
            if not gradients.backward_passes and window.kind is not Kind.WHOLE_REPEAT:
                gradients.weight = 1.0
        if gradients.is_pending:
            gradients.average()
        gradients.norms.report()
        self.has_skipped = gradients.skip_tracker is not None and self._skip_tracker.has_skipped(
            gradients.backward_passes
        )
        is_failed = gradients.is_failed
        self._iteration, self._has_failed, self.allows_update = None, is_failed, True
        if not self.may_commit or not self._has_gradient:
            self._roll_back()
        if self.counts:
            self._move_position(is_failed)
        record(self, is_failed)
        if window.traits.commits:
            self._commit_or_abort()
        gradients.begin(None)

    def _move_position(self, is_failed: bool) -> None:
        progress, order = self._replica.progress, self._setup.order
        is_dropped_by_scaler = self.has_stepped and self._backend.replicates
        is_closed = self.has_updated or is_dropped_by_scaler
        progress.count_step(self.window.step, is_closed, self._gradients.backward_passes > 0, self._setup.epoch_steps)
        accumulates = progress.period > 1 and progress.updates >= _SETTLED_AFTER
        if self._exchange and accumulates:
            text = (
                f"the script accumulates gradients, so no step can be repeated. To allow that, {advice.accumulation()}"
            )
            self._backend.report(Effect.WAITS, "accumulation", text)
        if order and self.window.index == 0:
            if is_failed:  # Some workers may lack the result of the `SeedAgreement`.
                order.foreign_seeds = 0
            progress.foreign_seeds = order.foreign_seeds

    def _commit_or_abort(self) -> None:
        replica, index = self._replica, self.window.index
        for schedule in replica.schedules:
            schedule.end_step(self.is_aborted)
        replica.mark_trained()
        replica.model.await_previous_step()
        if self.needs_whole_repeat:
            return None
        # A worker that aborts an irreversible step gets another worker's replica.
        if (self._skip_tracker.is_overruled or self.has_diverged) and not self.is_aborted:
            self.mark_irreversible()
            return self._abort()
        if self.is_aborted:
            if self._setup.order and index == 0:  # The repeated step makes a new `SeedAgreement`.
                self._setup.order.foreign_seeds = 0
            return self._abort()
        is_sampled = self._exchange is not None and (index % _SAMPLE_EVERY == 0 or self.window.audit.number > 0)
        self._backend.end_step(replica.drift_sample(with_order=index == 0) if is_sampled else [])

    def _abort(self) -> None:
        assert self._backend.replicates, "the parameter server never aborts a step"
        self._backend.abort_step()

    def pause(self) -> None:
        """Interrupts the step for a dummy window, or at the end of the loop. `begin_window` resumes it."""
        if not self._has_gradient:
            self._roll_back()
        self._gradients.begin(None)

    # ---- for adapters and watchers ----

    def defer_update(self) -> Window:
        """Treats the window's batches as sub-batches, so the script may step and zero its gradients after each one."""
        iterations = [
            dataclasses.replace(iteration, updates=iteration is self.window.iterations[-1], ends_batch=True)
            for iteration in self.window.iterations
        ]
        self.window = dataclasses.replace(self.window, iterations=iterations)
        return self.window

    def continue_with(self, one: Iteration) -> Iteration:
        """The window gets a further iteration, in place of its last one, which has run. Its weight stays."""
        self.window.iterations[-1] = one
        return one

    def weigh(self, weight: float | torch.Tensor) -> None:
        if self._iteration and not self.is_sum:
            self._gradients.weight = weight if self._iteration.weight else 0.0
            self._is_weighed = True

    def accumulate(self, one: Iteration) -> None:
        """Makes this worker's gradient as large as that of the whole step.

        Each exchange has the weight of all its iterations.
        """
        self._gradients.factor *= self.window.accumulation(self._setup) * self.window.scale(one)
        self._gradients.weight = self.window.weight

    def drop_padding(self) -> None:
        """Leaves out the dummies between this iteration and the window's last one.

        An audit needs them, so that all loops count alike.
        """
        if self.window.audit.number:
            return
        iterations = self.window.iterations
        first = next(number for number, one in enumerate(iterations, 1) if one is self._iteration)
        iterations[first:-1] = [one for one in iterations[first:-1] if one.weight]

    def defer_exchange(self, backward_passes: int) -> None:
        """Lets the next `backward_passes` only accumulate their gradients."""
        self._gradients.deferred = backward_passes

    def require_exchange(self) -> None:
        """Makes the step exchange its gradients even if the script skips the backward pass."""
        self._gradients.is_pending = True

    def samples_at_once(self) -> int:
        """Returns the size of the largest iteration, or 0 if an iteration cannot be divided."""
        if self.has_updated or not self._setup.division.batch_size:
            return 0
        if self._setup.order:
            return max(len(iteration.indices) for iteration in self.window.iterations)
        samples = round(self.window.weight * self._setup.division.batch_size)
        return min(samples, self._setup.sub_batcher.limit or samples)
