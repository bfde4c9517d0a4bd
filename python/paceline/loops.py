"""The adapters for a script that has its own loop."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterator
from typing import Any

import torch
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from paceline import _compat
from paceline.process import logger
from paceline.session import Session, Turn

__all__ = ["LoaderLoop", "OwnDataLoop"]


class LoaderLoop:
    """Follows `for batch in loader`. A turn ends when the script asks for the batch after it, or leaves the loop."""

    def __init__(self, session: Session, loader: DataLoader[Any], accumulation: int) -> None:
        self._session = session
        self._loop: object = None  # This marks the newest loop. Python may close an older one late.
        self._has_looked = False  # The script has taken the first batch of an epoch, and has not trained on it.
        self._next_epoch: int | None = None
        session.use_loader(loader, accumulation)
        whole = type(loader).__iter__
        # Without gradients the script evaluates on its training data, and needs all of it.
        _compat.override(loader, "__iter__", lambda _: self._batches() if torch.is_grad_enabled() else whole(loader))

    def enter(self, epoch: int) -> int:
        """Returns the first epoch from this one on that the run has not left. The next loop trains it."""
        session = self._session
        if not session.has_joined:
            self._begin(epoch)
            while session.is_behind and not session.is_done:
                self._begin(session.run_epoch)
        self._next_epoch = max(epoch, session.progress.epoch if session.is_done else session.run_epoch)
        return self._next_epoch

    def _begin(self, epoch: int | None) -> Turn | None:
        """Begins an epoch, and returns its first turn. The turn that the script has only looked at comes again."""
        session = self._session
        if self._has_looked and session.turn and not session.has_trained and epoch in (None, session.epoch):
            return session.turn
        session.begin_epoch(epoch)
        self._has_looked = True
        return session.next_turn(or_dummy=True)

    def _batches(self) -> Iterator[Any]:
        session = self._session
        loop = self._loop = object()
        turn = self._begin(self._next_epoch)
        self._next_epoch = None
        try:
            while turn:
                for each in turn.passes:
                    batch = session.read(each)
                    session.begin_pass(each)
                    yield batch
                    if self._loop is not loop:
                        return
                    self._has_looked = False
                turn = session.next_turn()
        except GeneratorExit:
            # An exception in the loop's body comes here too. So a turn without an update stays open.
            if self._loop is loop and session.turn and session.turn.has_updated and not sys.is_finalizing():
                session.leave_epoch()
            raise


class OwnDataLoop:
    """Follows a script that draws its own data. A turn ends with the step of its last optimizer."""

    def __init__(self, session: Session, accumulation: int) -> None:
        self._session = session
        self._is_stale = False  # The gradient belongs to a model that the run has replaced.
        session.division = dataclasses.replace(session.division, accumulation=accumulation)
        session.on_update = self._on_update

    def batch_size(self, whole: int) -> int:
        """Returns this worker's part of a batch."""
        session = self._session
        if not session.has_joined:
            session.division = dataclasses.replace(session.division, batch_size=whole)
            self._begin()
        assert session.turn
        if session.turn.assignment is None:
            return whole
        division = session.division
        size = sum(division.boundary(each.end, whole) - division.boundary(each.begin, whole) for each in session.turn.assignment.parts)
        return min(whole, max(size, division.least))

    def _begin(self) -> None:
        session = self._session
        if session.settings.rank == 0 and not session.division.batch_size:
            logger.warning(
                "paceline: no loader is shared, so each worker trains whole batches of its own. The global random generators differ "
                "between the workers. Add paceline.rank() to the seed of others. To split batches, draw paceline.batch_size(n) samples"
            )
        session.begin_epoch()
        self._next_turn()
        for schedule in session.replica.schedules if session.division.batch_size else ():
            schedule.complete_step()

    def _next_turn(self) -> None:
        session = self._session
        turn = session.next_turn() or session.dummy_turn()
        session.begin_pass(turn.passes[0])
        session.gradients.deferred = session.division.accumulation - 1

    def _on_update(self, optimizer: Optimizer, is_after: bool) -> bool:
        session = self._session
        if not session.has_joined:
            self._begin()
            self._is_stale = session.restores > 0
            session.gradients.is_pending = not self._is_stale
        if is_after and optimizer is session.components.optimizers[-1]:
            if not self._is_stale:
                self._next_turn()
            self._is_stale = False
        return not self._is_stale
