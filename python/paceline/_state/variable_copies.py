"""Copies the variables of a loop, for a rollback, for another worker and for a checkpoint."""

from __future__ import annotations

import collections
import enum
import functools
import io
import pickle
from collections.abc import Callable
from typing import Any, NamedTuple

import torch

from paceline._state import state, variables
from paceline.errors import InvalidArgument

Values = list[dict[str, Any]]  # The variables of each call of `paceline.state()`.

MAX_BYTES = 16 << 20


class Position(NamedTuple):
    """The part of the script's loop that the values cover."""

    training: int
    step: int  # The next step.
    epoch: int


class Place(enum.IntEnum):
    """Where the script was when it had the values. A script that gets them must go on from the same place."""

    OUTSIDE_LOOP = 0
    AT_BATCH = 1  # It asked its loader for a batch.
    IN_UPDATE = 2  # It has no loader, and was in `optimizer.step()`.


class Copy:
    """The values of all variables at one position. `read` returns new objects in each call."""

    def __init__(self, position: Position, place: Place, read: Callable[[], Values]) -> None:
        self.position, self.place, self.read = position, place, read

    def state_dict(self) -> dict[str, object]:
        """The values are bytes here, so a receiver parses them only if it needs them."""
        return {"position": tuple(self.position), "place": int(self.place), "values": self.packed}

    @functools.cached_property
    def packed(self) -> torch.Tensor:
        values = self.read()
        for name, value in (item for group in values for item in group.items()):
            variables.check(name, value)  # The script may have changed a list in place.
        file = io.BytesIO()
        state.pack(values, lambda _: file)
        if file.tell() > MAX_BYTES:
            raise InvalidArgument(
                f"the variables of paceline.state() have {file.tell() >> 20} MiB, and may have {MAX_BYTES >> 20}",
                "keep large tensors, such as the best weights, in a file",
            )
        return torch.frombuffer(file.getbuffer(), dtype=torch.uint8)

    @classmethod
    def from_state_dict(cls, stored: dict[str, Any]) -> Copy:
        """Foreign bytes can make it raise any Exception, and so can the result's `read`."""
        packed = stored["values"]

        def read() -> Values:
            file = io.BytesIO(packed.numpy().tobytes())
            return list(map(dict, state.load(state.unpack(file, read_text=str))))

        copy = cls(Position(*map(int, stored["position"])), Place(stored["place"]), read)
        copy.packed = packed
        return copy


def differing(one: Values, other: Values) -> Values:
    """Returns the variables of `one` that have another value in `other`."""
    padded = other + [{}] * len(one)
    return [
        {name: value for name, value in group.items() if name not in known or _text(value) != _text(known[name])}
        for group, known in zip(one, padded)
    ]


def _text(value: object) -> bytes:
    file = io.BytesIO()
    state.pack(value, lambda _: file)
    return file.getvalue()


def copy_of(values: Values) -> Callable[[], Values]:
    """Copies the values. `pickle` walks a long history in C, and these pickles never leave the process.

    Each tensor is cloned, because nothing shows a write through `.data` or NumPy.
    """
    file = io.BytesIO()
    tensors: list[torch.Tensor] = []
    try:
        _Pickler(file, tensors).dump(values)
    except Exception:  # An object's own methods can raise anything.
        for name, value in (item for group in values for item in group.items()):
            variables.check(name, value)
        raise
    return lambda: _Unpickler(file.getvalue(), tensors).load()


def _stored_tensor(_number: int) -> None:
    """Stands for a tensor in a pickle."""


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO, tensors: list[torch.Tensor]) -> None:
        super().__init__(file)
        self._tensors = tensors

    def reducer_override(self, obj: object) -> Any:
        if isinstance(obj, torch.Tensor):
            self._tensors.append(obj.detach().clone())
            return _stored_tensor, (len(self._tensors) - 1,)
        if isinstance(obj, collections.defaultdict):  # Its factory may be a lambda. `refill` keeps the script's.
            return dict, (), None, None, iter(obj.items())
        return NotImplemented


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, tensors: list[torch.Tensor]) -> None:
        super().__init__(io.BytesIO(data))
        self._tensors = tensors

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        return (lambda number: self._tensors[number].clone()) if found is _stored_tensor else found
