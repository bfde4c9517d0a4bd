"""Gives the script's loader the position that it would have alone, in `state_dict()` and after `load_state_dict()`."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from torch.utils.data import DataLoader

from paceline import _compat_torchdata, _patches
from paceline._data.prefetcher import loader_inside
from paceline._data.sources import Source
from paceline._data.stateful import StatefulOrder, StatefulStream
from paceline._step.session import Session
from paceline.errors import InvalidArgument

_OTHER_WAYS = "use `paceline run --resume latest`, or torchdata's StatefulDataLoader with all data on each machine"


class LoaderPosition:
    """Refuses a position that the run cannot follow, because the script would train some samples twice."""

    def __init__(self, session: Session, source: Source, reads_ahead: bool = False) -> None:
        """With `reads_ahead`, the loop alone would have ended its loader as soon as it takes the last batch."""
        self._session, self._reads_ahead = session, reads_ahead
        order, given = session.setup.order, source.iterable
        self._order = order if isinstance(order, (StatefulOrder, StatefulStream)) else None
        own = given if isinstance(given, DataLoader) else loader_inside(given)
        inner: Any = getattr(given, "base_dataloader", own)  # Accelerate wraps PyTorch's loader.
        self._loader = None if source.has_rows else inner
        self.has_ended = False  # Whether the script's last loop has run to its end.
        loaders: list[Any] = [inner, given] if isinstance(given, DataLoader) and given is not inner else [inner]
        for loader in loaders if hasattr(self._loader, "state_dict") else ():
            method = functools.partialmethod(lambda _, original: self.state_dict(original), loader.state_dict)
            session.cleanup.callback(_patches.LOADER.override(loader, "state_dict", method))

    def is_used_up(self) -> bool:
        """Says whether the next loop is empty. The loader then runs that loop by itself, before the run begins."""
        return self._order is not None and not self._session.has_joined and self._order.is_used_up()

    def begin_loop(self) -> int:
        """Returns the batches of the epoch that the script's own checkpoint has trained."""
        session, self.has_ended = self._session, False
        state = _compat_torchdata.loaded_state(self._loader)
        if not state or not _compat_torchdata.batches_in(state):
            return 0
        if self._order is None:
            raise InvalidArgument(f"the run cannot begin at the position of this {self._name}", _OTHER_WAYS)
        if session.has_joined:
            raise InvalidArgument(
                f"the script has loaded a position into its {self._name} after the first batch",
                "call load_state_dict() before the script reads from that loader",
            )
        session.skip_batches(skipped := self._order.skipped_batches())
        return skipped

    def resume_framework(self, trained: int) -> int | None:
        """A framework's checkpoint has trained these batches of its open epoch, and has loaded the loader's state.

        Returns the batches that the first epoch leaves out, or None if the framework's own count holds.
        """
        order = self._order
        loader: Any = self._loader
        state = _compat_torchdata.loaded_state(loader)
        if not (order and state and _compat_torchdata.batches_in(state)) or _compat_torchdata.is_finished(state):
            return None
        if order.is_used_up() or order.skipped_batches() >= order.length:
            # The framework has ended that epoch before the loader has noticed. So the loader ends its loop now.
            next(iter(loader), None)
            _compat_torchdata.set_loaded_state(loader, None)
            return None
        if isinstance(order, StatefulStream):
            order.counted_batches = trained
        return order.skipped_batches() or None

    def state_dict(self, original: Callable[[], object]) -> object:
        session = self._session
        if not session.has_joined:
            return original()
        batches = self._batches()
        if self._order:
            has_ended = (self.has_ended or self._reads_ahead) and batches == session.setup.epoch_batches
            return self._order.loader_state(session.progress.epoch, batches, has_ended)
        if batches and not self.has_ended:
            raise InvalidArgument(
                f"the state_dict() of this {self._name} lacks the run's position in the epoch",
                f"save it between two epochs. Or {_OTHER_WAYS}",
            )
        return original()

    def _batches(self) -> int:
        """Returns how many batches of the epoch the script would have taken alone."""
        setup, step, progress = self._session.setup, self._session.step, self._session.progress
        accumulation = setup.division.accumulation
        if step and step.window.counts:
            batches = step.window.index * accumulation + (accumulation if step.ends_window else step.backward_passes)
        else:
            batches = max(0, progress.step - progress.epoch_start) * accumulation
        return min(batches, setup.epoch_batches)

    @property
    def _name(self) -> str:
        return type(self._loader).__name__
