"""Finds the options of PyTorch's embeddings with which a step depends on all its samples together."""

from __future__ import annotations

from collections.abc import Iterable

import torch


def _trained(layers: Iterable[torch.nn.Module]) -> list[torch.nn.Embedding | torch.nn.EmbeddingBag]:
    embeddings = [layer for layer in layers if isinstance(layer, (torch.nn.Embedding, torch.nn.EmbeddingBag))]
    return [layer for layer in embeddings if any(weight.requires_grad for weight in layer.parameters())]


def with_max_norm(layers: Iterable[torch.nn.Module]) -> list[torch.Tensor]:
    """Returns the weights in which each lookup rescales the rows that it reads."""
    limited = [layer for layer in _trained(layers) if layer.max_norm is not None]
    return [weight for layer in limited for name, weight in layer.named_parameters() if name == "weight"]


def scaled_by_frequency(layers: Iterable[torch.nn.Module]) -> list[torch.Tensor]:
    """Returns the weights in which a row's gradient is divided by its number of lookups in the batch."""
    return [weight for layer in _trained(layers) if layer.scale_grad_by_freq for weight in layer.parameters()]
