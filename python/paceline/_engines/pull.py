"""Copies the servers' weights into a script's model, and takes the checksums that show a later change."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._state.tensors import Chunk, FlatModel, bits_of, chunks_of, transfer_dtype

_WORD = 8  # Bytes of the integers that a checksum adds.


def store(shards: Sequence[torch.Tensor], model: FlatModel) -> torch.Tensor:
    """Copies the dense tensors into the model. Returns their `checksums`, without reading the model again."""
    starts = [0, *itertools.accumulate(map(len, shards))]
    sums: list[torch.Tensor] = []

    def unpack(chunk: Chunk) -> torch.Tensor:
        """Only a chunk that spans two shards needs a second copy."""
        slices = (
            shard[max(0, chunk.start - start) : max(0, chunk.stop - start)] for shard, start in zip(shards, starts)
        )
        first, *others = filter(len, slices)
        sent = torch.cat([first, *others]) if others else first
        values = transfers.upload(sent, chunk.device, transfer_dtype(chunk.dtype, 1)).to(chunk.dtype)
        chunk.unpack(values)
        return values

    def job() -> None:
        for chunk in chunks_of(model.buffers(), model.offsets):
            unpack(chunk)
        sums.extend(_sum_of_bits(unpack(chunk)) for chunk in _parameter_chunks(model))

    model.copier.run(job, model.tensors()[: model.dense_count])
    return _stacked(sums)


def checksums(model: FlatModel) -> torch.Tensor:
    """Returns one integer for each chunk of the dense parameters."""
    return _stacked([_sum_of_bits(_compat.flatten(chunk.pieces)) for chunk in _parameter_chunks(model)])


def _parameter_chunks(model: FlatModel) -> list[Chunk]:
    return chunks_of(model.parameters[: model.dense_count - model.buffer_count], model.offsets[model.buffer_count :])


def _sum_of_bits(values: torch.Tensor) -> torch.Tensor:
    """PyTorch converts narrower integers before it sums them, which is a further pass."""
    if values.nbytes % _WORD:
        return bits_of(values).sum()
    is_aligned = (values.storage_offset() * values.element_size()) % _WORD == 0
    return (values if is_aligned else values.clone()).view(torch.int64).sum()


def _stacked(sums: Sequence[torch.Tensor]) -> torch.Tensor:
    return torch.stack([one.to(sums[-1].device) for one in sums]) if sums else torch.zeros(0)
