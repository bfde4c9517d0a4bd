"""Follows a loader with `persistent_workers=True`, whose processes keep their copies of the data set from one epoch to
the next.

These copies cannot be sent to another worker. So each worker gives its own processes the history that they have
alone, or else marks the result as unchecked.
"""

from __future__ import annotations

import contextlib
import itertools
import types
from collections.abc import Iterator
from typing import Any
from weakref import ProxyTypes

import torch
from torch.utils.data import DataLoader

from paceline import _compat
from paceline._base import watchdog
from paceline._data.generators import Generators

# Batches that a worker reads to catch up, unless an epoch has more. Also the most loops that it begins for that.
_MAX_MISSED = 1000
_DEPTH = 4  # Attributes and items between a data set and a value, as in `dataset.source.transform.size`.
_MAX_ITEMS, _MAX_VALUES = 100, 10**4  # Compared values of one container, and at one depth.
_CODE = (type, types.ModuleType, types.FunctionType, torch.nn.Module)
_END = object()
_SHARED = "shared"  # Description of a tensor in shared memory, whose changes reach the processes.


class Persistence:
    """Notices when the processes of a loader may have another state than alone."""

    def __init__(self, loader: DataLoader[object]) -> None:
        self._loader = loader
        self._values = _values_in(loader.dataset)
        self.unchecked_reason = ""  # Message for the user, or an empty text.

    def note_start(self) -> None:
        """The processes copy the data set now.

        Alone they may have done so earlier, for example in an epoch that this worker has missed.
        """
        now = _values_in(self._loader.dataset)
        if path := next((path for path, value in self._values.items() if now.get(path) not in (value, _SHARED)), None):
            self.mark_unchecked(f"the script has changed {path:.100} before these processes started")

    def mark_unchecked(self, reason: str) -> None:
        name = type(self._loader.dataset).__name__
        self.unchecked_reason = self.unchecked_reason or (
            f"the loader of {name} has persistent processes, and {reason}. So they may give other samples than alone. "
            "Set persistent_workers=False, and give the data set its epoch from the script"
        )


def persistence_of(loader: DataLoader[object] | None) -> Persistence | None:
    return Persistence(loader) if loader is not None and loader.persistent_workers else None


def take_over(loader: DataLoader[object]) -> bool:
    """The run reads in place of this loader from now on.

    Returns True if it has its processes already, and so draws no seed for them.
    """
    has_started = _compat.has_begun_a_loop(loader)
    if loader.persistent_workers and not has_started:
        _compat.defer_processes(loader, _without_draws)
    return has_started


def _without_draws(loader: DataLoader[object]) -> contextlib.AbstractContextManager[None]:
    return Generators(loader).preserved()


class Processes:
    """Keeps one set of processes for all loops over a stream. `loader` is a private copy of the script's loader."""

    def __init__(self, loader: DataLoader[object], persistence: Persistence) -> None:
        self.loader, self._persistence = loader, persistence
        self._open: Iterator[object] = iter(())
        self._batches = 0  # Batches read in all loops.
        self.loops = 0  # Loops begun.

    def __iter__(self) -> Processes:
        """Begins the next loop, which ends the last one."""
        if not self.loops:
            self._persistence.note_start()
        self.loops += 1
        self._open = iter(self.loader)
        return self

    def __next__(self) -> Any:
        batch = next(self._open)
        self._batches += 1
        return batch

    def catch_up(self, loops: int, batches: int) -> None:
        """Makes up for the loops that this worker has missed or left.

        The run has made `loops`, and has trained `batches` in them.

        If there is too much to read, it only begins each loop. That still keeps a data set's own count of its epochs
        right.
        """
        lacking = batches - self._batches
        can_read = lacking <= max(_MAX_MISSED, batches // loops)
        for is_missed in [False] + [True] * min(loops - self.loops, _MAX_MISSED):
            if is_missed:
                watchdog.load(iter, self)
            while can_read and self._batches <= batches and watchdog.load(next, self, _END) is not _END:
                pass  # One batch more than the run has trained shows a loop that was left early.
        if not can_read:
            self._persistence.mark_unchecked(
                f"a worker has missed {lacking} of their batches, which are too many to read again"
            )
        elif self._batches > batches:
            self._persistence.mark_unchecked("the script has left its loop before the end of the stream")
        elif (self.loops, self._batches) != (loops, batches):
            self._persistence.mark_unchecked("a worker could not repeat the epochs that it has missed")
        self.loops, self._batches = loops, batches


def _values_in(dataset: object) -> dict[str, object]:
    """Describes the attributes of a data set and of the objects in it, by paths like "dataset.transform.size"."""
    values: dict[str, object] = {}
    level: list[tuple[str, object]] = [("dataset", dataset)]
    for _ in range(_DEPTH + 1):
        values |= {path: _describe(value) for path, value in level}
        children = (
            (path + name, child)
            for path, value in level
            for name, child in _children(value)
            if type(child) not in ProxyTypes
        )
        level = list(itertools.islice(children, _MAX_VALUES))
    return values


def _describe(value: object) -> object:
    if type(value) in (int, float, bool, str):
        return hash(repr(value))
    if type(value) is torch.Tensor and value.layout is torch.strided and not value.is_inference():
        return _SHARED if value.is_shared() else (id(value), _compat.count_writes([value]))
    if isinstance(value, (list, tuple)):
        return len(value)
    return None if isinstance(value, dict) else (id(value), frozenset(_attributes(value)))


def _children(value: object) -> Iterator[tuple[str, object]]:
    if isinstance(value, (dict, list, tuple)):
        items = value.items() if isinstance(value, dict) else enumerate(value)
        return ((f"[{key!r}]", child) for key, child in itertools.islice(items, _MAX_ITEMS))
    return ((f".{name}", child) for name, child in _attributes(value).items())


def _attributes(value: object) -> dict[str, object]:
    """Includes the numbers of the class, which stand in until the script sets the attribute."""
    if isinstance(value, _CODE):
        return {}
    defaults = {name: default for name, default in vars(type(value)).items() if type(default) in (int, float, bool)}
    return defaults | dict(getattr(value, "__dict__", {}))
