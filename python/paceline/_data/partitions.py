"""A training set of which each host holds only some partitions (ADR 33), and the order of its samples."""

from __future__ import annotations

import bisect
import copy
import itertools
import sys
from collections.abc import Iterator, Mapping, Sequence, Sized
from typing import Any

from torch.utils import data

from paceline._data.generators import GeneratorState
from paceline._data.order import Order
from paceline._data.totals import Total, restore
from paceline._worker import PartitionedStream
from paceline.errors import InvalidArgument

WRAP_LAST = "split, filter and transform each host's own data first, and call paceline.partitioned() last"

# Attributes that describe the form of the samples, in torchvision and in Datasets. They need no sample.
_SCHEMA = ("classes", "class_to_idx", "column_names", "features")
_MAX_NAME_BYTES = 200  # protocol::kMaxPartitionName
_AUDITED_BATCHES = 1024  # Batches from which an audit chooses. They must fill a window.


def checked_partitions(partitions: Mapping[str, Any]) -> dict[str, Any]:
    """Raises InvalidArgument unless these are map-style data sets with samples, under usable names."""
    if not partitions:
        raise InvalidArgument("paceline.partitioned() got no partition", "check the path of this host's data")
    for name, dataset in partitions.items():
        if not (isinstance(name, str) and name.isprintable() and 0 < len(name.encode()) <= _MAX_NAME_BYTES):
            raise InvalidArgument(
                f"a partition has the name {name!r:.80}", f"give a printable str of 1 to {_MAX_NAME_BYTES} bytes"
            )
        is_map_style = isinstance(dataset, Sized) and hasattr(dataset, "__getitem__")
        if not is_map_style or isinstance(dataset, (data.IterableDataset, str, Mapping)):
            raise InvalidArgument(
                f"partition {name!r} is of the type {type(dataset).__name__}, and the run must read samples by index",
                "give a map-style data set, with __len__ and __getitem__. Load a stream without streaming=True",
            )
        if not len(dataset):
            raise InvalidArgument(f"partition {name!r} has no samples", "check its path, or leave it out")
    return dict(partitions)


class PartitionedDataset(data.Dataset[Any]):
    """The concatenation of all partitions. It can read only the samples of `own`.

    Attributes
    ----------
    sizes
        The samples of each partition, by its name, in the order of the concatenation.
    own
        The data sets that this host holds, by their places in `sizes`.
    starts
        The first index of each partition, and the length of the whole set.
    is_private
        Whether the script has not named its partition, which therefore has no copies.
    sums
        The totals of all partitions, as the run states them.
    totals
        The same as a dictionary, for the script.
    """

    def __init__(
        self, own: Mapping[str, Any], sizes: Mapping[str, int], is_private: bool = False, sums: Sequence[Total] = ()
    ) -> None:
        self.sizes, self.is_private = dict(sizes), is_private
        self.sums, self.totals = list(sums), restore(sums)
        self.own = {place: own[name] for place, name in enumerate(sizes) if name in own}
        self.starts = [0, *itertools.accumulate(sizes.values())]
        for name in _SCHEMA:
            first, *others = (getattr(dataset, name, None) for dataset in own.values())
            is_container = isinstance(first, (list, tuple, dict))
            if is_container and all(type(other) is type(first) and other == first for other in others):
                setattr(self, name, first)

    def __len__(self) -> int:
        return self.starts[-1]

    def __getitem__(self, index: int) -> Any:
        place, inner = self._locate(index)
        return self.own[place][inner]

    def __getitems__(self, indices: Sequence[int]) -> list[Any]:
        """Some data sets read a batch much faster than its samples one by one."""
        samples: list[Any] = []
        for place, run in itertools.groupby(map(self._locate, indices), lambda located: located[0]):
            dataset, inner = self.own[place], [index for _, index in run]
            read_all = getattr(dataset, "__getitems__", None)
            batch = read_all(inner) if read_all else None
            samples += batch if isinstance(batch, list) else [dataset[index] for index in inner]
        return samples

    def __iter__(self) -> Iterator[Any]:
        """Yields this host's samples first, so that a script can look at one on any host."""
        for place in sorted(range(len(self.sizes)), key=lambda place: place not in self.own):
            yield from map(self.__getitem__, self.indices_of(place))

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(
            f"a partitioned data set has no attribute {name!r}, because its samples may be on other hosts. "
            "Use this host's own data set, before paceline.partitioned()"
        )

    def description(self) -> dict[str, list[Any]]:
        """Returns the fields of `protocol::DataSet`."""
        return {
            "names": list(self.sizes),
            "sizes": list(self.sizes.values()),
            "held": list(self.own),
            "totals": self.sums,
        }

    def own_by_name(self) -> dict[str, Any]:
        return {name: self.own[place] for place, name in enumerate(self.sizes) if place in self.own}

    def indices_of(self, place: int) -> range:
        return range(self.starts[place], self.starts[place + 1])

    def place_of(self, index: int) -> int:
        return bisect.bisect_right(self.starts, index) - 1

    def _locate(self, index: int) -> tuple[int, int]:
        """Returns the place of the sample's partition, and the sample's index in it."""
        index = range(len(self))[index]
        if not isinstance(index, int):
            raise InvalidArgument("a partitioned data set cannot be sliced", WRAP_LAST)
        place = self.place_of(index)
        if place not in self.own:
            raise InvalidArgument(
                f"the script reads sample {index} of the training set, "
                f"which is in partition {list(self.sizes)[place]!r} on another host",
                "only the training loop can use the whole set. To look at samples, to count labels or to validate, "
                f"use this host's own data set. Also {WRAP_LAST}",
            )
        return place, index - self.starts[place]


