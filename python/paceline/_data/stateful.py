"""Shares torchdata's `StatefulDataLoader`, whose `state_dict()` has the position in its epoch.

The run never loops over the script's own loader. So these classes begin at the position that the script has loaded,
and make the state that the loader would have alone. `_adapters/position.py` connects them with the script's loop.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from torch.utils.data import DataLoader, Dataset

from paceline import _compat_torchdata as torchdata
from paceline._compat_torchdata import State
from paceline._data.generators import GeneratorState
from paceline._data.order import Order
from paceline._data.samplers import Attributes, SamplerAttributes
from paceline._data.persistence import Processes
from paceline._data.stream import Batch, Cursor, Epoch, Stream

_START = -1  # Key of `StatefulOrder._start` among the `shuffling_states`.


def _take_loaded_state(loader: DataLoader[object]) -> State | None:
    """The run begins at this position, so the loader's own next loop must not."""
    if state := torchdata.loaded_state(loader):
        torchdata.set_loaded_state(loader, None)
    return state


def _first_state(loader: Any) -> State:
    """Returns the state before the first batch. It starts the processes of `loader`, which must be a copy."""
    torchdata.set_loaded_state(loader, None)
    vars(loader).update(persistent_workers=False, pin_memory=False)
    return copy.deepcopy(dict(loader.state_dict()))


class StatefulOrder(Order):
    """An epoch that the script resumes keeps its length. The run begins after the batches that are trained already."""

    has_position = True

    def __init__(self, loader: DataLoader[object], limit: int | None = None) -> None:
        super().__init__(loader, limit)
        self._resumed: tuple[int, State] | None = None  # The first epoch, and the sampler's position in it.
        # With processes, the loader begins two loops over its sampler, and uses the second one.
        self._loops_twice = loader.num_workers > 0
        self._before_draw: tuple[list[GeneratorState], Attributes, bool] = ([], {}, True)
        self._template: State | None = None

    def skipped_batches(self) -> int:
        """Returns how many batches of the epoch lie before the position that the script has loaded."""
        state = torchdata.loaded_state(self._loader)
        return torchdata.batches_in(state) if state and not torchdata.is_finished(state) else 0

    def is_used_up(self) -> bool:
        """Says whether the script has loaded the position after the last batch, so that its next loop is empty."""
        if not (state := torchdata.loaded_state(self._loader)):
            return False
        with self._generators.preserved(), SamplerAttributes(self._samplers).preserved():
            iterator, _ = self._loop(0, True, (0, torchdata.sampler_part(state)))
            return next(iterator, None) is None

    def begin(self, epoch: int) -> None:
        if state := _take_loaded_state(self._loader):
            self._resumed = epoch, torchdata.sampler_part(state)
            torchdata.load_dataset(self._loader.dataset, state)
        super().begin(epoch)

    def loader_state(self, epoch: int, batches: int, has_ended: bool) -> State:
        """Returns the loader's `state_dict()` after this number of the epoch's batches."""
        self.batches(epoch)
        states, attributes, draws_seed = self._before_draw
        samplers = SamplerAttributes(self._samplers)
        with self._generators.preserved(), samplers.preserved():
            if self._template is None or not self._loader.num_workers:  # It also has the data set's present state.
                self._template = _first_state(copy.copy(self._loader))
            samplers.write(attributes)
            self._generators.load(states)
            iterator, skipped = self._loop(epoch, draws_seed, self._resumed)
            for _ in range(batches - skipped + has_ended):
                next(iterator, None)
            return torchdata.moved(self._template, self._sampler, iterator, batches, has_ended)

    def shuffling_states(self) -> dict[int, GeneratorState]:
        states = super().shuffling_states()
        return states | {_START: self._start()} if states or self._resumed else {}

    def share(self, epoch: int, states: dict[int, GeneratorState]) -> None:
        self._adopt_start(states.get(_START, {}))
        super().share(epoch, {place: state for place, state in states.items() if place != _START})

    def state_dict(self, epoch: int) -> dict[str, object]:
        return super().state_dict(epoch) | (self._start() if self.run_seed is None else {})

    def load_state_dict(self, received: dict[str, Any], epoch: int) -> None:
        if self.run_seed is None:
            self._adopt_start(received)
        super().load_state_dict(received, epoch)

    def _start(self) -> dict[str, object]:
        return {"resumed": self._resumed, "loops_twice": self._loops_twice}

    def _adopt_start(self, start: Any) -> None:
        """A checkpoint of release 0.2.0 has neither key, and keeps the order with which its run has begun."""
        self._resumed, self._loops_twice = start.get("resumed"), bool(start.get("loops_twice"))

    def _iterate(self, epoch: int, draws_seed: bool) -> Iterator[object]:
        attributes = {key: own for key, own in SamplerAttributes(self._samplers).read().items() if own is not None}
        self._before_draw = self._generators.states(), attributes, draws_seed
        iterator, skipped = self._loop(epoch, draws_seed, self._resumed)
        first = list(itertools.islice(iterator, 1 if skipped else 0))
        return itertools.chain(first * (skipped + 1), iterator)  # The first batch stands in for the trained ones.

    def _loop(self, epoch: int, draws_seed: bool, resumed: tuple[int, State] | None) -> tuple[Iterator[object], int]:
        """Returns the loader's loop over its sampler, and the number of batches that it leaves out."""
        iterator = self._new_loop(epoch, draws_seed)
        if not resumed or resumed[0] != epoch:
            return iterator, 0
        position = resumed[1]
        iterator = torchdata.restore(self._sampler, iterator, position)
        if torchdata.is_finished(position):
            return self._new_loop(epoch, self._draws_seed_again), 0
        return iterator, torchdata.batches_in(position)

    def _new_loop(self, epoch: int, draws_seed: bool) -> Iterator[object]:
        iterator = super()._iterate(epoch, draws_seed)
        return iter(self._sampler) if draws_seed and self._loops_twice else iterator


