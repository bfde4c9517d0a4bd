"""Measures gradients for the run's guard."""

from __future__ import annotations

import collections
import math
from collections.abc import Sequence

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._state.bulk import stackable, try_stack
from paceline._state.tensors import SMALL

_BLOCKS = 16
_STACK = 1 << 20  # Maximum number of values in one stack.


class Norm:
    """The Euclidean norm of all values. Only `float()` waits for their devices."""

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
        # This is several times as fast as `vector_norm`.
        self._squares = sum(values.dot(values).item() for values in large)
        self._others = [transfers.number(_compat.total_norm(on_device)) for on_device in elsewhere.values()]

    def __float__(self) -> float:
        return math.sqrt(self._squares + sum(float(norm) ** 2 for norm in self._others))


class GradientSampler:
    """Condenses the gradients of a model to few tensors for `Norm`.

    It measures small gradients of one shape as a stack.
    """

    def __init__(self, parameters: Sequence[torch.Tensor]) -> None:
        self._groups: list[list[int]] = []
        for positions in stackable(parameters):
            first = parameters[positions[0]]
            count = 1 if first.is_cpu and first.numel() > SMALL else max(1, _STACK // first.numel())
            self._groups += [positions[begin : begin + count] for begin in range(0, len(positions), count)]

    @torch.no_grad()
    def sample(self, gradients: Sequence[torch.Tensor | None], step: int | None) -> list[torch.Tensor]:
        """The result has the norm of the small gradients and of a block of rows from each large one.

        Without a step, all rows count.
        """
        sample = []
        for positions in self._groups:
            group = [gradients[position] for position in positions]
            members = [gradient for gradient in group if gradient is not None]
            if (stack := try_stack(members)) is None:
                sample += [sample_rows(member, step) for member in members]
            else:  # Only the norm stays, so the stacks do not add up to a copy of the gradients.
                sample.append(_norm_of(sample_rows(stack, step, row_dim=1)))
        return sample


def _norm_of(tensor: torch.Tensor) -> torch.Tensor:
    if transfers.is_plain(tensor):
        values = tensor.view(-1)
        return values.dot(values).sqrt()
    norm: torch.Tensor = torch.linalg.vector_norm(tensor, dtype=torch.promote_types(tensor.dtype, torch.float32))
    return norm


def sample_rows(tensor: torch.Tensor, step: int | None, row_dim: int = 0) -> torch.Tensor:
    """Returns a block of rows. The blocks take turns, and all workers choose the same."""
    if step is None:
        return tensor
    shape = tensor.shape[row_dim:]
    blocks = min(_BLOCKS, shape.numel() // SMALL, *shape[:1])
    if blocks <= 1:
        return tensor
    begin, end = (shape[0] * (step % blocks + edge) // blocks for edge in (0, 1))
    return (tensor.narrow_copy if tensor.is_sparse else tensor.narrow)(row_dim, begin, end - begin)
