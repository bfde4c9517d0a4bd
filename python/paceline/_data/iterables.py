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

from paceline._base.backend import ENDLESS
from paceline._data import checksums, contrast, rows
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
    goes_on
        Asks the source again after its end, and says whether it has a further batch.
    """

    def __init__(self, source: Iterator[object]) -> None:
        vars(self).update(
            batches=Batches(source), count=0, padding=iter(()), goes_on=lambda: True, _loop=None, _has_ended=False
        )

    def __iter__(self) -> Iterator[object]:
        if not keeps_its_place(source_of(self.batches)) or (self._has_ended and self.goes_on()):
            self._begin_loop()
        return self._rest()

    def __next__(self) -> object:
        if self._has_ended and keeps_its_place(source_of(self.batches)) and self.goes_on():
            self._begin_loop()
        if (batch := self._take()) is _END and (batch := next(self.padding, _END)) is _END:
            vars(self)["_has_ended"] = True
            raise StopIteration
        return batch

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
        vars(self)["_has_ended"] = True

    def _begin_loop(self) -> None:
        vars(self).update(_loop=self.batches.__iter__(), _has_ended=False)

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


def keeps_its_place(source: object) -> bool:
    """Says whether a call of `iter` cannot change the source. The run then needs no new epoch for each loop."""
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
        self.checksums: list[tuple[str, int, checksums.Checksum]] = []  # Each with its epoch and its batch's number.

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
        return 0  # The workers compare `checksums` instead.

    def regroup(self, first: list[Batch]) -> None:
        """Gives each window as many batches as `first`, which is the epoch's first window now."""
        if cursor := self._cursor:
            self.window(len(first) - 1)
            later = [self.window(index)[0] for index in range(len(first), cursor.count)]
            cursor.restart(first + later)
        self.accumulation = len(first)

    def _open(self, epoch: Epoch, dataset: Dataset[object], processes: Any = None) -> Cursor:
        def noted(batches: Iterator[Batch]) -> Iterator[Batch]:
            for number, batch in enumerate(batches):
                if (number + 1).bit_count() == 1 and dataset is self._source:
                    self.checksums.append((name, number, checksums.of_columns(rows.columns_of(batch[0]))))
                yield batch

        cursor, name = super()._open(epoch, dataset), f"{epoch.number} {epoch.foreign_seeds}"
        cursor.batches = noted(cursor.batches or iter(()))
        return cursor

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
    """Serves an iterator, such as a generator. An epoch lasts until its `StopIteration`.

    It has no state, so a worker that joins or resumes reads each epoch, up to its step.
    """

    _next: tuple[Epoch, Cursor] | None = None

    def goes_on(self) -> bool:
        """The script asks for a batch after its loop has ended. It may have reset the source since."""
        if self._cursor and self._cursor.batches is None and not self._next:
            epoch = Epoch(0, self._cursor.states, self._epochs[-1].number + 1)
            if self._reach(cursor := self._open(epoch, self._source), epoch, 0):
                self._next = epoch, cursor
        return self._next is not None

    def begin_epoch(self) -> None:
        if self._next:
            self._epochs[-1].steps = self._cursor.count if self._cursor else 0
            (epoch, self._cursor), self._next = self._next, None
            self._epochs.append(epoch)

    def read_to_end(self) -> None:
        self.window(ENDLESS // self.accumulation - 1)

    def read_ahead(self, index: int) -> None:
        """The script may reset the source before its next batch."""

    def advance(self, steps: int) -> None:
        pass

    def state_dict(self, epoch: int) -> dict[str, object]:
        return {}

    def load_state_dict(self, received: dict[str, Any], epoch: int) -> None:
        pass

    def _find(self, epoch: Epoch, index: int) -> Window | None:
        cursor: Cursor = self._cursor or self._open(epoch, self._source)
        self._cursor = cursor
        if epoch is not self._epochs[-1] or index < cursor.count - len(cursor.windows):
            self._lose_samples()
            return None
        return self._reach(cursor, epoch, index)
