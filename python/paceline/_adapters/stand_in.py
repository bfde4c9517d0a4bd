"""Follows a script that takes its batches from a stand-in of `_data/iterables.py`."""

from __future__ import annotations

import contextlib
from collections.abc import Generator, Iterator

from paceline import _copies
from paceline._data.iterables import BatchIterator, changed_list, source_of
from paceline._data.sources import Source
from paceline._step.session import Session
from paceline.errors import InvalidArgument


class StandInWatch:
    """Refuses a loop that trains other batches than those that the run has just given it."""

    def __init__(self, session: Session, source: Source) -> None:
        self._session = session
        self._has_trained = False
        self._source = source_of(source.iterable)
        self._first_batches: list[int] | None = None  # Identities of a list's batches in the first loop.
        self._hooks = session.cleanup.enter_context(contextlib.ExitStack())
        for optimizer in session.components.optimizers:
            self._hooks.enter_context(_copies.hidden_hook(optimizer.register_step_pre_hook(_refuse_early_step)))
        if source.iterator is not None:
            vars(source.iterator)["padding"] = self._missed_batches(source.iterator)

    def follow(self, batches: Generator[object, None, None]) -> Iterator[object]:
        """A loop that reads ahead takes its second batch before its first backward pass."""
        self._hooks.close()
        self._check_list()
        with contextlib.closing(batches):
            for batch in batches:
                yield batch
                self._has_trained |= self._session.has_trained
                if not self._has_trained:
                    raise InvalidArgument(
                        "the script takes a second batch before it has trained the first one, "
                        "but a worker learns its rows only for the batch that it trains next",
                        "take each batch just before its forward pass. Read ahead or skip batches inside the "
                        "generator, because the loop sees only its share of each, and evaluate on another one",
                    )

    def _check_list(self) -> None:
        if not isinstance(self._source, list):
            return
        batches = list(map(id, self._source))
        self._first_batches = self._first_batches or batches
        if batches != self._first_batches:
            raise changed_list()

    def _missed_batches(self, iterator: BatchIterator) -> Iterator[object]:
        """Yields dummies until `next` has worked as often as alone.

        A worker that has missed steps is at the end of the data before its own `for step in range(n)` ends.
        """
        session, count = self._session, iterator.count
        while stream := session.setup.stream:
            for one in session.dummy_window().iterations:
                stream.window(max(count // stream.accumulation, session.progress.step - session.progress.epoch_start))
                if count >= stream.length:
                    return session.end_window()
                batch = session.read(one)
                session.begin_iteration(one)
                count += 1
                yield batch


def _refuse_early_step(*_: object) -> None:
    raise InvalidArgument(
        "the script steps its optimizer, but has taken no batch from the object that paceline.prepare() has returned",
        "write model, optimizer, batches = paceline.prepare(model, optimizer, batches), just before the loop",
    )
