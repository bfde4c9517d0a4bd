"""Moves batch norm's running statistics as far as several steps would."""

from __future__ import annotations

from typing import Any

import torch

from paceline import _compat
from paceline._state.tensors import FlatModel
from paceline._state.values import has_values


class RunningStatistics:
    """The statistics of one layer.

    It corrects their values afterwards, because a new `momentum` would make torch.compile compile the model again.
    """

    def __init__(self, layer: Any) -> None:
        self._layer = layer
        self.remember()

    def remember(self) -> None:
        self._before = [buffer.clone() for buffer in self._buffers()]

    def repeat(self, times: int) -> None:
        """Gives the result of `times` repeats of the forward passes since `remember`.

        After n passes with the momentum m, the old values have the weight (1 - m)^n, and the batches have the rest.
        """
        if not self._layer.momentum:  # None stands for the plain mean of all batches.
            return
        (mean, variance, count), (old_mean, old_variance, old_count) = self._buffers(), self._before
        kept = (1 - self._layer.momentum) ** (count - old_count).float()
        factor = torch.where(kept < 1, (1 - kept**times) / (1 - kept), 1).to(mean.dtype)
        mean.copy_(old_mean.lerp(mean, factor))
        variance.copy_(old_variance.lerp(variance, factor).clamp(min=0))

    def _buffers(self) -> list[torch.Tensor]:
        return [self._layer.running_mean.data, self._layer.running_var.data, self._layer.num_batches_tracked]


def running_statistics(model: FlatModel) -> list[RunningStatistics]:
    layers = model.layers_of(_compat.BatchNorm)
    return [RunningStatistics(layer) for layer in layers if _has_statistics(layer)]


def _has_statistics(layer: Any) -> bool:
    buffers = layer.running_mean, layer.running_var, layer.num_batches_tracked
    return all(buffer is not None and has_values(buffer) for buffer in buffers)
