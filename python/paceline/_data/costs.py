"""Estimates how long batches take from the lengths of their samples."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import numpy
from numpy.typing import NDArray

from paceline._data.division import Iteration

# Fixed cost of a forward and backward pass. We have measured 30 to 85 tokens on a CPU. Too low a value makes a worker
# seem slow if it gets only short batches, so that the run leaves it out.
_PASS_TOKENS = 80
_MIN_COST, _MAX_COST = 0.01, 100.0

Lengths = NDArray[numpy.int64 | numpy.float64]  # Tokens of each sample.


class Costs:
    """A batch costs its tokens with their padding, plus a constant.

    An average batch costs 1. A wrong estimate only costs time.

    `order` has the indices of a typical epoch. It sets the scale, so it must be the same on all workers.
    """

    def __init__(self, lengths: Lengths, batch_size: int, order: NDArray[numpy.intp], is_padded: bool) -> None:
        self._lengths, self._batch_size = lengths, batch_size
        self._is_padded = is_padded
        batches = lengths[order[: len(order) // batch_size * batch_size]].reshape(-1, batch_size)
        self._mean_tokens = float((batches.max(axis=1) if is_padded else batches).mean()) * batch_size
        first = (len(lengths) - batch_size) // 10  # The shortest samples may be empty, or lack labels.
        self.short_batch: list[int] = lengths.argsort(kind="stable")[first : first + batch_size].tolist()

    def tokens(self, indices: Sequence[int]) -> float:
        """Returns the tokens of these samples as one batch. For one sample, that is its length."""
        lengths = self._lengths.take(indices, mode="clip").tolist()  # A script may add samples later.
        # NumPy is slower for so few values.
        return float(max(lengths) * len(lengths) if self._is_padded else sum(lengths))

    def of_batch(self, indices: Sequence[int]) -> float:
        """Returns the cost of a full batch of such samples."""
        tokens = self.tokens(indices) * self._batch_size / len(indices)
        return min(max((tokens + _PASS_TOKENS) / (self._mean_tokens + _PASS_TOKENS), _MIN_COST), _MAX_COST)

    def of_iterations(self, iterations: Sequence[Iteration]) -> float:
        """Returns the mean cost of their positions."""
        samples = sum(len(one.indices) for one in iterations)
        return sum(self.of_batch(one.indices) * len(one.indices) for one in iterations) / samples if samples else 1.0

    def of_steps(self, batches: Sequence[Sequence[int]], accumulation: int) -> list[float]:
        """Returns the cost of each batch, up to the first step that is not full."""
        full = list(itertools.takewhile(lambda batch: len(batch) == self._batch_size, batches))
        return list(map(self.of_batch, full[: len(full) // accumulation * accumulation]))
