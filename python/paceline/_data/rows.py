"""Divides a ready-made batch into rows, and joins some rows again.

A batch is a tensor or an array, or tuples, lists and dictionaries of them. A list of texts or numbers has one entry
for each row. Single values, such as a text or a number, belong to all rows.
"""

from __future__ import annotations

import copy
import dataclasses
import numbers
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from typing import Any, NamedTuple

import numpy
import torch

_SINGLE = (type(None), str, bytes, numbers.Number, numpy.generic)
_ARRAYS = (torch.Tensor, numpy.ndarray)


@dataclasses.dataclass(frozen=True, eq=False)
class _Whole:
    batch: Any
    layout: list[object] | None  # What another batch must share to be joined with it. None if it cannot be divided.
    size: int  # bytes


class Row(NamedTuple):
    whole: _Whole
    number: int


def split(batch: object) -> list[Row]:
    """Returns the rows of a copy, because the source may fill the same buffer again.

    The whole batch is one row if its parts differ in their first dimension, or if it has an object of another kind.
    """
    batch = _map(copy_value, batch)
    leaves = _leaves(batch)
    columns = [leaf for leaf in leaves if not _is_single(leaf)]
    lengths = {len(column) if _has_rows(column) else 0 for column in columns}
    rows = lengths.pop() if len(lengths) == 1 else 0
    layout: list[object] = [getattr(column, "shape", ())[1:] for column in columns]
    size = sum(leaf.nbytes for leaf in columns if isinstance(leaf, _ARRAYS) and _has_rows(leaf))
    whole = _Whole(batch, layout if rows else None, size)
    return [Row(whole, number) for number in range(rows or 1)]


def joinable(rows: Sequence[Row]) -> list[Row]:
    """Returns the rows that fit into one batch with the first row."""
    first = rows[0].whole
    return [row for row in rows if row.whole is first or (first.layout and row.whole.layout == first.layout)]


def join(rows: Sequence[Row]) -> Any:
    """Returns a new batch of these rows, on their device. They must be `joinable`."""
    if rows[0].whole.layout is None:
        return _map(copy_value, rows[0].whole.batch)
    wholes: list[_Whole] = []
    spans: list[slice] = []
    for whole, number in rows:
        if wholes and wholes[-1] is whole and spans[-1].stop == number:
            spans[-1] = slice(spans[-1].start, number + 1)
        else:
            wholes.append(whole)
            spans.append(slice(number, number + 1))

    def concatenate(*columns: Any) -> Any:
        if _is_single(columns[0]):
            return copy_value(columns[0])
        pieces = [column[span] for column, span in zip(columns, spans)]
        if isinstance(columns[0], torch.Tensor):
            return torch.cat(pieces)
        if isinstance(columns[0], numpy.ndarray):
            return numpy.concatenate(pieces)
        return [value for piece in pieces for value in piece]

    return _map(concatenate, *(whole.batch for whole in wholes))


def columns_of(row: Row) -> list[Any]:
    """Returns the tensors, arrays and lists of the row's whole batch."""
    return list(filter(_has_rows, _leaves(row.whole.batch)))


def _is_single(leaf: object) -> bool:
    return isinstance(leaf, _SINGLE) or (isinstance(leaf, _ARRAYS) and leaf.ndim == 0)


def _has_rows(leaf: object) -> bool:
    if isinstance(leaf, torch.Tensor):
        return leaf.ndim > 0 and leaf.layout is torch.strided and not leaf.is_nested
    if isinstance(leaf, numpy.ndarray):
        return leaf.ndim > 0
    return type(leaf) is list and all(isinstance(value, _SINGLE) for value in leaf)


def copy_value(leaf: object) -> object:
    return leaf.clone() if isinstance(leaf, torch.Tensor) else copy.copy(leaf)


def _leaves(batch: object) -> list[Any]:
    leaves: list[Any] = []
    _map(leaves.append, batch)
    return leaves


def _map(function: Callable[..., object], first: Any, *others: Any) -> Any:
    """Calls the function with the matching leaves of some batches. The result has the containers of the first one."""
    if isinstance(first, Mapping):
        result = copy.copy(first) if isinstance(first, MutableMapping) else {}
        for key, value in first.items():
            result[key] = _map(function, value, *(other[key] for other in others))
        return result
    if isinstance(first, (tuple, list)) and not _has_rows(first):
        parts = [_map(function, *values) for values in zip(first, *others)]
        return type(first)(*parts) if hasattr(first, "_fields") else type(first)(parts)
    return function(first, *others)
