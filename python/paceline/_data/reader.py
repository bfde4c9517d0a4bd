"""Reads the batches that a worker is given through the script's own DataLoader."""

from __future__ import annotations

import collections
import copy
import functools
import itertools
import threading
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch.utils.data import DataLoader, Dataset

from paceline import _compat, _compat_torchdata, _patches
from paceline._base.backend import ENDLESS
from paceline._data import contrast, rows
from paceline._data.division import SeededBatch
from paceline._data.draws import call_seeded
from paceline._data.generators import Generators, mix_seed
from paceline._data.order import has_endless_sampler
from paceline._data.persistence import persistence_of
from paceline._data.prefetcher import Prefetcher


class _SeededDataset:
    """Reads a `SeededBatch` with the same random numbers in any process."""

    def __init__(self, dataset: Any) -> None:
        self._dataset = dataset

    def __getattr__(self, name: str) -> object:
        return getattr(object.__getattribute__(self, "_dataset"), name)  # Pickle asks before `_dataset` exists.

    def __len__(self) -> int:
        return len(self._dataset)

    def __getitems__(self, indices: Sequence[Any]) -> object:
        if isinstance(indices, SeededBatch):
            Generators(self._dataset).seed(indices.seed)
        read_all = getattr(self._dataset, "__getitems__", None)
        return read_all(list(indices)) if read_all else [self._dataset[index] for index in indices]


class _CachedDataset(_SeededDataset):
    """Reads each sample once, with a seed that depends only on its index, and hands out copies."""

    def __init__(self, dataset: Dataset[object]) -> None:
        super().__init__(dataset)
        self._samples: dict[str, object] = {}

    def __getitems__(self, indices: Sequence[Any]) -> object:
        with (generators := Generators.of_dataset(self._dataset)).preserved():
            for index in (index for index in indices if repr(index) not in self._samples):
                generators.seed(mix_seed(index))
                samples = super().__getitems__([index])
                if not isinstance(samples, list) or len(samples) != 1:  # The data set makes its own batches.
                    return super().__getitems__(indices)
                self._samples[repr(index)] = samples[0]
        return [copy_of(self._samples[repr(index)]) for index in indices]


class _ScannedDataset(_SeededDataset):
    """Answers any request with the traits of the samples that `_CachedDataset` gives for `indices`.

    The indices bypass the loader, because a library may replace PyTorch's fetcher with one that regroups them.
    """

    def __init__(self, dataset: Dataset[object], indices: Sequence[Any]) -> None:
        super().__init__(dataset)
        self._indices = indices

    def __getitems__(self, _: Sequence[Any]) -> object:
        def read(index: int) -> object:
            generators.seed(mix_seed(index))
            return _SeededDataset.__getitems__(self, [index])

        with (generators := Generators.of_dataset(self._dataset)).preserved():
            return contrast.scan(map(read, self._indices))


def copy_of(sample: Any) -> Any:
    """A collator may change its samples. `deepcopy` would copy the whole data set that a tensor is a view of."""
    if type(sample) in (list, tuple):
        return type(sample)(map(copy_of, sample))
    if type(sample) is dict:
        return {key: copy_of(field) for key, field in sample.items()}
    return rows.copy_value(sample)


def repeatable(loader: DataLoader[object]) -> DataLoader[object]:
    """Returns a copy of the loader that gives a sample the same augmentation each time.

    One process at most keeps the samples.
    """
    result = copy.copy(loader)
    collate = functools.partial(call_seeded, loader.collate_fn)
    vars(result).update(
        dataset=_CachedDataset(loader.dataset), collate_fn=collate, num_workers=min(1, loader.num_workers)
    )
    vars(result).update(persistent_workers=False)
    return result


