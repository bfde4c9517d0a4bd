"""Averages the gradients of all workers at the end of a backward pass, before the script looks at them.

PyTorch calls `_on_gradient` for each parameter, which sends the buckets that are complete. At the end of the pass,
`average` sends the rest, waits for the mean and writes it into `.grad`. Read on in `update_guard.py`, where the script
calls its optimizer.
"""

from __future__ import annotations

import array
import contextlib
import functools
import itertools
import math
import threading
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple, SupportsFloat, TypeVar

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._base.backend import Assignment, Exchange, Rerouted, StepFlags, TensorViews
from paceline._state.norms import GradientSampler, Norm, sample_rows
from paceline._state.tensors import FlatModel, parameters_of
from paceline._step import sparse_rows
from paceline._step.memory import Accumulator
from paceline._step.skips import SkipTracker
from paceline._step.step_loss import StepLoss, Term

Hook = TypeVar("Hook")

_HUGE_SCALE = 2.0**32  # Without float16 a GradScaler grows beyond this, until the squares of valid gradients overflow.


def _norm(tensors: Sequence[torch.Tensor]) -> float:
    """Returns the Euclidean norm of all values. It waits once for each device other than the CPU."""
    return float(Norm(tensors))


class ScheduleFlags(NamedTuple):
    """The part of `StepFlags` that compares learning-rate schedules. The highest priority wins. 0 means no value."""

    priority: float = 0.0
    value: float = 0.0


class _Sent(NamedTuple):
    """The script's tensors in an open exchange."""

    gradients: list[torch.Tensor | None]
    buffers: list[torch.Tensor]
    buffer_values: torch.Tensor | None  # Copy of the buffers' part of the vector, if the model has buffers.


class _Route:
    """Chooses the way of each gradient of one window: a collective while the run offers one, or else the run's own
    exchange.

    Invariant: all buckets of a gradient take one route. `exchange` and `flat` are those of the last gradient.
    """

    def __init__(self, model: FlatModel, own: Exchange, assignment: Assignment) -> None:
        self._model, self._collective = model, assignment.collective
        self._own_flat = assignment.flat or model.cached_view(own.vector)
        self.own = self.exchange = own
        self.flat: TensorViews | None = None

    def load(self, bucket: range, weight: SupportsFloat, scale: SupportsFloat, sends: bool) -> None:
        if not self.flat or bucket == self._model.buckets[-1]:  # A gradient begins with its last bucket.
            self.exchange, self.flat = self._choose()
        model, flat, exchange = self._model, self.flat, self.exchange
        parameters = model.parameters[bucket.start - model.buffer_count : bucket.stop - model.buffer_count]
        gradients = [parameter.grad for parameter in parameters]
        is_collective = exchange is not self.own

        def job() -> None:
            if float(weight) != 0:
                dense = [sparse_rows.to_marked_dense(gradient, float(scale)) for gradient in gradients]
                flat.load(bucket, dense, float(scale))
            if sends or is_collective:
                exchange.ready(len(model.names) + 1 + flat.offsets[bucket.start], float(weight))

        # A bucket without gradients writes zeros to the vector, so it needs that device's side stream too.
        model.copier.start(job, [*gradients, flat.vector], in_thread=is_collective and sends)

    def _choose(self) -> tuple[Exchange, TensorViews]:
        offer = self._collective() if self._collective else None
        return offer or (self.own, self._own_flat)


