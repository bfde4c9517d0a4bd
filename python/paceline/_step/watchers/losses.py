"""Weights a part of a batch by the denominator of its cross entropy: the labels that count, or the sum of their class
weights.
"""

from __future__ import annotations

import dataclasses
import functools
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol, SupportsFloat, cast

import torch
from torch.autograd.graph import Node

from paceline import _compat
from paceline._base import advice, transfers
from paceline._base.backend import AuditResult, Effect
from paceline._data.division import Iteration
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher

_CROSS_ENTROPY = "paceline.cross_entropy"  # Key in the metadata of a node of the autograd graph.
_UNEVEN = "the run cannot combine the parts of a batch for this loss, which has class weights or ignored labels"
_NO_LABELS = 1e-9  # Weight of a part without labels. A total of 0 would clear the gradients of earlier batches.
_FIRST_WINDOWS = 8  # Windows that may wait for the device, and read the whole graph.

_thread = threading.local()  # Its `weigher` is set during an iteration.

_Weight = float | torch.Tensor  # It is a tensor if reading it would wait for a device.


class _Mean(NamedTuple):
    """One call of `cross_entropy` or `nll_loss` that takes a mean."""

    denominator: torch.Tensor
    on_host: SupportsFloat  # The denominator.
    weights: torch.Tensor  # Weight of each label, which is 0 for an ignored one.
    has_class_weights: bool
    is_compiled: bool  # Only an audit runs compiled code as plain Python, so real steps do not show this term.

    def is_even(self, samples: int) -> bool:
        """Says whether all samples seem to weigh the same.

        It waits for the device. A script's own batch has an unknown size, so give 1.
        """
        size = self.weights.numel()
        return not self.has_class_weights and size % samples == 0 and float(self.on_host) == size

    def slicing_error(self, samples: int) -> float:
        """Returns the relative error in a label's weight if two random halves of the batch count equally.

        It is a standard deviation.
        """
        sums = torch.stack([own.sum() for own in self.weights.cpu().float().flatten().tensor_split(samples)])
        return float((sums.std() / sums.mean()).nan_to_num() / samples**0.5)


def _mean_denominator(terms: list[_Mean], factor: float) -> _Weight:
    known = [term.on_host for term in terms if isinstance(term.on_host, float)]
    if len(known) == len(terms):
        return max(sum(known) / len(known) * factor, _NO_LABELS)
    mean = torch.stack([term.denominator.to(terms[0].denominator.device, torch.float32) for term in terms]).mean()
    return (mean * factor).clamp(min=_NO_LABELS)


def _concatenated(terms: list[_Mean]) -> _Mean:
    """Returns the mean over the labels of all terms."""
    return terms[0]._replace(
        on_host=sum(float(term.on_host) for term in terms),
        weights=torch.cat([term.weights.flatten().to(terms[0].weights) for term in terms]),
        has_class_weights=any(term.has_class_weights for term in terms),
    )


@dataclasses.dataclass
class _Passes:
    """The backward passes that share one exchange, such as those of a batch's micro-batches."""

    iteration: Iteration
    samples: int
    are_several: bool = False
    terms: list[_Mean] = dataclasses.field(default_factory=list)
    weight: _Weight | None = None  # Sum over the passes with terms.
    is_weighed: bool = False


class _MarkedNode(Protocol):
    """A node of the autograd graph. PyTorch's own annotation declares `metadata` as a method, but it is a dict."""

    metadata: dict[str, _Mean]
    next_functions: Sequence[tuple[Node | None, int]]


