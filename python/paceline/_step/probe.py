"""Shows what a script does to its gradients between `backward()` and `optimizer.step()`."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Sequence

import torch

_VALUE = 2.0**-20  # Clipping leaves such a gradient alone, and so cannot hide a factor.


class GradientProbe:
    """Replaces the result of each backward pass by a constant, and notes what the optimizers get.

    In a real step all workers have the same mean after `backward()`. So each part of a batch must turn the constant into the same gradient.
    """

    def __init__(self, parameters: Sequence[torch.Tensor], loss_scale: Callable[[], float]) -> None:
        self._parameters, self._loss_scale = parameters, loss_scale
        self._updates: list[dict[int, float]] = []  # Sum of each gradient, for each call of an optimizer.

    def attach(self, hooks: contextlib.ExitStack) -> None:
        for parameter in self._parameters:
            if parameter.requires_grad:
                hooks.enter_context(parameter.register_post_accumulate_grad_hook(self._replace))

    def note_update(self) -> None:
        gradients = enumerate(parameter.grad for parameter in self._parameters)
        self._updates.append({number: gradient.float().sum().nan_to_num().item() for number, gradient in gradients if gradient is not None})

    def agrees_with(self, other: GradientProbe) -> bool:
        pairs = zip(self._updates, other._updates)
        return all(math.isclose(own[number], its[number], rel_tol=1e-4) for own, its in pairs for number in own.keys() & its.keys())

    def _replace(self, parameter: torch.Tensor) -> None:
        if (gradient := parameter.grad) is not None:  # The backward pass may still read the old memory.
            gradient.data = torch.zeros_like(gradient) if gradient.is_sparse else torch.full_like(gradient, _VALUE * self._loss_scale())