class GradientAverager:
    """Hooks into the backward passes of a model.

    It exchanges the whole accumulated `.grad`. The part that all workers have in common stays the same under a
    weighted mean, so a step may have any number of backward passes. The header says for each tensor whether it has a
    gradient.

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
    on_backward
        Gets each gradient before it leaves, and learns whether an exchange follows.
    on_gradient
        As in `Assignment`.
    backward_passes
        Number of backward passes since `begin`.
    is_pending
        Whether some gradients are not exchanged yet.
    is_failed
        Whether an exchange of this step has failed, so no optimizer may update.
    lacking_rows
        Parameters whose sparse mean has lacked a row that this worker has touched, in any step.
    """

    def __init__(self, model: FlatModel, scalers: Sequence[torch.amp.GradScaler], scales: bool) -> None:
        self._model = model
        self._scalers = scalers
        self._route: _Route | None = None  # None unless the step exchanges gradients.
        self._check_norm: Callable[[float], object] | None = None
        self._checked_writes: int | None = None  # Count of writes when the gradients passed the norm check.
        self._assignment: Assignment | None = None
        self._compared: list[Norm] = []  # Norms that the run gets at the end of the window.
        self._lock = threading.Lock()  # Each device has its own thread for the backward pass.
        self._waited = 0.0  # Total seconds in which this worker has waited for means, and stored them.
        self._complete: set[int] = set()  # Tensors that have their gradients from the running backward pass.
        self._quiet = range(0)  # Tensors whose gradients cannot start any work now. Their hooks return at once.
        self._unsent = len(model.buckets)
        self._overlaps = len(model.buckets) > 1
        self._needs_resend = False
        self._sampler = GradientSampler(model.parameters)
        self._sparse = model.sparse_weights()
        self.lacking_rows: set[torch.Tensor] = set()
        self.accumulator: Accumulator | None = None
        self._weight: SupportsFloat = 1.0
        self._scale: SupportsFloat = 1.0  # Loss scale of the open exchange.
        self.factor = self._pending_weight = 1.0
        self.skip_tracker: SkipTracker | None = None
        self.is_audit_only = False
        self.on_backward: Callable[[bool], None] | None = None
        self.on_gradient: Callable[[int], None] | None = None
        self.loss = StepLoss()
        self.schedule_flags = self.reduced_schedule_flags = ScheduleFlags()
        self.deferred = self.backward_passes = 0
        self.is_pending = self.is_failed = self._has_had_backward = False
        # `_fingerprints` at the end of a backward pass without an exchange.
        self._pending: dict[int, tuple[int, int]] = {}
        self.hooks = contextlib.ExitStack()
        for index, parameter in enumerate(model.parameters, model.buffer_count):
            self._hook(
                parameter, parameter.register_post_accumulate_grad_hook, functools.partial(self._on_gradient, index)
            )
        self._scales = False
        if scales:
            self.apply_factors()
        # Norms of the gradients before each backward pass.
        self._was_kept: dict[torch.Tensor, list[SupportsFloat]] = {}
        for parameter in {*model.optimized[:1], *model.optimized[-1:]}:
            self._hook(parameter, parameter.register_hook, functools.partial(self._before_gradient, parameter))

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
        return self.backward_passes > 0 and any(
            all(float(norm) > 0 for norm in norms) for norms in self._was_kept.values()
        )

    @property
    def has_changed_pending(self) -> bool:
        """Whether the script has changed or replaced gradients before their exchange."""
        if not self.is_pending or self.accumulator:
            return False
        return any(self._pending.get(index, now) != now for index, now in self._fingerprints().items())

    # ---- one backward pass, in the order of the calls ----

    def begin(
        self,
        exchange: Exchange | None,
        is_failed: bool = False,
        check_norm: Callable[[float], object] | None = None,
        assignment: Assignment | None = None,
    ) -> None:
        """Begins a step. With None, backward passes are only counted."""
        self._model.copier.wait()
        self._route = _Route(self._model, exchange, assignment) if exchange and assignment else None
        self._check_norm, self._checked_writes = check_norm, None
        self._assignment, self._compared = assignment, []
        self._complete.clear()  # An exception may have ended the last backward pass.
        self._quiet = range(0)
        self._was_kept.clear()
        self._unsent = len(self._model.buckets)
        self.factor, self.accumulator, self.skip_tracker, self.loss = 1.0, None, None, StepLoss()
        self.schedule_flags = self.reduced_schedule_flags = ScheduleFlags()
        self.is_audit_only, self.on_backward, self.on_gradient = False, None, None
        self.deferred = self.backward_passes = 0
        self.is_pending, self.is_failed, self._pending = False, is_failed, {}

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
        if not self._route:
            return
        norms = self._was_kept.setdefault(parameter, [])
        if 0 in norms:  # The script has cleared the gradient in this step already.
            return
        if parameter.grad is None:
            norms.append(0)
            return
        gradient = parameter.grad.detach()
        if gradient.is_cpu or gradient.is_sparse:
            norms.append(_norm([gradient]))
        else:  # Reading the norm now would wait for the device.
            norms.append(transfers.number(_compat.total_norm([gradient])))

    def _on_gradient(self, index: int, _: torch.Tensor) -> None:
        if index in self._quiet:
            self._complete.add(index)
            return
        with self._lock:
            if not self._complete:
                _compat.after_backward(self._on_backward_end)
            self._complete.add(index)
            if self.on_gradient and not (self.deferred or self.accumulator):
                self.on_gradient(index)
            elif self._overlaps and self._route and not (self.deferred or self.is_failed or self.accumulator):
                self._send_complete_buckets(index)
            else:
                self._quiet = range(len(self._model.names))

    def _send_complete_buckets(self, index: int) -> None:
        buckets = self._model.buckets
        # Under reentrant checkpointing, a shared weight gets a second gradient after its first one has left.
        if index >= buckets[self._unsent - 1].stop:
            self._needs_resend = True
        while self._unsent > 1 and self._complete.issuperset(buckets[self._unsent - 1]):
            self._load_bucket(sends=True)
        # The next bucket waits at least for its first missing gradient, which usually comes last.
        bucket = buckets[self._unsent - 1]
        first_missing = next(itertools.filterfalse(self._complete.__contains__, bucket), bucket.stop)
        self._quiet = range(first_missing + 1, bucket.stop)

    def _on_backward_end(self) -> None:
        self._complete.clear()
        self._quiet = range(0)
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
            self.is_pending = self._route is not None
            self._pending = self._fingerprints() if self.is_pending else {}
        else:
            self.average()
            if not self._route:  # Clipping would hide how large the gradient was.
                self.check_norm(is_scaled=True)

    def work_time(self) -> float:
        """Reads a clock that stops while this worker waits for a mean, in seconds.

        It first waits for the devices, so the time between two calls includes their asynchronous work.
        """
        self._model.await_devices()
        return time.perf_counter() - self._waited

    def average(self) -> None:
        """Exchanges the gradients now. All workers of the step must do so equally often."""
        self.is_pending = False
        if self._model.has_grown() and self._route:  # The next phase repeats the step.
            self.is_failed = True
        if self._route and not self.is_failed:
            with torch.set_grad_enabled(False):
                sent = self._send()  # It also waits until the devices have computed the gradients.
                began = time.perf_counter()
                self._receive(sent)
                self._waited += time.perf_counter() - began

    def _send(self) -> _Sent:
        """Completes this worker's vector."""
        model, buffers, gradients = self._model, self._model.buffers(), self._model.gradients()
        while self._unsent:
            self._load_bucket(sends=False)
        assert self._route and self._route.flat
        exchange, flat = self._route.exchange, self._route.flat
        self._unsent = len(model.buckets)
        if buffers:
            model.copier.start(
                functools.partial(flat.load, range(model.buffer_count), buffers), [*buffers, *model.one_per_device]
            )
        exchange.count_overhead(model.copier.wait())
        own_buffers = flat.span(range(model.buffer_count)).clone() if buffers else None
        flags = [1.0] * model.buffer_count + [0.0 if gradient is None else 1.0 for gradient in gradients]
        header = torch.frombuffer(array.array("f", [*flags, float(self.loss)]), dtype=torch.float32)
        exchange.vector[: len(header)].copy_(header, non_blocking=True)
        step_flags = self.skip_tracker.flags(self.backward_passes) if self.skip_tracker else StepFlags()
        priority, value = self.schedule_flags
        step_flags = step_flags._replace(schedule_priority=priority, schedule_value=value)
        exchange.set_flags(step_flags._replace(needs_resend=self._needs_resend))
        exchange.ready(0, float(self._sent_weight))
        return _Sent(gradients, buffers, own_buffers)

    def _load_bucket(self, sends: bool) -> None:
        assert self._route
        if self._unsent == len(self._model.buckets):
            self._scale = self._fetch_scale()  # A worker that has just joined may have another scale.
        self._quiet = range(0)
        self._unsent -= 1
        self._route.load(self._model.buckets[self._unsent], self._sent_weight, self._scale, sends)

    def _receive(self, sent: _Sent, is_resent: bool = False) -> None:
        """Waits for the mean, and puts it into the gradients and buffers."""
        assert self._route and self._route.flat
        model, exchange, flat = self._model, self._route.exchange, self._route.flat
        self._needs_resend = False
        try:
            total = exchange.await_mean()
        except Rerouted:
            self._receive(self._send(), is_resent)
            return
        if total is None:
            self.is_failed = True
            return
        if not total > 0:  # No worker has had a sample or a token.
            for gradient in self._gradients():
                gradient.zero_()
            return
        reduced = exchange.reduced_flags()
        if reduced.result.needs_resend and not is_resent:  # A healthy worker asks for one resend at most.
            self._overlaps = False
            self._receive(self._send(), is_resent=True)
            return
        *flags, loss = exchange.vector[: len(model.names) + 1].tolist()
        self.loss.replace(loss)
        self.reduced_schedule_flags = ScheduleFlags(reduced.result.schedule_priority, reduced.result.schedule_value)
        if self.skip_tracker:
            self.skip_tracker.follow(reduced, self.backward_passes)
            self.is_failed = self.skip_tracker.must_repeat
        trained = range(model.buffer_count, len(model.names))
        targets = [
            gradient
            if flag > 0 and gradient is not None and not gradient.is_sparse
            else self._new_target(flat, index, flag > 0)
            for index, flag, gradient in zip(trained, flags[model.buffer_count :], sent.gradients)
        ]
        buffers = [] if sent.buffer_values is None else self._buffer_targets(flat, sent.buffers, sent.buffer_values)

        def store() -> None:
            flat.store(range(len(buffers)), buffers)
            flat.store(trained, targets, float(self._scale))

        if flat.vector.is_cpu:
            exchange.count_overhead(model.copier.run(store, [*buffers, *targets]))
        else:  # The vector is already on the device, so the copy needs no side stream.
            store()

    def _new_target(self, flat: TensorViews, index: int, has_mean: bool) -> torch.Tensor | None:
        """Replaces a gradient that cannot take the mean.

        Returns the new one if it is dense, and still needs the mean.
        """
        parameter = self._model.parameters[index - self._model.buffer_count]
        if not has_mean:
            parameter.grad = None
            return None
        gradient = parameter.grad
        is_sparse = parameter in self._sparse if gradient is None else gradient.is_sparse
        if is_sparse:
            mean = sparse_rows.from_marked_dense(flat.values(index)) * float(self._scale)
            if gradient is not None and float(self._sent_weight) and sparse_rows.lacks_rows(mean, gradient):
                self.lacking_rows.add(parameter)
            parameter.grad = mean.to(parameter.device, parameter.dtype)
            return None
        parameter.grad = torch.empty_like(parameter)
        return parameter.grad

    def _buffer_targets(
        self, flat: TensorViews, buffers: list[torch.Tensor], own: torch.Tensor
    ) -> list[torch.Tensor | None]:
        """Returns the buffers that get the mean.

        Where the mean differs only by rounding, a buffer keeps its own value.

        Even a mean of equal values has a rounding error, which must not change a constant such as a mask.
        """
        mean, offsets = flat.span(range(len(buffers))), self._model.offsets
        is_same = torch.isclose(mean, own, rtol=1e-6, atol=0)
        torch.where(is_same, own, mean, out=mean)
        spans = zip(buffers, offsets, offsets[1:])
        return [
            None if tensor.dtype == torch.float64 and is_same[begin:end].all() else tensor
            for tensor, begin, end in spans
        ]

    # ---- checks before the update ----

    def check_norm(self, is_scaled: bool) -> None:
        """Sends the norm of the gradients to the run. The step fails if they look corrupt."""
        if self._check_norm is None or self.is_failed:
            return
        by_parameter = self._model.gradients()
        gradients = [gradient for gradient in by_parameter if gradient is not None]
        writes = _compat.count_writes(gradients) + sum(map(id, gradients))
        if not gradients or (writes == self._checked_writes and not is_scaled):
            return
        self._checked_writes = writes
        # The gradient guard already checks all that a worker sends. So a sample of rows is enough to notice local
        # damage.
        assignment = self._assignment
        step = None
        if assignment and (assignment.is_compared or assignment.mode in ("local", "pushed")):
            step = assignment.step
        sample = self._sampler.sample(by_parameter, step)
        if assignment and assignment.is_compared:
            self._compared.append(Norm(sample))
            return
        fetched_scale = self._fetch_scale() if is_scaled else 1.0
        norm, scale = _norm(sample), float(fetched_scale)
        if math.isinf(norm) and scale > _HUGE_SCALE:
            norm = scale * math.hypot(*(_norm([sample_rows(gradient, step) / scale]) for gradient in gradients))
        if self._check_norm(norm / scale if scale else math.inf):
            return
        self.is_failed = True
        # The script may accumulate on top of them, and the replica may go to other workers.
        for gradient in gradients:
            gradient.detach().zero_()
        self._model.reset_broken_statistics()

    def report_norms(self) -> None:
        """Sends the norms that `check_norm` has kept.

        Reading them waits for the device, which is busy with the optimizer's step by now.
        """
        while self._check_norm and self._compared:
            self._check_norm(float(self._compared.pop()))

    def has_overflow(self, optimizer: torch.optim.Optimizer) -> bool:
        """Says whether a gradient of this optimizer is not finite.

        It reads the exchanged mean, because clipping may have changed `.grad`.
        """
        if not self._route or not self._route.flat:
            return False
        model, flat = self._model, self._route.flat
        if math.isfinite(_norm(flat.views[model.buffer_count :])):  # One norm is cheaper than a check of each tensor.
            return False
        own = set(parameters_of(optimizer))
        return any(tensor in own and not view.isfinite().all() for tensor, view in zip(model.tensors(), flat.views))

    # ---- factors, losses and hooks ----

    def scale_own(self, is_possible: bool) -> bool:
        """Applies `factor` to gradients that the script has set by hand.

        Returns False if they need it, but cannot get it.
        """
        if self.backward_passes or self.factor == 1:
            return True
        gradients = self._gradients()
        if not gradients:
            return True
        if self._has_had_backward or not is_possible:  # They may be older gradients, so only zeros are safe.
            return _norm(gradients) == 0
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
        if not self._route or self.is_failed:
            return loss
        exchange, index = self._route.own, len(self._model.names)
        exchange.vector.zero_()[index] = loss
        exchange.ready(0, float(self._sent_weight))
        self.is_failed = exchange.await_mean() is None
        return loss if self.is_failed else float(exchange.vector[index])

    def _times_factor(self, gradient: torch.Tensor) -> torch.Tensor:
        if self.factor == 0:  # A dummy may give NaN.
            return torch.zeros_like(gradient)
        return gradient if self.factor == 1 else gradient * self.factor

    def _gradients(self) -> list[torch.Tensor]:
        return [gradient for gradient in self._model.gradients() if gradient is not None]

    def _fingerprints(self) -> dict[int, tuple[int, int]]:
        """Returns the identity of each gradient and its number of writes, by the index of its parameter."""
        gradients = enumerate(self._model.gradients())
        return {
            index: (id(gradient), _compat.count_writes([gradient]))
            for index, gradient in gradients
            if gradient is not None
        }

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
        used = list(filter(_compat.has_scaled, self._scalers))
        return transfers.number(_compat.loss_scale(used[0])) if len(used) == 1 else 1.0
