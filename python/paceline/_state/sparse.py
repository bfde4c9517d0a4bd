"""The codec of merges in its two forms: tensor operations for a device, and the C++ kernel for the host.

paceline/compression/sparse.h describes the format. Both forms give the same messages, and the same bits in the
base.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import torch
from torch import Tensor
from torch.nn.functional import pad
from torch.utils.dlpack import to_dlpack

LANES = 64
MAX_DEPTH = 120
_BLOCK_BYTES = LANES + 2
_MIN_SCALE = 1e-30
_WEIGHTS_PER_THREAD = 1 << 17
_DROPPED_BITS = {torch.bfloat16: 16, torch.float16: 13}


class Term(NamedTuple):
    """One segment of a message, and its factors."""

    message: Tensor  # int8 [tiles, groups, 66], or float32 [weights] without compression.
    to_base: float
    to_weights: float


def empty(count: int, depth: int, groups: int) -> Tensor:
    """Returns room on the host for a message of `count` weights. Without groups it is not compressed."""
    if not groups:
        return torch.empty(count, dtype=torch.float32, device="cpu")
    return torch.empty(-(-count // (LANES * depth)), groups, _BLOCK_BYTES, dtype=torch.int8, device="cpu")


def encode(values: Tensor, depth: int, groups: int) -> Tensor:
    """Returns the message for a float32 vector, on its device."""
    tiles, rows = -(-len(values) // (LANES * depth)), -(-depth // groups)
    levels = 127 // rows
    matrix = pad(values, (0, rows * groups * tiles * LANES - len(values))).view(rows, groups, tiles, LANES)
    largest, row = matrix.abs().max(0)
    scale = (largest.amax(-1, keepdim=True) * (1 / levels)).clamp_(min=_MIN_SCALE).bfloat16()
    level = largest.div_(scale.float()).add_(0.5).floor_().clamp_(max=levels)
    codes = (level + row * levels * (level > 0)).copysign_(matrix.gather(0, row[None])[0])
    return torch.cat([codes.to(torch.int8), scale.view(torch.int8)], -1).transpose(0, 1).contiguous()


def decode(message: Tensor, depth: int, count: int) -> tuple[Tensor, Tensor]:
    """Returns the indices and the values of a message. A value outside the `count` weights becomes 0."""
    levels = 127 // -(-depth // message.shape[1])
    blocks = message.transpose(0, 1)
    codes, scale = blocks[..., :LANES].int(), blocks.contiguous().view(torch.bfloat16)[..., -1:].float()
    row = (codes.abs() - 1).clamp_(min=0) // levels
    values = ((codes - codes.sign() * row * levels) * scale).reshape(-1)
    indices = torch.arange(len(values), device=message.device).add_(row.reshape(-1), alpha=len(values))
    return indices.clamp(max=count - 1), values.masked_fill_(indices >= count, 0)


def add(term: Term, depth: int, base: Tensor, weights: Tensor | None) -> None:
    """Adds the term to both vectors. Products are separate operations, because a fused one would round differently."""
    indices, values = (
        (None, term.message) if term.message.is_floating_point() else decode(term.message, depth, len(base))
    )
    for target, factor in ((base, term.to_base), (weights, term.to_weights)):
        if target is not None and factor:
            target.add_(values * factor) if indices is None else target.scatter_add_(0, indices, values * factor)


def difference(first: Tensor, second: Tensor) -> Tensor:
    """A mask may be infinite, so equal numbers always give 0."""
    return (first - second).masked_fill_(first.view(torch.int32) == second.view(torch.int32), 0)


def merge_on_host(
    runs: Sequence[tuple[Tensor, torch.dtype]], base: Tensor, terms: Sequence[Term], depth: int, groups: int | None
) -> Tensor | None:
    """Adds the terms and makes the next message, in one pass.

    Each run has contiguous float32 weights, and names their own type.
    """
    from paceline import _worker  # `paceline doctor` imports this module even if the build lacks the worker.

    out = empty(len(base), depth, groups) if groups else None
    _worker.sparse_merge(
        [(to_dlpack(run), _DROPPED_BITS.get(dtype, 0)) for run, dtype in runs],
        to_dlpack(base),
        [(to_dlpack(term.message), term.to_base, term.to_weights) for term in terms],
        depth,
        groups or 1,
        None if out is None else to_dlpack(out),
        threads=min(torch.get_num_threads(), 1 + len(base) // _WEIGHTS_PER_THREAD),
    )
    return out
