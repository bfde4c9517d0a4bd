"""Walks the autograd graph of a loss."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import torch

from paceline._base.backend import Backend, Effect
from paceline._state.tensors import FlatModel
from paceline._step.cursor import Turn

_PAUSE_GROWTH = 1.25  # Reading a whole graph takes milliseconds, so it becomes rare.


def reached(roots: Iterable[Any], goes_on: Callable[[Any], bool]) -> set[Any]:
    """Returns the nodes from the roots down to the first ones for which `goes_on` is false."""
    found, waiting = set(), list(roots)
    while waiting:
        if (node := waiting.pop()) is not None and node not in found:
            found.add(node)
            if goes_on(node):
                waiting += [source for source, _ in node.next_functions]
    return found


class GraphWatch:
    """Finds parameters that train although the run does not know them. An audit sees no gradient of theirs."""

    def __init__(self, model: FlatModel, backend: Backend) -> None:
        self._model, self._backend = model, backend
        self._strangers: dict[torch.Tensor, torch.Tensor] = {}  # Unknown parameters of this turn, each with its norm.
        self._turns = self._next_search = 0

    def before_backward(self, roots: Sequence[Any], turn: Turn) -> None:
        if self._turns >= self._next_search and turn.assignment and turn.assignment.mode != "alone":
            for node in reached(roots, bool):
                if isinstance(leaf := getattr(node, "variable", None), torch.nn.Parameter) and not self._model.knows(leaf):
                    self._strangers.setdefault(leaf, leaf.detach().norm())

    def end_turn(self, turn: Turn) -> None:
        """An exchange has waited for the device already."""
        if any(tensor.detach().norm() != before for tensor, before in self._strangers.items()):
            text = "the script trains parameters that the run does not know, so they learn only from one worker's share"
            self._backend.report(
                Effect.DIFFERENCE, "unknown_parameters", f"{text}. Give each new model and optimizer to paceline.prepare()"
            )
        self._strangers = {}
        if turn.assignment and turn.weight:
            if self._turns >= self._next_search:
                self._next_search = round(self._turns * _PAUSE_GROWTH)
            self._turns += 1
