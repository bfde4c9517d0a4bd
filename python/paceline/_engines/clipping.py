"""Leaves a script's gradient clipping to the servers, which have the whole gradient."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterable

import torch

from paceline import _compat, _patches
from paceline._state.tensors import FlatModel

_Parameters = torch.Tensor | Iterable[torch.Tensor]  # What PyTorch's clipping functions take.

_ROUNDING = 0.01  # Relative error of a norm in bfloat16.


class Clipping:
    """Patches PyTorch's clipping functions, which all frameworks use, also if the script has imported them by name.

    `is_pending()` says whether the window has gradients, of which no optimizer has taken any. `max_norm` and
    `max_value` are the limits that the script has asked for in this window, or 0.
    """

    def __init__(self, model: FlatModel, is_pending: Callable[[], bool]) -> None:
        self._model, self._is_pending = model, is_pending
        # Whether the script's own norm has matched the Euclidean norm, by which the servers clip.
        self._is_euclidean = False
        self._is_clipping = False  # Whether a clipping function is running.
        self.max_norm = self.max_value = 0.0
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
        if not self._is_pending() or self.max_norm or self.max_value or not limit > 0:
            return False
        given, own = (
            {tensor for tensor in tensors if tensor.grad is not None}
            for tensors in (parameters, self._model.parameters)
        )
        return bool(own) and given == own


def values_of(gradient: torch.Tensor) -> torch.Tensor:
    """Returns a dense gradient as it is, and the stored values of a sparse one."""
    return gradient.coalesce().values() if gradient.is_sparse else gradient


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
