"""Computes a worker's part in several iterations if its memory is too small for one, and notices when the memory runs
out.
"""

from __future__ import annotations

import dataclasses
import itertools
import traceback
from collections.abc import Callable, Mapping, Sequence

import torch

from paceline import _worker
from paceline._base.environment import Settings
from paceline._data.division import Iteration
from paceline._state.tensors import FlatModel
from paceline.errors import InvalidArgument


def training_bytes(model: FlatModel, optimizers: Sequence[torch.optim.Optimizer]) -> int:
    """Returns the host memory that gradients and optimizers' state will need. What is not certain does not count."""
    dense = {parameter for parameter in model.parameters if parameter.is_cpu} - model.sparse_weights()
    total = 0
    for optimizer in optimizers:
        for group in optimizer.param_groups:
            vectors = 1 + _state_vectors(optimizer, group)  # The first one is the gradient.
            total += vectors * sum(parameter.nbytes for parameter in group["params"] if parameter in dense)
    return total


def _state_vectors(optimizer: torch.optim.Optimizer, group: Mapping[str, object]) -> int:
    """Returns how many tensors of a parameter's size the optimizer is known to keep."""
    if type(optimizer) in (torch.optim.Adam, torch.optim.AdamW):
        return 2
    if type(optimizer) is torch.optim.SGD and group["momentum"]:
        return 1
    return 0


def report_out_of_memory(settings: Settings, error: BaseException, samples: int) -> None:
    """Tells the agent to start this worker again.

    It frees the failed iteration, because the worker may have to give its replica.
    """
    traceback.clear_frames(error.__traceback__)
    _worker.report_out_of_memory(settings.to_agent, samples)


@dataclasses.dataclass(frozen=True)
class SubBatcher:
    """Splits the iterations of a window into sub-batches that fit into this worker's memory.

    Attributes
    ----------
    limit
        Maximum number of samples in an iteration, or 0 for no limit.
    accumulation
        Iterations between two optimizer calls of the script. With 0 an adapter accumulates any number of iterations by
        itself.
    """

    limit: int = 0
    accumulation: int = 0

    def split(self, iterations: list[Iteration], min_samples: int) -> list[Iteration]:
        """Each new iteration should have `min_samples` samples or more."""
        sizes = [len(iteration.indices) for iteration in iterations]
        counts = [-(-size // self.limit) for size in sizes]
        if max(counts) == 1 and self.accumulation in (0, len(iterations)):
            return iterations
        while self.accumulation and sum(counts) % self.accumulation:
            largest = max(range(len(sizes)), key=lambda index: sizes[index] // (counts[index] + 1))
            if sizes[largest] // (counts[largest] + 1) < min_samples:
                break
            counts[largest] += 1
        smaller = [one for iteration, count in zip(iterations, counts) for one in self._split_one(iteration, count)]
        if not self.accumulation:
            return smaller
        dummy = Iteration(iterations[0].indices[:min_samples], 0.0, exchanges=False, updates=False, ends_batch=False)
        earlier = [dataclasses.replace(one, updates=False) for one in smaller[:-1]]
        return [*(dataclasses.replace(dummy) for _ in range(-len(smaller) % self.accumulation)), *earlier, smaller[-1]]

    def _split_one(self, one: Iteration, count: int) -> list[Iteration]:
        size = len(one.indices)
        bounds = [size * number // count for number in range(count + 1)]
        whole = one.whole or (one.indices if count > 1 else None)
        pieces = []
        for begin, end in itertools.pairwise(bounds):
            is_last = end == size
            piece = dataclasses.replace(
                one,
                indices=one.indices[begin:end],
                weight=one.weight * (end - begin) / size,
                exchanges=one.exchanges and is_last,
                whole=whole,
                ends_batch=is_last if self.accumulation else None,  # None leaves the accumulation to the adapter.
            )
            pieces.append(piece)
        return pieces


class Accumulator:
    """Adds up the gradients of sub-batches for a script with its own loop, which knows nothing of them.

    The script sees zeros after each iteration but the last one, and its optimizer does nothing then. After the last
    iteration it finds the gradient of the whole batches. The sums are kept in the host's memory, because the device
    has none to spare.
    """

    def __init__(self, parameters: Sequence[torch.Tensor], loss_scale: Callable[[], float]) -> None:
        self._parameters, self._loss_scale = parameters, loss_scale
        self._done: dict[int, torch.Tensor] = {}  # Gradients of the complete batches.
        self._open: dict[int, torch.Tensor] = {}  # Weighted sums over the iterations of the current batch.
        self._weight = 0.0  # Weight of the current batch's iterations.
        self._is_new = True  # Whether the iteration has had no backward pass yet.
        self._ends_batch = self._is_last = False

    def begin(self, one: Iteration) -> None:
        if self._ends_batch:
            self._open, self._weight = {}, 0.0
        self._ends_batch, self._is_last, self._is_new = bool(one.ends_batch), one.updates, True
        for parameter in self._parameters:
            parameter.grad = None

    @torch.no_grad()
    def add(self, weight: float) -> float | None:
        """Takes the gradient of a backward pass.

        At the end of a batch it puts the sum into `.grad`, and returns the batch's weight.
        """
        if not self._is_new and self._ends_batch:
            raise InvalidArgument(
                "this worker computes its part of a batch in several iterations, "
                "which allows one backward() for each batch",
                "add the losses and call backward() once, or use a smaller batch size on all machines",
            )
        self._weight += weight if self._is_new else 0.0
        self._is_new, scale = False, self._loss_scale()
        for number, tensor in enumerate(self._parameters):
            if tensor.grad is not None:
                if weight:
                    gradient = _on_host(tensor.grad) * (weight / scale)
                    self._open[number] = gradient + self._open[number] if number in self._open else gradient
                tensor.grad.zero_()
        if not self._ends_batch:
            return None
        for number, total in self._open.items():
            if number in self._done:
                self._done[number] = total / self._weight + self._done[number]
            else:
                self._done[number] = total / self._weight
        for number, total in self._done.items():
            parameter = self._parameters[number]
            if total.is_sparse or (parameter.grad is not None and parameter.grad.is_sparse):
                parameter.grad = (total * scale).to(parameter)
            elif parameter.grad is None:
                parameter.grad = torch.empty_like(parameter).copy_(total * scale)
            else:
                parameter.grad.copy_(total * scale)
        return self._weight

    @torch.no_grad()
    def keep(self) -> None:
        """The workers may have averaged the gradients of a batch. The next batch adds to that mean."""
        self._done, scale = {}, self._loss_scale()
        for number, parameter in enumerate(() if self._is_last else self._parameters):
            if parameter.grad is not None:
                self._done[number] = _on_host(parameter.grad) / scale
                parameter.grad.zero_()


def _on_host(gradient: torch.Tensor) -> torch.Tensor:
    return gradient.to("cpu", torch.promote_types(gradient.dtype, torch.float32))
