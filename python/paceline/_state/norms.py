"""Measures gradients for the run's guard."""

from __future__ import annotations

import collections
import math
from collections.abc import Callable, Sequence
from typing import SupportsFloat

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._base.backend import Assignment
from paceline._state.bulk import stackable, try_stack
from paceline._state.tensors import FlatModel
from paceline._state.values import SMALL

_BLOCKS = 16
_HUGE_SCALE = 2.0**32  # Without float16 a GradScaler grows beyond this, until the squares of valid gradients overflow.
_STACK = 1 << 20  # Maximum number of values in one stack.


class Norm:
    """The Euclidean norm of all values. Only `float()` waits for their devices."""

    def __init__(self, tensors: Sequence[torch.Tensor]) -> None:
        large, small, elsewhere = [], [], collections.defaultdict(list)
        for tensor in tensors:
            values = tensor.coalesce().values() if tensor.is_sparse else tensor
            if not transfers.is_plain(values):
                elsewhere[values.device].append(values)
            elif values.numel() <= SMALL:
                small.append(values)
            else:
                large.append(values.view(-1))
        large += [_compat.flatten(small)] if small else []
        # This is several times as fast as `vector_norm`.
        self._squares = sum([values.dot(values).item() for values in large])
        self._others = [transfers.number(_compat.total_norm(on_device)) for on_device in elsewhere.values()]

    def __float__(self) -> float:
        return math.sqrt(self._squares + sum(float(norm) ** 2 for norm in self._others))


def find_overflows(parameters: Sequence[torch.Tensor]) -> set[torch.Tensor]:
    """Returns the parameters whose gradients are not finite."""
    gradients = {parameter: parameter.grad.detach() for parameter in parameters if parameter.grad is not None}
    if math.isfinite(Norm([*gradients.values()])):  # One norm is cheaper than a check of each tensor.
        return set()
    return {parameter for parameter, gradient in gradients.items() if not gradient.to_dense().isfinite().all()}


class GradientSampler:
    """Condenses the gradients of a model to few tensors for `Norm`.

    It measures small gradients of one shape as a stack.
    """

    def __init__(self, parameters: Sequence[torch.Tensor]) -> None:
        self._groups: list[list[int]] = []
        for positions in stackable(parameters):
            first = parameters[positions[0]]
            count = 1 if first.is_cpu and first.numel() > SMALL else max(1, _STACK // first.numel())
            self._groups += [positions[begin : begin + count] for begin in range(0, len(positions), count)]

    @torch.no_grad()
    def sample(self, gradients: Sequence[torch.Tensor | None], step: int | None) -> list[torch.Tensor]:
        """The result has the norm of the small gradients and of a block of rows from each large one.

        Without a step, all rows count.
        """
        sample = []
        for positions in self._groups:
            members = [gradient for gradient in map(gradients.__getitem__, positions) if gradient is not None]
            if (stack := try_stack(members)) is None:
                sample += [sample_rows(member, step) for member in members]
            elif stack.is_cpu and stack.numel() <= SMALL:
                sample.append(stack)
            else:  # Only the norm stays, so the stacks do not add up to a copy of the gradients.
                sample.append(_norm_of(sample_rows(stack, step, row_dim=1)))
        return sample


class NormCheck:
    """Sends the norm of a step's gradients to the run, whose guard refuses corrupt ones."""

    def __init__(self, model: FlatModel) -> None:
        self._model, self._sampler = model, GradientSampler(model.parameters)
        self.begin(None, None)

    def begin(self, check: Callable[[float], object] | None, assignment: Assignment | None) -> None:
        self._check, self._is_compared = check, bool(assignment and assignment.is_compared)
        # The gradient guard already checks all that a worker sends. So a sample of rows is enough to notice local
        # damage.
        is_sampled = assignment and (assignment.is_compared or assignment.mode in ("local", "pushed"))
        self._step = assignment.step if assignment and is_sampled else None
        self._checked_writes: int | None = None  # Count of writes when the gradients passed the check.
        self._compared: list[Norm] = []  # Norms that the run gets at the end of the window.

    def passes(self, fetch_scale: Callable[[], SupportsFloat] | None) -> bool:
        """`fetch_scale` gives the loss scale of gradients that still have it. Corrupt gradients become zeros."""
        by_parameter = self._model.gradients() if self._check else []
        gradients = [gradient for gradient in by_parameter if gradient is not None]
        writes = _compat.count_writes(gradients) + sum(map(id, gradients))
        if not self._check or not gradients or (writes == self._checked_writes and not fetch_scale):
            return True
        self._checked_writes = writes
        sample = Norm(self._sampler.sample(by_parameter, self._step))
        if self._is_compared:
            self._compared.append(sample)
            return True
        fetched_scale = fetch_scale() if fetch_scale else 1.0
        norm, scale = float(sample), float(fetched_scale)
        if math.isinf(norm) and scale > _HUGE_SCALE:
            norm = scale * math.hypot(*(Norm([sample_rows(gradient, self._step) / scale]) for gradient in gradients))
        if self._check(norm / scale if scale else math.inf):
            return True
        # The script may accumulate on top of them, and the replica may go to other workers.
        for gradient in gradients:
            gradient.detach().zero_()
        self._model.reset_broken_statistics()
        return False

    def report(self) -> None:
        """Sends the compared norms. Reading them waits for the device, which is busy with the update by now."""
        while self._check and self._compared:
            self._check(float(self._compared.pop()))


def _norm_of(tensor: torch.Tensor) -> torch.Tensor:
    if transfers.is_plain(tensor):
        values = tensor.view(-1)
        return values.dot(values).sqrt()
    norm: torch.Tensor = torch.linalg.vector_norm(tensor, dtype=torch.promote_types(tensor.dtype, torch.float32))
    return norm


def sample_rows(tensor: torch.Tensor, step: int | None, row_dim: int = 0) -> torch.Tensor:
    """Returns a block of rows. The blocks take turns, and all workers choose the same."""
    if step is None:
        return tensor
    shape = tensor.shape[row_dim:]
    blocks = min(_BLOCKS, shape.numel() // SMALL, *shape[:1])
    if blocks <= 1:
        return tensor
    begin, end = (shape[0] * (step % blocks + edge) // blocks for edge in (0, 1))
    return (tensor.narrow_copy if tensor.is_sparse else tensor.narrow)(row_dim, begin, end - begin)
