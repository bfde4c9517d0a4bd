"""The tensors that no worker sends, because the training does not change them. The run only compares them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import torch

from paceline import _compat, _compat_huggingface
from paceline._state.values import bit_sums, has_values

# Buffers in the formats of GPTQ, AWQ and int8.
_QUANTIZED = {"qweight", "qzeros", "scales", "g_idx", "weight", "weight_scale", "bias"}


def is_frozen(layer: torch.nn.Module, name: str) -> bool:
    """Says whether a buffer belongs to quantized weights.

    Other buffers of such a layer may still collect statistics.
    """
    buffers = dict(layer.named_buffers(recurse=False))
    weight = buffers.get("qweight", buffers.get("weight"))
    if name not in _QUANTIZED or weight is None or weight.ndim < 2 or weight.is_floating_point():
        return False
    # It may quantize these anew.
    return not any(own.requires_grad and own.ndim > 1 for own in layer.parameters(recurse=False))


def _weights_of(model: torch.nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    """Yields the parameters, and the buffers of quantized weights. It loads one offloaded weight at a time."""
    for name, parameter in model.named_parameters(remove_duplicate=False):
        values = _compat_huggingface.offloaded_weight(model, name) if parameter.is_meta else parameter
        if values is not None and has_values(values) and values.numel() > 0:
            yield _compat.plain_name(name), values.to(parameter.dtype) if parameter.is_meta else values
    for name, buffer in model.named_buffers():
        path, _, attribute = name.rpartition(".")
        if has_values(buffer) and buffer.numel() > 0 and is_frozen(model.get_submodule(path), attribute):
            yield _compat.plain_name(name), buffer


class FrozenTensors(NamedTuple):
    parameters: dict[torch.Tensor, list[str]]  # With their names.
    owners: dict[str, tuple[torch.nn.Module, str]]  # Module and attribute of each buffer, which it may replace.
    modules: Sequence[torch.nn.Module]  # Trained models, which may have offloaded weights.
    models: Sequence[torch.nn.Module]  # Models that are frozen as a whole.

    def tensors(self) -> Iterator[tuple[list[str], torch.Tensor]]:
        """Yields each frozen parameter and buffer with its names.

        Offloading unties weights, so a comparison must go by name.
        """
        yield from (([name], buffer) for name, buffer in self._buffers().items())
        yield from ((names, parameter) for parameter, names in self.parameters.items())
        yield from self._offloaded()
        for number, model in enumerate(self.models, 1):
            yield from (([f"{name} of the frozen model {number}"], weight) for name, weight in _weights_of(model))

    def hash(self) -> str:
        """Returns a hash of the bits of the frozen tensors. It is empty if there are none."""
        facts: list[tuple[str, tuple[int, ...], list[int]]] = []
        for names, weight in self.tensors():
            sums = bit_sums(weight)
            facts += [(name, tuple(weight.shape), sums) for name in names]
        return hashlib.sha256(repr(sorted(facts)).encode()).hexdigest() if facts else ""

    def buffer_sums(self) -> dict[str, list[int]]:
        return {name: bit_sums(buffer) for name, buffer in self._buffers().items()}

    def _buffers(self) -> dict[str, torch.Tensor]:
        found = {name: getattr(module, attribute, None) for name, (module, attribute) in self.owners.items()}
        return {name: buffer for name, buffer in found.items() if buffer is not None and has_values(buffer)}

    def _offloaded(self) -> Iterator[tuple[list[str], torch.Tensor]]:
        """Loads one weight at a time. Another machine may hold the same weights on its GPU."""
        for number, model in enumerate(self.modules):
            prefix = f"{number}." if len(self.modules) > 1 else ""
            for name, parameter in model.named_parameters(remove_duplicate=False):
                values = _compat_huggingface.offloaded_weight(model, name) if parameter.is_meta else None
                if values is not None:
                    yield [prefix + _compat.plain_name(name)], values.to(parameter.dtype)
