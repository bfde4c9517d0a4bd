"""Writes a script's gradient into its push, while the backward pass goes on."""

from __future__ import annotations

import bisect
import itertools
import math
import operator
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import SupportsFloat, cast

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._engines.clipping import Clipping, values_of
from paceline._engines.tables import Table
from paceline._state.chunks import chunks_of, reciprocal, transfer_dtype
from paceline._state.kernel_pass import KernelPass
from paceline._state.replica import Replica
from paceline._worker import TensorList, PolicyWorker

_Tensors = dict[int, torch.Tensor | None]  # By their ascending indices. None stands for zeros.

_NO_TABLE = (
    "has a sparse gradient, but each step sends it whole. "
    "To send only rows, use nn.Embedding(sparse=True) with SGD, Adagrad or SparseAdam"
)


class Push:
    """The gradient of one window, on its way to the servers.

    A bucket is sent as soon as the backward pass has completed it. But the script may change its gradients until its
    step, and no hook shows that. So the push compares each tensor's checksum at the step. After a change it calls
    `on_edit`, writes all again, and no longer overlaps. Kernels read the tensors of the host and of the worker's GPU,
    and PyTorch stages the others.

    Under a GradScaler, the early buckets leave unscaled, with the checksums that they will have after `unscale_`.

    Each optimizer's step takes the gradients of its own parameters, because the script may clear them before the next
    optimizer steps. `present` has the indices of the buffers and the gradients that the push has taken.
    """

    def __init__(
        self,
        worker: PolicyWorker,
        replica: Replica,
        tables: Sequence[Table],
        report: Callable[[str, str], None],
        warn: Callable[[str], None],
        on_edit: Callable[[], None],
        overlaps: bool,
    ) -> None:
        self._worker, self._replica, self._model = worker, replica, replica.model
        self._tables, self._report, self._warn, self._on_edit = tables, report, warn, on_edit
        self._overlaps = overlaps and not tables and len(replica.optimizers) == 1
        self._parameters = dict(enumerate(self._model.parameters, self._model.buffer_count))
        self.present: set[int] = set()
        self._complete: set[int] = set()  # Tensors that the window's last backward pass has reached.
        self._unnoted: set[int] = set()  # Those of them that have no checksum yet.
        self._sums: dict[int, int] = {}  # Checksums after the backward pass.
        self._other_sums: dict[int, torch.Tensor] = {}  # Sums of the gradients that C++ cannot read.
        self._unsent = len(self._model.buckets)
        self._scale: SupportsFloat = 1.0  # Loss scale of the running backward pass.
        self._is_sending = False  # Whether the copier may have yet to take the checksums of a bucket.
        self.clipping = Clipping(self._model, lambda: bool(self._complete) and not self.present)

    def begin(self) -> None:
        self._withdraw()
        self._sums, self._other_sums, self.clipping.max_norm, self.clipping.max_value = {}, {}, 0.0, 0.0
        self.present, self._complete, self._unnoted = set(), set(), set()

    def add(self, index: int) -> None:
        """A backward pass that seems to be the window's last has completed the gradient of this tensor."""
        if index in self._complete:
            self._overlaps = False
            self._withdraw()
        parameter = self._parameters[index]
        if parameter.grad is not None and parameter.grad.is_sparse:  # All later readers then share this work.
            parameter.grad = parameter.grad.coalesce()
        if not self._unnoted:
            _compat.after_backward(self._end_backward)
        if not self._complete:
            self._scale = transfers.number(_compat.only_loss_scale(self._replica.scalers))
        self._complete.add(index)
        self._unnoted.add(index)
        buckets = self._model.buckets
        while self._overlaps and self._unsent > 1 and self._complete.issuperset(buckets[self._unsent - 1]):
            self._unsent -= 1
            self._send(buckets[self._unsent])

    def check_between_passes(self) -> None:
        """The script may clear a gradient before its next backward pass, because that is right on a part too."""
        if self.present or not self._sums:  # No pass of an open push has come before.
            return
        sums, others = self._read(self._gradients(sorted(self._sums)), None, reciprocal(float(self._scale)))
        kept = {index: own for index, own in sums.items() if own or (index in others and others[index] != 0)}
        if self._has_changed(kept, others):
            self._on_edit()

    def _end_backward(self) -> None:
        if self.clipping.max_norm or self.clipping.max_value:
            self._on_edit()
            self._report(
                "changed_gradients",
                "the script clips its gradients before its last backward pass, and the servers clip after it",
            )
        self._note(sorted(self._unnoted))
        if self._is_sending:  # The script may change its gradients next.
            self._is_sending = False
            self._model.copier.wait()

    def _note(self, indices: Collection[int]) -> None:
        self._unnoted.difference_update(indices)
        if not indices:
            return
        unscaling = reciprocal(float(self._scale))
        sums, others = self._read(self._gradients(indices), None, unscaling)
        self._sums |= sums
        self._other_sums |= others if math.frexp(unscaling)[0] == 0.5 else {}  # Other factors change the rounding.

    def _send(self, bucket: range) -> None:
        """The copier waits until a GPU has computed the bucket, so the backward pass goes on meanwhile."""
        gradients, model, scale = self._gradients(bucket), self._model, self._scale
        kernel = KernelPass([*gradients.values()], model.offsets, bucket)
        others = _others_in(kernel, gradients)
        if others and self._replica.scales_loss:  # Their sums would not tell unscaling from an edit.
            self._overlaps, self._unsent = False, self._unsent + 1
            return
        self._unnoted.difference_update(bucket)
        self._other_sums |= {index: _sum(tensor) for index, tensor in others.items()}
        self._is_sending |= len(others) < len(gradients)

        def send() -> None:
            unscaling = reciprocal(float(scale))
            self._sums.update(zip(bucket, self._worker.write(kernel.ready(), unscaling, unscaling)))
            self._stage(others, 1.0)
            self._worker.announce(model.offsets[bucket.start])

        model.copier.start(send, gradients.values())

    @torch.no_grad()
    def take(self, indices: Sequence[int], unscaling: float, weight: float, buffers: Sequence[torch.Tensor]) -> None:
        """Writes what is missing of these ascending tensors, times `weight`. `buffers` has all buffers, or none."""
        if not indices:  # The optimizer has only frozen parameters.
            return
        model, factor = self._model, unscaling * weight
        # The script may have set gradients by hand.
        if not self.present and len(self._replica.optimizers) > 1 and not self._replica.scales_loss:
            self._note(sorted(self._parameters.keys() - indices - self._sums.keys()))
        if weight != 1:  # The early buckets lack the factor.
            self._withdraw()
        gradients = self._gradients(indices)
        first_sent = min(model.buckets[self._unsent - 1].stop, model.dense_count)
        unsent = dict(itertools.islice(gradients.items(), bisect.bisect_left(indices, first_sent)))
        rest = dict(itertools.islice(gradients.items(), len(unsent), None))
        written, checked = self._read(unsent, factor, unscaling), self._read(rest, None, unscaling)
        if self._has_changed(*written) or self._has_changed(*checked):
            self._overlaps = False
            if sum(map(_compat.has_scaled, self._replica.scalers)) <= 1:  # Several scalers may explain the change.
                self._on_edit()
            if self._withdraw():
                self._read(rest, factor)
        self._read(dict(enumerate(buffers or [None] * model.buffer_count)), 1.0)
        for index, table in enumerate(self._tables, model.dense_count):
            if (gradient := gradients.get(index)) is not None:
                table.push(gradient, factor, self._warn)
        model.copier.wait()
        self._unsent = len(model.buckets)
        has_gradient = map(operator.is_not, gradients.values(), itertools.repeat(None))
        self.present.update(itertools.compress(gradients, has_gradient), range(len(buffers)))

    def leave_out(self, indices: Iterable[int]) -> None:
        """Writes zeros for these tensors, because their optimizer has not stepped."""
        self._read(dict.fromkeys(index for index in indices if index < self._model.dense_count), 1.0)

    def skip(self) -> None:
        """Writes a gradient of zeros, for a step that the script has skipped. It must have taken nothing."""
        self.begin()
        self.leave_out(range(self._model.dense_count))

    def _gradients(self, indices: Collection[int]) -> _Tensors:
        return dict(zip(indices, map(operator.attrgetter("grad"), map(self._parameters.__getitem__, indices))))

    def _has_changed(self, sums: dict[int, int], others: dict[int, torch.Tensor]) -> bool:
        """Compares with the end of the backward pass."""
        if [*map(self._sums.get, sums, sums.values())] != [*sums.values()]:
            return True
        noted = list(sums.keys() & self._other_sums)
        now = [others[index] if index in others else torch.zeros((), dtype=torch.float32) for index in noted]
        fetched = transfers.numbers([*map(self._other_sums.__getitem__, noted), *now]) if noted else []
        return any(map(_differ, fetched, fetched[len(noted) :]))

    def _withdraw(self) -> bool:
        """Returns whether buckets have left."""
        has_sent = self._unsent < len(self._model.buckets)
        if has_sent:
            self._model.copier.wait()
            self._worker.announce(self._model.size)
            self._unsent = len(self._model.buckets)
        return has_sent

    def _read(
        self, tensors: _Tensors, factor: float | None = None, unscaling: float = 1.0
    ) -> tuple[dict[int, int], dict[int, torch.Tensor]]:
        """Returns the checksums, and the sums that C++ cannot take. With a factor, the same pass writes the push."""
        kernel = KernelPass([*tensors.values()], self._model.offsets, [*tensors])
        listed, others = kernel.ready(), _others_in(kernel, tensors)
        sums = listed.checksums(unscaling) if factor is None else self._worker.write(listed, factor, unscaling)
        if factor is not None and others:
            self._model.copier.start(lambda: self._stage(others, factor), others.values())
        return dict(zip(tensors, sums)), {index: _sum(tensor) * unscaling for index, tensor in others.items()}

    def _stage(self, tensors: dict[int, torch.Tensor], factor: float) -> None:
        for index in (index for index, tensor in tensors.items() if tensor.is_sparse):
            self._warn(f"{self._model.names[index]} {_NO_TABLE}")
        chunks = chunks_of(
            [tensor.to_dense() for tensor in tensors.values()], [self._model.offsets[at] for at in tensors]
        )
        packed = (chunk.pack().to(transfer_dtype(chunk.dtype, 1)) for chunk in chunks)
        for chunk, values in zip(chunks, transfers.download(packed)):
            host = TensorList([values], [chunk.start])
            assert not host.others, f"cannot read a gradient of the type {type(values)}"
            self._worker.write(host, factor)


def _others_in(kernel: KernelPass, tensors: _Tensors) -> dict[int, torch.Tensor]:
    indices = [*tensors]
    return {indices[position]: cast(torch.Tensor, tensors[indices[position]]) for position in kernel.others}


def _differ(before: float, now: float) -> bool:
    return before != now and not (math.isnan(before) and math.isnan(now))


def _sum(gradient: torch.Tensor) -> torch.Tensor:
    return values_of(gradient.detach()).sum(dtype=torch.float32)
