"""Undoes what forward and backward passes change by themselves.

Optimizers, schedulers and scalers need no copy, because the update guard suppresses their calls in a step that aborts.
"""

from __future__ import annotations

import torch

from paceline._data.generators import Generators
from paceline._state.tensors import FlatModel


class Savepoint:
    """Keeps what forward passes change in the model, and the global generators.

    It copies no gradients, so the step must not add to those of earlier steps.
    """

    def __init__(self, model: FlatModel) -> None:
        self._model = model
        self._undo_forward_passes = model.save_forward_state()
        self._generators = Generators().states()
        self._had_gradient = [parameter.grad is not None for parameter in model.parameters]

    @torch.no_grad()
    def roll_back(self) -> None:
        self._undo_forward_passes()
        if not self._model.added:  # A new layer keeps the weights that it has drawn.
            Generators().load(self._generators)
        # An optimizer skips None, but not zeros.
        for parameter, had_gradient in zip(self._model.parameters, self._had_gradient):
            parameter.grad = parameter.grad.zero_() if had_gradient and parameter.grad is not None else None
