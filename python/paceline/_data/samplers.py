"""Copies a sampler's state and batches, and checks that reading it ahead has changed nothing."""

from __future__ import annotations

import collections
import contextlib
import copy
import dataclasses
import itertools
import math
import random
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy
import torch
from torch.utils.data import Sampler, SubsetRandomSampler, WeightedRandomSampler

from paceline._data.generators import Generators, GeneratorState, with_samplers

_KNOWN_PACKAGES = (
    "torch",
    "transformers",
    "trl",
    "accelerate",
    "datasets",
    "lightning",
    "lightning_fabric",
    "pytorch_lightning",
    "paceline",
)
_MAX_GROUPS = 10**4  # A longer dictionary or list of arrays holds data, and not the indices of buckets or classes.

Attributes = dict[tuple[int, str], Any]  # Values by the sampler's number and the attribute's name.


def name_of_adaptive(*sources: object) -> str:
    """Names a sampler or stream whose batches may depend on the moment at which it is read.

    The result is empty if there is none.
    """
    for source in with_samplers(*sources):
        is_known = type(source).__module__.partition(".")[0] in _KNOWN_PACKAGES
        has_script_values = isinstance(source, (SubsetRandomSampler, WeightedRandomSampler))
        if isinstance(source, Iterable) and (has_script_values or not is_known):
            return type(source).__name__
    return ""


def keys_in(batch: Any) -> list[int | float | str]:
    """Returns the numbers and texts in a batch of indices, whichever containers and number types it has."""
    if isinstance(batch, (int, float, str)):
        return [batch]
    if isinstance(batch, (numpy.generic, numpy.ndarray, torch.Tensor)):
        return keys_in(batch.tolist())
    if isinstance(batch, dict):
        return keys_in(list(batch.values()))
    if isinstance(batch, slice):
        return keys_in([batch.start, batch.stop, batch.step])
    if dataclasses.is_dataclass(batch):
        return keys_in([getattr(batch, field.name) for field in dataclasses.fields(batch)])
    is_container = isinstance(batch, (list, tuple, range, set, frozenset, collections.deque))
    return [key for part in batch for key in keys_in(part)] if is_container else []


def is_numeric(value: object) -> bool:
    """Says whether a peer may replace this attribute, or send this value.

    None stands for an attribute that a first epoch sets.
    """
    if isinstance(value, (list, tuple)):
        return all(map(is_numeric, value))
    return value is None or isinstance(value, (int, float, range, numpy.number, numpy.ndarray, torch.Tensor))


class SecondPass:
    """Reads an epoch of a sampler again, each batch at the step at which the script alone would read it.

    `batches` must be lazy, because it may draw only from the private generator `states`.
    """

    def __init__(
        self, batches: Iterator[object], expected: list[object], generators: Generators, states: list[GeneratorState]
    ) -> None:
        self._batches, self._expected, self._generators, self._states = batches, expected, generators, states
        self._count = 0

    def agrees_until(self, end: int) -> bool:
        """Compares the batches from the last call's `end` up to this one."""
        expected = self._expected[self._count : end]
        self._count += len(expected)
        if not expected:
            return True
        is_last = self._count == len(self._expected)
        count = len(expected) + 1 if is_last else len(expected)  # After the last batch, the sampler must give no more.
        return self._read(count) == list(map(keys_in, expected))

    def finish(self) -> None:
        """Leaves the sampler as the first pass has left it."""
        self._read(None)

    def _read(self, count: int | None) -> list[list[int | float | str]]:
        batches = []
        # A sampler may be unable to repeat an epoch.
        with self._generators.preserved(), contextlib.suppress(Exception):
            self._generators.load(self._states)
            batches = list(map(keys_in, itertools.islice(self._batches, count)))
            self._states = self._generators.states()
        return batches


