"""Averages the gradients of all workers after a backward pass, before the script looks at them.

PyTorch calls `_on_gradient` for each parameter that may start some work, and `_on_backward_end` at the end of the
pass. These hooks decide when `gradient_exchange.py` sends the buckets, and `complete_backward` waits for the mean.
Read on in `update_guard.py`, where the script calls its optimizer.
"""

from __future__ import annotations

import contextlib
import functools
import threading
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple, SupportsFloat, TypeVar

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._base.backend import Assignment, RunExchange, StepFlags
from paceline._state.norms import Norm, NormCheck, find_overflows
from paceline._state.tensors import FlatModel, parameters_of
from paceline._step.gradient_exchange import GradientExchange
from paceline._step.memory import Accumulator
from paceline._step.read_watch import ReadWatch
from paceline._step.skips import SkipTracker
from paceline._step.step_loss import StepLoss, Term
from paceline._worker import CompleteGradients

Hook = TypeVar("Hook")


class ScheduleFlags(NamedTuple):
    """The part of `StepFlags` that compares learning-rate schedules. The highest priority wins. 0 means no value."""

    priority: float = 0.0
    value: float = 0.0


class GradientAverager:
    """Hooks into the backward passes of a model.

    It exchanges the whole accumulated `.grad`. The part that all workers have in common stays the same under a
    weighted mean, so a step may have several exchanges. The header says for each tensor whether it has a gradient.

    With `joins_passes`, an exchange stays open until the script uses a gradient or ends its iteration. All backward
    passes until then share that exchange, so their number may differ between the workers.

    Attributes
    ----------
    deferred
        Number of backward passes that only accumulate before the next exchange.
    factor
        Factor for new gradients, after `apply_factors`.
    accumulator
        Sum of the gradients, while a lack of memory splits the iterations into sub-batches.
    skip_tracker
        The step's tracker of skipped iterations, if it has one.
    loss
        Loss that is sent in the header, and its mean after the exchange.
    schedule_flags, reduced_schedule_flags
        This worker's flags for the learning-rate schedule, and the reduced ones (`SchedulerWatch`, `SharedRate`).
    is_audit_only
        Whether this worker sends its gradients without weight, because they only serve an audit.
    on_backward, on_exchange
        The first gets each gradient before it leaves, and learns whether it belongs to an exchange. The second learns
        that no further pass joins that exchange.
    on_gradient
        As in `Assignment`.
    backward_passes
        Number of backward passes since `begin`.
    is_open
        Whether the next backward pass would join the last one.
    joined_passes
        Number of backward passes in the last exchange, without the deferred ones.
    has_edited_open
        Whether the script has changed a gradient of an open exchange in this step, through a reference of its own.
    is_pending
        Whether some gradients are not exchanged yet.
    is_failed
        Whether an exchange of this step has failed, so no optimizer may update.
    """

    def __init__(
        self, model: FlatModel, scalers: Sequence[torch.amp.GradScaler], scales: bool, joins_passes: bool = False
    ) -> None:
        self._model = model
        self._scalers = scalers
        self._joins_passes = joins_passes
        self._reads = ReadWatch(model.parameters, self.complete_backward)
        self._watched = {*model.optimized[:1], *model.optimized[-1:]}
        self.is_open = False
        self._writes: int | None = None  # Writes to the watched gradients, while an exchange is open.
        self.exchange = GradientExchange(model, self._fetch_scale)
        self.norms = NormCheck(model)
        self._lock = threading.Lock()  # Each device has its own thread for the backward pass.
        self._complete = CompleteGradients(len(model.names))  # Its quiet tensors cannot start any work now.
        self._weight: SupportsFloat = 1.0
        self._pending_weight = 1.0
        self._has_had_backward = False
        self.hooks = contextlib.ExitStack()
        self.hooks.callback(self.abandon_backward)
        for index, parameter in enumerate(model.parameters, model.buffer_count):
            hook = functools.partial(self._complete.hook, self._on_gradient, index)
            self._hook(parameter, parameter.register_post_accumulate_grad_hook, hook)
        self._scales = False
        if scales:
            self.apply_factors()
        for parameter in self._watched:
            register = functools.partial(_compat.on_gradient, parameter)
            self._hook(parameter, register, functools.partial(self._before_gradient, parameter))
        self.begin(None)

    @property
    def weight(self) -> float:
        """Weight of the next exchange.

        It must not change during a backward pass. Setting a tensor does not wait for its device.
        """
        self._weight = float(self._weight)
        return self._weight

    @weight.setter
    def weight(self, value: float | torch.Tensor) -> None:
        self._weight = transfers.number(value)

    @property
    def _sent_weight(self) -> SupportsFloat:
        return 0.0 if self.is_audit_only else self._weight

    @property
    def adds_to_earlier_step(self) -> bool:
        """Whether the script has kept a gradient from before `begin`.

        Only the first and the last parameter are watched.
        """
        for norms in self._was_kept.values() if self.backward_passes else ():
            if 0 not in norms and all(float(norm) > 0 for norm in norms):
                return True
        return False

    @property
    def has_changed_pending(self) -> bool:
        """Whether the script has changed or replaced gradients before their exchange."""
        if not (self._pending and (self.is_pending or self.on_gradient)) or self.accumulator:
            return False
        return any(self._pending.get(index, now) != now for index, now in self._fingerprints().items())

    # ---- one backward pass, in the order of the calls ----

    def begin(
        self,
        exchange: RunExchange | None,
        is_failed: bool = False,
        check_norm: Callable[[float], object] | None = None,
        assignment: Assignment | None = None,
    ) -> None:
        """Begins a step. With None, backward passes are only counted."""
        self.abandon_backward()
        self.exchange.begin(exchange, assignment)
        self.norms.begin(check_norm, assignment)
        self._complete.clear()  # An exception may have ended the last backward pass.
        # Norms of the gradients before each pass, by the id of their parameter.
        self._was_kept: dict[int, list[SupportsFloat]] = {}
        self._pending: dict[int, tuple[int, int]] = {}  # `_fingerprints` after a backward pass without an exchange.
        self.accumulator: Accumulator | None = None
        self.skip_tracker: SkipTracker | None = None
        self.on_backward: Callable[[bool], None] | None = None
        self.on_exchange: Callable[[], None] | None = None
        self.on_gradient: Callable[[int], None] | None = None
        self.factor, self.loss = 1.0, StepLoss()
        self.schedule_flags = self.reduced_schedule_flags = ScheduleFlags()
        self.deferred = self.backward_passes = self.joined_passes = 0
        self.is_pending, self.is_failed, self.is_audit_only = False, is_failed, False
        self.has_edited_open = False
        self._follows_scaler = bool(assignment and assignment.has_scaler)
        self._overflows: set[torch.Tensor] = set()  # Parameters whose last mean is not finite.

    def announce_loss(self, loss: torch.Tensor | None) -> None:
        """A backward pass begins at this loss, or with None at something else.

        Nothing tells which of several scalers has scaled it.
        """
        has_one_scale = sum(map(_compat.has_scaled, self._scalers)) <= 1
        if loss is not None and has_one_scale:
            self.loss.running = Term(transfers.number(loss.detach()), self._fetch_scale())
        else:
            self.loss.running = None

    def _before_gradient(self, parameter: torch.Tensor, _: torch.Tensor) -> None:
        """Records the norm that `.grad` has before this backward pass, for `adds_to_earlier_step`."""
        if not self.exchange.own:
            return
        norms = self._was_kept.setdefault(id(parameter), [])
        if 0 in norms:  # The script has cleared the gradient in this step already.
            return
        if parameter.grad is None:
            norms.append(0)
            return
        gradient = parameter.grad.detach()
        if gradient.is_cpu or gradient.is_sparse:
            norms.append(float(Norm([gradient])))
        else:  # Reading the norm now would wait for the device.
            norms.append(transfers.number(_compat.total_norm([gradient])))

    def _on_gradient(self, index: int) -> None:
        exchange = self.exchange
        with self._lock:
            if not self._complete.has_any:
                _compat.after_backward(self._on_backward_end)
                if self.is_open:
                    self._reads.disarm()
                    self._writes = None
                    exchange.outdate_sent()
            self._complete.add(index)
            if self.on_gradient and not (self.deferred or self.accumulator):
                self.on_gradient(index)
            elif exchange.overlaps and exchange.own and not (self.deferred or self.is_failed or self.accumulator):
                self._complete.set_quiet(0, 0)  # No hook of another thread is quiet while its bucket leaves.
                self._complete.set_quiet(*exchange.send_complete(index, self._complete, self._sent_weight))
            else:
                self._complete.set_quiet(0, len(self._model.names))

    def _on_backward_end(self) -> None:
        self._complete.clear()
        self.backward_passes += 1
        self._has_had_backward = True
        self.loss.end_pass(self.factor, self.weight if self.accumulator else 1.0)
        if self.accumulator is None:
            self.loss.end_batch(1.0)
            self._end_batch()
        elif (weight := self.accumulator.add(self.weight)) is not None:
            self.loss.end_batch(weight)
            self.weight = self._pending_weight = weight + (self._pending_weight if self.is_pending else 0)
            for index in range(self._model.buffer_count, len(self._model.names)):
                if self.on_gradient and not self.deferred:
                    self.on_gradient(index)
            self._end_batch()
            self.accumulator.keep()

    def _end_batch(self) -> None:
        if self.on_backward:
            self.on_backward(not self.deferred)
        if self.deferred:
            self.deferred -= 1
            self.is_pending = self.exchange.own is not None
            self._pending = self._fingerprints() if self.is_pending or self.on_gradient else {}
            return
        self._pending = {}
        if not self.exchange.own:  # Clipping would hide how large the gradient was.
            self.check_norm(is_scaled=True)
        self.joined_passes = self.joined_passes + 1 if self.is_open else 1
        self.is_open = True
        if self.accumulator or not self._joins_passes:
            self.complete_backward()
        elif self.exchange.own or self.on_exchange:
            self._writes = self._count_writes()
            self._reads.arm()

    def complete_backward(self) -> None:
        """Ends the open exchange, if there is one. Afterwards `.grad` has the mean."""
        if not self.is_open:
            return
        writes = self._writes
        self.abandon_backward()
        if writes is not None and writes != self._count_writes():
            # The script keeps its gradients, for example as views of one vector, so no access shows their use.
            self.has_edited_open, self._joins_passes = True, False
            self.exchange.outdate_sent()
        if self.on_exchange:
            self.on_exchange()
        modes = _compat.without_operator_modes() if self.is_audit_only else contextlib.nullcontext()
        with torch.inference_mode(False), modes:  # The exchange may make tensors that later steps write to.
            self.average()

    def abandon_backward(self) -> None:
        """No use of a gradient ends the open exchange any more."""
        if self.is_open:
            self._reads.disarm()
        self.is_open, self._writes = False, None

    def _count_writes(self) -> int:
        return _compat.count_writes([one for parameter in self._watched if (one := parameter.grad) is not None])

    def work_time(self) -> float:
        """Reads a clock that stops while this worker waits for a mean, in seconds.

        It first waits for the devices, so the time between two calls includes their asynchronous work.
        """
        self._model.await_devices()
        return time.perf_counter() - self.exchange.waited

    def average(self) -> None:
        """Exchanges the gradients now. All workers of the step must do so equally often."""
        self.is_pending = False
        if self._model.has_grown() and self.exchange.own:  # The next phase repeats the step.
            self.is_failed = True
        if not self.exchange.own or self.is_failed:
            return
        flags = self.skip_tracker.flags(self.backward_passes) if self.skip_tracker else StepFlags()
        priority, value = self.schedule_flags
        flags = flags._replace(schedule_priority=priority, schedule_value=value)
        total, reduced = self.exchange.average(self._sent_weight, self.loss, flags)
        self.is_failed, result = total is None, reduced.result
        if total:
            self.reduced_schedule_flags = ScheduleFlags(result.schedule_priority, result.schedule_value)
        if total and self._follows_scaler and not any(map(_compat.has_scaled, self._scalers)):
            self._overflows = find_overflows(self._model.parameters)
        if total and self.skip_tracker:
            self.skip_tracker.follow(reduced, self.backward_passes)
            self.is_failed = self.skip_tracker.must_repeat

    # ---- checks before the update ----

    def check_norm(self, is_scaled: bool) -> None:
        """Sends the norm of the gradients to the run. The step fails if they look corrupt."""
        self.is_failed = self.is_failed or not self.norms.passes(self._fetch_scale if is_scaled else None)

    def has_overflow(self, optimizer: torch.optim.Optimizer) -> bool:
        """Says whether a gradient of this optimizer is not finite.

        It remembers that of the exchanged mean, because clipping may have changed `.grad`.
        """
        return not self._overflows.isdisjoint(parameters_of(optimizer))

    # ---- factors, losses and hooks ----

    def scale_own(self, is_possible: bool) -> bool:
        """Applies `factor` to gradients that the script has set by hand.

        Returns False if they need it, but cannot get it.
        """
        if self.backward_passes or self.factor == 1:
            return True
        gradients = [gradient for gradient in self._model.gradients() if gradient is not None]
        if not gradients:
            return True
        if self._has_had_backward or not is_possible:  # They may be older gradients, so only zeros are safe.
            return float(Norm(gradients)) == 0
        for parameter in self._model.parameters:
            if parameter.grad is not None:
                parameter.grad = parameter.grad.detach() * self.factor
        return True

    def apply_factors(self) -> None:
        """From now on, multiplies what a backward pass adds to `.grad` by `factor`."""
        if self._scales:
            return
        for parameter in self._model.parameters:
            self._hook(parameter, functools.partial(_compat.before_accumulation, parameter), self._times_factor)
        self._scales = True

    def share_loss(self, loss: SupportsFloat) -> None:
        """The next exchange averages this into `loss`.

        The caller skips no iteration, so the step needs no flags for that.
        """
        self.skip_tracker = None
        self.loss.replace(loss)

    def mean_loss(self, loss: float) -> float:
        """Returns the weighted mean of the workers' losses, at the cost of a whole exchange."""
        self.complete_backward()
        exchange, index = self.exchange.own, len(self._model.names)
        if not exchange or self.is_failed:
            return loss
        exchange.vector.zero_()[index] = loss
        exchange.ready(0, float(self._sent_weight))
        self.is_failed = exchange.await_mean() is None
        return loss if self.is_failed else float(exchange.vector[index])

    def _times_factor(self, gradient: torch.Tensor) -> torch.Tensor:
        if self.factor == 0:  # A dummy may give NaN.
            return torch.zeros_like(gradient)
        return gradient if self.factor == 1 else gradient * self.factor

    def _fingerprints(self) -> dict[int, tuple[int, int]]:
        """Returns the identity of each gradient and its number of writes, by the index of its parameter."""
        gradients = enumerate(self._model.gradients())
        return {index: (id(one), _compat.count_writes([one])) for index, one in gradients if one is not None}

    def _hook(
        self,
        parameter: torch.Tensor,
        register: Callable[[Hook], contextlib.AbstractContextManager[object]],
        hook: Hook,
    ) -> None:
        is_trained = parameter.requires_grad  # A GAN may have frozen one of its networks just now.
        parameter.requires_grad_()
        self.hooks.enter_context(register(hook))
        parameter.requires_grad_(is_trained)

    def loss_scale(self) -> float:
        return float(self._fetch_scale())

    def _fetch_scale(self) -> SupportsFloat:
        return transfers.number(_compat.only_loss_scale(self._scalers)) if self._scalers else 1.0
