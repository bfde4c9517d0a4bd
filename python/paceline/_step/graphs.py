"""Reads the terms of a loss from its autograd graph, and notices what no check has covered."""

from __future__ import annotations

import collections
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, SupportsFloat

import torch
from torch.autograd.graph import GradientEdge

from paceline import _compat
from paceline._base import transfers
from paceline._base.backend import Backend, Effect, Verdict
from paceline._data.division import Pass
from paceline._state.tensors import FlatModel
from paceline._step.cursor import Turn

CROSS_ENTROPY = "paceline.cross_entropy"  # Key in the metadata of a node that `losses` weighs.
_PAUSE_GROWTH = 1.25  # Reading a whole graph takes milliseconds, so it becomes rare.
_LINEAR = ("AddBackward", "SubBackward", "RsubBackward", "NegBackward", "MeanBackward", "SumBackward", "ToCopy", "Clone", "View")
_CURVED = ("Abs", "Clamp", "Relu", "Maximum", "Minimum", "Sqrt", "LogBackward", "ExpBackward", "Pow", "Reciprocal")


def reached(roots: Iterable[Any], goes_on: Callable[[Any], bool]) -> set[Any]:
    """Returns the nodes from the roots down to the first ones for which `goes_on` is false."""
    found, waiting = set(), list(roots)
    while waiting:
        if (node := waiting.pop()) is not None and node not in found:
            found.add(node)
            if goes_on(node):
                waiting += [source for source, _ in node.next_functions]
    return found


class Term(NamedTuple):
    """A summand of the loss, with the constants that scale it. The innermost constant comes last."""

    edge: Any  # The node, and the number of its result.
    factors: tuple[SupportsFloat, ...] = ()
    divisors: tuple[SupportsFloat, ...] = ()

    @property
    def factor(self) -> float:
        return math.prod(map(float, self.factors))


def terms_of(roots: Iterable[Any]) -> list[Term]:
    found, waiting = [], [Term(GradientEdge(root, 0)) for root in roots if _compat.gives_number(root)]
    while waiting:
        edge, factors, divisors = term = waiting.pop()
        node = edge.node
        inputs = [GradientEdge(*pair) for pair in node.next_functions if pair[0] is not None]
        if CROSS_ENTROPY in node.metadata or not all(_compat.gives_number(operand.node) for operand in inputs):
            found.append(term)
        elif node.name().startswith(_LINEAR):
            waiting += [Term(operand, factors, divisors) for operand in reversed(inputs)]
        elif (constant := _compat.constant_of(node)) is None:
            found += [term] if inputs else []
        elif node.name().startswith("Mul"):
            waiting.append(Term(inputs[0], (*factors, transfers.number(constant)), divisors))
        else:
            waiting.append(Term(inputs[0], factors, (*divisors, transfers.number(constant))))
    return found


def _reductions(root: Any) -> list[tuple[str, int, bool]]:
    """Returns the nodes that reduce a tensor to a number: the name, the tensor's size, and whether a curved function takes the number."""
    found, waiting, seen = [], [(root, False)], set()
    while waiting:
        node, is_curved = waiting.pop()
        name = node.name()
        for place, (below, result) in enumerate(node.next_functions):
            if below is not None and not _compat.gives_number(below):
                found.append((name, _compat.size_of(below, result), is_curved))
            elif below is not None and below not in seen:
                seen.add(below)
                waiting.append((below, is_curved or (place == 1 if name.startswith("Div") else name.startswith(_CURVED))))
    return found


class _Outline:
    """A summary of how a term reduces its samples. It holds no graph."""

    def __init__(self, term: Term, samples: int, counts_samples: bool) -> None:
        node, reductions = term.edge.node, _reductions(term.edge.node)
        self.term, self.samples, self.names = term._replace(edge=None), samples, sorted(name for name, *_ in reductions)
        self.count = reductions[0][1] if reductions and _compat.takes_mean(node) else None
        self.counts_samples = counts_samples and CROSS_ENTROPY not in node.metadata
        self.curved_size = sum(size for _, size, is_curved in reductions if is_curved)  # It is constant for a penalty on weights.

    @property
    def denominator(self) -> float:
        """A script divides a mean by the share of its labels, or by a number of batches. Only the first is below 1."""
        divisor = float(self.term.divisors[-1]) if self.term.divisors else 1.0
        return divisor if self.count is None else self.count * min(1.0, divisor)

    def is_even(self, checked: _Outline) -> bool:
        """Says whether all samples seem to weigh the same."""
        own, known = self.denominator, checked.denominator
        is_multiple = own >= 1 and math.isfinite(own) and abs(math.remainder(own, self.samples)) < 0.01
        return not self.counts_samples or is_multiple or own == known or math.isclose(own / self.samples, known / checked.samples)


