"""Follows a script that takes its batches from a stand-in of `_data/iterables.py`."""

from __future__ import annotations

from collections.abc import Generator, Iterator

from paceline._base.backend import TRAINING_OVER
from paceline._data.iterables import BatchIterator, OnePassStream, changed_list, source_of
from paceline._data.sources import Source
from paceline._step.session import Session


class StandInWatch:
    """Keeps the source at the place that it has alone, also on a worker that misses steps."""

    def __init__(self, session: Session, source: Source) -> None:
        self._session, self._iterator = session, source.iterator
        self._source = source_of(source.iterable)
        self._first_batches: list[int] | None = None  # Identities of a list's batches in the first loop.
        if isinstance(stream := session.setup.stream, OnePassStream):
            vars(source.iterator)["goes_on"] = stream.goes_on

    def follow(self, batches: Generator[object, None, None]) -> Iterator[object]:
        self._check_list()
        if self._iterator is not None:
            vars(self._iterator)["padding"] = self._missed_batches(self._iterator, self._iterator.count)
        yield from batches
        cursor, stream = self._session.cursor, self._session.setup.stream
        run_epoch = max(cursor.progress.epoch, cursor.run_epoch)
        if isinstance(stream, OnePassStream) and cursor.epoch < run_epoch < TRAINING_OVER:
            stream.read_to_end()  # The script may reset the source next.

    def _check_list(self) -> None:
        if not isinstance(self._source, list):
            return
        batches = list(map(id, self._source))
        self._first_batches = self._first_batches or batches
        if batches != self._first_batches:
            raise changed_list()

    def _missed_batches(self, iterator: BatchIterator, first: int) -> Iterator[object]:
        """Yields dummies until `next` has worked as often as alone.

        A worker that has missed steps is at the end of the data before its own `for step in range(n)` ends.
        """
        session, count = self._session, iterator.count - first
        while stream := session.setup.stream:
            for one in session.dummy_window().iterations:
                stream.window(max(count // stream.accumulation, session.progress.step - session.progress.epoch_start))
                if count >= stream.length:
                    return session.end_window()
                batch = session.read(one)
                session.begin_iteration(one)
                count += 1
                yield batch