class LossWeigher(PhaseWatcher):
    """Marks each cross entropy in the autograd graph, and gives a backward pass the weight of those that it reaches.

    All workers must weigh and exchange alike, so no such decision depends on the labels of a part. With one label for
    each sample, the weight is that of any other loss. Where no weight is right, the weigher asks the run to keep each
    batch whole.
    """

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        # Whether a call of `paceline.weight` could help.
        self._can_advise = parts.setup.has_own_loop or parts.setup.division.accumulation == 1
        self._seen: list[_Passes] = []  # This window's passes with terms.
        self._weight: _Weight | None = None  # Sum over this window's sub-batches.
        self._windows = 0
        self._is_mixed = False  # Whether the loss has other terms that depend on the samples.
        self._has_terms = False  # Whether the last iteration has had a cross entropy.
        self._is_explained = False  # Whether the user knows why batches stay whole.
        _install()

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._step, self._iteration, self._samples = step, one, max(1, round(self._setup.division.samples_of(one)))
        self._passes = _Passes(one, self._samples)
        self._has_terms = self._is_weighed = self._is_left_to_script = self._are_labels_counted = False
        _thread.weigher = self if self._setup.division.batch_size else None

    def leave_to_script(self) -> None:
        """The script has given this iteration its weight."""
        self._is_left_to_script, self._can_advise = True, False

    def count_labels(self, by_adapter: bool, count: Callable[[], int | None] | None = None) -> None:
        """If an adapter weighs this iteration by its labels, only class weights are left to the weigher.

        `count` returns the adapter's number of labels, if the adapter only assumes that the model divides by it.
        """
        self._assumed_count = count
        self._are_labels_counted, self._can_advise = by_adapter, False

    def ignores(self, loss: torch.Tensor, count: torch.Tensor) -> bool:
        """Says whether the loss takes its own mean, and does not depend on a framework's count of labels.

        `count` comes from `traced`.
        """
        nodes = _reached([loss.grad_fn] if self._has_terms else [])
        if not any(_CROSS_ENTROPY in node.metadata for node in nodes):
            return False
        return cast("_MarkedNode | None", count.grad_fn) not in nodes

    def on_loss(
        self,
        loss: torch.Tensor,
        inputs: torch.Tensor,
        labels: torch.Tensor,
        weights: torch.Tensor | None,
        ignored: int,
    ) -> None:
        if labels.is_floating_point():  # With probabilities, PyTorch divides by the number of labels.
            class_dim = 1 if labels.dim() > 1 else 0
            labels, weights, ignored = labels.new_zeros(labels.numel() // labels.shape[class_dim]), None, -1
        counts = labels.long() != ignored
        of_labels = counts if weights is None else weights.detach().float()[labels.long() * counts] * counts
        denominator = of_labels.sum()
        node = cast("_MarkedNode | None", loss.grad_fn)
        on_host = transfers.number(denominator) if node and self._needs_weight() else denominator
        # The mean over no labels is NaN. Checkpointing needs the same graph twice, so this adds no node.
        if self._iteration.weight < 1 and not (isinstance(on_host, float) and on_host):
            is_empty = denominator == 0
            loss.detach().masked_fill_(is_empty, 0)
            if weights is not None and inputs.grad_fn:
                inputs.register_hook(
                    lambda gradient: None if gradient is None else gradient.masked_fill(is_empty & gradient.isnan(), 0)
                )
        if node:
            is_compiled = self._step.window.traits.measures and _compat.is_in_compiled_function()
            node.metadata[_CROSS_ENTROPY] = _Mean(denominator, on_host, of_labels, weights is not None, is_compiled)
            self._has_terms = True

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        if self._gradients.is_open:  # This pass shares its exchange, and so its weight, with the last one.
            self._passes.are_several = True
        else:
            self._passes = _Passes(self._iteration, self._samples)
        if self._has_terms and not self._is_left_to_script and not self._step.is_sum:
            self._weigh_backward(_reached(roots))

    def end_window(self, step: Step) -> None:
        self.pause_window(step)
        # A plain cross entropy needs no advice, because this class already weights it.
        if step.window.rule.audit_result == AuditResult.DIFFERS and (self._is_mixed or not self._has_terms):
            self._advise()

    def pause_window(self, step: Step) -> None:
        """Judges the window's weights. An exchange has waited for the device already."""
        seen, self._seen, self._weight, _thread.weigher = self._seen, [], None, None
        if seen:
            self._windows += 1
        if not self._setup.checked_batch or not self._may_wait_for_device(step):
            return
        for passes in seen:
            if passes.is_weighed and self._has_one_denominator(passes.terms):  # The iteration's weight is exact.
                continue
            terms = [_concatenated(passes.terms)] if passes.are_several else passes.terms
            known_samples = passes.samples if self._setup.order else 1
            if not all(term.is_even(known_samples) for term in terms):
                self._handle_uneven(step, passes.iteration, terms, passes.is_weighed and not passes.are_several)

    def _may_wait_for_device(self, step: Step) -> bool:
        """After the first windows, a step that sends no gradient must not wait for its denominators."""
        assignment = step.window.assignment
        if self._windows <= _FIRST_WINDOWS or assignment is None:
            return True
        return bool(assignment.exchange or assignment.push)

    def _needs_weight(self) -> bool:
        """A weight only combines gradients: those of several workers, or of several iterations."""
        step = self._step
        return len(step.window.iterations) > 1 or self._may_wait_for_device(step)

    def _has_one_denominator(self, terms: list[_Mean]) -> bool:
        if self._is_mixed:
            return False
        return all(float(term.on_host) == float(terms[0].on_host) for term in terms[1:])

    def _weigh_backward(self, nodes: set[_MarkedNode]) -> None:
        step, one = self._step, self._iteration
        terms: list[_Mean] = [node.metadata[_CROSS_ENTROPY] for node in nodes if _CROSS_ENTROPY in node.metadata]
        if self._passes.are_several and bool(terms) != bool(self._passes.terms):
            self._is_mixed = True
        if not terms and self._is_weighed and not self._passes.are_several:
            step.weigh(one.weight)
        if not terms:
            return
        if self._are_labels_counted and not any(term.has_class_weights for term in terms):
            if self._assumed_count and len(terms) == 1 and one.weight and not terms[0].is_compiled:
                self._check_count(terms[0], self._assumed_count)
            return
        if self._windows < _FIRST_WINDOWS or self._windows.bit_count() == 1 or step.window.audit.number:
            self._is_mixed = _has_other_terms(nodes) or self._is_mixed
        self._is_weighed = self._needs_weight() and self._weigh(terms)
        if one.weight and not self._passes.terms:
            self._seen.append(self._passes)
        self._passes.terms += terms
        self._passes.is_weighed = self._is_weighed

    def _check_count(self, term: _Mean, count: Callable[[], int | None]) -> None:
        """A model may ignore other labels than the adapter has assumed, such as its padding token."""
        step, one = self._step, self._iteration
        if self._setup.division.accumulation == len(step.window.iterations) == 1:
            step.weigh(term.denominator.float().clamp(min=_NO_LABELS))
        elif (one.weight < 1 or step.window.step < _FIRST_WINDOWS) and float(term.on_host) != count():
            self._seen.append(_Passes(one, self._samples, terms=[term]))

    def _weigh(self, terms: list[_Mean]) -> bool:
        """Returns False if the iteration still counts by its samples."""
        step, one, division = self._step, self._iteration, self._setup.division
        if any(term.is_compiled for term in terms) or self._setup.is_decoded:
            return False
        if division.accumulation > 1:  # Each batch has its own mean, and so needs its own exchange.
            is_needed = step.window.rule.exchanges_each_batch or any(term.has_class_weights for term in terms)
            if not is_needed or not division.keeps_iterations or self._setup.has_one_exchange:
                return False
            step.defer_exchange(0)
        weight = _mean_denominator(terms, one.weight / self._samples)
        if division.accumulation == 1 and len(step.window.iterations) > 1 and one.ends_batch is None:
            # An adapter adds up these sub-batches by their samples.
            self._weight = weight if self._weight is None else self._weight + weight
            step.weigh(self._weight)
            return False
        self._passes.weight = weight if self._passes.weight is None else self._passes.weight + weight
        step.weigh(self._passes.weight)
        return True

    def _handle_uneven(self, step: Step, one: Iteration, terms: list[_Mean], is_weighed: bool) -> None:
        """The samples of this iteration weigh differently, and its weight has not made up for that."""
        setup, division, window = self._setup, self._setup.division, step.window
        is_sliced = window.trains and one.weight < 1 and not step.is_aborted
        # If each worker can get a micro-batch, whole ones leave nobody idle.
        prefers_slices = not setup.settings.exact and (
            division.keeps_iterations or division.accumulation < max(2, setup.settings.size)
        )
        if is_weighed and prefers_slices and setup.order and not setup.settings.policy:
            # The audits measure the error, and refuse a large one.
            if is_sliced:
                text = "the terms of the loss are means over different labels, so slicing has changed the gradient"
                hint = "" if setup.settings.merge else ". With --exact, such batches stay whole"
                self._report(Effect.DIFFERENCE, "small_error", text + hint)
            return
        can_exchange = division.keeps_iterations and division.accumulation > 1 and not setup.has_one_exchange
        if can_exchange and not (is_weighed or window.rule.exchanges_each_batch):
            self._report(Effect.EACH_BATCH, "sliced_loss", "")
        elif not division.keeps_iterations:  # The workers still share the micro-batches.
            self._keep_whole("micro-batch", step, one, terms)
        elif one.weight < 1 or window.rule.multiple == division.batch_size:
            self._keep_whole("batch", step, one, terms)
            self._advise()
        if is_sliced:
            self._report(Effect.DIFFERENCE, "sliced_loss", f"{_UNEVEN}, but it has sliced some batches")

    def _keep_whole(self, name: str, step: Step, one: Iteration, terms: list[_Mean]) -> None:
        """Tells the run at once to stop slicing.

        The explanation for the user waits for a real batch, because an audit's few samples would exaggerate the error.
        """
        setup, samples = self._setup, round(self._setup.division.samples_of(one))
        if setup.must_slice:
            return
        self._report(Effect.MULTIPLE, "sliced_loss", "", setup.division.batch_size)
        if setup.settings.policy:  # The servers keep no batch whole.
            return
        if step.window.trains and samples > 1 and not (self._is_explained or setup.keeps_batches_whole):
            self._is_explained = True
            error = max(term.slicing_error(samples) for term in terms)
            text = (
                f"each {name} stays whole, because its loss has class weights or ignored labels. "
                "Slicing would change the weights of "
            )
            self._report(
                Effect.NOTE, "uneven_loss", f"{text}the labels by about {100 * error:.0f}%. {advice.SLICED_BATCHES}"
            )

    def _advise(self) -> None:
        if self._can_advise and not self._setup.settings.policy:
            text = (
                "if the whole loss is divided by a count n, as of tokens or boxes, "
                "call paceline.weight(n) before backward()"
            )
            self._report(
                Effect.NOTE, "weight", f"{text}. The run can then slice the batches, and the result stays exact"
            )


def traced(count: torch.Tensor) -> torch.Tensor:
    """Returns a copy with a node in the autograd graph.

    Otherwise the graph of `mean * (own / count)` would not show the count.

    The node saves no tensor, so several backward passes may cross it.
    """
    return count.detach().requires_grad_().clone()


def _reached(roots: Iterable[Node | None]) -> set[_MarkedNode]:
    """Returns the nodes of the graph from the roots down to the terms."""
    return cast("set[_MarkedNode]", _compat.graph_nodes(roots, lambda node: _CROSS_ENTROPY not in node.metadata))


def _has_other_terms(nodes: set[_MarkedNode]) -> bool:
    """Says whether another term of the loss shares activations with the cross entropy.

    A penalty on the parameters does not count. It shares only leaves of the graph, and is equal on all workers.
    """
    below = _reached(source for node in nodes if _CROSS_ENTROPY in node.metadata for source, _ in node.next_functions)
    return any(node.next_functions for node in nodes & below)


@functools.cache
def _install() -> None:
    def on_loss(*arguments: object) -> None:
        if weigher := getattr(_thread, "weigher", None):
            weigher.on_loss(*arguments)

    _compat.watch_cross_entropy(on_loss)
