"""Sends the gradients of a backward pass in buckets, and writes their mean into `.grad`."""

from __future__ import annotations

import array
import bisect
import functools
import math
import time
from collections.abc import Callable
from typing import SupportsFloat

import torch

from paceline._base.backend import Assignment, Exchange, ReducedFlags, Rerouted, RunExchange, StepFlags, TensorViews
from paceline._state import sparse_rows
from paceline._state.flat_view import Tensors
from paceline._state.kernel_pass import reusing_lists
from paceline._state.tensors import FlatModel
from paceline._step.step_loss import StepLoss
from paceline._worker import CompleteGradients


class GradientExchange:
    """A gradient takes a collective while the run offers one, or else the run's own exchange.

    The run's exchange returns the mean of each bucket while the others are still in flight.

    Invariants: (1) all buckets of a gradient take one route; (2) unless the run commits a mean, `.grad` ends with this
    worker's own gradient. Buffers change only after the commit.

    Attributes
    ----------
    own, route
        The run's exchange, and that of the last gradient. They are None unless the step exchanges gradients.
    overlaps
        Whether buckets may leave during a backward pass.
    waited
        Total seconds in which this worker has waited for means, and stored them.
    lacking_rows
        Parameters whose sparse mean has lacked a row that this worker has touched, in any step.
    """

    def __init__(self, model: FlatModel, fetch_scale: Callable[[], SupportsFloat]) -> None:
        self._model, self._fetch_scale = model, fetch_scale
        self._header = len(model.names) + 1
        self._starts = [self._header + model.offsets[bucket.start] for bucket in model.buckets]
        self._sparse = model.sparse_weights()
        self._scale: SupportsFloat = 1.0  # Loss scale of the open exchange.
        self.overlaps, self.waited = len(model.buckets) > 1, 0.0
        self.lacking_rows: set[torch.Tensor] = set()
        self.begin(None, None)

    def begin(self, own: RunExchange | None, assignment: Assignment | None) -> None:
        self._model.copier.wait()
        self.own, self._collective = own, assignment.collective if assignment else None
        self.route: Exchange | None = own
        self._unsent = len(self._model.buckets)
        self._needs_resend = False

    def send_complete(self, index: int, complete: CompleteGradients, weight: SupportsFloat) -> tuple[int, int]:
        """Sends the buckets that the gradient at `index` completes.

        Returns the begin and the end of the tensors that cannot complete the next one.
        """
        buckets = self._model.buckets
        # Under reentrant checkpointing, a shared weight gets a second gradient after its first one has left.
        self._needs_resend |= index >= buckets[self._unsent - 1].stop
        while True:
            bucket = buckets[self._unsent - 1]
            missing = complete.first_missing(bucket.start, bucket.stop)
            if missing < bucket.stop or self._unsent == 1:
                # The next bucket waits at least for its first missing gradient, which usually comes last.
                return missing + 1, bucket.stop
            self._load([parameter.grad for parameter in self._model.parameters[self._places(bucket)]], weight, True)

    def outdate_sent(self) -> None:
        """The gradients or their weight change. If buckets have left, all workers make the exchange again."""
        self._needs_resend |= self._unsent < len(self._model.buckets)

    @torch.no_grad()
    @reusing_lists()
    def average(
        self, weight: SupportsFloat, loss: StepLoss, flags: StepFlags, may_resend: bool = True
    ) -> tuple[float | None, ReducedFlags]:
        """Sends the rest, and stores the mean in the gradients, the buffers and `loss`.

        Returns the sum of the weights, which is None if the step has failed, and the flags of all workers.
        """
        buffers, gradients = self._model.buffers(), self._model.gradients()
        is_current, self._needs_resend = not self._needs_resend, False
        route, own_buffers = self._send(buffers, gradients, weight, loss, flags._replace(needs_resend=not is_current))
        began, buckets = time.perf_counter(), self._model.buckets
        targets = [None if gradient is None or gradient.is_sparse else gradient for gradient in gradients]
        # The way back to this worker's gradient needs the run's copy of it.
        missing, intact = self._store_arrivals(targets, is_possible=is_current and float(weight) != 0)
        try:
            total = route.await_mean()
        except Rerouted:
            self.waited += time.perf_counter() - began
            return self.average(weight, loss, flags, may_resend)
        reduced = route.reduced_flags() if total else ReducedFlags()
        is_resent = reduced.result.needs_resend and may_resend  # A healthy worker asks for one resend at most.
        if total and not is_resent:
            *has_means, mean_loss = route.vector[: self._header].tolist()
            loss.replace(mean_loss)
            missing = max(missing, self._replace_targets(route.flat, targets, has_means[len(buffers) :], weight))
            buffer_targets = () if own_buffers is None else self._buffer_targets(route.flat, buffers, own_buffers)
            route.count_overhead(self._store(route.flat, buckets[:missing], targets, buffer_targets))
        elif total == 0:  # No worker has had a sample or a token.
            for gradient in (gradient for gradient in gradients if gradient is not None):
                gradient.zero_()
        elif self.own and buckets[intact:]:
            self.own.withdraw_mean()
            self._store(route.flat, buckets[intact:], targets)
        self.waited += time.perf_counter() - began
        self.overlaps &= not is_resent
        return self.average(weight, loss, flags, may_resend=False) if is_resent else (total, reduced)

    def _send(
        self, buffers: list[torch.Tensor], gradients: Tensors, weight: SupportsFloat, loss: StepLoss, flags: StepFlags
    ) -> tuple[Exchange, torch.Tensor | None]:
        """Completes this worker's vector. Returns its route, and a copy of its buffers if it has some."""
        model = self._model
        while self._unsent:
            route = self._load(gradients[self._places(model.buckets[self._unsent - 1])], weight, False)
        self._unsent = len(model.buckets)
        if buffers:
            job = functools.partial(route.flat.load, range(len(buffers)), buffers)
            model.copier.start(job, [*buffers, *model.one_per_device])
        route.count_overhead(model.copier.wait())  # It also waits until the devices have computed the gradients.
        own_buffers = route.flat.vector[: model.offsets[len(buffers)]].clone() if buffers else None
        header = [1.0] * len(buffers) + [0.0 if gradient is None else 1.0 for gradient in gradients] + [float(loss)]
        values = torch.frombuffer(array.array("f", header), dtype=torch.float32)
        route.vector[: self._header].copy_(values, non_blocking=True)
        route.set_flags(flags)
        route.ready(0, float(weight))
        return route, own_buffers

    def _load(self, gradients: Tensors, weight: SupportsFloat, sends: bool) -> Exchange:
        """Takes the gradients of the last unsent bucket, and returns their route."""
        if self._unsent == len(self._model.buckets):
            self._scale = self._fetch_scale()  # A worker that has just joined may have another scale.
            self.route = (self._collective() if self._collective else None) or self.own
        self._unsent -= 1
        route, scale, number = self.route, self._scale, self._unsent
        assert route
        is_collective = route is not self.own

        def job() -> None:
            if float(weight) != 0:
                route.flat.load(self._model.buckets[number], gradients, float(scale))
            if sends or is_collective:
                route.ready(self._starts[number], float(weight))

        # A bucket without gradients writes zeros to the vector, so it needs that device's side stream too. After the
        # last bucket, all devices are idle.
        used = [*gradients, route.vector, *(() if number else self._model.one_per_device)]
        self._model.copier.start(job, used, in_thread=is_collective and sends)
        return route

    def _store_arrivals(self, targets: Tensors, is_possible: bool) -> tuple[int, int]:
        """Stores each bucket's mean when it arrives, until the exchange has an outcome.

        Returns how many buckets still lack their mean, and how many have never had one.
        """
        missing = intact = len(self._starts)
        if is_possible and missing > 1 and self.own and self.own is self.route:
            for offset in self.own.arrivals():
                arrived = bisect.bisect_left(self._starts, offset)
                if arrived < missing:
                    buckets = self._model.buckets[arrived:missing]
                    job = functools.partial(self._copy_means, self.own.flat, buckets, targets)
                    self._model.copier.follow_up(job, targets)
                missing, intact = arrived, min(intact, arrived)
        return missing, intact

    def _store(self, flat: TensorViews, buckets: list[range], targets: Tensors, buffers: Tensors = ()) -> float:
        """Returns the seconds that the copies have cost."""
        job = functools.partial(self._copy_means, flat, buckets, targets, buffers)
        # A vector on the device needs no side stream.
        return self._model.copier.run(job, [*buffers, *targets] if flat.vector.is_cpu else ())

    def _copy_means(self, flat: TensorViews, buckets: list[range], targets: Tensors, buffers: Tensors = ()) -> None:
        if buffers:
            flat.store(range(len(buffers)), buffers)
        for bucket in buckets:
            flat.store(bucket, targets[self._places(bucket)], float(self._scale))

    def _replace_targets(
        self, flat: TensorViews, targets: list[torch.Tensor | None], has_means: list[float], weight: SupportsFloat
    ) -> int:
        """Replaces the gradients that cannot take the mean. Returns how many buckets reach up to the last new one."""
        model, end = self._model, 0
        for place in [place for place, target in enumerate(targets) if target is None or not has_means[place] > 0]:
            parameter, index = model.parameters[place], model.buffer_count + place
            gradient = parameter.grad
            if not has_means[place] > 0:
                parameter.grad = targets[place] = None
            elif parameter in self._sparse if gradient is None else gradient.is_sparse:
                mean = sparse_rows.from_marked_dense(flat.views[index]) * float(self._scale)
                if gradient is not None and float(weight) and sparse_rows.lacks_rows(mean, gradient):
                    self.lacking_rows.add(parameter)
                parameter.grad = mean.to(parameter.device, parameter.dtype)
            else:
                parameter.grad = targets[place] = torch.empty_like(parameter)
                end = self._header + model.offsets[index + 1]
        return bisect.bisect_left(self._starts, end)

    def _buffer_targets(self, flat: TensorViews, buffers: list[torch.Tensor], own: torch.Tensor) -> Tensors:
        """Returns the buffers that get the mean. Where it differs only by rounding, a buffer keeps its own value.

        Even a mean of equal values has a rounding error, which must not change a constant such as a mask. The
        mean of the lowest float32 may even be infinite.
        """
        mean, offsets = flat.vector[: len(own)], self._model.offsets
        is_same = torch.isclose(mean.nan_to_num(math.nan), own.nan_to_num(math.nan), rtol=1e-6, atol=0)
        torch.where(is_same, own, mean, out=mean)
        return [
            None if tensor.dtype is torch.float64 and is_same[begin:end].all() else tensor
            for tensor, begin, end in zip(buffers, offsets, offsets[1:])
        ]

    def _places(self, bucket: range) -> slice:
        """Returns the bucket's part of the parameters."""
        return slice(bucket.start - self._model.buffer_count, bucket.stop - self._model.buffer_count)
