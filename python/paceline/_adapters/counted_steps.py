"""Serves a loop that accumulates gradients by hand under a policy, and has not said over how many batches.

A push covers a whole optimizer step, and a worker leaves out the steps of others. So the run must know that number.
Lockstep does not need it, because it can exchange after each batch.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from torch.optim import Optimizer

from paceline._adapters.loops import LoaderLoop
from paceline._base import advice
from paceline._base.backend import Assignment
from paceline._data.division import Iteration
from paceline._data.iterables import RowStream
from paceline._data.sources import Source
from paceline._data.stream import Batch
from paceline._step.session import Session
from paceline._step.step import Step
from paceline._step.window import Window
from paceline.errors import InvalidArgument

_MAX_BATCHES = 4096  # The first step keeps all its batches in memory.


class CountedStepLoop(LoaderLoop):
    """Keeps the first window open until the script calls its optimizer. All later windows have as many batches.

    Only the batches of an epoch's first step are known before that. Any other start, as of an audit, follows a dummy.
    """

    def __init__(self, session: Session, source: Source) -> None:
        super().__init__(session, source, 1)
        assert isinstance(session.setup.stream, RowStream)
        self._stream = session.setup.stream
        self._is_counted = False
        session.watch_updates(self._on_update)

    def _open_epoch(self) -> Window | None:
        if self._is_counted or self._begins_with_first_step():
            return super()._open_epoch()
        return self._session.dummy_window()

    def _begins_with_first_step(self) -> bool:
        session = self._session
        assert not session.backend.replicates
        if session.backend.count_dry_run() or not session.await_window():
            return False
        awaited, progress = session.cursor.awaited, session.progress
        return isinstance(awaited, Assignment) and progress.run_start + awaited.step <= progress.epoch_start

    def _iterations(self, window: Window) -> Iterator[Iteration]:
        yield from window.iterations
        step = self._session.step
        if self._is_counted or step is None or not step.has_trained:
            return
        batches = self._stream.window(0)
        while not step.has_stepped and (following := self._stream.window(len(batches))):
            if len(batches) >= _MAX_BATCHES:
                raise InvalidArgument(
                    f"the script has trained {_MAX_BATCHES} batches without an optimizer step", advice.accumulation()
                )
            batches = batches + following
            yield step.continue_with(self._same_part(step, following[0]))
        self._is_counted, self._accumulation = True, len(batches)
        self._session.set_accumulation(batches)

    def _same_part(self, step: Step, batch: Batch) -> Iteration:
        """Returns this worker's rows of a further batch. The push has one weight, so a factor corrects each share."""
        last, division = step.window.iterations[-1], self._session.setup.division
        if not step.window.parts:
            return dataclasses.replace(last)
        _, begin, end = step.window.parts[0]
        own = batch[division.boundary(begin, len(batch)) : division.boundary(end, len(batch))]
        factor = float(bool(own)) if step.is_sum else len(own) / len(batch) / last.weight
        if factor != 1:
            self._session.gradients.apply_factors()
        return dataclasses.replace(last, indices=own or last.indices, factor=factor)

    def _on_update(self, optimizer: Optimizer, is_after: bool) -> bool:
        step = self._session.step
        if self._is_counted and step and step.window.assignment and not step.ends_window:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} all steps need the same number of batches, "
                f"but the script steps early after a first step of {self._accumulation}",
                f"change the size of the batches instead of their number, or leave out {advice.SERVER_OPTION}",
            )
        return True
