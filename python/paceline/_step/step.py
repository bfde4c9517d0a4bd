"""One step of one worker, from its first pass to its commit or abort."""

from __future__ import annotations

import sys

from torch.optim import Optimizer

from paceline._base.backend import Backend
from paceline._data.division import Pass
from paceline._data.generators import seed_all
from paceline._state.replica import Replica
from paceline._step import telemetry, updates
from paceline._step.cursor import Turn
from paceline._step.gradients import GradientAverager
from paceline._step.memory import Accumulator
from paceline._step.setup import Setup
from paceline.errors import InvalidArgument

_SAMPLE_EVERY = 16  # Exact steps between two drift checks.


class Step:
    """Runs the passes of a turn, and decides whether the optimizers may update. It ends with `commit` or `abort`, and is never reused."""

    def __init__(self, turn: Turn, setup: Setup, backend: Backend, replica: Replica, gradients: GradientAverager) -> None:
        self.turn = turn
        self.has_updated = False  # Whether the script has called an optimizer.
        self._setup, self._backend, self._replica, self._gradients = setup, backend, replica, gradients
        self._pass: Pass | None = None
        self._held_updates = 0  # Optimizer calls in passes that must not update.
        exchange = turn.assignment.exchange if turn.assignment else None
        self._has_gradient = turn.weight > 0 or exchange is not None
        gradients.begin(exchange, turn.is_void, turn.assignment.screen if turn.assignment and self._has_gradient else None)
        self._undo = None if self._has_gradient else replica.model.set_aside()

    @property
    def has_trained(self) -> bool:
        """Whether the script has made a backward pass or an optimizer step."""
        return self.has_updated or self._gradients.backward_passes > 0

    @property
    def allows_update(self) -> bool:
        return self._pass is None or self._pass.updates

    @property
    def is_in_part(self) -> bool:
        """Whether the script has less than a whole batch now."""
        return self._pass is not None and self._pass.updates and self._pass.weight < 1 and self._setup.division.batch_size > 0

    def begin_pass(self, one: Pass) -> None:
        self._pass, gradients = one, self._gradients
        gradients.weight = one.weight + (gradients.weight if gradients.is_pending and one.ends_batch is None else 0)
        if one.ends_batch is not None:
            self._begin_piece(one)
        gradients.deferred = 0 if one.exchanges or not self._replica.progress.is_aligned else sys.maxsize
        gradients.factor = one.factor
        if self._setup.loss_reduction == "sum" and one.weight:  # The gradient becomes that of a whole batch.
            gradients.factor /= one.weight
        if one.seed is not None:
            seed_all(one.seed)

    def weigh(self, weight: float) -> None:
        if self._pass and self._setup.loss_reduction == "mean":
            self._gradients.weight = float(weight) if self._pass.weight else 0.0

    def defer_exchange(self, backward_passes: int) -> None:
        """Lets the next `backward_passes` only accumulate their gradients."""
        self._gradients.deferred = backward_passes

    def require_exchange(self) -> None:
        """Makes the step exchange its gradients even if the script skips the backward pass."""
        self._gradients.is_pending = True

    def may_update(self, optimizer: Optimizer) -> bool:
        """Completes the gradients, and says whether the optimizer applies them."""
        if self.turn.assignment is None:
            return False
        gradients = self._gradients
        self._replica.progress.is_aligned = self._pass is None or self._pass is self.turn.passes[-1]
        if gradients.is_pending or not gradients.backward_passes:  # A script may set its gradients by hand.
            gradients.average()
        if not self._has_gradient or gradients.is_void or self._backend.takes_update(optimizer):
            return False
        if not self._replica.scales_loss:  # A GradScaler may have unscaled only some gradients so far.
            gradients.screen(is_scaled=False)
        return not gradients.is_void

    def rate_factor(self, optimizer: Optimizer) -> float:
        assignment = self.turn.assignment
        if assignment is None or assignment.mode != "local":
            return 1.0
        positions = sum(each.end - each.begin for each in assignment.parts)
        return updates.local_rate_factor(optimizer, min(1.0, max(1, positions) / self._setup.division.units))

    def count_update(self, was_allowed: bool) -> None:
        progress, counts = self._replica.progress, was_allowed and self.turn.counts
        self._held_updates += not was_allowed
        if not (counts and self.has_updated):
            progress.updates += counts
            for schedule in self._replica.schedules:
                schedule.note_update(counts)
        progress.calls += counts
        self.has_updated |= was_allowed or self.turn.assignment is None

    def commit(self, recorder: telemetry.Recorder) -> None:
        """Moves the position past the step, and tells the run. A void step commits too: the run trains its samples later."""
        turn, setup, replica, gradients = self.turn, self._setup, self._replica, self._gradients
        if gradients.is_pending:
            gradients.average()
        if self._undo:
            self._undo()
        self._pass = None
        if turn.assignment and turn.counts:
            is_closed = self.has_updated or turn.assignment.mode == "coded"  # No gradient outlasts a coded step.
            replica.progress.count_step(turn.step, is_closed, gradients.backward_passes > 0, setup.epoch_steps)
            if setup.order and gradients.is_void and turn.index == 0:
                setup.order.foreign_seeds = 0  # Some workers may not have heard the number.
        recorder.end_turn(turn, self.has_updated, gradients.is_void)
        if turn.assignment:
            replica.mark_trained()
            replica.model.keep_pace_with_device()
            is_sampled = turn.assignment.exchange is not None and turn.index % _SAMPLE_EVERY == 0
            self._backend.end_step(replica.drift_sample(with_order=turn.index == 0) if is_sampled else [])
        gradients.begin(None)

    def abort(self) -> None:
        """Gives up a step that the script has not trained. The position stays, so a new step can run the same turn."""
        assert not self.has_trained
        if self._undo:
            self._undo()
        self._gradients.begin(None)

    def samples_at_once(self) -> int:
        """Returns the size of the largest pass, or 0 if a pass cannot be divided."""
        if self.has_updated or not self._setup.division.batch_size:
            return 0
        if self._setup.order:
            return max(len(each.indices) for each in self.turn.passes)
        samples = round(self.turn.weight * self._setup.division.batch_size)
        return min(samples, self._setup.cutter.limit or samples)

    def _begin_piece(self, one: Pass) -> None:
        setup, replica = self._setup, self._replica
        gradients, window, count = self._gradients, setup.cutter.window, len(self.turn.passes)
        if one is self.turn.passes[0] or gradients.accumulator is None:
            ratio = window / setup.division.accumulation if setup.loss_reduction == "mean" else 1.0
            gradients.accumulator, self._held_updates = Accumulator(replica.model.parameters, ratio, gradients.loss_scale), 0
        gradients.accumulator.begin(one)
        if one.updates and count > window:
            is_missing = self._held_updates < count // window - 1 and gradients.backward_passes >= count - 1 and not replica.scales_loss
            if is_missing or replica.progress.period > 1 or (self._held_updates and not gradients.backward_passes):
                raise InvalidArgument(
                    "this worker computes its part of a batch in several passes, which needs backward() and optimizer.step() in each step",
                    "give gradient_accumulation_steps to paceline.prepare() if the script accumulates gradients",
                )
