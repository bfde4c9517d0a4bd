"""Refuses `--merge` for an optimizer that computes the weights from a copy, as Lookahead and schedule-free ones do.

A merge moves only the model's weights, so the optimizer's next step would undo it.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterable

import torch

from paceline._base.backend import Effect
from paceline._state.replica import is_known_optimizer
from paceline._state.tensors import FlatModel
from paceline._state.values import sample_of, tensors_in
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline.errors import InvalidArgument

_COMPARED = 64  # Values of each tensor.
# Largest distance of a copy from its weights, relative to their norm. Unrelated values, also zeros, have 1 or more.
_MAX_DISTANCE = 0.5


class WeightCopies(PhaseWatcher):
    """Searches the state of unknown optimizers after 1, 2, 4, ... steps, because some make their copy late.

    A script with `after_refresh` updates such a copy by itself.
    """

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._is_settled = parts.setup.after_refresh is not None
        self._steps = 0

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        if self._is_settled or (self._steps + 1).bit_count() != 1 or not step.counts:
            return
        for holder in [*self._replica.unknown_optimizers, *_calling_wrappers()]:
            if name := _copied_parameter(holder, self._replica.model):
                return self._forbid_merges(f"{type(holder).__name__} keeps a copy of the parameter {name}")

    def after_window(self, step: Step) -> None:
        self._steps += step.counts and step.has_updated

    def _forbid_merges(self, cause: str) -> None:
        self._is_settled = True
        if self._setup.settings.merge:
            raise InvalidArgument(
                f"{cause}, so its next step would undo each merge",
                "leave out --merge, or move that copy along in paceline.prepare(..., after_refresh=...)",
            )
        self._backend.report(Effect.NO_MERGES, "optimizer_weights", "")


def _calling_wrappers() -> list[object]:
    """Returns the unknown wrappers whose `step` is running. A script may wrap its optimizer after `prepare`."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe()) if frame.f_code.co_name == "step"]
    owners = [frame.f_locals.get("self") for frame in frames]
    return [owner for owner in owners if hasattr(owner, "zero_grad") and not is_known_optimizer(owner)]


def _copied_parameter(holder: object, model: FlatModel) -> str | None:
    addresses = {weight.data_ptr() for weight in model.parameters}
    copies = [
        tensor.detach()
        for tensor in tensors_in(getattr(holder, "__dict__", {}))
        if tensor.is_floating_point() and tensor.layout is torch.strided and tensor.data_ptr() not in addresses
    ]
    # A few values could be close by chance, so this compares only the optimizer's largest parameter that is not 0.
    groups = getattr(holder, "param_groups", [{"params": model.parameters}])  # A wrapper may have none.
    own = {weight for group in groups for weight in group["params"]}
    for weight in sorted(filter(own.__contains__, model.parameters), key=torch.Tensor.numel, reverse=True):
        if (sample := _sample(weight)).any():
            alike = [tensor for tensor in copies if tensor.numel() == weight.numel()]
            return model.name_of(weight) if _has_close(sample, alike) else None
    return None


def _has_close(own: torch.Tensor, tensors: Iterable[torch.Tensor]) -> bool:
    return any((_sample(tensor) - own).norm() < _MAX_DISTANCE * own.norm() for tensor in tensors)


def _sample(tensor: torch.Tensor) -> torch.Tensor:
    return sample_of(tensor.detach().reshape(-1), _COMPARED).to("cpu", torch.float32)
