"""Prepares a script's tensors for one pass of a C++ kernel, on the CPU or on the worker's GPU."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import cast

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._worker import TensorList

# Inside `reusing_lists`: the views of some tensors, and these tensors, whose ids are the key.
_kept: dict[tuple[int, ...], tuple[TensorList, object]] | None = None


@contextlib.contextmanager
def reusing_lists() -> Iterator[None]:
    """Passes over the same tensors share their views in the block. So no tensor may get other memory there."""
    global _kept
    _kept = {}
    try:
        yield
    finally:
        _kept = None


def _list_of(tensors: list[torch.Tensor | None], offsets: Sequence[int], indices: Sequence[int]) -> TensorList:
    if (kept := _kept) is None or indices:
        return TensorList(tensors, offsets, indices)
    key = offsets[0], offsets[-1], *map(id, tensors)
    if key not in kept:
        kept[key] = TensorList(tensors, offsets, indices), tensors
    return kept[key][0]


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
        self._list = _list_of(tensors, offsets, indices)
        self._copies: dict[int, torch.Tensor] = {}
        if strided := self._list.strided_on_gpu:
            self._strided = {at: cast(torch.Tensor, tensors[at]).detach() for at in strided}
            self._copies = {at: tensor.contiguous() for at, tensor in self._strided.items()}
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
