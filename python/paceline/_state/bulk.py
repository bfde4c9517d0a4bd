"""Handles many tensors with few operators.

An operator costs the host microseconds, however small its tensor is, and a GPU is idle meanwhile. Nothing here keeps a
script's tensor or a view of one. So the script may replace its gradients and buffers, or their data.
"""

from __future__ import annotations

import collections
import contextlib
import operator
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any

import torch

from paceline import _compat


def positions_by(keys: Iterable[Hashable]) -> list[list[int]]:
    """Groups the positions of equal keys. For example, "aba" gives [[0, 2], [1]]."""
    groups = collections.defaultdict(list)
    for position, key in enumerate(keys):
        groups[key].append(position)
    return list(groups.values())


def stackable(tensors: Iterable[torch.Tensor]) -> list[list[int]]:
    """Groups the positions of tensors with the same shape, dtype and device."""
    return positions_by(map(operator.attrgetter("shape", "dtype", "device"), tensors))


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


class ViewCopier:
    """Copies between fixed views of one vector and the tensors at some positions of a list. Gradient mode must be off.

    Each list must have the devices of `like`. On an accelerator, it must also have the same dtypes.
    """

    def __init__(self, views: Mapping[int, torch.Tensor], like: Sequence[torch.Tensor | None]) -> None:
        # One tensor in channels_last would make CUDA launch a kernel for each tensor of its list.
        self._groups: dict[Hashable, tuple[list[int], list[torch.Tensor]]] = {}
        for position, view in views.items():
            tensor = like[position]
            assert tensor is not None
            positions, own = self._groups.setdefault((tensor.dtype, tensor.device, tensor.is_contiguous()), ([], []))
            positions.append(position)
            own.append(view)

    def load(self, tensors: Sequence[torch.Tensor | None]) -> None:
        for positions, views in self._groups.values():
            _compat.copy_alike(views, self._select(tensors, positions))

    def store(self, tensors: Sequence[torch.Tensor | None]) -> None:
        for positions, views in self._groups.values():
            _compat.copy_alike(self._select(tensors, positions), views)

    @staticmethod
    def _select(tensors: Sequence[Any], positions: list[int]) -> list[torch.Tensor]:
        return list(tensors) if len(positions) == len(tensors) else [tensors[position] for position in positions]
