"""Writes a script's gradient into its push, while the backward pass goes on."""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Iterable, Sequence

import torch
from torch.utils.dlpack import to_dlpack

from paceline import _compat, _patches
from paceline._base import transfers
from paceline._state.replica import Replica
from paceline._state.tensors import chunks_of
from paceline._worker import PolicyWorker

_Parameters = torch.Tensor | Iterable[torch.Tensor]  # What PyTorch's clipping functions take.

_ROUNDING = 0.01  # Relative error of a norm in bfloat16.
_CHANGED = "the script changes its gradients after the backward pass, where a worker has only those of its own samples"


class Push:
    """The gradient of one window, on its way to the servers.

    A bucket is sent as soon as the backward pass has completed it. But the script may change its gradients until its
    step, and no hook shows that. So the push compares each tensor's sum at the step. After a change it writes all
    again, and no longer overlaps.

    Attributes
    ----------
    max_norm, max_value
        The clipping that the script has asked for in this window, or 0. The servers apply it to the mean of the
        pushes.
    """

    def __init__(
        self, worker: PolicyWorker, replica: Replica, report: Callable[[str, str], None], overlaps: bool
    ) -> None:
        self._worker, self._replica, self._model, self._report = worker, replica, replica.model, report
        self._overlaps = overlaps
        self._sums: dict[int, torch.Tensor] = {}  # By the tensors' indices, after the window's last backward pass.
        self._unsent = len(self._model.buckets)
        self._buffers: list[torch.Tensor] = []  # The servers' values.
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

    def note_buffers(self) -> None:
        """The model has just got the servers' values."""
        self._buffers = [buffer.clone() for buffer in self._model.buffers()]

    def begin(self) -> None:
        self._withdraw()
        self._sums, self.max_norm, self.max_value = {}, 0.0, 0.0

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
        self._sums[index] = _sum(model.parameters[index - model.buffer_count].grad)
        while (
            self._overlaps
            and self._unsent > 1
            and all(member in self._sums for member in model.buckets[self._unsent - 1])
        ):
            self._unsent -= 1
            bucket = model.buckets[self._unsent]
            self._write(
                bucket.start, [model.parameters[member - model.buffer_count].grad for member in bucket], is_early=True
            )

    @torch.no_grad()
    def complete(self, unscaling: float, weight: float) -> bool:
        """Writes the rest, times `weight`. Returns False if it is not finite.

        Buffers are sent as their change, which the servers subtract.
        """
        model = self._model
        # A mask may hold -inf.
        changes = [(old - new).masked_fill_(old == new, 0) for old, new in zip(self._buffers, model.buffers())]
        tensors = [*changes, *(parameter.grad for parameter in model.parameters)]
        sums, has_changed = self._compare_sums(tensors)
        if has_changed:
            self._withdraw()
            is_script_edit = math.isfinite(sum(sums)) and not self._replica.scales_loss  # A GradScaler only unscales.
            if is_script_edit:
                self._overlaps = False
                fix = "To clip, call torch.nn.utils.clip_grad_norm_ once, with all parameters and the 2-norm"
                self._report("changed_gradients", f"{_CHANGED}. {fix}")
        factor = unscaling * weight
        if factor != 1:  # The early buckets lack the factor.
            self._withdraw()
        first_sent = model.buckets[self._unsent - 1].stop
        self._write(model.buffer_count, tensors[model.buffer_count : first_sent], factor)
        self._write(0, changes, weight)
        model.copier.wait()
        self._unsent = len(model.buckets)
        return all(map(_is_finite, tensors, sums))

    def _compare_sums(self, tensors: Sequence[torch.Tensor | None]) -> tuple[list[float], bool]:
        """Returns each tensor's sum, and whether a gradient has changed since the backward pass."""
        earlier, self._sums = self._sums, {}
        fetched = torch.cat(transfers.gather([*map(_sum, tensors), *earlier.values()])).tolist()
        sums, earlier_sums = fetched[: len(tensors)], fetched[len(tensors) :]
        return sums, any(sums[index] != before for index, before in zip(earlier, earlier_sums))

    def skip(self) -> None:
        """Writes a gradient of zeros, for a step that the script has skipped."""
        self.begin()
        self._worker.write_zeros(0, self._model.size)

    def _withdraw(self) -> None:
        if self._unsent < len(self._model.buckets):
            self._model.copier.wait()
            self._worker.announce(self._model.size)
            self._unsent = len(self._model.buckets)

    def _write(
        self, first: int, tensors: Sequence[torch.Tensor | None], factor: float = 1.0, is_early: bool = False
    ) -> None:
        offsets = self._model.offsets[first:]

        def job() -> None:
            staged: list[torch.Tensor | None] = []
            for tensor, begin, end in zip(tensors, offsets, offsets[1:]):
                if tensor is None:
                    self._worker.write_zeros(begin, end - begin)
                    staged.append(None)
                elif factor == 1 and transfers.is_plain(tensor):
                    self._worker.write(begin, to_dlpack(tensor))
                    staged.append(None)
                else:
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
        if not self._sums or self.max_norm or self.max_value or not limit > 0:
            return False
        given, own = (
            {tensor for tensor in tensors if tensor.grad is not None}
            for tensors in (parameters, self._model.parameters)
        )
        return bool(own) and given == own


def _sum(tensor: torch.Tensor | None) -> torch.Tensor:
    return torch.zeros(1) if tensor is None else tensor.detach().to_dense().sum(dtype=torch.float32).view(1)


def _is_finite(tensor: torch.Tensor | None, total: float) -> bool:
    if tensor is None or math.isfinite(total):
        return True
    return bool(tensor.to_dense().isfinite().all())  # A sum of finite values can overflow.


def _listed(parameters: _Parameters) -> list[torch.Tensor]:
    return [parameters] if isinstance(parameters, torch.Tensor) else list(parameters)


def _norm(parameters: Iterable[torch.Tensor]) -> torch.Tensor:
    gradients = [parameter.grad for parameter in parameters if parameter.grad is not None]
    norms = [
        _compat.total_norm(list(group)) for _, group in itertools.groupby(gradients, lambda gradient: gradient.device)
    ]
    return _compat.total_norm([norm.to(norms[0].device) for norm in norms])


def _limit(value: float) -> float:
    """Returns 0, which means no clipping, for an infinite limit.

    `Trainer` passes such a limit just to get the norm.
    """
    return float(value) if value < torch.finfo(torch.float32).max else 0.0
