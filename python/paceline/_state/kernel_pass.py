"""Prepares a script's tensors for one pass of a C++ kernel, on the CPU or on the worker's GPU."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._worker import TensorList


class KernelPass:
    """The arguments are those of `TensorList`.

    A kernel needs contiguous tensors. So PyTorch copies the GPU's other ones, such as weights in `channels_last`.

    Attributes
    ----------
    others
        Positions of the tensors that no kernel can use.
    """

    def __init__(
        self, tensors: list[torch.Tensor | None], offsets: Sequence[int], indices: Sequence[int] = ()
    ) -> None:
        self._list = TensorList(tensors, offsets, indices)
        self._strided = {at: cast(torch.Tensor, tensors[at]).detach() for at in self._list.strided_on_gpu}
        self._copies = {at: tensor.contiguous() for at, tensor in self._strided.items()}
        if self._copies:
            self._list = TensorList([self._copies.get(at, one) for at, one in enumerate(tensors)], offsets, indices)
        self.others = self._list.others
        position = self._list.first_on_gpu
        self._mark = None if position is None else transfers.Mark(cast(torch.Tensor, tensors[position]).device)

    def ready(self) -> TensorList:
        """Waits for the work that was queued before this pass, because the kernels have a stream of their own."""
        if self._mark:
            self._mark.wait()
        return self._list

    def write_back(self) -> None:
        """Call it after a kernel has written the tensors."""
        if self._copies:
            _compat.copy_all([*self._strided.values()], [*self._copies.values()])
