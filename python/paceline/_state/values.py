"""Samples and checksums of the values of tensors."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import torch
from torch.nn.parameter import is_lazy

SMALL = 1 << 14  # Values in a tensor for which a call costs more than a copy.
_HASHED = 1 << 24  # Values that the hash adds at a time.
_SAMPLED_VALUES = 16


def has_values(tensor: torch.Tensor) -> bool:
    """A lazy tensor has no values yet.

    An offloaded one gets a fresh copy for each forward pass, so it never changes.
    """
    return not is_lazy(tensor) and not tensor.is_meta


def bits_of(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the values as a vector of integers with the same bits."""
    words = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}
    return tensor.detach().contiguous().view(-1).view(words.get(tensor.element_size(), torch.int64))


def checksums(tensors: Sequence[torch.Tensor]) -> list[int]:
    """Returns the sum of each tensor's bits. It waits only once for a device."""
    # A sum in the type of the bits wraps around, and needs no wider copy.
    sums = [bits.sum(dtype=torch.promote_types(bits.dtype, torch.int32)) for bits in map(bits_of, tensors)]
    return torch.stack([one.to(sums[0].device, torch.int64) for one in sums]).tolist() if sums else []


def bit_sums(tensor: torch.Tensor) -> list[int]:
    """Returns a checksum. Sums are as fast as memory."""
    bits = bits_of(tensor)
    return [
        sum(int(piece.sum(dtype=torch.int64)) for piece in part.split(_HASHED))
        for part in (bits, bits[::7], bits[::11])
    ]


def tensors_in(value: object) -> Iterator[torch.Tensor]:
    """Yields the tensors in nested lists, tuples and mappings."""
    if isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, (Mapping, list, tuple)):
        for child in value.values() if isinstance(value, Mapping) else value:
            yield from tensors_in(child)


def sample_of(tensor: torch.Tensor, count: int = _SAMPLED_VALUES) -> torch.Tensor:
    """Returns a copy of a few fixed values, without waiting for their device."""
    row = tensor.data if tensor.is_contiguous() else tensor.data[(0,) * (tensor.ndim - 1)].contiguous()
    return row.as_strided((min(row.numel(), count),), (max(1, row.numel() // count),)).clone()
