"""Finds the lengths of a `Trainer`'s samples, where that runs no code of the script's data set."""

from __future__ import annotations

import contextlib
import copy
import sys
from collections.abc import Iterator
from typing import Any

import numpy
from numpy.typing import NDArray
from torch.utils.data import DataLoader, SequentialSampler
from transformers.trainer_pt_utils import LengthGroupedSampler
from transformers.trainer_utils import RemoveColumnsCollator

from paceline import _compat_huggingface
from paceline._data.costs import Costs, Lengths
from paceline._data.generators import Generators
from paceline._data.reader import copy_of

_MAX_SAMPLES = 10**7


def find_costs(loader: DataLoader[object], batch_size: int, source: object, column: str) -> Costs | None:
    """Returns None if the lengths are unknown or equal.

    `source` is the script's data set, which may have a column of lengths.
    """
    dataset: Any = loader.dataset
    if not (type(dataset) is list or _is_arrow(dataset)) or not 0 < batch_size <= len(dataset) <= _MAX_SAMPLES:
        return None
    # A column may be missing or hold other things, and a collator may raise anything.
    with contextlib.suppress(Exception):
        if _has_tokens(dataset):
            lengths, is_padded = _as_collated(_token_counts(dataset), loader)
        else:  # The loader's data set lacks the columns that the model does not take.
            lengths, is_padded = _column(source, column).clip(1), True
        if lengths.shape == (len(dataset),) and lengths.min() < lengths.max() < numpy.inf:
            return Costs(lengths, batch_size, _typical_order(lengths, loader), is_padded)
    return None


@contextlib.contextmanager
def borrowed_collator(loader: DataLoader[object]) -> Iterator[Any]:
    """Yields a copy of the loader's collator. Afterwards the original draws as if the copy had not run."""
    inner = outer = copy.copy(loader.collate_fn)
    if isinstance(outer, RemoveColumnsCollator):
        inner = outer.data_collator = copy.copy(outer.data_collator)
    with Generators(inner).preserved():
        yield outer


def _is_arrow(dataset: object) -> bool:
    return type(dataset) is getattr(sys.modules.get("datasets"), "Dataset", None)


def _has_tokens(dataset: Any) -> bool:
    if _is_arrow(dataset):
        return "input_ids" in dataset.column_names and dataset.format["type"] != "custom"
    return "input_ids" in dataset[0]


def _token_counts(dataset: Any) -> Lengths:
    if not _is_arrow(dataset):
        return numpy.array([len(row["input_ids"]) for row in dataset])
    counts = [chunk.value_lengths().to_numpy() for chunk in dataset.data.column("input_ids").chunks]
    return numpy.asarray(numpy.concatenate(counts)[_compat_huggingface.selected_rows(dataset)])


def _column(dataset: Any, name: str) -> Lengths:
    if _is_arrow(dataset):
        return numpy.array(dataset.data.column(name).to_numpy()[_compat_huggingface.selected_rows(dataset)], float)
    return numpy.array([row[name] for row in dataset] if type(dataset) is list else [], float)


def _as_collated(lengths: Lengths, loader: DataLoader[Any]) -> tuple[Lengths, bool]:
    """A collator may truncate, pad to a fixed length, or join its samples.

    Returns the lengths after it, and whether it pads.
    """

    def tokens(*indices: int) -> int:
        return int(collate([copy_of(dict(loader.dataset[index])) for index in indices])["input_ids"].numel())

    short, long = int(lengths.argmin()), int(lengths.argmax())
    if lengths[short] == lengths[long]:
        return lengths, True
    with borrowed_collator(loader) as collate:
        min_tokens, max_tokens = tokens(short), tokens(long)
        is_single = getattr(loader.batch_sampler, "batch_size", 0) == 1  # Its collator may be unable to pad.
        return lengths.clip(max(1, min_tokens), max_tokens), is_single or tokens(short, long) >= 2 * max_tokens


def _typical_order(lengths: Lengths, loader: DataLoader[object]) -> NDArray[numpy.intp]:
    sampler = getattr(loader.batch_sampler, "sampler", None)
    if isinstance(sampler, LengthGroupedSampler):
        return lengths.argsort()[::-1]
    if isinstance(sampler, SequentialSampler):
        return numpy.arange(len(lengths))
    return numpy.random.RandomState(0).permutation(len(lengths))
