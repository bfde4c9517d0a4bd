"""Finds the precision in which a script computes, and emulates other kernels' rounding for an audit's control."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import numpy
import torch
from torch.nn import functional as F

from paceline import _compat

_PERIOD = 4099  # Length of the dither's pattern. It is a prime, so that the rows of a matrix do not line up.


class Precision(NamedTuple):
    """Two fields of `protocol::Sketch`. The coarser of two precisions is the greater one."""

    roundoff: float
    tolerance: float


FLOAT32, TF32 = Precision(0.0, 1e-3), Precision(2**-11, 1e-2)
FLOAT16, BFLOAT16 = Precision(2**-11, 5e-2), Precision(2**-8, 5e-2)


def precision_of(dtype: torch.dtype) -> Precision:
    """Quantised weights count as bfloat16, in which their kernels usually compute."""
    if dtype.itemsize >= 4:
        return FLOAT32
    return FLOAT16 if dtype == torch.float16 else BFLOAT16


def precision_of_cpu() -> Precision:
    """Measures how many bits of float32 the CPU's products keep.

    Several settings let oneDNN use TF32 or bfloat16 for them.
    """
    ones = torch.ones(16, 16, 1, 1, dtype=torch.float32, device="cpu")
    with torch.autocast("cpu", enabled=False):
        for precision in (BFLOAT16, TF32):
            inputs = ones + precision.roundoff / 4
            if (F.conv2d(inputs, ones) == 16).any() or (F.linear(inputs.flatten(1), ones.flatten(1)) == 16).any():
                return precision
    return FLOAT32


class Dither(_compat.OperatorMode):
    """Moves each result of a matrix product or a convolution by up to `roundoff` times its size, as another order of
    sums would.

    The pattern is fixed, so a pass that checkpointing repeats gets the same results.
    """

    def __init__(self, roundoff: float, is_paused: Callable[[], bool]) -> None:
        super().__init__(_compat.is_product)
        self._roundoff, self._is_paused = roundoff, is_paused

    def call(self, name: str, arguments: dict[str, Any], run: Callable[..., object]) -> object:
        result = run()
        # An outer product has no sum. It may give a rotary embedding's angles.
        if "mat2" in arguments and arguments["mat2"].shape[-2] == 1:
            return result
        output = result[0] if isinstance(result, tuple) else result
        if type(output) is not torch.Tensor or output.layout != torch.strided:
            return result
        if output.is_floating_point() and not self._is_paused():
            values = output.as_strided([output.numel()], [1])  # A new tensor has no gaps, whatever its memory format.
            rows, rest = divmod(len(values), _PERIOD)
            for block in (values[rest:].view(rows, _PERIOD), values[:rest]):
                block.addcmul_(block, _pattern(output.device, output.dtype)[: block.shape[-1]], value=self._roundoff)
        return result


@functools.cache
def _pattern(device: torch.device, dtype: torch.dtype) -> torch.Tensor:
    return torch.from_numpy(numpy.random.RandomState(0).uniform(-1, 1, _PERIOD)).to(dtype).to(device)


@contextlib.contextmanager
def without_tuning() -> Iterator[None]:
    """Keeps cuDNN from timing its kernels for sizes that the training may never use.

    PyTorch caches a kernel for each size and each value of `deterministic`. So a real step of the same size still gets
    a tuned kernel.
    """
    cudnn = torch.backends.cudnn
    before = cudnn.benchmark, cudnn.deterministic
    cudnn.benchmark, cudnn.deterministic = False, True
    try:
        yield
    finally:
        cudnn.benchmark, cudnn.deterministic = before
