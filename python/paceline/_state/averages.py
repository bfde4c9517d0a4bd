"""Finds and watches a script's averaged weights, and copies those that the script has registered."""

from __future__ import annotations

import math
import time
import weakref
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
from torch.optim import Optimizer

from paceline import _compat
from paceline._base import transfers
from paceline._state import state
from paceline._state.tensors import has_values
from paceline._state.weight_copies import WeightCopies

_COMPARED = 32  # Values of a tensor that stand for it.
_FEWEST = 8  # Values in a tensor. A smaller one is too often close to the weights by chance.
_FIRST_SEARCHES, _SEARCH_EVERY = (3, 32, 256), 2048  # turns
_SEARCH_SHARE = 0.01  # Share of the time that further searches may take.
_ROUNDING = 1e-6
_WATCHED = 4  # Tensors of each registered average.


class Averages:
    """Knows an average by its values, whatever its class is: it is close to a weight, but the weight has never had these values.

    A copy of the best model has such values, and a frozen teacher was there from the start. One parameter, the probe, stands for all.
    """

    def __init__(self, registered: Sequence[Any], optimizers: Sequence[Optimizer], copies: WeightCopies) -> None:
        self.registered = registered
        self._came_unmoved = False  # Whether the source of the last replica had never updated its averages.
        self._copies = copies
        self._trained = [
            parameter
            for optimizer in optimizers
            for group in optimizer.param_groups
            for parameter in group["params"]
            if has_values(parameter)
        ]
        self._probe = max((parameter for parameter in self._trained[::-1] if parameter.requires_grad), key=_merit, default=torch.zeros(1))
        self._start = _sample(self._probe).cpu()
        self._history: list[torch.Tensor] = []  # Values of the probe since the last search.
        self._known = {tuple(_sample(tensor).tolist()) for tensor in (self._probe, *self._candidates())}
        self._found: list[weakref.ref[torch.Tensor]] = []
        self._seen: list[object] = []
        self._has_moved = False
        self._turns, self._searched_turns, self._rests_until = 0, 0, 0.0

    @property
    def has_unregistered(self) -> bool:
        return bool(self._found)

    @property
    def is_stale(self) -> bool:
        """Whether a replica has come without the averages that this worker updates. A script may do so on the main worker only."""
        return self._came_unmoved and self._has_moved and bool(self.registered)

    def note_weights(self) -> None:
        """The script may copy the present weights."""
        if not self._found:
            self._history.append(_sample(self._probe))

    def end_turn(self) -> None:
        """A search reads the whole heap. So it is rare, and all workers make it in the same step."""
        self.note_weights()
        self._turns += 1
        if self._turns in _FIRST_SEARCHES or self._turns % _SEARCH_EVERY == 0:
            self.search()

    def search(self, only_if_cheap: bool = False) -> None:
        """A model that the script makes after its training is no average, nor is one that differs only by rounding."""
        begin = time.monotonic()
        if self._found or self._turns == self._searched_turns or (only_if_cheap and begin < self._rests_until):
            return
        self._searched_turns = self._turns
        self.note_weights()
        history, self._history = torch.stack(transfers.gather(self._history)), []
        known, self._known = self._known | set(map(tuple, history.tolist())), {tuple(history[-1].tolist())}
        candidates = self._candidates()
        for tensor, values in zip(candidates, transfers.gather([_sample(candidate) for candidate in candidates])):
            self._known.add(key := tuple(values.tolist()))
            is_copy = key in known or (values - history[-1]).norm() < _ROUNDING * values.norm()
            is_close = any((values - weights).norm() < weights.norm() / 2 for weights in (self._start, history[-1]))
            if is_close and not is_copy and not _is_trained(tensor):
                self._found.append(weakref.ref(tensor))
        if only_if_cheap:
            self._rests_until = begin + (time.monotonic() - begin) / _SEARCH_SHARE

    def have_moved(self) -> bool:
        """Says whether an average has changed since the last call. An update may also replace a tensor, which then dies."""
        if not self._found and not self.registered:
            return False
        watched = [reference() for reference in self._found]
        for average in self.registered:
            watched += sorted(_tensors(_state_of(average)), key=lambda tensor: tensor.shape == self._probe.shape)[-_WATCHED:]
        samples = iter(transfers.gather([_sample(tensor) for tensor in watched if tensor is not None]))
        before, self._seen = self._seen, [None if tensor is None else next(samples).nan_to_num().tolist() for tensor in watched]
        has_moved = len(before) == len(self._seen) and before != self._seen
        self._has_moved |= has_moved
        return has_moved

    def state_dict(self) -> dict[str, Any]:
        self.have_moved()
        return {"states": [_state_of(average) for average in self.registered], "has_moved": self._has_moved}

    def load_state_dict(self, received: dict[str, Any]) -> None:
        fits = len(received["states"]) == len(self.registered)
        self._came_unmoved = not (fits and received["has_moved"])
        if not fits or self.is_stale:
            return
        for average, values in zip(self.registered, received["states"]):
            values = state.fill_in(values, _state_of(average), "the averaged weights")
            if hasattr(average, "load_state_dict"):
                average.load_state_dict(values)
            else:
                _compat.copy_all(list(_tensors(average)), list(_tensors(values)))
        self._has_moved, self._seen = bool(received["has_moved"]), []

    def _candidates(self) -> list[torch.Tensor]:
        probe = self._probe
        if probe.numel() < _FEWEST:
            return []
        explained = (*self._trained, *self._copies.tensors(), *_tensors([_state_of(average) for average in self.registered]))
        addresses = {tensor.data_ptr() for tensor in explained}
        return [
            tensor
            for tensor in _compat.find_tensors(probe.shape)
            if tensor.is_floating_point() and tensor.element_size() >= probe.element_size() and tensor.data_ptr() not in addresses
        ]


def _is_trained(tensor: torch.Tensor) -> bool:
    """A script may train a second model from the same start, outside the run."""
    groups = (group for optimizer in _compat.find_instances(Optimizer) for group in getattr(optimizer, "param_groups", ()))
    return tensor.requires_grad and (
        tensor.grad is not None or any(parameter is tensor for group in groups for parameter in group["params"])
    )


def _merit(parameter: torch.Tensor) -> tuple[bool, int]:
    """Random values identify a tensor. Many biases and norms begin with the same constant."""
    return _sample(parameter).unique().numel() > 1, min(parameter.numel(), _COMPARED + 1)


def _sample(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a copy of some values, without waiting for their device."""
    stride = max(1, math.ceil(tensor.numel() / _COMPARED))
    return tensor.data.contiguous().as_strided((math.ceil(tensor.numel() / stride),), (stride,)).clone().float()


def _state_of(average: Any) -> Any:
    return average.state_dict() if hasattr(average, "state_dict") else average


def _tensors(value: object) -> Iterator[torch.Tensor]:
    if isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, (Mapping, list, tuple)):
        for child in value.values() if isinstance(value, Mapping) else value:
            yield from _tensors(child)