class GraphWatch:
    """Compares the loss of each part with that of the batch that was checked, and asks for another check if they differ in kind.

    A term counts once its factor is not 0, as after a warm-up. The watch also finds parameters that the run does not know.
    """

    def __init__(self, model: FlatModel, backend: Backend, advise: Callable[[], None]) -> None:
        self._model, self._backend, self._advise = model, backend, advise
        self._checked: list[list[_Outline]] | None = None  # The terms of each backward pass. Only a whole first batch sets them.
        self._seen: list[tuple[Pass, list[_Outline]]] = []  # The same for this turn.
        self._strangers: dict[torch.Tensor, torch.Tensor] = {}  # Unknown parameters of this turn, each with its norm.
        self._turns = self._next_search = self._doubts = 0

    def before_backward(self, roots: Sequence[Any], turn: Turn, one: Pass, samples: int, counts_samples: bool) -> None:
        is_checked = one.weight == 1 and one is turn.passes[0] and (turn.is_check or (self._checked is None and not self._turns))
        if is_checked or (self._checked and one.weight < 1 and turn.assignment and turn.assignment.exchange):
            self._seen.append((one, [_Outline(term, samples, counts_samples) for term in terms_of(roots)]))
        if self._turns >= self._next_search and turn.assignment and turn.assignment.mode != "alone":
            for node in reached(roots, bool):
                if isinstance(leaf := getattr(node, "variable", None), torch.nn.Parameter) and not self._model.knows(leaf):
                    self._strangers.setdefault(leaf, leaf.detach().norm())

    def end_turn(self, turn: Turn) -> Pass | None:
        """Returns a pass whose batch needs a check. An exchange has waited for the device already."""
        if any(tensor.detach().norm() != before for tensor, before in self._strangers.items()):
            text = "the script trains parameters that the run does not know, so they learn only from one worker's share"
            self._backend.report(
                Effect.DIFFERENCE, "unknown_parameters", f"{text}. Give each new model and optimizer to paceline.prepare()"
            )
        seen = [(one, [outline for outline in terms if outline.term.factor]) for one, terms in self._seen]
        self._seen, self._strangers = [], {}
        if turn.assignment and turn.weight:
            if self._turns >= self._next_search:
                self._next_search = round(self._turns * _PAUSE_GROWTH)
            self._turns += 1
        if seen and seen[0][0].weight == 1:
            self._checked = [terms for _, terms in seen]
        for one, terms in seen:
            if one.weight < 1 and (doubt := self._doubt(terms)):
                self._doubts += 1
                if self._doubts.bit_count() == 1:
                    self._backend.report(
                        Effect.CHECKED, "slicing", f"{doubt}. With --split-batches off, each batch stays whole", Verdict.NONE
                    )
                return one
        return None

    def _doubt(self, terms: list[_Outline]) -> str:
        assert self._checked is not None
        names = [outline.names for outline in terms]
        alike = [known for known in self._checked if [outline.names for outline in known] == names]
        if not alike and all(_count(terms) - _count(known) for known in self._checked):
            return "the loss has got another term since the run checked that the parts of a batch add up to the whole"
        if alike and all(any(new.curved_size != old.curved_size for new, old in zip(terms, known)) for known in alike):
            return "the loss is no linear function of its means and sums, so the parts of a batch may not add up to the whole"
        if alike and not any(all(map(_Outline.is_even, terms, known)) for known in alike):
            self._advise()
            return "the loss seems to be a mean over n labels, and n differs between samples"
        return ""


def _count(terms: list[_Outline]) -> collections.Counter[str]:
    """A check runs compiled code as plain Python, so it never sees such a node."""
    return collections.Counter(name for outline in terms for name in outline.names if not name.startswith("CompiledFunction"))
