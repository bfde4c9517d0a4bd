"""Shares any iterable of ready-made batches. Each worker reads all of it, and trains its rows of each batch.

A class such as `list` cannot get another `__iter__`, so `prepare` returns a stand-in: `Batches` or `BatchIterator`.
"""

from __future__ import annotations

import copy
import operator
from collections.abc import Iterator, Sized
from typing import Any

import torch
from torch.utils.data import DataLoader, Dataset

from paceline._data import contrast, rows
from paceline._data.generators import mix_seed
from paceline._data.stream import Batch, Cursor, Epoch, Stream, Window
from paceline.errors import InvalidArgument

_END = object()


class _StandIn:
    """A copy or a pickle of a stand-in is one of its source."""

    _source: Any

    def __copy__(self) -> object:
        return copy.copy(self._source)

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.getitem, ([self._source], 0)


class Batches(_StandIn):
    """Stands in for an iterable, and has its attributes."""

    def __init__(self, source: object) -> None:
        vars(self)["_source"] = source

    def __iter__(self) -> Iterator[object]:
        return (batch for batch in self._source)  # A further `iter` must not start the source again.

    def __len__(self) -> int:
        return len(self._source)

    def __bool__(self) -> bool:
        return bool(self._source)

    def __getitem__(self, key: object) -> object:
        return self._source[key]

    def __setitem__(self, key: object, batch: object) -> None:
        raise changed_list()

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_source"), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._source, name, value)


class BatchIterator(_StandIn):
    """Stands in for an iterator. All calls of `next` go through one loop over `batches`.

    Attributes
    ----------
    count
        Batches that the script has taken.
    padding
        Further batches for `next`, after that loop has ended.
    """

    def __init__(self, source: Iterator[object]) -> None:
        vars(self).update(batches=Batches(source), count=0, padding=iter(()), _loop=None)

    def __iter__(self) -> Iterator[object]:
        if not is_one_pass(source_of(self.batches)):
            vars(self)["_loop"] = self.batches.__iter__()
        return self._rest()

    def __next__(self) -> object:
        batch = self._take()
        return next(self.padding) if batch is _END else batch

    def __len__(self) -> int:
        return len(self.batches)

    def __bool__(self) -> bool:
        return bool(self.batches)

    def __getattr__(self, name: str) -> Any:
        if name == "send":
            raise InvalidArgument(
                "the workers cannot share a generator that takes values by send()",
                "let the generator compute them from its own count of batches",
            )
        return getattr(object.__getattribute__(self, "batches"), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.batches, name, value)

    def _rest(self) -> Iterator[object]:
        while (batch := self._take()) is not _END:
            yield batch

    def _take(self) -> object:
        if self._loop is None:
            with torch.enable_grad():  # An iterator has no second pass for an evaluation.
                vars(self)["_loop"] = iter(self.batches)
        batch = next(self._loop, _END)
        vars(self)["count"] += batch is not _END
        return batch


def changed_list() -> InvalidArgument:
    """Outside a source, each worker draws its own random numbers."""
    return InvalidArgument(
        "the script changes its list of batches after paceline.prepare(), and each worker may change it differently",
        "give prepare() an object whose __iter__ does that, as in `return iter(random.sample(batches, len(batches)))`",
    )


def source_of(batches: Batches) -> Any:
    return batches._source


def is_one_pass(source: object) -> bool:
    """Says whether a second loop goes on where the first one was. An `__iter__` that does anything may start again."""
    code = getattr(getattr(type(source), "__iter__", None), "__code__", None)
    return isinstance(source, Iterator) and (code is None or not code.co_names)


class RowStream(Stream):
    """Reads each batch when the script alone would read it, and begins each epoch with one call of `iter`.

    So the source's own position and its `state_dict()` are right between two steps. A batch is a list of `rows.Row`.
    The data set of `loader` is the source, and the run never loops over that loader.
    """

    requirement = "must be the same on all workers"

    def __init__(self, loader: DataLoader[object], accumulation: int = 1, limit: int | None = None) -> None:
        super().__init__(loader, accumulation, limit)
        self._source: Any = loader.dataset
        self.adaptive, self.has_position = "", hasattr(self._source, "state_dict")

    def begin(self, epoch: int) -> None:
        """Reads the first batch, which decides `batch_size`. A further call does nothing."""
        if self._probes:
            return
        self._epochs[-1] = Epoch(0, self._generators.states())  # With one token, a replica leaves the loop open.
        self._probes = self.window(0)[:1]
        if not self._probes:
            raise InvalidArgument(
                f"the {type(self._source).__name__} in paceline.prepare() gives no batch",
                "check its files, and that no earlier loop has used it up",
            )
        self.batch_size = len(self._probes[0])

    def has_even_windows(self, accumulation: int) -> bool:
        return False  # Each batch may have another size.

    def read_ahead(self, index: int) -> None:
        """Only a script that knows the length can treat the last step differently."""
        if isinstance(self._source, Sized) and index * self.accumulation >= len(self._source):
            self.window(index)

    def look_for_end(self, steps: int) -> None:
        """A source that goes on in its next loop would lose the batch."""
        if self.run_seed is not None or not self._may_run_dry():
            super().look_for_end(steps)

    def first_samples(self) -> list[list[object]]:
        return [[rows.join([row]) for row in self._probes[0][: self.compared_samples]]] * 2

    def read(self, batch: Batch, expected: object = None) -> Any:
        fitting = rows.joinable(batch)
        self.has_lost_samples |= len(fitting) < len(batch)
        return rows.join(fitting)

    def scan(self, samples: Batch) -> list[contrast.Traits]:
        return contrast.scan(rows.join([row]) for row in samples)

    def digest(self, epoch: int) -> int:
        return mix_seed(*(ord(letter) for batch in self.window(0)[:1] for letter in "".join(rows.outline(batch[0]))))

    def regroup(self, first: list[Batch]) -> None:
        """Gives each window as many batches as `first`, which is the epoch's first window now."""
        if cursor := self._cursor:
            self.window(len(first) - 1)
            later = [self.window(index)[0] for index in range(len(first), cursor.count)]
            cursor.restart(first + later)
        self.accumulation = len(first)

    def _can_read_again(self) -> bool:
        return not self._may_run_dry()

    def _states_at_start(self, epoch: Epoch) -> list[Any]:
        """Each worker reads each epoch, so the order needs no seed of the run."""
        with self._generators.preserved():
            self._generators.load(epoch.states)
            self.skip_seeds(epoch.foreign_seeds)
            return self._generators.states()

    def _size_of(self, batch: Batch) -> int:
        return int(batch[0].whole.size)

    def _batches(self, dataset: Dataset[object], is_first: bool) -> Iterator[Batch]:
        before = self._generator.get_state()
        for batch in dataset:  # type: ignore[attr-defined]
            self.shuffles = self.shuffles or not before.equal(self._generator.get_state())
            yield rows.split(batch)


class OnePassStream(RowStream):
    """Serves a generator. It has one epoch and no state, so a worker that joins or resumes reads up to its step."""

    def digest(self, epoch: int) -> int:
        return 0  # The workers have compared the first batch before they joined.

    def state_dict(self, epoch: int) -> dict[str, object]:
        return {}

    def load_state_dict(self, received: dict[str, Any], epoch: int) -> None:
        pass

    def _find(self, epoch: Epoch, index: int) -> Window | None:
        cursor: Cursor = self._cursor or self._open(epoch, self._source)
        self._cursor = cursor
        if index < cursor.count - len(cursor.windows):
            self._lose_samples()
            return None
        return self._reach(cursor, epoch, index)