class SamplerAttributes:
    """Treats the attributes that a sampler changes while it draws as its state: a counter of epochs, or a list that it
    shuffles.
    """

    def __init__(self, samplers: Sequence[object]) -> None:
        found = with_samplers(*samplers)
        self._own = [
            sampler
            for sampler in found
            if hasattr(sampler, "__dict__") and not type(sampler).__module__.startswith("torch.")
        ]

    def read(self, keys: Iterable[tuple[int, str]] | None = None) -> Attributes:
        if keys is None:
            keys = [(number, name) for number, sampler in enumerate(self._own) for name in vars(sampler)]
        return {(number, name): _numbers(vars(self._own[number]).get(name)) for number, name in keys}

    def can_rewind(self) -> bool:
        """A second pass would use up an iterator or a queue that a sampler keeps, by itself or for each class."""
        values = [value for sampler in self._own for value in vars(sampler).values()]
        groups = [
            value.values() if isinstance(value, dict) else value
            for value in values
            if isinstance(value, (dict, list, tuple))
        ]
        values += [next(iter(group), None) for group in groups]
        return not any(isinstance(value, (Iterator, collections.deque)) for value in values)

    def read_helpers(self) -> Attributes:
        """Returns the single numbers that `write` cannot restore: those in a tensor, or in another object such as the
        data set.

        One checksum stands for the random generators that only such objects have.
        """
        numbers: Attributes = {}
        for number, sampler in enumerate(self._own):
            foreign = Generators(sampler, *vars(sampler).values()).digest()[len(Generators(sampler).digest()) :]
            numbers[number, "generators"] = hash(repr(foreign))
            for name, helper in vars(sampler).items():
                is_restored = isinstance(helper, (random.Random, Sampler)) or name.endswith("sampler")
                if isinstance(helper, torch.Tensor) and helper.dim() == 0:
                    numbers[number, name] = helper.item()
                for inner, value in () if is_restored else getattr(helper, "__dict__", {}).items():
                    if isinstance(value, (int, float, numpy.number)):
                        numbers[number, f"{name}.{inner}"] = value
        return {key: value for key, value in numbers.items() if not math.isnan(value)}

    def check(self, received: Attributes) -> None:
        for (number, name), value in received.items():
            own = getattr(self._own[number], name, None)
            parts = [own, value]
            if isinstance(own, dict) and isinstance(value, dict):
                parts = [*own.values(), *value.values(), *(value.keys() - own.keys())]
            if not is_numeric(parts):
                raise ValueError(f"the sampler's {name} must hold only numbers")

    def write(self, values: Attributes) -> None:
        for (number, name), value in values.items():
            attributes = vars(self._own[number])
            attributes[name] = _typed_as(attributes.get(name), value)

    @contextlib.contextmanager
    def preserved(self) -> Iterator[None]:
        before = self.read()
        yield
        self.write(
            {name: before[name] for name, value in self.read().items() if before.get(name) not in (None, value)}
        )


def _numbers(value: object) -> object:
    """Returns a copy of a number, of indices, or of a dictionary of these.

    Arrays become lists. Other values give None.
    """
    if (
        isinstance(value, dict)
        and 0 < len(value) <= _MAX_GROUPS
        and all(isinstance(key, str) or is_numeric(key) for key in value)
    ):
        groups = {key: _indices(group) for key, group in value.items()}
        return None if None in groups.values() else groups
    return _indices(value)


def _indices(value: object) -> object:
    if isinstance(value, (numpy.ndarray, torch.Tensor)):
        return value.tolist() if value.ndim == 1 and len(value) and isinstance(value[:1].tolist()[0], int) else None
    if not isinstance(value, list):
        return value if isinstance(value, (int, float, numpy.integer)) else None
    first = value[0] if value else 0
    if isinstance(first, list) or (isinstance(first, (numpy.ndarray, torch.Tensor)) and len(value) <= _MAX_GROUPS):
        return None if None in (rows := list(map(_indices, value))) else rows
    fields = first if type(first) is tuple else [first]
    return list(value) if all(isinstance(field, (int, numpy.integer)) for field in fields) else None


def _typed_as(old: object, value: object) -> object:
    """Returns a copy of a result of `_numbers`, with the containers of `old`."""
    if isinstance(value, dict):
        groups = copy.copy(old) if isinstance(old, dict) else {}
        typed = {key: _typed_as(groups.get(key), group) for key, group in value.items()}
        groups.clear()
        groups.update(typed)
        return groups
    if isinstance(old, torch.Tensor):
        return old.new_tensor(value)
    if isinstance(old, numpy.ndarray):
        return numpy.array(value, old.dtype)
    if isinstance(value, list) and value and isinstance(value[0], list):
        return [_typed_as(old[0] if isinstance(old, list) and old else None, row) for row in value]
    return copy.copy(value)
