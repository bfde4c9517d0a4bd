"""Writes a script's gradient into its push, while the backward pass goes on."""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Iterable, Mapping, Sequence

import torch
from torch.utils.dlpack import to_dlpack

from paceline import _compat, _patches
from paceline._base import transfers
from paceline._engines.tables import Table
from paceline._state.replica import Replica
from paceline._state.tensors import chunks_of
from paceline._worker import PolicyWorker

_Parameters = torch.Tensor | Iterable[torch.Tensor]  # What PyTorch's clipping functions take.

_ROUNDING = 0.01  # Relative error of a norm in bfloat16.
_CHANGED = "the script changes its gradients after the backward pass, where a worker has only those of its own samples"
_HOW_TO_CLIP = "To clip, call torch.nn.utils.clip_grad_norm_ once, with all parameters and the 2-norm"
_NO_CLIPPING = "The servers cannot clip only the dense layers of a model with sparse tables"
_NO_TABLE = (
    "has a sparse gradient, but each step sends it whole. "
    "To send only rows, use nn.Embedding(sparse=True) with SGD, Adagrad or SparseAdam"
)


class Push:
    """The gradient of one window, on its way to the servers.

    A bucket is sent as soon as the backward pass has completed it. But the script may change its gradients until its
    step, and no hook shows that. So the push compares each tensor's sum at the step. After a change it writes all
    again, and no longer overlaps.

    Each optimizer's step takes the gradients of its own parameters, because the script may clear them before the next
    optimizer steps.

    Attributes
    ----------
    present
        Indices of the buffers and the gradients that the push has taken in this window.
    is_finite
        Whether all these gradients are finite.
    max_norm, max_value
        The clipping that the script has asked for in this window, or 0. The servers apply it to the mean of the
        pushes.
    """

    def __init__(
        self,
        worker: PolicyWorker,
        replica: Replica,
        tables: Sequence[Table],
        report: Callable[[str, str], None],
        warn: Callable[[str], None],
        overlaps: bool,
    ) -> None:
        self._worker, self._replica, self._model = worker, replica, replica.model
        self._tables, self._report, self._warn = tables, report, warn
        self._overlaps = overlaps and not tables and len(replica.optimizers) == 1
        self.present: set[int] = set()
        self.is_finite = True
        self._sums: dict[int, torch.Tensor] = {}  # By the tensors' indices, after the window's last backward pass.
        self._unsent = len(self._model.buckets)
        # Whether the script's own norm has matched the Euclidean norm, by which the servers clip.
        self._is_euclidean = False
        self._is_clipping = False  # Whether a clipping function is running.
        self.max_norm = self.max_value = 0.0

    def take_over_clipping(self) -> None:
        """Patches PyTorch's clipping functions, which all frameworks use, so that the servers clip in place of the
        script. The script may have imported them by name long ago.
        """
        wrappers: dict[str, Callable[..., object]] = {
            "clip_grad_norm_": self._clip_norm,
            "clip_grad_value_": self._clip_value,
            "clip_grads_with_norm_": self._clip_with_norm,  # since PyTorch 2.6
        }
        for name, wrapper in wrappers.items():
            if not hasattr(torch.nn.utils, name):
                continue
            if cell := _compat.decorated_cell(getattr(torch.nn.utils, name)):
                _patches.CLIPPING.wrap_inside(name, cell, functools.partial(self._clip, wrapper))
            else:  # Another package has replaced the function.
                _patches.CLIPPING.wrap(torch.nn.utils, name, functools.partial(self._clip, wrapper))

    def begin(self) -> None:
        self._withdraw()
        self._sums, self.max_norm, self.max_value = {}, 0.0, 0.0
        self.present, self.is_finite = set(), True

    def add(self, index: int) -> None:
        """A backward pass that seems to be the window's last has completed the gradient of this tensor."""
        model = self._model
        if self.max_norm or self.max_value:
            self._report(
                "changed_gradients",
                "the script clips its gradients before its last backward pass, and the servers clip after it",
            )
        if index in self._sums or self._replica.scales_loss:
            self._overlaps = False
            self._withdraw()
        parameter = model.parameters[index - model.buffer_count]
        if parameter.grad is not None and parameter.grad.is_sparse:  # All later readers then share this work.
            parameter.grad = parameter.grad.coalesce()
        self._sums[index] = _sum(parameter.grad).detach()
        while (
            self._overlaps
            and self._unsent > 1
            and all(member in self._sums for member in model.buckets[self._unsent - 1])
        ):
            self._unsent -= 1
            self._write(self._gradients(model.buckets[self._unsent]), is_early=True)

    @torch.no_grad()
    def take(self, indices: Sequence[int], unscaling: float, weight: float, buffers: Sequence[torch.Tensor]) -> None:
        """Writes what is missing of these ascending tensors, times `weight`. `buffers` has all buffers, or none."""
        if not indices:  # The optimizer has only frozen parameters.
            return
        model = self._model
        gradients = self._gradients(indices)
        if not self.present and len(self._replica.optimizers) > 1:  # The script may have set gradients by hand.
            later = range(model.buffer_count, len(model.names))
            for index, gradient in self._gradients(set(later).difference(indices, self._sums)).items():
                self._sums[index] = _sum(gradient)
        sums, has_changed = self._compare_sums(gradients)
        if has_changed:
            self._withdraw()
            is_script_edit = math.isfinite(sum(sums)) and not self._replica.scales_loss  # A GradScaler only unscales.
            if is_script_edit:
                self._overlaps = False
                self._report("changed_gradients", f"{_CHANGED}. {_NO_CLIPPING if self._tables else _HOW_TO_CLIP}")
        factor = unscaling * weight
        if factor != 1:  # The early buckets lack the factor.
            self._withdraw()
        first_sent = min(model.buckets[self._unsent - 1].stop, model.dense_count)
        self._write({index: gradient for index, gradient in gradients.items() if index < first_sent}, factor)
        self._write(dict(enumerate(buffers or [None] * model.buffer_count)))
        for index, table in enumerate(self._tables, model.dense_count):
            if (gradient := gradients.get(index)) is not None:
                table.push(gradient, factor, self._warn)
        model.copier.wait()
        self._unsent = len(model.buckets)
        self.present |= {index for index, gradient in gradients.items() if gradient is not None}
        self.present.update(range(len(buffers)))
        self.is_finite = self.is_finite and all(map(_is_finite, gradients.values(), sums))

    def _gradients(self, indices: Iterable[int]) -> dict[int, torch.Tensor | None]:
        return {index: self._model.parameters[index - self._model.buffer_count].grad for index in indices}

    def _compare_sums(self, tensors: Mapping[int, torch.Tensor | None]) -> tuple[list[float], bool]:
        """Returns each tensor's sum, and whether a gradient has changed since the backward pass."""
        earlier = {index: self._sums.pop(index) for index in tensors if index in self._sums}
        fetched = transfers.numbers([*map(_sum, tensors.values()), *earlier.values()])
        sums, earlier_sums = dict(zip(tensors, fetched)), fetched[len(tensors) :]
        return list(sums.values()), any(sums[index] != before for index, before in zip(earlier, earlier_sums))

    def leave_out(self, indices: Iterable[int]) -> None:
        """Writes zeros for these tensors, because their optimizer has not stepped."""
        self._write(dict.fromkeys(index for index in indices if index < self._model.dense_count))
        self._model.copier.wait()

    def skip(self) -> None:
        """Writes a gradient of zeros, for a step that the script has skipped. It must have taken nothing."""
        self.begin()
        self._worker.write_zeros(0, self._model.size)

    def _withdraw(self) -> None:
        if self._unsent < len(self._model.buckets):
            self._model.copier.wait()
            self._worker.announce(self._model.size)
            self._unsent = len(self._model.buckets)

    def _write(self, dense: Mapping[int, torch.Tensor | None], factor: float = 1.0, is_early: bool = False) -> None:
        """The keys are the ascending indices of the tensors. None stands for zeros."""
        model, tensors = self._model, list(dense.values())
        offsets = [model.offsets[index] for index in dense]

        def job() -> None:
            staged: list[torch.Tensor | None] = []
            for (index, tensor), begin in zip(dense.items(), offsets):
                if tensor is None:
                    self._worker.write_zeros(begin, model.offsets[index + 1] - begin)
                    staged.append(None)
                elif factor == 1 and transfers.is_plain(tensor):
                    self._worker.write(begin, to_dlpack(tensor))
                    staged.append(None)
                else:
                    if tensor.is_sparse:
                        self._warn(f"{model.names[index]} {_NO_TABLE}")
                    staged.append(tensor.to_dense())
            chunks = chunks_of(staged, offsets)
            for chunk, values in zip(chunks, transfers.download(chunk.pack() for chunk in chunks)):
                self._worker.write(chunk.start, to_dlpack(values.float() * factor))
            if is_early:
                self._worker.announce(offsets[0])

        self._model.copier.start(job, tensors)

    def _clip(
        self, wrapper: Callable[..., object], original: Callable[..., object], /, *args: object, **kwargs: object
    ) -> object:
        """PyTorch's `clip_grad_norm_` calls `clip_grads_with_norm_`. Only the outer call decides who clips."""
        if self._is_clipping:
            return original(*args, **kwargs)
        self._is_clipping = True
        try:
            return wrapper(original, *args, **kwargs)
        finally:
            self._is_clipping = False

    def _clip_norm(
        self,
        original: Callable[..., torch.Tensor],
        parameters: _Parameters,
        max_norm: float,
        norm_type: float = 2.0,
        *args: object,
        **kwargs: object,
    ) -> torch.Tensor:
        """The result is the norm of this worker's own gradient."""
        parameters = _listed(parameters)
        if float(norm_type) != 2 or not self._can_clip(parameters, max_norm):
            return original(parameters, max_norm, norm_type, *args, **kwargs)
        norm = _norm(parameters)
        error_if_nonfinite = args[0] if args else kwargs.get("error_if_nonfinite")
        if error_if_nonfinite and not norm.isfinite():
            return original(parameters, max_norm, norm_type, *args, **kwargs)
        self.max_norm = _limit(max_norm)
        return norm

    def _clip_with_norm(
        self,
        original: Callable[..., None],
        parameters: _Parameters,
        max_norm: float,
        total_norm: torch.Tensor,
        *args: object,
        **kwargs: object,
    ) -> None:
        parameters = _listed(parameters)
        can_clip = self._can_clip(parameters, max_norm)
        if can_clip and not self._is_euclidean:
            self._is_euclidean = bool((total_norm / _norm(parameters).item() - 1).abs() < _ROUNDING)
        if can_clip and self._is_euclidean:
            self.max_norm = _limit(max_norm)
        else:
            original(parameters, max_norm, total_norm, *args, **kwargs)

    def _clip_value(
        self,
        original: Callable[..., None],
        parameters: _Parameters,
        clip_value: float,
        *args: object,
        **kwargs: object,
    ) -> None:
        parameters = _listed(parameters)
        if self._can_clip(parameters, clip_value):
            self.max_value = _limit(clip_value)
        else:
            original(parameters, clip_value, *args, **kwargs)

    def _can_clip(self, parameters: Iterable[torch.Tensor], limit: float) -> bool:
        """The servers clip once, and all gradients together."""
        if not self._sums or self.present or self.max_norm or self.max_value or not limit > 0:
            return False
        given, own = (
            {tensor for tensor in tensors if tensor.grad is not None}
            for tensors in (parameters, self._model.parameters)
        )
        return bool(own) and given == own


