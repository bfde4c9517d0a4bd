"""Keeps the rows of a sparse gradient through the exchange, which sends dense tensors.

A batch may touch a row of an embedding with a gradient of exactly 0, for example under a margin loss. `SparseAdam`
still moves that row by its momentum. So a worker adds a tiny mark to each row that it has touched. Rounding absorbs
the mark in any other gradient, and the receiver removes it from the rows that have nothing else.
"""

from __future__ import annotations

import torch

_MARK = 2.0**-100  # Times a worker's share, it is still a normal float32 or bfloat16.


def to_marked_dense(gradient: torch.Tensor, scale: float) -> torch.Tensor:
    """Returns a dense gradient as it is. The exchange divides the result by the loss scale `scale`."""
    if not gradient.is_sparse:
        return gradient
    dense = gradient.to_dense()
    dense[_rows_of(gradient)] += _MARK * scale
    return dense


def from_marked_dense(mean: torch.Tensor) -> torch.Tensor:
    """Returns the sparse mean, with each row that a worker has touched."""
    sparse = mean.to_sparse(1)
    values = sparse.values()
    values.masked_fill_(values.abs() <= 2 * _MARK, 0)
    return sparse


def lacks_rows(mean: torch.Tensor, own: torch.Tensor) -> bool:
    """Says whether a row has got lost, because the workers' gradients cancel exactly, or float16 has lost the mark."""
    return not torch.isin(_rows_of(own).to(mean.device), _rows_of(mean)).all()


def _rows_of(gradient: torch.Tensor) -> torch.Tensor:
    return gradient.coalesce().indices()[0]
