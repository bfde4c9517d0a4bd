"""Handles many tensors with few operators.

An operator costs the host microseconds, however small its tensor is, and a GPU is idle meanwhile. Nothing here keeps a
script's tensor or a view of one. So the script may replace its gradients and buffers, or their data.
"""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Iterable, Sequence

import torch


def stackable(tensors: Iterable[torch.Tensor]) -> list[list[int]]:
    """Groups the positions of tensors with the same shape, dtype and device."""
    groups = collections.defaultdict(list)
    for position, tensor in enumerate(tensors):
        groups[tensor.shape, tensor.dtype, tensor.is_cpu or tensor.device].append(position)
    return list(groups.values())


def try_stack(tensors: list[torch.Tensor]) -> torch.Tensor | None:
    """Stacks two or more ordinary dense tensors. Returns None for all others."""
    if len(tensors) <= 1:
        return None
    first = tensors[0]
    if type(first) is torch.Tensor and first.layout is torch.strided and not first.is_quantized:
        with contextlib.suppress(RuntimeError):  # PyTorch checks the other tensors much faster than Python could.
            return torch.stack(tensors)
    return None


class Snapshot:
    """A copy of the present values of some tensors."""

    def __init__(self, tensors: Sequence[torch.Tensor]) -> None:
        self._groups: list[tuple[list[int], Iterable[torch.Tensor]]] = []
        with torch.no_grad():
            for positions in stackable(tensors):
                members = [tensors[position] for position in positions]
                stack = try_stack(members)
                self._groups.append((positions, [member.clone() for member in members] if stack is None else stack))

    def values(self) -> list[torch.Tensor]:
        """Returns the copies in the order of the tensors."""
        found = {position: copy for positions, copies in self._groups for position, copy in zip(positions, copies)}
        return [found[position] for position in range(len(found))]