def concatenation(own: Mapping[str, Any], sums: Sequence[Total] = ()) -> Any:
    """Returns the whole set of a script without a run. TRL takes only a `datasets.Dataset`, so such sets stay one."""
    datasets, parts = sys.modules.get("datasets"), list(own.values())
    if (
        datasets
        and hasattr(datasets, "concatenate_datasets")
        and all(isinstance(part, datasets.Dataset) for part in parts)
    ):
        if all((part.features, part.format) == (parts[0].features, parts[0].format) for part in parts):
            whole = datasets.concatenate_datasets(parts) if len(parts) > 1 else copy.copy(parts[0])
            whole.totals = restore(sums)
            return whole
    return PartitionedDataset(own, {name: len(own[name]) for name in own}, sums=sums)


def check_loader(loader: data.DataLoader[object]) -> None:
    """The run's stream replaces the sampler, so the sampler must not choose, weight or group the samples."""
    if not isinstance(loader.dataset, PartitionedDataset):
        raise InvalidArgument(
            f"the training loader reads a {type(loader.dataset).__name__}, not the result of paceline.partitioned()",
            f"{WRAP_LAST}. A later random_split or Subset would need the samples of other hosts",
        )
    batches: Any = loader.batch_sampler
    if batches is None:
        raise InvalidArgument("the loader of a partitioned data set has no batch_size", "give it one")
    sampler: Any = batches.sampler if type(batches) is data.BatchSampler else batches
    is_plain = type(sampler) in (data.SequentialSampler, data.RandomSampler, data.DistributedSampler)
    is_plain = is_plain or type(sampler).__name__ == "SeedableRandomSampler"  # Accelerate's RandomSampler
    if not is_plain or getattr(sampler, "replacement", False) or len(sampler) != len(loader.dataset):
        raise InvalidArgument(
            f"the run trains each sample of a partitioned data set once in an epoch, "
            f"so it cannot follow this {type(sampler).__name__}",
            f"use shuffle=True. To weight classes, weight the loss. To choose samples, {WRAP_LAST}",
        )


class _Epoch(Sequence[list[int]]):
    """The batches of one epoch. It computes each batch on demand, because the set may be huge."""

    def __init__(self, stream: PartitionedStream, positions: range, batch_size: int, length: int) -> None:
        self._stream, self._positions, self._batch_size, self._length = stream, positions, batch_size, length

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: Any) -> Any:
        number = range(self._length)[index]
        if isinstance(number, range):
            return [self[one] for one in number]
        batch = self._positions[number * self._batch_size : (number + 1) * self._batch_size]
        return self._stream.samples(batch.start, batch.stop)


class PartitionedOrder(Order):
    """Takes the batches from the run's stream (ADR 32), which depends only on the run's seed and on the set."""

    def __init__(self, loader: data.DataLoader[object], limit: int | None, seed: int) -> None:
        assert isinstance(loader.dataset, PartitionedDataset), "check_loader has passed"
        super().__init__(loader, limit)
        self.dataset = loader.dataset
        self.run_seed, self.shuffles = seed, False
        self._stream = PartitionedStream(seed, list(self.dataset.sizes.values()))

    def batches(self, epoch: int) -> Any:
        size = len(self.dataset)
        return _Epoch(self._stream, range(epoch * size, (epoch + 1) * size), self._sampler.batch_size, self.length)

    def select(self, batch: Sequence[int], places: Sequence[int]) -> list[int]:
        """Returns the samples of the batch that are in these partitions."""
        chosen = set(places)
        return sorted(index for index in batch if self.dataset.place_of(index) in chosen)

    def any_batch(self, epoch: int) -> Any:
        return next(self._own_batches())

    def any_batches(self, epoch: int) -> list[Any]:
        return list(itertools.islice(self._own_batches(), min(self.length, _AUDITED_BATCHES)))

    def _own_batches(self) -> Iterator[list[int]]:
        """Yields endless batches of this host's samples."""
        own = itertools.cycle(itertools.chain.from_iterable(map(self.dataset.indices_of, self.dataset.own)))
        while True:
            yield list(itertools.islice(own, self._sampler.batch_size))

    def shuffling_states(self) -> dict[int, GeneratorState]:
        return {}

    def differences(self, epoch: int, accumulation: int) -> Iterator[tuple[str, str]]:
        yield "random_draws", "partitioned data has the run's order, and not the loader's"
