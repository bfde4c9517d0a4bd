"""Makes the averaged weights (EMA) that a script has registered a part of its replica."""

from __future__ import annotations

import collections
import operator
import types
import weakref
from collections.abc import Sequence
from typing import Any, TypedDict, TypeGuard

import torch
from torch.optim.swa_utils import AveragedModel
from torch.utils.data import DataLoader, Dataset

from paceline import _compat
from paceline._base import transfers
from paceline._state import instances, state
from paceline._state.backlog import Backlog, BacklogState
from paceline._state.values import sample_of, tensors_in

_COMPARED = 32  # Values of a tensor that stand for it.
_WATCHED = 4  # Tensors of each registered average.
_DEPTH = 4  # Attributes and items between an owner and a tensor, as in `callback.ema.shadow[0]["weight"]`.
_MAX_ITEMS = 5000  # A longer container holds data.
_NO_AVERAGES = (
    int,
    float,
    str,
    type,
    types.ModuleType,
    *weakref.ProxyTypes,
    torch.optim.Optimizer,
    Dataset,
    DataLoader,
)


class AveragesState(TypedDict):
    states: list[object]
    has_moved: bool
    backlogs: list[BacklogState]


class Averages:
    """Copies the registered averages, and notices when the script updates them."""

    def __init__(self, registered: Sequence[object], parameters: Sequence[torch.Tensor]) -> None:
        self.registered = registered
        self.has_missed_steps = False  # Whether other workers have made steps without this one.
        self._backlogs: dict[int, Backlog] = collections.defaultdict(Backlog)
        self._trained_shapes = {parameter.shape for parameter in parameters}
        self._largest = max(map(torch.numel, parameters), default=0)
        self._came_unmoved = False  # Whether the source of the last replica had never updated its averages.
        self._seen: list[object] = []
        self._has_moved = False

    @property
    def backlogs(self) -> list[Backlog]:
        """One for each registered average. Only a run under a policy works them off."""
        return [self._backlogs[index] for index in range(len(self.registered))]

    @property
    def has_unregistered(self) -> bool:
        """Whether the script has updated an `AveragedModel` that is no part of a registered average."""
        for model in instances.of(AveragedModel):
            count = model.n_averaged
            is_moved = model not in self.registered and _compat.count_writes([count])
            if is_moved and count.data_ptr() not in _addresses(self.registered):
                return True
        return False

    @property
    def is_stale(self) -> bool:
        """Whether a replica has come without the averages that this worker updates.

        A script may do so on the main worker only.
        """
        return self._came_unmoved and self._has_moved and bool(self.registered)

    def miss(self, steps: int) -> None:
        """Other workers have made these steps."""
        self.has_missed_steps |= steps > 0
        for backlog in self.backlogs:
            backlog.missed += steps

    def catch_up(self) -> None:
        for backlog in self.backlogs:
            backlog.catch_up()

    def have_moved(self) -> bool:
        """Says whether an average has changed since the last call."""
        if not self.registered:
            return False
        watched, states = [], self.states()
        for values in states:
            tensors = sorted(
                tensors_in(values), key=lambda tensor: (tensor.shape in self._trained_shapes, tensor.dim())
            )
            watched += tensors[-_WATCHED:]
        before, self._seen = self._seen, [*_samples(watched), state.checksum(_numbers_in(states))]
        has_moved = len(before) == len(self._seen) and before != self._seen
        if has_moved:
            self._has_moved = True
        return has_moved

    def private_matrices(self, owners: Sequence[object], models: Sequence[torch.nn.Module]) -> list[torch.Tensor]:
        """Returns the matrices among the owners' attributes that belong neither to a model nor to a registered
        average.
        """
        layers = [layer for model in models for layer in model.modules() if layer is not model]
        found, level = dict.fromkeys(map(id, (*layers, *self.registered))), list(owners)
        for depth in range(_DEPTH + 1):
            new = {
                id(value): value
                for value in level
                if id(value) not in found and not issubclass(type(value), _NO_AVERAGES)
            }
            found |= new
            level = [child for value in new.values() for child in _children(value)] if depth < _DEPTH else []
        shared = _addresses([*self.registered, *([*model.parameters(), *model.buffers()] for model in models)])
        return [
            one for one in found.values() if _is_plain(one) and self._is_matrix(one) and one.data_ptr() not in shared
        ]

    def sample_copies(self, matrices: Sequence[torch.Tensor]) -> list[object]:
        """Returns some values of each matrix that is flat, or has the shape of a trained one."""
        return _samples(
            [
                one
                for one in matrices
                if one.is_floating_point() and (one.dim() == 1 or one.shape in self._trained_shapes)
            ]
        )

    def may_hold_weights(self, owner: object, ignored: Sequence[str] = ()) -> bool:
        """Says whether the object has matrices, or something with a `state_dict`, among its attributes."""
        attributes = [value for name, value in getattr(owner, "__dict__", {}).items() if name not in ignored]
        return any(hasattr(type(value), "state_dict") for value in attributes) or any(
            map(self._is_matrix, tensors_in(attributes))
        )

    def states(self) -> list[object]:
        return list(map(_state_of, self.registered))

    def state_dict(self) -> AveragesState:
        self.have_moved()
        backlogs = [backlog.state_dict() for backlog in self.backlogs]
        return {"states": self.states(), "has_moved": self._has_moved, "backlogs": backlogs}

    def load_state_dict(self, received: AveragesState) -> None:
        fits = len(received["states"]) == len(self.registered)
        self._came_unmoved = not (fits and received["has_moved"])
        if not fits or self.is_stale:
            return
        for average, values in zip(self.registered, received["states"]):
            _loaded(average, state.fill_in(values, _state_of(average), "the averaged weights"))
        for backlog, counts in zip(self.backlogs, received["backlogs"], strict=True):
            backlog.load_state_dict(counts)
        self._has_moved, self._seen = bool(received["has_moved"]), []

    def _is_matrix(self, tensor: torch.Tensor) -> bool:
        """A vector with room for the largest parameter counts as a flat matrix."""
        return tensor.dim() > 1 or (tensor.dim() == 1 and len(tensor) >= self._largest)