class Reader:
    """Keeps the loader's class, data set, `collate_fn` and processes.

    The processes read ahead what the caller expects. The caller may skip batches. If it wants another one, the
    processes begin again. With `is_seeded`, a batch may bring its own seed.
    """

    def __init__(
        self, loader: DataLoader[object], is_seeded: bool = False, prefetcher: Prefetcher | None = None
    ) -> None:
        self._original, self._prefetcher = loader, prefetcher
        self.persistence = persistence_of(loader)
        self._thread = threading.current_thread()  # Caller of `read`.
        self._is_endless = has_endless_sampler(loader)
        self._is_seeded = is_seeded and loader.batch_sampler is not None
        self._generator: torch.Generator | None = None
        self._loader: DataLoader[object] | None = None
        self._batches: Iterator[object] | None = None
        self._plan: Iterator[object] = iter(())
        # Indices that the loader has not answered yet.
        self._requested: collections.deque[object] = collections.deque()

    @property
    def depth(self) -> int:
        """Batches that the loader's processes read ahead."""
        return self._original.num_workers * (self._original.prefetch_factor or 2)

    def read(self, indices: object, expected: Iterator[object]) -> Any:
        """Returns the batch with these indices. `expected` yields the indices that will probably follow."""
        self._thread = threading.current_thread()
        if not self._skip_to(indices, expected):
            self._plan = itertools.chain([indices], expected)
            if self._requested or self._batches is None or self.depth:
                self._restart()
        assert self._batches
        try:
            batch = next(self._batches)
        except StopIteration:  # A subclass has read ahead to the end of an earlier plan.
            self._restart()
            batch = next(self._batches)
        self._requested.popleft()
        return batch

    def scan(self, indices: list[object]) -> list[contrast.Traits]:
        """Reads in another process if the loader does, because a data set may open its files at the first read."""
        own = self._original
        dataset: Any = _ScannedDataset(own.dataset, indices)
        options = {name: getattr(own, name) for name in ("worker_init_fn", "multiprocessing_context")}
        options |= {"num_workers": min(1, own.num_workers), "generator": torch.Generator()}
        loader = DataLoader(dataset, batch_sampler=[[0]], collate_fn=list, **options)
        _compat.draw_seeds_on_cpu(loader)
        return list(*loader)

    def end_epoch(self) -> None:
        """Ends the processes as the loader would, so that the next ones see changes of the data set."""
        self._batches, self._plan = None, iter(())
        self._requested.clear()
        if not self._original.persistent_workers:
            self._loader = None

    def __iter__(self) -> Iterator[object]:
        """Serves the loader as its sampler.

        The thread of a prefetcher gets no guesses, because making them is not thread-safe.
        """
        while (indices := next(self._plan, self)) is not self:
            self._requested.append(indices)
            yield indices
            if threading.current_thread() is not self._thread:
                return

    def __len__(self) -> int:
        return len(self._original)

    def _skip_to(self, indices: object, expected: Iterator[object]) -> bool:
        """Drops the batches before these indices. Returns False if the loader has not got the indices."""
        requested = list(self._requested)
        place = next((place for place, other in enumerate(requested) if are_equal(other, indices)), None)
        if place is None:
            return False
        assert self._batches
        self._plan = _not_requested(expected, requested[place + 1 :])
        for _ in range(place):
            next(self._batches)
            self._requested.popleft()
        return True

    def _restart(self) -> None:
        if self._loader is None:
            if self.persistence:
                self.persistence.note_start()
            # The seeds of the loader's processes differ between workers, and are not taken from the script's
            # generator.
            self._generator = self._generator or torch.Generator().manual_seed(torch.initial_seed() ^ 0x5EED)
            options: dict[str, object] = {
                "generator": self._generator,
                "persistent_workers": self.depth > 0,
                "in_order": True,
            }
            if self._is_seeded:
                options["dataset"] = _SeededDataset(self._original.dataset)
            self._loader = _compat.with_sampler(self._original, self, **options)
            if _compat_torchdata.is_stateful(self._loader):  # The original's position is none in this sampler.
                _compat_torchdata.set_loaded_state(self._loader, None)
            _compat.draw_seeds_on_cpu(self._loader)
            # The plan ends the loop. The loader's own `__len__` may need the sampler that it has lost.
            if self._is_endless:
                _patches.LOADER.override(self._loader, "__len__", lambda _: ENDLESS)
        self._requested.clear()
        for name in _compat.kept_iterators(self._loader) if self._is_endless else ():
            setattr(self._loader, name, DataLoader.__iter__(self._loader))
        self._batches = self._prefetcher(self._loader) if self._prefetcher else iter(self._loader)


def _not_requested(expected: Iterator[object], requested: list[object]) -> Iterator[object]:
    """Leaves out the first expected batches, as far as the loader has got them in this order."""
    rest = iter(requested)
    return itertools.dropwhile(lambda indices: any(are_equal(indices, other) for other in rest), expected)


def are_equal(first: Any, second: Any) -> bool:
    """Compares the indices of two batches."""
    try:
        return first is second or bool(first == second)
    except (ValueError, RuntimeError):  # Arrays compare by element.
        return list(first) == list(second)