def values_of(gradient: torch.Tensor) -> torch.Tensor:
    """Returns a dense gradient as it is, and the stored values of a sparse one."""
    return gradient.coalesce().values() if gradient.is_sparse else gradient


def _sum(tensor: torch.Tensor | None) -> torch.Tensor:
    return torch.zeros((), dtype=torch.float32) if tensor is None else values_of(tensor).sum(dtype=torch.float32)


def _is_finite(tensor: torch.Tensor | None, total: float) -> bool:
    if tensor is None or math.isfinite(total):
        return True
    return bool(values_of(tensor).isfinite().all())  # A sum of finite values can overflow.


def _listed(parameters: _Parameters) -> list[torch.Tensor]:
    return [parameters] if isinstance(parameters, torch.Tensor) else list(parameters)


def _norm(parameters: Iterable[torch.Tensor]) -> torch.Tensor:
    gradients = [values_of(parameter.grad) for parameter in parameters if parameter.grad is not None]
    norms = [
        _compat.total_norm(list(group)) for _, group in itertools.groupby(gradients, lambda gradient: gradient.device)
    ]
    return _compat.total_norm([norm.to(norms[0].device) for norm in norms])


def _limit(value: float) -> float:
    """Returns 0, which means no clipping, for an infinite limit.

    `Trainer` passes such a limit just to get the norm.
    """
    return float(value) if value < torch.finfo(torch.float32).max else 0.0
