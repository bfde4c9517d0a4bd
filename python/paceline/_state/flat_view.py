"""Copies a script's tensors into one vector, and back."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence

import torch
from torch.utils.dlpack import to_dlpack

from paceline import _compat
from paceline._base import transfers
from paceline._state.chunks import StagedCopy, reciprocal
from paceline._state.kernel_pass import KernelPass
from paceline._state.sparse_rows import to_marked_dense
from paceline._worker import TensorList

Tensors = Sequence[torch.Tensor | None]


class FlatView:
    """A vector on the CPU or on the model's only device, with a view for each tensor of a `FlatModel`.

    Jobs of its copier call `load` and `store`. A kernel copies between a float32 vector on the host and the tensors
    of the host or of the worker's GPU, in one pass. PyTorch copies all other tensors.
    """

    def __init__(self, shapes: Sequence[torch.Size], vector: torch.Tensor) -> None:
        self.vector, self._is_plain = vector, transfers.is_plain(vector)
        self.offsets = [0, *itertools.accumulate(shape.numel() for shape in shapes)]
        self.views = [vector[at : at + shape.numel()].view(shape) for at, shape in zip(self.offsets, shapes)]
        self._copies: dict[range, tuple[object, StagedCopy]] = {}  # With the types and devices that they serve.
        self._staging: dict[object, torch.Tensor] = {}

    def load(self, bucket: range, tensors: Tensors, scale: float = 1.0) -> None:
        """Copies the tensors of a bucket into the vector, divided by `scale`. None stands for zeros."""
        others: Iterable[int] = range(len(tensors))
        if self._is_plain:
            kernel = KernelPass([*tensors], self.offsets[bucket.start : bucket.stop + 1])
            self._gather(kernel.ready(), reciprocal(scale))
            if not (others := kernel.others):
                return
        elif any(tensor is None for tensor in tensors):
            self.vector[self.offsets[bucket.start] : self.offsets[bucket.stop]].zero_()
        rest = {bucket[at]: to_marked_dense(one, scale) for at in others if (one := tensors[at]) is not None}
        if staged := self._take_staged(rest):
            self._staged_copy(bucket, staged).load([*staged.values()], scale)
        if views := [self.views[index] for index in rest]:
            _compat.copy_all(views, [*rest.values()])
        if views and scale != 1:
            _compat.copy_alike(views, _compat.scaled(views, reciprocal(scale)))

    def store(self, bucket: range, tensors: Tensors, scale: float = 1.0) -> None:
        """Copies the vector times `scale` into the dense tensors of a bucket, and skips each None."""
        others: Iterable[int] = range(len(tensors))
        if self._is_plain:
            kernel = KernelPass([*tensors], self.offsets[bucket.start : bucket.stop + 1])
            self._scatter(kernel.ready(), scale)
            kernel.write_back()
            _compat.note_writes([tensor for tensor in tensors if tensor is not None])
            if not (others := kernel.others):
                return
        rest = {bucket[at]: one for at in others if (one := tensors[at]) is not None}
        if staged := self._take_staged(rest):
            self._staged_copy(bucket, staged).store([*staged.values()], scale)
        if views := [self.views[index] for index in rest]:
            _compat.copy_all([*rest.values()], _compat.scaled(views, scale))

    def _gather(self, tensors: TensorList, factor: float) -> None:
        tensors.gather([to_dlpack(self.vector)], factor)

    def _scatter(self, tensors: TensorList, factor: float) -> None:
        tensors.scatter([to_dlpack(self.vector)], factor)

    def _take_staged(self, tensors: dict[int, torch.Tensor]) -> dict[int, torch.Tensor]:
        """Removes and returns the tensors that cross from an accelerator to a vector on the host."""
        indices = [index for index, tensor in tensors.items() if not tensor.is_cpu] if self.vector.is_cpu else []
        return {index: tensors.pop(index) for index in indices}

    def _staged_copy(self, bucket: range, tensors: dict[int, torch.Tensor]) -> StagedCopy:
        kinds = [(index, tensor.dtype, tensor.device) for index, tensor in tensors.items()]
        if bucket not in self._copies or self._copies[bucket][0] != kinds:
            offsets = [self.offsets[index] for index in tensors]
            self._copies[bucket] = kinds, StagedCopy(self.vector, [*tensors.values()], offsets, self._staging)
        return self._copies[bucket][1]
