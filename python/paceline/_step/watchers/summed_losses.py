"""Finds PyTorch's losses with `reduction="sum"` on the parameter server, where no audit would.

The servers take the mean of the parts' gradients. For a summed loss that mean is too small by the number of parts.
"""

from __future__ import annotations

import collections
import enum
import functools
import itertools
import operator
import threading
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch.autograd.graph import Node

from paceline import _compat
from paceline._base import advice
from paceline._data.division import Iteration
from paceline._step.gradients import GradientAverager
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.losses import LossWeigher
from paceline._step.watchers.watcher import Watcher
from paceline.errors import InvalidArgument

_SUMMED = "paceline.summed"  # Key in the metadata of a node of the autograd graph.
_NEUTRAL = ("AddBackward", "ToCopyBackward")  # Nodes that neither scale nor reduce.

_thread = threading.local()  # Its `watch` is set during an iteration that has a part of a batch.


class _Term(enum.Enum):
    SUM = enum.auto()  # A summed loss as it is.
    SCALED_SUM = enum.auto()  # Its factor may be a constant, or may depend on the samples.
    OTHER = enum.auto()  # Anything else, also a summed loss that the script divides by its size.


def _is_neutral(node: Node) -> bool:
    """Scripts for `DataParallel` call `loss.mean()`, which does nothing to a scalar."""
    return node.name().startswith(_NEUTRAL) or _compat.is_mean_of_scalar(node)


class _Path(NamedTuple):
    """The operations between the loss and one of its terms."""

    divisors: tuple[float, ...] = ()
    factors: frozenset[float] = frozenset()
    is_linear: bool = True

    def through(self, node: Node) -> _Path:
        operand = _compat.constant_operand(node)
        if operand is None:
            return self._replace(is_linear=self.is_linear and _is_neutral(node))
        if node.name().startswith("DivBackward"):
            return self._replace(divisors=(*self.divisors, operand))
        return self._replace(factors=self.factors | {operand})


class SummedLosses(Watcher):
    """Treats a backward pass as `loss_reduction="sum"` does, if its loss only adds up summed losses.

    It refuses a loss that scales such a sum, or mixes it with other terms. Only the script knows what that means.
    """

    def __init__(self, setup: Setup, gradients: GradientAverager, weigher: LossWeigher) -> None:
        self._setup, self._gradients, self._weigher = setup, gradients, weigher
        self._weight = 1.0  # The open iteration's share of its batch.
        self._samples = 0
        self._factor = 1.0  # This watcher's part of the gradients' factor.
        self._has_sums = False
        _install()

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._weight, self._samples = one.weight, round(self._setup.division.samples_of(one))
        self._factor, self._has_sums = 1.0, False
        _thread.watch = self if 0 < one.weight < 1 and not step.is_sum else None

    def on_sum(self, loss: torch.Tensor, inputs: torch.Tensor) -> None:
        """Marks the loss with the divisors that make it a mean."""
        node: Any = loss.grad_fn
        node.metadata[_SUMMED] = {self._samples, *itertools.accumulate(inputs.shape, operator.mul)}
        self._has_sums = True

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        if not self._has_sums or self._weigher.has_given_weight:
            return
        if self._weigher.has_assumed_weight:  # A model may divide the sum by that number itself.
            if any(sizes and self._is_undivided(path) for sizes, path in _terms(roots)):
                raise InvalidArgument(
                    f'the model\'s loss has reduction="sum", but under {advice.SERVER_OPTION} a Trainer needs a mean',
                    f"take the mean, or leave out {advice.SERVER_OPTION}",
                )
            return
        terms = {self._classify(sizes, path) if sizes else _Term.OTHER for sizes, path in _terms(roots)}
        if terms - {_Term.OTHER} and terms != {_Term.SUM}:
            raise InvalidArgument(
                'the loss scales a term with reduction="sum", or adds other terms to it. '
                f"Under {advice.SERVER_OPTION} no audit shows whether it is a sum or a mean over the samples",
                advice.choose('if it is a sum, give paceline.prepare() loss_reduction="sum". ', "take the mean. ")
                + "If it divides by a count n, as of tokens, call paceline.weight(n) before backward(). "
                f"Or leave out {advice.SERVER_OPTION}",
            )
        factor = 1 / self._weight if _Term.SUM in terms else 1.0
        if factor != self._factor:
            self._gradients.apply_factors()
            self._gradients.factor *= factor / self._factor
            self._factor = factor

    def end_iteration(self, step: Step) -> None:
        _thread.watch = None

    def close(self) -> None:
        _thread.watch = None

    def _is_undivided(self, path: _Path) -> bool:
        """A Trainer divides each loss by the accumulation steps, and its Accelerator then divides by 1."""
        by_trainer = collections.Counter([self._setup.division.accumulation, 1])
        return path.is_linear and collections.Counter(path.divisors) <= by_trainer

    def _classify(self, sizes: set[int], path: _Path) -> _Term:
        accumulation, divisors = self._setup.division.accumulation, list(path.divisors)
        # A framework divides each loss by the accumulation steps, also by 1.
        if accumulation in divisors and (accumulation > 1 or advice.caller in ("Accelerate", "Trainer")):
            divisors.remove(accumulation)
        if not sizes.isdisjoint(divisors):
            return _Term.OTHER
        is_unscaled = not divisors and path.factors <= {1.0, self._gradients.loss_scale()}
        return _Term.SUM if path.is_linear and is_unscaled else _Term.SCALED_SUM


def _terms(roots: Sequence[Node | None]) -> Iterator[tuple[set[int] | None, _Path]]:
    """Yields the mark of each summed loss below the roots, and None for each other term."""
    above = _above_sums(roots)
    waiting: list[tuple[Any, _Path]] = [(root, _Path()) for root in roots]
    seen = set()
    while waiting:
        node, path = waiting.pop()
        if node is None or (node, path) in seen:
            continue
        seen.add((node, path))
        if _SUMMED in node.metadata:
            yield node.metadata[_SUMMED], path
        elif node not in above or (node.name().startswith("MeanBackward") and not _is_neutral(node)):
            yield None, path
        else:
            below = path.through(node)
            waiting += [(source, below) for source, _ in node.next_functions]


def _above_sums(roots: Sequence[Node | None]) -> set[Node]:
    """Returns the nodes through which the roots reach a summed loss."""
    nodes: set[Any] = _compat.graph_nodes(roots, lambda node: _SUMMED not in node.metadata)
    users = collections.defaultdict(list)
    for node in nodes:
        for source, _ in node.next_functions:
            users[source].append(node)
    found, waiting = set(), [node for node in nodes if _SUMMED in node.metadata]
    while waiting:
        if (node := waiting.pop()) not in found:
            found.add(node)
            waiting += users[node]
    return found


@functools.cache
def _install() -> None:
    def on_sum(loss: torch.Tensor, inputs: torch.Tensor) -> None:
        if watch := getattr(_thread, "watch", None):
            watch.on_sum(loss, inputs)

    _compat.watch_summed_losses(on_sum)
