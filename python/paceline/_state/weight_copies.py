"""Keeps an optimizer's copies of the weights in step with merges.

Lookahead has slow weights, schedule-free optimizers have `z`, MADGRAD has `x0`, and others have float32 master weights. Their next
step would pull the model back to such a copy, and undo what the other workers have learned. So the copies move with the model.
"""

from __future__ import annotations

import collections
import contextlib
import gc
from collections.abc import Hashable, Iterator, Sequence
from typing import Any

import torch
from torch.optim import Optimizer

from paceline._base import transfers
from paceline._state.tensors import has_values

_COMPARED = 256  # Values of each tensor that decide whether it is a copy.
_MAX_DEPTH = 6
_NO_COPIES = {"params", "step", "momentum_buffer", "exp_avg", "exp_avg_sq", "max_exp_avg_sq"}

_Place = tuple[Hashable, ...]  # An attribute or a key of the state, for all parameters alike.
_Pair = tuple[torch.Tensor, torch.Tensor]  # A tensor of the state, and its parameter.


class WeightCopies:
    """Finds the copies by their values, in the optimizers and in the objects that wrap them.

    The tensors of one place are copies if they have once been much closer to the weights than zeros are. Averages of gradients never are.
    """

    def __init__(self, optimizers: Sequence[Optimizer]) -> None:
        self._optimizers = optimizers
        self._holders: list[Any] = [*optimizers, *_wrappers_of(optimizers)]
        self._places: set[_Place] = set()
        self._calls: collections.Counter[str] = collections.Counter()
        self._heads: dict[torch.Tensor, torch.Tensor] = {}
        self.have_moved_apart = False  # Whether a copy is more than the weights in a higher precision.
        self._search()

    def state_dict(self) -> list[_Place]:
        """Returns the places in the optimizers. A joiner could not recognize a copy that the weights have left behind."""
        return sorted((place for place in self._places if place[0] in range(len(self._optimizers))), key=str)

    def load_state_dict(self, places: list[_Place]) -> None:
        self._places.update(places)

    @torch.no_grad()
    def _search(self) -> None:
        """Compares with the present weights and with those of the last search, because a first step can be long."""
        candidates = self._candidates()
        tensors = [*self._parameters(), *(candidate for pairs in candidates.values() for candidate, _ in pairs)]
        fetched = dict(zip(tensors, transfers.gather([tensor.reshape(-1)[:_COMPARED].clone() for tensor in tensors])))
        now = {parameter: fetched[parameter] for parameter in self._parameters()}
        for place, pairs in candidates.items():
            values = torch.cat([fetched[candidate] for candidate, _ in pairs])
            for heads in (now, now | self._heads):
                weights = torch.cat([heads[parameter] for _, parameter in pairs])
                if (values - weights).norm() < weights.norm() / 2:
                    self._places.add(place)
            if place in self._places:
                rounding = max(torch.finfo(parameter.dtype).eps for _, parameter in pairs)
                self.have_moved_apart |= not torch.allclose(
                    values, torch.cat([now[parameter] for _, parameter in pairs]), 4 * rounding, 1e-7
                )
        self._heads = now

    def note(self, event: str) -> None:
        """Searches at the first events of a kind, and then ever more rarely. Not all optimizers make their copies in their first step."""
        self._calls[event] += 1
        if self._calls[event] < 4 or self._calls[event].bit_count() == 1:
            self._search()

    @contextlib.contextmanager
    def following(self) -> Iterator[None]:
        """The block overwrites the weights. Each copy keeps its distance from them."""
        self.note("merge")
        copies = self._copies()
        for copy, parameter in copies:
            copy.data.sub_(parameter.detach().to(copy.device).reshape(copy.shape)).nan_to_num_(0, 0, 0)
        try:
            yield
        finally:
            for copy, parameter in copies:
                copy.data.add_(parameter.detach().to(copy.device).reshape(copy.shape))

    def tensors(self) -> list[torch.Tensor]:
        """Returns all tensors of the optimizers that could be copies."""
        return [tensor for pairs in self._candidates().values() for tensor, _ in pairs]

    def _parameters(self) -> list[torch.Tensor]:
        return [
            parameter
            for optimizer in self._optimizers
            for group in optimizer.param_groups
            for parameter in group["params"]
            if has_values(parameter)
        ]

    def _copies(self) -> list[_Pair]:
        found = self._candidates() if self._places else {}
        return list({id(pair[0]): pair for place in self._places for pair in found.get(place, ())}.values())

    def _candidates(self) -> dict[_Place, list[_Pair]]:
        """Pairs each tensor with the parameter under whose key it lies. The tensors of a list go with the parameters in order."""
        parameters = self._parameters()
        known, memory = set(parameters), {parameter.data_ptr() for parameter in parameters}
        found: dict[_Place, list[_Pair]] = collections.defaultdict(list)
        unpaired: dict[_Place, Iterator[torch.Tensor]] = {}
        seen: set[int] = set()
        for number, holder in enumerate(self._holders):
            for place, tensor, owner in _tensors_in(holder, (number,), None, seen):
                if tensor.layout != torch.strided or not tensor.is_floating_point() or tensor.data_ptr() in memory:
                    continue
                if owner is None:
                    owner = next(
                        (parameter for parameter in unpaired.setdefault(place, iter(parameters)) if parameter.shape == tensor.shape), None
                    )
                if owner is not None and owner in known and tensor.numel() == owner.numel():
                    found[place].append((tensor, owner))
        return found


def _tensors_in(
    value: object, place: _Place, owner: torch.Tensor | None, seen: set[int]
) -> Iterator[tuple[_Place, torch.Tensor, torch.Tensor | None]]:
    if id(value) in seen or len(place) > _MAX_DEPTH or not (isinstance(value, (torch.Tensor, dict, list, tuple)) or _has_step(value)):
        return
    seen.add(id(value))
    if isinstance(value, torch.Tensor):
        yield place, value, owner
    elif isinstance(value, (list, tuple)):
        for child in value:
            yield from _tensors_in(child, place, owner, seen)
    else:
        is_dict = isinstance(value, dict)
        for key, child in (value if isinstance(value, dict) else getattr(value, "__dict__", {})).items():
            if isinstance(key, torch.Tensor):
                yield from _tensors_in(child, place, key, seen)
            elif key not in _NO_COPIES:
                names_a_parameter = is_dict and owner is None and (torch.is_tensor(child) or not isinstance(key, str))
                yield from _tensors_in(child, place if names_a_parameter else (*place, key), owner, seen)


def _has_step(value: object) -> bool:
    """An optimizer's wrapper need not be an `Optimizer`. A scheduler has no `zero_grad`."""
    return hasattr(type(value), "step") and hasattr(type(value), "zero_grad") and not issubclass(type(value), torch.nn.Module)


def _wrappers_of(optimizers: Sequence[Optimizer]) -> list[object]:
    """A script may wrap its optimizer after `prepare`. An object refers to its attributes by itself or through its `__dict__`."""
    referrers = gc.get_referrers(*optimizers) if optimizers else []
    if dictionaries := [referrer for referrer in referrers if type(referrer) is dict]:
        referrers += gc.get_referrers(*dictionaries)
    return [referrer for referrer in referrers if _has_step(referrer)]
