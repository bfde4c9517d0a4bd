"""Chooses how the run reads the batches of a script. No other module asks what kind of object a script has given.

| the script gives                               | `Source.order`   | a batch is a list of |
|------------------------------------------------|------------------|----------------------|
| a DataLoader with indices, or its prefetcher   | `Order`          | indices              |
| a DataLoader of a stream                       | `Stream`         | samples              |
| an object that wraps the loader of a stream    | `Stream`         | one whole batch      |
| torchdata's `StatefulDataLoader`               | see stateful.py  | indices or samples   |
| any other iterable, such as a list             | `RowStream`      | rows                 |
| a generator, or any other iterator             | `OnePassStream`  | rows                 |
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch.utils.data import DataLoader

from paceline import _compat_torchdata
from paceline._data import stream
from paceline._data.iterables import Batches, BatchIterator, OnePassStream, RowStream, keeps_its_place, source_of
from paceline._data.order import Order, can_share
from paceline._data.prefetcher import Prefetcher, is_prefetcher, loader_inside
from paceline._data.stateful import StatefulOrder, StatefulStream
from paceline._data.stream import Stream, is_stream
from paceline.errors import InvalidArgument


@dataclasses.dataclass(frozen=True)
class Source:
    """A script's batches, as the run reads them.

    Attributes
    ----------
    iterable
        The object over which the script loops.
    loader
        The loader from which the run reads.
    order
        The class that gives the batches of each step.
    prefetcher
        The script's own way to read `loader` ahead.
    iterator
        The stand-in on which the script calls `next`.
    """

    iterable: Any
    loader: DataLoader[object]
    order: type[Order] | type[Stream]
    prefetcher: Prefetcher | None = None
    iterator: BatchIterator | None = None

    @property
    def has_rows(self) -> bool:
        return issubclass(self.order, RowStream)


def with_stand_in(given: Any) -> Any:
    """Returns a stand-in for a source of batches, unless the run can take over the loop of that object itself."""
    if isinstance(given, BatchIterator) and given.count:
        raise InvalidArgument("this iterator has served an earlier training", "make a new one for each training")
    if not isinstance(given, Iterable) or isinstance(given, (Batches, BatchIterator)) or _has_loader(given):
        return given
    return BatchIterator(given) if isinstance(given, Iterator) else Batches(given)


def looped_over(given: Any) -> Any:
    """Returns the object whose `__iter__` gives the script its batches."""
    return given.batches if isinstance(given, BatchIterator) else given


def choose(given: Any) -> Source | None:
    """Takes a loader, or a result of `with_stand_in`. Returns None if each worker must read its own batches.

    Raises
    ------
    InvalidArgument
        The object has a loader inside, but no loop that the run could follow.
    """
    if isinstance(given, BatchIterator):
        return dataclasses.replace(_of_iterable(given.batches), iterator=given)
    if isinstance(given, Batches):
        return _of_iterable(given)
    outer = getattr(given, "base_dataloader", given)  # Accelerate wraps PyTorch's loader.
    if isinstance(outer, DataLoader):
        return _of_own_loader(given, outer) if can_share(given) else None
    inner = loader_inside(outer)
    if is_stream(inner):
        return Source(given, stream.wrapped(outer), Stream)
    if inner is None or not can_share(inner):
        return None
    if not is_prefetcher(outer):
        raise InvalidArgument(
            f"the run cannot tell which batch of a {type(given).__name__} the script trains",
            "give paceline.prepare() the DataLoader inside, and loop over that loader",
        )
    return dataclasses.replace(_of_own_loader(given, inner), prefetcher=Prefetcher(outer))


def of_loader(loader: DataLoader[object]) -> Source:
    """Serves a framework, which loops over the loader itself."""
    return _of_own_loader(loader, loader)


def _of_own_loader(given: object, loader: DataLoader[object]) -> Source:
    if _compat_torchdata.is_stateful(loader):
        return Source(given, loader, StatefulStream if is_stream(loader) else StatefulOrder)
    return Source(given, loader, Stream if is_stream(loader) else Order)


def _of_iterable(batches: Batches) -> Source:
    source = source_of(batches)
    loader: DataLoader[object] = DataLoader(source, batch_size=None)
    return Source(batches, loader, OnePassStream if keeps_its_place(source) else RowStream)


def _has_loader(given: object) -> bool:
    """Says whether each loop over the object is a loop over a DataLoader."""
    inner = loader_inside(given)
    return isinstance(given, DataLoader) or (inner is not None and (is_stream(inner) or is_prefetcher(given)))


def gives_batches(given: object) -> bool:
    if isinstance(given, (DataLoader, Batches, BatchIterator)) or loader_inside(given) is not None:
        return True
    if isinstance(given, (str, bytes, Mapping)) or _is_component(given):
        return False
    if isinstance(given, Sequence) and len(given) > 0 and _is_component(given[0]):  # A list of optimizers, say.
        return False
    return isinstance(given, Iterable)


def _is_component(given: object) -> bool:
    return isinstance(given, (torch.nn.Module, torch.optim.Optimizer)) or hasattr(given, "optimizer")
