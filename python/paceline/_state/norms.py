"""Measures gradients for the run's guard."""

from __future__ import annotations

import collections
import math
from collections.abc import Sequence

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._state.tensors import SMALL

_BLOCKS = 16


class Norm:
    """The Euclidean norm of all numbers. Only `float()` waits for their devices."""

    def __init__(self, tensors: Sequence[torch.Tensor]) -> None:
        large, small, elsewhere = [], [], collections.defaultdict(list)
        for tensor in tensors:
            values = tensor.coalesce().values() if tensor.is_sparse else tensor
            if not transfers.is_plain(values):
                elsewhere[values.device].append(values)
            elif values.numel() <= SMALL:
                small.append(values)
            else:
                large.append(values.view(-1))
        large += [_compat.flatten(small)] if small else []
        self._squares = sum(values.dot(values).item() for values in large)  # This is several times as fast as `vector_norm`.
        self._others = [transfers.number(_compat.total_norm(on_device)) for on_device in elsewhere.values()]

    def __float__(self) -> float:
        return math.sqrt(self._squares + sum(float(norm) ** 2 for norm in self._others))


def sample_rows(tensors: Sequence[torch.Tensor], step: int) -> list[torch.Tensor]:
    """Returns the small tensors, and a block of rows from each large one. The blocks take turns, and all workers choose the same."""
    sample = []
    for tensor in tensors:
        blocks = min(_BLOCKS, tensor.numel() // SMALL, *tensor.shape[:1])
        if blocks > 1:
            begin, end = (tensor.shape[0] * (step % blocks + edge) // blocks for edge in (0, 1))
            sample.append(tensor.narrow_copy(0, begin, end - begin) if tensor.is_sparse else tensor[begin:end])
        else:
            sample.append(tensor)
    return sample