def _children(value: object) -> list[object]:
    if isinstance(value, (dict, list, tuple)):
        items = value.values() if isinstance(value, dict) else value
        # A Trainer's data may be lists of tokens.
        holds_data = len(items) > _MAX_ITEMS or set(map(type, items)) <= {int, float, str}
        return [] if holds_data else list(items)
    attributes = {} if type(value).__module__.startswith("paceline.") else getattr(value, "__dict__", {})
    return [
        *attributes.values(),
        *((*value.parameters(), *value.buffers()) if isinstance(value, torch.nn.Module) else ()),
    ]


def _is_plain(value: object) -> TypeGuard[torch.Tensor]:
    if type(value) is not torch.Tensor and type(value) is not torch.nn.Parameter:
        return False
    return value.layout is torch.strided and not (value.is_meta or value.is_nested)


def _addresses(holders: Sequence[object]) -> set[int]:
    return {tensor.data_ptr() for tensor in tensors_in(list(map(_state_of, holders))) if _is_plain(tensor)}


def _samples(tensors: Sequence[torch.Tensor]) -> list[object]:
    # One row of a kernel would be too few values.
    samples = [sample_of(tensor.data.contiguous(), _COMPARED) for tensor in tensors]
    return [sample.nan_to_num().tolist() for sample in transfers.gather(samples)]


def _state_of(average: object) -> object:
    if hasattr(average, "state_dict"):
        return {"state_dict": average.state_dict(), "attributes": state.own_attributes(average)}
    if isinstance(average, dict):
        return {key: _state_of(part) for key, part in average.items()}
    return list(map(_state_of, average)) if isinstance(average, (list, tuple)) else average


def _loaded(average: Any, values: Any) -> object:
    """Loads another worker's `_state_of`.

    Returns `average` itself if it can change in place, because the script refers to it.
    """
    if hasattr(average, "state_dict"):
        average.load_state_dict(values["state_dict"])
        state.load_attributes(average, values["attributes"])
    elif isinstance(average, torch.Tensor):
        average.copy_(values)
    elif isinstance(average, dict):
        average.update({key: _loaded(average.get(key), part) for key, part in values.items()})
    elif isinstance(average, (list, tuple)):
        parts = list(map(_loaded, average, values)) if len(average) == len(values) else values
        if isinstance(average, tuple):
            return average if all(map(operator.is_, average, parts)) else tuple(parts)
        average[:] = parts
    elif isinstance(values, dict) and "state_dict" in values:
        raise ValueError("its averaged weights have an object that this script has not made yet")
    else:
        return values
    return average


def _numbers_in(tree: object) -> list[object]:
    """Returns the plain numbers of a state, such as the counter of a warm-up."""
    if isinstance(tree, (dict, list)):
        return [
            number for child in (tree.values() if isinstance(tree, dict) else tree) for number in _numbers_in(child)
        ]
    return [tree] if isinstance(tree, (int, float)) else []
