"""The random generators of Python, NumPy and PyTorch: where workers draw alike, and where they differ."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import random
import struct
from collections.abc import Iterator, Sequence
from typing import Any

import numpy
import torch

from paceline import _compat

_TWISTER_WORDS, _PHILOX_WORDS = 624, 4

GeneratorState = torch.Tensor | tuple[object, ...] | dict[str, object]  # For PyTorch, Python and NumPy.


def mix_seed(*numbers: int) -> int:
    """Returns a seed that depends on all numbers, and is the same on every machine."""
    return int.from_bytes(hashlib.blake2b(repr(numbers).encode(), digest_size=7).digest(), "little")


def seed_all(seed: int) -> None:
    """Seeds the global generators, on all devices."""
    random.seed(seed)
    numpy.random.seed(seed % 2**32)
    torch.manual_seed(seed)


def seed_by_default(seed: int) -> None:
    """Seeds PyTorch and NumPy, each unless the script has done so.

    Then a random split of the data is the same on all workers.
    """
    if torch.initial_seed() >= 2**32:  # PyTorch's own first seed has 64 random bits.
        torch.manual_seed(seed)
    if not _compat.is_numpy_seeded():
        numpy.random.seed(seed % 2**32)


def offset_seeds(offset: int) -> None:
    """Moves the global generators away from those of other workers, so that dropout and self-drawn data differ."""
    random.seed(random.getrandbits(64) + offset)
    numpy.random.seed((int(numpy.random.randint(2**31)) + offset) % 2**32)
    torch.manual_seed((torch.initial_seed() + offset * 1_000_003) % 2**63)


class _GlobalNumpy:
    """Reads NumPy's global generator. `get_state` takes as long as ten operators, and most steps draw nothing."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        self._last: tuple[bytes, dict[str, object] | None] = b"", None

    def state(self) -> dict[str, object]:
        """The caller must not change the result."""
        memory, (last_memory, state) = _compat.numpy_twister_bytes(), self._last
        if state is None or memory != last_memory:
            state = _without_arrays(numpy.random.get_state(legacy=False))
            assert state
            if memory != last_memory:  # The draw of a normal number that NumPy has kept does not change the memory.
                self._last = memory, None if state["has_gauss"] or not memory else state
        return state


_global_numpy = _GlobalNumpy()


def global_states(devices: Sequence[torch.device]) -> list[object]:
    """Returns values that change with each draw: for the global generators in the order of `Generators`, and for those
    of the devices.
    """
    states = [torch_state(), random.getstate(), _global_numpy.state()]
    for device in devices:
        if read := getattr(getattr(torch, device.type, None), "get_rng_state", None):
            states.append(_bytes_of(read(device)))
    return states


def torch_state() -> object:
    """Returns the first value of `global_states`, in less time."""
    return _bytes_of(torch.default_generator.get_state())


def with_samplers(*owners: object) -> list[object]:
    """Returns the owners and the samplers inside them, each one once."""
    found = list({id(owner): owner for owner in owners}.values())
    for owner in found:
        for name, attribute in getattr(owner, "__dict__", {}).items():
            is_sampler = name.endswith("sampler") or isinstance(attribute, torch.utils.data.Sampler)
            if is_sampler and all(attribute is not old for old in found):
                found.append(attribute)
    return found


class Generators:
    """The global generators on the CPU, and those that `owners` and the samplers inside them have as attributes."""

    def __init__(self, *owners: object) -> None:
        self._all: list[Any] = [torch.default_generator, random, numpy.random]
        kinds = (torch.Generator, random.Random, numpy.random.RandomState, numpy.random.Generator)
        for owner in with_samplers(*owners) if owners else ():
            for attribute in getattr(owner, "__dict__", {}).values():
                if isinstance(attribute, kinds) and attribute not in self._all:
                    self._all.append(attribute)

    @classmethod
    def of_dataset(cls, dataset: object) -> Generators:
        return cls.of_dataset(dataset.dataset) if isinstance(dataset, torch.utils.data.Subset) else cls(dataset)

    def states(self) -> list[GeneratorState]:
        """Returns the states in a form that `state.pack` takes."""
        first: list[GeneratorState] = [torch.default_generator.get_state(), random.getstate(), _global_numpy.state()]
        return [*first, *map(_state_of, self._all[len(first) :])]

    def digest(self) -> list[object]:
        """Returns the states in a form that `==` compares."""
        return [_bytes_of(state) if isinstance(state, torch.Tensor) else state for state in self.states()]

    def load(self, states: Sequence[Any]) -> None:
        _global_numpy.forget()
        for generator, state in zip(self._all, states, strict=True):
            if not _is_in_bounds(generator, state):
                raise ValueError("the state of a random generator is damaged")
            if isinstance(generator, numpy.random.Generator):
                generator.bit_generator.state = state
            elif hasattr(generator, "setstate"):
                generator.setstate(state)
            else:
                generator.set_state(state)

    def load_some(self, states: dict[int, GeneratorState]) -> None:
        self.load([states.get(place, own) for place, own in enumerate(self.states())])

    def seed(self, seed: int) -> None:
        for generator in self._all:
            if isinstance(generator, torch.Generator):
                generator.manual_seed(seed % 2**63)
            elif isinstance(generator, numpy.random.Generator):
                generator.bit_generator.state = type(generator.bit_generator)(seed).state
            else:
                generator.seed(seed % 2**32)

    @contextlib.contextmanager
    def preserved(self) -> Iterator[None]:
        """The generators go on afterwards as if nothing was drawn."""
        before = self.states()
        try:
            yield
        finally:
            self.load(before)


def _is_in_bounds(generator: Any, state: Any) -> bool:
    """Checks the position in a generator's state, which may come from a peer.

    NumPy and PyTorch would read out of bounds at a wrong position. Python checks the position by itself.
    """
    if isinstance(generator, torch.Generator):
        left, position = struct.unpack_from("=8xi4xQ", _bytes_of(state)) if generator.device.type == "cpu" else (0, 0)
        return bool(left + position <= _TWISTER_WORDS + 1)
    if not isinstance(state, dict):
        return hasattr(generator, "setstate")
    position = state["state"]["pos"] if state["bit_generator"] == "MT19937" else 0
    return bool(0 <= position <= _TWISTER_WORDS and 0 <= state.get("buffer_pos", 0) <= _PHILOX_WORDS)


def _bytes_of(state: torch.Tensor) -> bytes:
    if not state.is_cpu:
        return _bytes_of(state.cpu())
    return ctypes.string_at(state.data_ptr(), state.nbytes)


def _state_of(generator: Any) -> Any:
    if isinstance(generator, torch.Generator):
        return generator.get_state()
    if hasattr(generator, "getstate"):
        return generator.getstate()
    if isinstance(generator, numpy.random.Generator):
        return _without_arrays(generator.bit_generator.state)
    return _without_arrays(generator.get_state(legacy=False))


def _without_arrays(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_arrays(entry) for key, entry in value.items()}
    return value.tolist() if isinstance(value, numpy.ndarray) else value
