"""Describes the tensors that a script on partitioned data may have derived from its own host's samples.

Hosts that standardize by their own means, or weight by their own class counts, would train different models.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

import torch

from paceline._agreement import frozen
from paceline._agreement.facts import Fact
from paceline._state.values import has_values


def of_buffers(models: Sequence[torch.nn.Module]) -> list[Fact]:
    """Also describes the buffers that are not persistent, which the run never sends."""
    buffers = [
        ([f"{number}.{name}" if len(models) > 1 else name], buffer)
        for number, model in enumerate(models)
        for name, buffer in model.named_buffers()
        if has_values(buffer) and buffer.numel() and not buffer.is_sparse
    ]
    return _as_data(frozen.describe(buffers, "the buffer"))


def of_class_weights(weights: dict[str, torch.Tensor]) -> list[Fact]:
    """`weights` has each tensor under the name of its argument and its loss."""
    return _as_data(frozen.describe((([name], tensor) for name, tensor in weights.items()), "the"))


def _as_data(facts: list[Fact]) -> list[Fact]:
    return [dataclasses.replace(fact, topic="data") for fact in facts]