class _Positioned(list[Any]):
    """A batch, with the loader's state after it."""

    state: State
    final_state: State | None = None  # The state after the loop, if this batch is its last one.


class StatefulStream(Stream):
    """Each worker's private loader reads all batches, so its state after a batch is that of the script alone."""

    has_position = True

    def __init__(self, loader: DataLoader[object], accumulation: int = 1, limit: int | None = None) -> None:
        super().__init__(loader, accumulation, limit)
        self.batch_size = loader.batch_size or 0
        self._resumed: State | None = None  # The position at which the first epoch begins.
        self.counted_batches = 0  # Batches before that position that the epoch includes, as Lightning counts.
        # Such a data set may keep its position in any attribute, which a shallow copy would share.
        self._moves_dataset = hasattr(loader.dataset, "load_state_dict") and not self.processes
        if self._moves_dataset:
            self.adaptive = ""

    @property
    def first_batch(self) -> int:
        """Number of batches before the position at which the script has begun."""
        return torchdata.batches_in(self._resumed) if self._resumed else 0

    def skipped_batches(self) -> int:
        """The first epoch is shorter instead, because the run knows no length of a stream."""
        return 0

    def is_used_up(self) -> bool:
        """Says whether the script has loaded the position after the last batch, so that its next loop is empty."""
        self._resumed = torchdata.loaded_state(self._original)
        return self.first_batch > 0 and not self._probe()

    def begin(self, epoch: int) -> None:
        self._resumed = _take_loaded_state(self._original)
        super().begin(epoch)

    def loader_state(self, epoch: int, batches: int, has_ended: bool) -> State:
        """Returns the loader's `state_dict()` after this number of the epoch's batches."""
        if self._resumed and not self._epochs[-1].number and batches <= self.counted_batches:
            return copy.deepcopy(self._resumed)
        if not batches:
            return self._state_before_epoch()
        index, place = divmod(batches - 1, self.accumulation)
        last = self.window(index)[place]
        assert isinstance(last, _Positioned)
        return copy.deepcopy((has_ended and last.final_state) or last.state)

    def _can_read_again(self) -> bool:
        return not self._moves_dataset and super()._can_read_again()

    def _open(self, epoch: Epoch, dataset: Dataset[object], processes: Processes | None = None) -> Cursor:
        cursor = super()._open(epoch, dataset, processes)
        if cursor.batches is not None and not epoch.number:  # A probe stands in for the trained batches.
            cursor.batches = itertools.chain(self._probes[:1] * self.counted_batches, cursor.batches)
        return cursor

    def _state_before_epoch(self) -> State:
        dataset = copy.copy(self._loader.dataset)
        self._attributes.write(dataset, self._epochs[-1].attributes or {})
        with self._generators.preserved():
            return _first_state(self._private_loader(dataset, is_first=False))

    def _private_loader(
        self, dataset: Dataset[object], is_first: bool, is_persistent: bool = False
    ) -> DataLoader[object]:
        loader = super()._private_loader(dataset, is_first, is_persistent)
        vars(loader).update(batch_sampler=self._loader.batch_sampler)  # It has a part of the state.
        torchdata.set_loaded_state(loader, self._resumed if is_first else None)
        return loader

    def _packed(self, loader: Any, batches: Iterable[Any]) -> Iterator[Batch]:
        last = None
        for batch in super()._packed(loader, batches):
            last = _Positioned(batch)
            last.state = copy.deepcopy(loader.state_dict())
            yield last
        if last is not None:
            last.final_state = copy.deepcopy(loader.state_dict())

    def _probe(self) -> list[Batch]:
        dataset: Any = self._loader.dataset
        with contextlib.ExitStack() as stack:
            if self._moves_dataset:
                stack.callback(dataset.load_state_dict, copy.deepcopy(dataset.state_dict()))
            return super()._probe()
