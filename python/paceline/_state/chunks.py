"""Copies tensors between an accelerator and the host in chunks, so that a transfer needs little memory."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence

import torch

from paceline import _compat
from paceline._base import transfers

_CHUNK = 1 << 20  # Maximum number of floats in one transfer.


class Chunk:
    """Tensors or slices that have one device and type, and follow each other in the vector.

    One transfer copies them all.
    """

    def __init__(self, start: int, like: torch.Tensor) -> None:
        self.start = self.stop = start
        self.device, self.dtype = like.device, like.dtype
        self.pieces: list[torch.Tensor] = []

    @property
    def span(self) -> slice:
        return slice(self.start, self.stop)

    def pack(self) -> torch.Tensor:
        return torch.cat([piece.reshape(-1) for piece in self.pieces])

    def split(self, values: torch.Tensor) -> list[torch.Tensor]:
        return _compat.unflatten(values, self.pieces)

    def unpack(self, values: torch.Tensor) -> None:
        _compat.copy_alike(self.pieces, self.split(values.to(self.dtype)))


def transfer_dtype(dtype: torch.dtype, scale: float) -> torch.dtype:
    """Returns the narrowest type in which scaled values cross between a device and the host without a loss."""
    keeps_digits = scale == 1 or (dtype == torch.bfloat16 and math.frexp(scale)[0] == 0.5)
    return dtype if dtype.itemsize == 2 and keeps_digits else torch.float32


def chunks_of(tensors: Sequence[torch.Tensor | None], offsets: Sequence[int]) -> list[Chunk]:
    """Divides tensors that begin at these offsets of the vector, and skips each None."""
    chunks: list[Chunk] = []
    for tensor, offset in zip(tensors, offsets):
        for piece in () if tensor is None else _slices(tensor.detach()):
            place = offset, piece.device, piece.dtype
            follows = chunks and (chunks[-1].stop, chunks[-1].device, chunks[-1].dtype) == place
            if not follows or offset + piece.numel() - chunks[-1].start > _CHUNK:
                chunks.append(Chunk(offset, piece))
            chunks[-1].pieces.append(piece)
            chunks[-1].stop = offset = offset + piece.numel()
    return chunks


def _slices(tensor: torch.Tensor) -> Iterator[torch.Tensor]:
    if tensor.numel() <= _CHUNK:
        yield tensor
    elif rows := _CHUNK // tensor[0].numel():
        yield from tensor.split(rows)
    else:
        for row in tensor:
            yield from _slices(row)


class StagedCopy:
    """Copies tensors on accelerators to a vector on the host, and back.

    It serves all lists with the shapes, types and devices of `like`, and keeps none of their tensors.

    Each chunk passes through a buffer in `staging`. All chunks of one device and type share that buffer, which is safe
    because one stream runs all their copies in order.
    """

    def __init__(
        self, vector: torch.Tensor, like: list[torch.Tensor], offsets: list[int], staging: dict[object, torch.Tensor]
    ) -> None:
        self._has_slices = any(tensor.numel() > _CHUNK for tensor in like)
        self._copy = _compat.copy_alike if all(tensor.is_contiguous() for tensor in like) else _compat.copy_all
        self._spans, self._buffers, self._views = [], [], []
        for chunk in chunks_of(like, offsets):
            if (key := (chunk.device, chunk.dtype)) not in staging:
                staging[key] = torch.empty(min(_CHUNK, len(vector)), dtype=chunk.dtype, device=chunk.device)
            self._spans.append(vector[chunk.span])
            self._buffers.append(staging[key][: chunk.stop - chunk.start])
            self._views.append(chunk.split(self._buffers[-1]))

    def load(self, tensors: list[torch.Tensor], scale: float) -> None:
        def pack(buffer: torch.Tensor, views: list[torch.Tensor], pieces: list[torch.Tensor]) -> torch.Tensor:
            self._copy(views, pieces)
            values = buffer if scale == 1 else buffer.float() * reciprocal(scale)
            return values.to(transfer_dtype(buffer.dtype, scale))

        packed = map(pack, self._buffers, self._views, self._pieces(tensors))
        for span, values in zip(self._spans, transfers.download(packed)):
            span.copy_(values)

    def store(self, tensors: list[torch.Tensor], scale: float) -> None:
        for span, buffer, views, pieces in zip(self._spans, self._buffers, self._views, self._pieces(tensors)):
            values = transfers.upload(span, buffer.device, transfer_dtype(buffer.dtype, scale))
            buffer.copy_(values if scale == 1 else values.float() * scale)
            self._copy(pieces, views)

    def _pieces(self, tensors: list[torch.Tensor]) -> Iterator[list[torch.Tensor]]:
        pieces = itertools.chain.from_iterable(map(_slices, tensors)) if self._has_slices else iter(tensors)
        return (list(itertools.islice(pieces, len(views))) for views in self._views)


def reciprocal(scale: float) -> float:
    return 1 / scale if scale else math.inf  # A GradScaler reaches 0 after many overflows.
