"""Lends each large gradient on the CPU to the C++ worker by a pointer, which avoids a copy.

paceline/lockstep/exchange/gradient.h says what the worker does with the pointers.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch.utils.dlpack import to_dlpack

from paceline._base import transfers
from paceline._state.tensors import SMALL, FlatModel, FlatView
from paceline._worker import LockstepWorker


class ZeroCopyView(FlatView):
    """The worker's vector. It holds neither a lent gradient nor its mean, so read a mean with `values` or `store`."""

    def __init__(self, worker: LockstepWorker, model: FlatModel, vector: torch.Tensor) -> None:
        self._worker, self._header = worker, len(model.names) + 1
        super().__init__(model.shapes, vector[self._header :])
        parameters = enumerate(model.parameters, model.buffer_count)
        self._large = {index for index, parameter in parameters if parameter.is_cpu and parameter.numel() > SMALL}
        self._lent: dict[int, torch.Tensor] = {}  # The worker has pointers to these.
        self._means: set[int] = set()

    def end_exchange(self) -> None:
        self._means, self._lent = set(self._lent), {}

    def load(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        lent = {
            index
            for index in sorted(self._large.intersection(bucket))
            if self._lend(index, tensors[bucket.index(index)], scale)
        }
        if lent:
            others = {index: tensor for index, tensor in zip(bucket, tensors) if index not in lent}
            bucket, tensors = list(others), list(others.values())
        super().load(bucket, tensors, scale)

    def store(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        others = list(tensors)
        for index in self._means.intersection(bucket):
            position = bucket.index(index)
            tensor = others[position]
            if tensor is not None and self._suits(index, tensor, scale):
                self._read_mean(index, tensor)
                torch.autograd.graph.increment_version(tensor)
                others[position] = None
            elif tensor is not None:
                self.values(index)
        super().store(bucket, others, scale)

    def values(self, index: int) -> torch.Tensor:
        if index in self._means:
            self._read_mean(index, self.views[index])
        return self.views[index]

    def _lend(self, index: int, tensor: torch.Tensor | None, scale: float) -> bool:
        if tensor is None or not self._suits(index, tensor, scale):
            return False
        is_lent = self._worker.lend(self._header + self.offsets[index], to_dlpack(tensor))
        if is_lent:
            self._lent[index] = tensor.detach()
        return is_lent

    def _suits(self, index: int, tensor: torch.Tensor, scale: float) -> bool:
        is_plain = type(tensor) is torch.Tensor and transfers.is_plain(tensor)
        return is_plain and scale == 1 and tensor.shape == self.views[index].shape

    def _read_mean(self, index: int, out: torch.Tensor) -> None:
        self._worker.read_mean(self._header + self.offsets[index], to_dlpack(out))
