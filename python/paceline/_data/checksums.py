"""Checksums of ready-made batches. They depend on the order of the rows, and allow for another machine's rounding."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import Any

import numpy
import torch

_MAX_VALUES = 4096  # Values of each tensor that count.

Checksum = list[list[float]]  # Pairs of a value and its tolerance.


def of_columns(columns: Sequence[Any]) -> Checksum:
    """Takes the tensors, arrays and lists of a batch. A text beside numbers may be a path, so it does not count."""
    numeric = [values for values in map(_numbers_in, columns) if values is not None]
    if not numeric:
        return [[zlib.crc32(repr([column for column in columns if isinstance(column, list)]).encode()), 0]]
    return [pair for values in numeric for pair in _of_values(*values)]


def agree(own: Checksum, other: Checksum) -> bool:
    return len(own) == len(other) and all(abs(one[0] - two[0]) <= one[1] for one, two in zip(own, other))


def _numbers_in(column: Any) -> tuple[numpy.typing.NDArray[numpy.float64], float] | None:
    """Returns some values, and their relative rounding error."""
    if isinstance(column, torch.Tensor) and not column.is_complex():
        roundoff = torch.finfo(column.dtype).eps if column.is_floating_point() else 0.0
        return _some(column.detach()).cpu().double().numpy(), roundoff
    has_texts = isinstance(column, list) and any(isinstance(value, (str, bytes)) for value in column)
    if not (has_texts or isinstance(column, torch.Tensor)) and (array := numpy.asarray(column)).dtype.kind in "biuf":
        return _some(array).astype(float), float(numpy.finfo(array.dtype).eps) if array.dtype.kind == "f" else 0.0
    return None


def _some(values: Any) -> Any:
    flat = values.reshape(-1)
    return flat[:: len(flat) // _MAX_VALUES | 1]


def _of_values(values: numpy.typing.NDArray[numpy.float64], roundoff: float) -> Checksum:
    if not roundoff:
        return [[zlib.crc32(values.astype("<f8").tobytes()), 0]]
    values = numpy.nan_to_num(values, nan=0, posinf=0, neginf=0).clip(-1e30, 1e30)
    tolerance = max(1e-3, 4 * roundoff) * float(numpy.sqrt(numpy.square(values).sum()))
    angles = numpy.arange(len(values))
    return [[float((values * wave(angles)).sum()), tolerance] for wave in (numpy.cos, numpy.sin)]
