"""Sends sketches in the place of gradients of low rank. paceline/algo/coding/sketch.h has the mathematics."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy
import torch

from paceline._base import transfers
from paceline._base.backend import Sketches
from paceline._state.tensors import FlatModel, FlatView

_TOLERANCE = 2e-5  # As `coding::kTolerance`.
_BLOCK = 1 << 24  # Most numbers that change their type at once.


def _exact_type(device: torch.device) -> torch.dtype:
    """A script may allow TF32, whose products have only three digits."""
    with contextlib.suppress(RuntimeError):  # The script has set the precision for single backends.
        if device.type == "mps" or torch.get_float32_matmul_precision() == "highest":
            return torch.float32
    return torch.float64


class Factors(NamedTuple):
    """A matrix as the product of two factors, in float64 on the CPU."""

    left: torch.Tensor
    right: torch.Tensor

    def write(self, target: torch.Tensor, scale: float) -> None:
        dtype, rows = _exact_type(target.device), _BLOCK // target.shape[1] + 1
        left, right = (transfers.upload(factor, target.device, dtype) for factor in (self.left * scale, self.right))
        for block, factor in zip(target.split(rows), left.split(rows)):
            product = block if block.dtype == dtype else torch.empty_like(block, dtype=dtype)
            block.copy_(torch.mm(factor, right, out=product))  # Autocast leaves a call with `out` alone.


class LayerSketch:
    """The sketch of a gradient G holds G A and B G. It keeps the norm on average, so the run's guard can judge it."""

    def __init__(self, shape: torch.Size, fewer: int, more: int) -> None:
        rows, columns = shape
        self._is_wide = columns > rows
        a, b = (more, fewer) if self._is_wide else (fewer, more)
        self._shapes = (rows, a), (b, columns)
        self.size = rows * a + b * columns
        self._variance = min(shape) / self.size  # Variance of the matrix that makes more mixtures.
        random = numpy.random.RandomState(0)  # It gives the same numbers in all versions of NumPy.
        self._a = torch.from_numpy(random.normal(0, math.sqrt(rows / self.size), (columns, a))).float()
        self._b = torch.from_numpy(random.normal(0, math.sqrt(columns / self.size), (b, rows))).float()
        self._mixer = (self._a.T if self._is_wide else self._b).double()

    def of(self, gradient: torch.Tensor) -> torch.Tensor:
        dtype, rows = _exact_type(gradient.device), _BLOCK // gradient.shape[1] + 1
        self._a, self._b = self._a.to(gradient.device, dtype), self._b.to(gradient.device, dtype)
        sketch = self._a.new_zeros(self.size)
        y, w = self._split(sketch)
        for block, y_rows, b_columns in zip(gradient.split(rows), y.split(rows), self._b.split(rows, 1)):
            values = block.to(dtype)
            y_rows.addmm_(values, self._a)
            w.addmm_(b_columns, values)
        return sketch.float()

    def rebuild(self, sketch: torch.Tensor) -> Factors | None:
        """Returns None if the rank is too high. With float64, workers on different hardware decide alike."""
        y, w = self._split(sketch.double())
        if not (y.sum() + w.sum()).isfinite():  # The script decides what to do, as it does alone.
            return Factors(y[:, :1] * math.nan, w[:1] * math.nan)
        if self._is_wide:
            y, w = w.T, y.T
        u, values, v = torch.linalg.svd(self._mixer @ y)
        rank = int((values > 1e-10 * values[0]).sum())
        left, right = y @ (v[:rank].T / values[:rank]), u.T @ w
        # The spare rows are random mixtures of what `y` lacks. `left` amplifies that part.
        if right[rank:].square().mean() * (1 + self._variance * left.square().sum()) > _TOLERANCE**2 * right.square().mean():
            return None
        return Factors(right[:rank].T, left.T) if self._is_wide else Factors(left, right[:rank])

    def _split(self, sketch: torch.Tensor) -> list[torch.Tensor]:
        return [part.view(shape) for part, shape in zip(sketch.split([math.prod(shape) for shape in self._shapes]), self._shapes)]


class SketchedView(FlatView):
    """The end of an exchange's vector, with sketches in the place of some gradients. `store` needs all their `means`."""

    def __init__(self, model: FlatModel, vector: torch.Tensor, sketches: Sketches) -> None:
        self.sketches = sketches
        self._layers = {index: LayerSketch(model.shapes[index], fewer, more) for index, fewer, more in sketches}
        self.means: dict[int, Factors | torch.Tensor] = {}
        shapes = [torch.Size([self._layers[index].size]) if index in self._layers else shape for index, shape in enumerate(model.shapes)]
        super().__init__(shapes, vector[len(shapes) + 1 :])

    def load(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        layers = map(self._layers.get, bucket)
        sent = [layer.of(tensor) if layer and tensor is not None else tensor for layer, tensor in zip(layers, tensors)]
        super().load(bucket, sent, scale)

    def rebuild(self) -> list[int]:
        """Finds the `means` of the sketches in the vector. Returns the tensors whose rank is too high."""
        self.means = {index: factors for index, layer in self._layers.items() if (factors := layer.rebuild(self.views[index]))}
        return [index for index in self._layers if index not in self.means]

    def values(self, index: int) -> torch.Tensor:
        mean = self.means.get(index, self.views[index])
        return mean.left @ mean.right if isinstance(mean, Factors) else mean

    def store(self, bucket: Sequence[int], tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None:
        super().store(bucket, [None if index in self._layers else tensor for index, tensor in zip(bucket, tensors)], scale)
        for index, tensor in zip(bucket, tensors):
            if tensor is None or index not in self._layers:
                continue
            if isinstance(mean := self.means[index], Factors):
                mean.write(tensor, scale)
            else:
                tensor.copy_(mean.mul_(scale))
