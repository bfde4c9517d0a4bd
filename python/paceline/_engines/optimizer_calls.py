"""Collects the calls of a script's optimizers, which the servers apply as one update."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

import torch
from torch.optim import Optimizer

from paceline._base import advice
from paceline._engines.server_optimizer import WAY_OUT
from paceline._state.replica import Replica
from paceline.errors import InvalidArgument


@dataclasses.dataclass
class OptimizerCalls:
    """The calls of the script's optimizers in the open window. The last one sends the push."""

    stepped: list[Optimizer] = dataclasses.field(default_factory=list)
    taken: list[Optimizer] = dataclasses.field(default_factory=list)  # Those that no GradScaler has told to skip.
    weight: float = 0.0
    has_later_backward: bool = False  # Whether a backward pass has followed one of the calls.
    loss: float | None = None  # Result of `share_loss`.
    is_applied: bool = False  # Whether the weights of a later step have arrived.
    first_gradients: Sequence[torch.Tensor | None] = ()  # The model's gradients at the first of several calls.

    def add(self, optimizer: Optimizer, replica: Replica) -> None:
        """Raises InvalidArgument unless the servers can apply all calls as one update."""
        if optimizer in self.stepped:
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} a batch has one optimizer.step(), and this one has more", WAY_OUT
            )
        gradients = replica.model.gradients() if len(replica.optimizers) > 1 else ()
        pairs = zip(self.first_gradients, gradients)
        if self.has_later_backward or any(now is not None and now is not first for first, now in pairs):
            raise InvalidArgument(
                f"under {advice.SERVER_OPTION} all optimizers step together, "
                "but this script computes gradients between their steps",
                WAY_OUT,
            )
        self.first_gradients = self.first_gradients or gradients
        self.stepped.append(optimizer)
