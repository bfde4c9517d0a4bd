"""Reads from the autograd graph what no check has covered: a later term of the loss, and parameters that the run does not know."""

from __future__ import annotations

import collections
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import torch

from paceline import _compat
from paceline._base.backend import Effect
from paceline._data.division import Pass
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
                waiting += [each for each, _ in node.next_functions]
    return found


class GraphWatch:
    """A term is a node that reduces a tensor to a number. It counts once it has a gradient, since a warm-up may multiply it by 0."""

    def __init__(self, model: FlatModel, report: Callable[[Effect, str, str], None]) -> None:
        self._model, self._report = model, report
        self._known: collections.Counter[str] = collections.Counter()
        self._doubts: list[tuple[bool, list[tuple[str, Any]]]] = []  # For each backward pass: is it unchecked, and its terms' gradients.
        self._strangers: dict[torch.Tensor, torch.Tensor] = {}  # Unknown parameters of this turn, each with its norm.
        self._turns = self._next_search = 0

    def before_backward(self, roots: Sequence[Any], turn: Turn, one: Pass) -> None:
        numbers = set(filter(_compat.gives_number, reached(roots, _compat.gives_number)))
        terms = [node for node in numbers if any(each and each not in numbers for each, _ in node.next_functions)]
        if collections.Counter(each.name() for each in terms) - self._known:
            gradients: list[tuple[str, Any]] = []
            self._doubts.append((one.weight < 1 and self._turns > 0 and not turn.is_check, gradients))
            for each in terms:
                each.register_prehook(functools.partial(lambda name, given: gradients.append((name, given[0])), each.name()))
        if self._turns >= self._next_search and turn.assignment and turn.assignment.mode != "alone":
            for node in reached(roots, bool):
                if isinstance(leaf := getattr(node, "variable", None), torch.nn.Parameter) and not self._model.knows(leaf):
                    self._strangers.setdefault(leaf, leaf.detach().norm())

    def end_turn(self, turn: Turn) -> None:
        for is_unchecked, gradients in self._doubts:
            terms = collections.Counter(name for name, each in gradients if each is not None and each.any())
            if is_unchecked and terms - self._known:
                text = "the loss has got another term since the run checked that the parts of a batch add up to the whole"
                self._report(Effect.DIFFERENCE, "unchecked", f"{text}. If that term compares samples, use --split-batches off")
            self._known |= terms
        if any(each.detach().norm() != before for each, before in self._strangers.items()):
            text = "the script trains parameters that the run does not know, so they learn only from one worker's share"
            self._report(Effect.DIFFERENCE, "unknown_parameters", f"{text}. Give each new model and optimizer to paceline.prepare()")
        self._doubts, self._strangers = [], {}
        if turn.assignment and turn.weight:
            if self._turns >= self._next_search:
                self._next_search = round(self._turns * _PAUSE_GROWTH)
            self._turns += 1
