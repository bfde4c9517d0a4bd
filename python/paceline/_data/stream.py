"""Shares an `IterableDataset`.

Every worker reads the same stream with the same seeds, and trains only its parts of it.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import dataclasses
import io
import itertools
import pickle
import secrets
import threading
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import torch
from torch.utils.data import BatchSampler, DataLoader, Dataset, IterableDataset

from paceline._base import watchdog
from paceline._base.backend import ENDLESS
from paceline._base.process import logger
from paceline._data import contrast
from paceline._data.generators import Generators, GeneratorState, mix_seed
from paceline._data.order import Seeds, length_of
from paceline._data.persistence import Processes, persistence_of, take_over
from paceline._data.prefetcher import loader_inside
from paceline._data.samplers import SamplerAttributes, is_numeric, name_of_adaptive
from paceline.errors import InvalidArgument

# A worker keeps its latest windows, because it may have to train the parts of a lost worker. It reads older ones
# again.
_MIN_WINDOWS, _MAX_WINDOWS, _MAX_BYTES = 3, 256, 128 << 20
_MAX_EPOCHS = 3  # Epochs that a worker can read again.
_MAX_LIST = 10**5  # A longer list of a data set holds data, and not the order of its files.

Batch = list[Any]  # Each sample is pickled, or is in a tuple if pickling has failed.
_Values = dict[str, int | list[int]]  # A data set's counters, and the permutations of its lists.

_thread = threading.local()  # A loader's forked processes inherit it.


def is_stream(loader: object) -> bool:
    """A sampler without a length may be endless, so its loader is a stream too."""
    return isinstance(loader, DataLoader) and (
        isinstance(loader.dataset, IterableDataset) or length_of(loader) is None
    )


def is_reading() -> bool:
    """Says whether the caller is a shared stream. It must give what it gives alone, whichever worker reads it."""
    return getattr(_thread, "is_reading", False)


class _Batches(IterableDataset[object]):
    def __init__(self, source: Any) -> None:
        # The copy keeps its `__iter__` when the session takes over that of the original.
        self.source = copy.copy(source)

    def __iter__(self) -> Iterator[object]:
        yield from self.source


def wrapped(source: object) -> DataLoader[object]:
    """Returns a loader whose ready-made batches are those of any object that wraps a loader.

    That object may read ahead.
    """
    return DataLoader(_Batches(source), batch_size=None, collate_fn=lambda batch: batch)


class _Pickler(pickle.Pickler):
    def reducer_override(self, obj: object) -> Any:
        if type(obj) is not torch.Tensor:
            return NotImplemented
        try:
            return torch.from_numpy, (obj.numpy(),)
        except (TypeError, RuntimeError):
            return obj.detach().clone().__reduce_ex__(4)  # A view would bring its whole storage.


def _pack(samples: list[object]) -> Batch:
    """Pickles each sample.

    So a stream may reuse its buffers, `collate_fn` may change a sample, and no sample holds shared memory.
    """
    packed: Batch = []
    for sample in samples:
        try:
            _Pickler(file := io.BytesIO(), 4).dump(sample)
            packed.append(file.getvalue())
        except (pickle.PicklingError, TypeError, AttributeError):
            packed.append((sample,))
    return packed


def _unpack(samples: Batch) -> list[object]:
    # This worker has pickled them itself.
    return [pickle.loads(packed) if isinstance(packed, bytes) else packed[0] for packed in samples]


class _Attributes:
    """Treats what a data set changes while it is read as its state: a counter, or the order of a list that it
    shuffles.
    """

    def __init__(self, dataset: object) -> None:
        self.changed: set[str] = set()  # Numbers that reading has changed. The others may differ between machines.
        own = getattr(dataset, "__dict__", {})
        self._lists = {
            name: list(value) for name, value in own.items() if type(value) is list and len(value) <= _MAX_LIST
        }

    def numbers(self, dataset: object) -> _Values:
        """Includes the numbers of the class, which stand in until the data set sets the attribute."""
        own = vars(type(dataset)) | vars(dataset) if hasattr(dataset, "__dict__") else {}
        return {name: value for name, value in own.items() if type(value) is int}

    def read(self, dataset: object) -> _Values:
        """Returns the numbers, and each list as a permutation, because paths differ between machines."""
        values = self.numbers(dataset)
        for name, first in self._lists.items():
            places, own = {id(element): place for place, element in enumerate(first)}, vars(dataset).get(name)
            if isinstance(own, list) and len(own) == len(first) and all(id(element) in places for element in own):
                values[name] = [places[id(element)] for element in own]
        return values

    def write(self, dataset: object, values: _Values) -> None:
        for name, value in values.items():
            if name in self.changed and isinstance(value, int) and is_numeric(getattr(dataset, name, None)):
                vars(dataset)[name] = value
            elif isinstance(value, list) and name in self._lists and len(value) == len(self._lists[name]):
                first = self._lists[name]
                wanted, own = [first[place] for place in value], vars(dataset).get(name)
                # The script may share the list.
                if not isinstance(own, list) or list(map(id, own)) != list(map(id, wanted)):
                    vars(dataset)[name] = wanted


class Window(NamedTuple):
    batches: list[Batch]
    size: int  # bytes
    states: list[GeneratorState]  # Generator states after the window.
    numbers: _Values  # The data set's numbers after the window.


@dataclasses.dataclass
class Epoch:
    """Has all that a worker needs to read one loop over the stream from its beginning."""

    token: int  # Identifier, equal on two workers that have come here in the same way.
    states: list[GeneratorState]  # Generator states at the start.
    number: int = 0  # Number of earlier epochs in the run.
    skipped: int = 0  # Windows that earlier epochs have taken from the same loop.
    missing: int = 0  # Batches that the short last windows of earlier epochs have lacked.
    earlier_batches: int = 0  # Batches that the run has trained in the earlier loops.
    # Generator states with which the first loop has started persistent processes.
    first_states: list[GeneratorState] | None = None
    foreign_seeds: int = 0
    attributes: _Values | None = None  # The data set's attributes at the start.
    label: int | None = None  # Argument of `set_epoch` at the start.
    length: int = ENDLESS  # Batches in the stream, once its end is known.
    end: list[Any] | None = None  # Generator states and attributes at the end of the stream.
    steps: int = 0  # Steps made before the run left the epoch.


@dataclasses.dataclass
class Cursor:
    """Reads one epoch forwards."""

    key: tuple[int, int]
    dataset: Dataset[object]
    batches: Iterator[Batch] | None
    states: list[GeneratorState]
    count: int = 0  # Windows read.
    windows: collections.deque[Window] = dataclasses.field(default_factory=collections.deque)  # The latest windows.
    size: int = 0
    first: list[Batch] | None = None  # Batches of the first window, until `has_same_start` has compared them.

    def keep(self, window: Window) -> None:
        if not self.count:
            self.first = window.batches
        self.windows.append(window)
        self.count, self.size = self.count + 1, self.size + window.size
        while len(self.windows) > _MAX_WINDOWS or (self.size > _MAX_BYTES and len(self.windows) > _MIN_WINDOWS):
            self.size -= self.windows.popleft().size

    def restart(self, batches: list[Batch]) -> None:
        """Forgets the windows, and gives these batches again before the unread ones."""
        self.batches = itertools.chain(batches, self.batches or ())
        self.count, self.size = 0, 0
        self.windows.clear()

    def can_reach(self, key: tuple[int, int], index: int) -> bool:
        return (
            key == self.key
            and index >= self.count - len(self.windows)
            and (index < self.count or self.batches is not None)
        )


class Stream(Seeds):
    """Does for an `IterableDataset` what `Order` and `Reader` do for a data set with indices.

    A batch is a list of pickled samples.

    The stream draws from a private copy of the generators, which is sent with the replica. It is opened when the first
    batch of an epoch is needed, so it sees the script's `set_epoch`. Only the samples that this worker trains are
    collated.

    Attributes
    ----------
    batch_size
        Samples in a batch, or 0 if the batches come ready-made, and cannot be divided. Such a batch is a list of one
        item.
    """

    depth = 0  # It needs no guess of the steps that follow.

    compared_samples = 8
    requirement = "must not be sharded"  # What the user must know if the workers' first samples differ.

    has_lost_samples = False  # Whether the run has asked for batches that the stream cannot give again.

    def __init__(self, loader: DataLoader[object], accumulation: int = 1, limit: int | None = None) -> None:
        super().__init__(loader)
        # The copy has the class that the script has given it.
        self._original, self._loader = loader, copy.copy(loader)
        self.batch_size = (loader.batch_size or 0) if type(self._loader).__iter__ is DataLoader.__iter__ else 0
        self.accumulation = accumulation
        self.processes = loader.num_workers
        # The processes get their seeds from the generator. Without them, reading settles that.
        self.shuffles = self.processes > 0
        is_iterable = isinstance(loader.dataset, IterableDataset)
        sources = [loader.dataset] if is_iterable else [loader.batch_sampler, loader.sampler]
        # A loader's processes read ahead in the script alone too.
        self.adaptive = "" if self.processes else name_of_adaptive(*sources)
        self._limit = limit or ENDLESS
        self._generators = Generators(loader, loader.dataset)
        self._attributes = _Attributes(loader.dataset)
        self._epochs = collections.deque([Epoch(0, [])], _MAX_EPOCHS)
        self._cursor: Cursor | None = None
        self._replay: Cursor | None = None  # Cursor for the windows that `_cursor` has left behind.
        self._probes: list[Batch] = []  # First batches of two reads with a fixed seed.
        self._consumed: list[Batch] = []  # Batches that the probes took from a stream that can be read only once.
        self._kept: Processes | None = None  # Persistent processes that `_cursor` reads from.
        self.persistence = persistence_of(
            loader_inside(loader.dataset.source) if isinstance(loader.dataset, _Batches) else loader
        )
        if self.persistence and not loader.persistent_workers:
            self.persistence.mark_unchecked("the run must begin further loops over the object that wraps it")

    @property
    def length(self) -> int:
        """Batches in the epoch. It is ENDLESS until the end of the stream is in sight."""
        epoch = self._epochs[-1]
        return min(
            self._limit, ENDLESS if epoch.end is None else max(1, epoch.length - epoch.skipped * self.accumulation)
        )

    def batches_before(self, first_step: int) -> int:
        """Returns the batches of all earlier epochs. `first_step` is the step with which this epoch has begun."""
        return first_step * self.accumulation - self._epochs[-1].missing

    def has_even_windows(self, accumulation: int) -> bool:
        return self.batch_size > 0  # Only an epoch's last window may be short.

    def begin(self, epoch: int) -> None:
        """Copies the generators as they are now, and reads the first batch for dummy steps and for `first_samples`."""
        self._epochs[-1] = Epoch(secrets.randbits(56), self._generators.states())
        if take_over(self._original):
            self.note_other_loop()
        may_run_dry = self._may_run_dry()
        probes = self._probes = self._probe() + self._probe()
        if not probes:
            raise InvalidArgument("the loader's stream gives no batch", "check its files, and drop_last")
        if may_run_dry and probes != probes[:1] * 2:
            self._consumed, self._probes = probes, probes[:1]

    def note_other_loop(self) -> None:
        """The script has begun a loop that is no epoch of this training.

        Alone, that loop moves persistent processes on.
        """
        if self.persistence:
            self.persistence.mark_unchecked("the script also reads it outside the steps of this training")

    def first_samples(self) -> list[list[object]]:
        """Returns the first samples of two reads with the same seed. A ready-made batch counts as one sample."""
        return [_unpack(probe[: self.compared_samples]) for probe in (self._probes[0], self._probes[-1])]

    def any_batch(self, epoch: int) -> Batch:
        return self._probes[0]

    def window(self, index: int) -> list[Batch]:
        """Returns the batches of a step of the epoch, and none after its end.

        A negative index names a step of an earlier epoch.
        """
        if not self._epochs[-1].skipped:
            self._epochs[-1].foreign_seeds = self.foreign_seeds
        for epoch in reversed(self._epochs):
            if (index := index + epoch.steps) >= 0:
                left = self._limit - index * self.accumulation
                window = self._find(epoch, epoch.skipped + index) if left > 0 else None
                return window.batches[:left] if window else []
        return []

    def read_ahead(self, index: int) -> None:
        """The step before this one begins. The adapters must know whether that is the epoch's last."""
        self.window(index)

    def read(self, batch: Batch, expected: object = None) -> Any:
        """Collates a batch of `window`, or a part of one."""
        return self._loader.collate_fn(_unpack(batch)) if self.batch_size else _unpack(batch)[0]

    def scan(self, samples: Batch) -> list[contrast.Traits]:
        return contrast.scan(_unpack([sample])[0] for sample in samples)

    def end_epoch(self) -> None:
        """The cursor stays open, because under a policy the script's next loop may go on with it."""

    def has_same_start(self) -> bool:
        """Says whether the epoch's first window is still the same.

        If not, the stream follows the training, and reading ahead changes it.

        Call it after the script's loop, because two open loops over one stream may share a file.
        """
        cursor, epoch = self._cursor, copy.copy(self._epochs[-1])
        is_repeatable = not self._consumed and self._probes[0] == self._probes[-1]
        if not (
            self.adaptive
            and is_repeatable
            and cursor
            and cursor.first
            and cursor.key == (epoch.token, epoch.foreign_seeds)
        ):
            return True
        if (epoch.number + 1).bit_count() > 1:  # Opening a stream may be slow, so the pauses double.
            return True
        first, cursor.first = cursor.first, None
        with (
            self._labelled(epoch.label),
            SamplerAttributes([self._loader.sampler, self._loader.batch_sampler]).preserved(),
        ):
            again = self._reach(self._open(epoch, copy.copy(self._loader.dataset)), epoch, 0)
        return again is not None and again.batches == first

    def look_for_end(self, steps: int) -> None:
        """Finds out whether the epoch ends after `steps`.

        The script may have called `set_epoch` for the next one already.
        """
        with self._labelled(self._epochs[-1].label):
            self.window(steps)

    def advance(self, steps: int) -> None:
        """Moves on to the next epoch after `steps` of the current epoch. Call `look_for_end` first."""
        epoch = self._epochs[-1]
        done, self.foreign_seeds = epoch.skipped + steps, 0
        missing = epoch.missing + max(0, steps * self.accumulation - self.length)
        if epoch.end and done * self.accumulation >= epoch.length:
            states, self._consumed = epoch.end[0], []
        elif self._consumed:
            self._epochs.append(dataclasses.replace(epoch, skipped=done, missing=missing))
            epoch.steps = steps
            return
        else:  # The script has left its loop. What was read ahead must not count.
            last = self._find(epoch, done - 1)
            assert last
            states = last.states
            self._attributes.write(self._loader.dataset, last.numbers)
        if self._cursor:
            self._cursor.batches = None
        self._cursor, self._replay, epoch.steps = None, self._cursor, steps
        following = Epoch(mix_seed(epoch.token, epoch.foreign_seeds, steps), states, epoch.number + 1, missing=missing)
        following.earlier_batches = (
            epoch.earlier_batches + epoch.skipped * self.accumulation + min(steps * self.accumulation, self.length)
        )
        if self._loader.persistent_workers:
            following.first_states = epoch.first_states or self._states_at_start(epoch)
        self._epochs.append(following)

    def digest(self, epoch: int) -> int:
        return mix_seed(self._epochs[-1].token, self.foreign_seeds)

    def state_dict(self, epoch: int) -> dict[str, object]:
        own = self._epochs[-1]
        # A worker that does not read this epoch needs what the data set has after it, or before it.
        if own.end:
            attributes = own.end[1]
        elif own.attributes is None:
            attributes = self._attributes.read(self._loader.dataset)
        else:
            attributes = {}
        return {
            "epochs": [vars(record) for record in self._epochs],
            "foreign_seeds": self.foreign_seeds,
            "shuffles": self.shuffles,
            "changed": sorted(self._attributes.changed),
            "attributes": attributes,
        }

    def load_state_dict(self, received: dict[str, Any], epoch: int) -> None:
        own = self._epochs[-1]
        self._epochs = collections.deque((Epoch(**fields) for fields in received["epochs"]), _MAX_EPOCHS)
        new, self.foreign_seeds = self._epochs[-1], int(received["foreign_seeds"])
        self.shuffles |= bool(received.get("shuffles"))
        self._attributes.changed |= set(map(str, received["changed"]))
        if (
            self._cursor
            and self._cursor.key == (new.token, new.foreign_seeds)
            and (own.end or not new.end or self._consumed or self._kept)
        ):
            new.length, new.end = (own.length, own.end) if own.end else (new.length, new.end)  # This worker reads on.
        else:
            self._cursor = None
            self._attributes.write(self._loader.dataset, received["attributes"])

    # ---- private ----

    def _find(self, epoch: Epoch, index: int) -> Window | None:
        if index * self.accumulation >= epoch.length:
            return None
        key = epoch.token, epoch.foreign_seeds
        if epoch is self._epochs[-1] and not (self._cursor and self._cursor.key == key):
            self._kept = self._processes_for(epoch, self._kept)
            self._cursor = self._open(epoch, self._loader.dataset, self._kept)
        if self._cursor and self._cursor.can_reach(key, index):
            return self._reach(self._cursor, epoch, index)
        if not self._can_read_again():
            self._lose_samples()
            return None
        with self._labelled(epoch.label):
            if not (self._replay and self._replay.can_reach(key, index)):
                self._replay = self._open(epoch, copy.copy(self._loader.dataset), self._processes_for(epoch, None))
            return self._reach(self._replay, epoch, index)

    def _may_run_dry(self) -> bool:
        """Says whether the stream keeps an iterator or a queue, so that a second loop may go on after the first."""
        owners = self._loader.dataset, self._loader.sampler, self._loader.batch_sampler
        own = [candidate for owner in owners for candidate in (owner, *getattr(owner, "__dict__", {}).values())]
        return any(isinstance(candidate, Iterator) or hasattr(type(candidate), "get_nowait") for candidate in own)

    def _can_read_again(self) -> bool:
        return not self._consumed

    def _lose_samples(self) -> None:
        self.has_lost_samples = True
        logger.warning(
            "paceline: warning: some samples of a lost worker are not trained, because the stream cannot be read again"
        )

    def _processes_for(self, epoch: Epoch, kept: Processes | None) -> Processes | None:
        """Returns persistent processes that have not begun this epoch yet, or None if each loop has its own."""
        if not (self.persistence and self._loader.persistent_workers):
            return None
        if kept and kept.loops <= epoch.number:
            return kept
        return Processes(self._private_loader(self._loader.dataset, True, is_persistent=True), self.persistence)

    def _open(self, epoch: Epoch, dataset: Dataset[object], processes: Processes | None = None) -> Cursor:
        if epoch.attributes is None:
            epoch.attributes, epoch.label = self._attributes.read(dataset), self._label()
        self._attributes.write(dataset, epoch.attributes)
        batches = self._persistent_batches(processes, epoch) if processes else self._batches(dataset, not epoch.number)
        batches = itertools.chain(self._consumed, watchdog.watched(batches))
        return Cursor((epoch.token, epoch.foreign_seeds), dataset, batches, self._states_at_start(epoch))

    def _states_at_start(self, epoch: Epoch) -> list[GeneratorState]:
        with self._generators.preserved():
            if self.run_seed is None:
                self._generators.load(epoch.states)
                self.skip_seeds(epoch.foreign_seeds)
            else:
                self._generators.seed(mix_seed(self.run_seed, epoch.number))
            return self._generators.states()

    def _reach(self, cursor: Cursor, epoch: Epoch, index: int) -> Window | None:
        if cursor.count <= index and cursor.batches is not None:
            with self._reading(cursor.dataset):
                self._generators.load(cursor.states)
                while cursor.count <= index and cursor.batches is not None:
                    batches = list(itertools.islice(cursor.batches, self.accumulation))
                    cursor.states = self._generators.states()
                    if len(batches) < self.accumulation:
                        cursor.batches, epoch.length = None, cursor.count * self.accumulation + len(batches)
                        epoch.end = [cursor.states, self._attributes.read(cursor.dataset)]
                    if batches:
                        size = sum(map(self._size_of, batches))
                        cursor.keep(Window(batches, size, cursor.states, self._attributes.numbers(cursor.dataset)))
        return cursor.windows[index - cursor.count] if index < cursor.count else None

    def _size_of(self, batch: Batch) -> int:
        return sum(map(len, batch))

    def _private_loader(
        self, dataset: Dataset[object], is_first: bool, is_persistent: bool = False
    ) -> DataLoader[object]:
        """`is_first` says that the loader begins with the run's first epoch."""
        loader = copy.copy(self._loader)
        # DataLoader refuses most changes once it is made.
        vars(loader).update(
            dataset=dataset, persistent_workers=is_persistent, in_order=True, pin_memory=False, _iterator=None
        )
        if self.batch_size:
            vars(loader).update(
                collate_fn=_pack, batch_sampler=BatchSampler(loader.sampler, self.batch_size, loader.drop_last)
            )
        return loader

    def _persistent_batches(self, processes: Processes, epoch: Epoch) -> Iterator[Batch]:
        if epoch.number:
            with self._generators.preserved():
                self._generators.load(epoch.first_states or epoch.states)
                processes.catch_up(epoch.number, epoch.earlier_batches)
        yield from self._packed(processes.loader, processes)

    def _batches(self, dataset: Dataset[object], is_first: bool) -> Iterator[Batch]:
        unshuffled, loader = self._state_after_seed(), self._private_loader(dataset, is_first)
        for batch in self._packed(loader, loader):
            self.shuffles = self.shuffles or not unshuffled.equal(self._generator.get_state())
            yield batch

    def _packed(self, loader: DataLoader[object], batches: Iterable[Any]) -> Iterator[Batch]:
        """`batches` is a loop over the private `loader`."""
        for batch in batches:
            yield batch if self.batch_size else _pack([batch])

    def _probe(self) -> list[Batch]:
        dataset = self._loader.dataset
        before = self._attributes.read(dataset)
        samplers = SamplerAttributes([self._loader.sampler, self._loader.batch_sampler])
        with self._labelled(0), self._reading(dataset), samplers.preserved():
            self._generators.seed(0)
            batches = list(itertools.islice(self._batches(dataset, True), 1))
        self._attributes.write(dataset, before)
        return batches

    @contextlib.contextmanager
    def _reading(self, dataset: Dataset[object]) -> Iterator[None]:
        before = self._attributes.numbers(dataset)
        _thread.is_reading = True
        try:
            with self._generators.preserved():
                yield
        finally:
            _thread.is_reading = False
        self._attributes.changed |= {
            name for name, value in self._attributes.numbers(dataset).items() if before.get(name, value) != value
        }

    def _label(self) -> int | None:
        label = getattr(self._loader.dataset, "epoch", None) if hasattr(self._loader.dataset, "set_epoch") else None
        return label if isinstance(label, int) else None

    @contextlib.contextmanager
    def _labelled(self, label: int | None) -> Iterator[None]:
        """Gives the data set this argument of `set_epoch` until the block ends."""
        dataset: Any = self._loader.dataset
        own = self._label()
        with contextlib.ExitStack() as stack:
            if own is not None and isinstance(label, int) and own != label:
                stack.callback(dataset.set_epoch, own)
                dataset.set_epoch(label)
            yield
