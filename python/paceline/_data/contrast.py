"""Puts samples that differ in label and length at the front of an audit's window.

Similar samples would hide a wrong weighting.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import numpy
import torch

T = TypeVar("T")

FRONT = 6  # Samples of a small audit.
# Limits of a scan. With a time limit, the workers would choose different samples.
MAX_SAMPLES, _MAX_VALUES = 128, 4 << 20


class Traits(NamedTuple):
    """Describes one sample or several. No rounding error changes it."""

    labels: list[tuple[int, float]]  # Each integer that is a field by itself, after the place of that field.
    length: int


def scan(samples: Iterable[object]) -> list[Traits]:
    """Describes the first samples."""
    found: list[Traits] = []
    total = 0
    with contextlib.suppress(Exception):  # The script may never reach a sample that is broken.
        for sample in itertools.islice(samples, MAX_SAMPLES):
            fields = list(_fields(sample))
            numbers = [
                (place, float(field.item())) for place, field in enumerate(fields) if math.prod(field.shape) == 1
            ]
            found.append(Traits([pair for pair in numbers if pair[1].is_integer()], sum(map(_length, fields))))
            if (total := total + found[-1].length) > _MAX_VALUES:
                break
    # A field with many values is an identifier.
    values = collections.Counter(place for place, _ in set(_joined(found).labels))
    return [
        one._replace(labels=[label for label in one.labels if 1 < values[label[0]] <= 0.75 * len(found)])
        for one in found
    ]


def arrange(batches: Sequence[Any], traits: list[Traits], group: int, turn: int) -> list[Any]:
    """Reorders the batches, and groups of `group` neighbours in each.

    No sample leaves its batch, because others may not collate with it.

    The front has the rarest label. The other labels take turns from audit to audit. The front ends with its longest
    samples, and so does the batch. So if the collation pads, the first part of an audit has less padding than the
    whole, both in a small audit and a large one.
    """
    counts = collections.Counter(_joined(traits).labels)
    labels = collections.deque(sorted(counts))
    labels.rotate(turn * (FRONT - 2))
    wanted = list(dict.fromkeys([*sorted(labels, key=counts.__getitem__)[:1], *labels]))
    arranged, of_batches, unused = [], [], iter(traits)
    for batch in batches:
        if own := list(itertools.islice(unused, len(batch))):
            of_batches.append(_joined(own))
        groups = [_joined(own[end - group : end]) for end in range(group, len(own) + 1, group)]
        front, rest = _choose(groups, wanted, max(1, FRONT // group), 0.75)
        longest = _joined(groups).length
        front.sort(key=lambda number: groups[number].length)
        rest.sort(key=lambda number: groups[number].length == longest)
        places = [number * group + offset for number in front + rest for offset in range(group)]
        arranged.append([batch[place] for place in places] + batch[len(places) :] if type(batch) is list else batch)
    order = itertools.chain(*_choose(of_batches, wanted, 2, 0.5))
    return [arranged[number] for number in order] + arranged[len(of_batches) :]


def swap(items: Sequence[T], group: int, swaps: int) -> list[T]:
    """Returns the batch of an audit's control.

    Groups of `group` neighbours stay together, and there must be at least two.

    The thirds ABC become CBC with bit 0 of `swaps`, AAC with bit 1, and CAC with both. The last third has the longest
    sample, so all these batches get the same padding.
    """
    end = len(items) // group * group
    third = max(1, end // group // 3) * group
    first = items[end - third : end] if swaps & 1 else items[:third]
    second = items[:third] if swaps & 2 else items[third : 2 * third]
    return [*first, *second, *items[2 * third :]]


def _choose(
    items: list[Traits], wanted: list[tuple[int, float]], count: int, long: float
) -> tuple[list[int], list[int]]:
    """Returns the numbers of `count` items, and those of the others.

    It begins with short items that bring new labels. The last item is longer, and repeats a label, as a loss over
    matching samples needs. It aims at the lower quartile and the quantile `long`, because the shortest item may be
    empty, and the longest is expensive.
    """
    front: list[int] = []
    rest, lengths = list(range(len(items))), sorted(item.length for item in items)

    def rank(number: int) -> tuple[object, ...]:
        labels, length = items[number]
        # Equal shares of the rarest label would give both parts the same weight.
        rare = sum(map(labels.count, wanted[:1]))
        is_longest = length == lengths[-1]
        if front and len(front) == count - 1:
            pads_alike = all(items[other].length == length for other in front)
            distance = abs(length - lengths[int((len(items) - 1) * long)])
            return pads_alike, is_longest, set(labels).isdisjoint(seen.labels), rare, length <= seen.length, distance
        missing = [label not in labels for label in wanted[:FRONT] if label not in seen.labels]
        return bool(front) and is_longest, missing, rare, abs(length - lengths[(len(items) - 1) // 4])

    while rest and len(front) < count:
        seen = _joined([items[number] for number in front])
        front.append(min(rest, key=rank))
        rest.remove(front[-1])
    return front, rest


def _joined(items: list[Traits]) -> Traits:
    return Traits([label for item in items for label in item.labels], max((item.length for item in items), default=0))


def _fields(value: object) -> Iterator[Any]:
    """Yields a sample's arrays. A text counts by its words, because the length of a path differs between machines."""
    if isinstance(value, Mapping):
        value = tuple(value[key] for key in sorted(value, key=str))
    if isinstance(value, tuple) or (isinstance(value, list) and not set(map(type, value)) <= {int, float, bool}):
        for element in value:
            yield from _fields(element)
    elif isinstance(value, str):
        yield numpy.ones(value.count(" ") + 2)
    elif isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, (list, int, float)) or hasattr(value, "__array_interface__"):
        yield numpy.asarray(value)


def _length(field: Any) -> int:
    """Padding and ignored labels do not count in a row of tokens or a mask."""
    has_tokens = field.ndim == 1 and str(field.dtype).endswith(("int32", "int64", "bool"))
    return int((field > 0).sum() if has_tokens else math.prod(field.shape))
