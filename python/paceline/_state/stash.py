"""Lets a script compute a gradient with the weights of an earlier step, as PipeDream does (Narayanan et al. 2019)."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence

import torch
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakIdKeyDictionary

from paceline import _compat
from paceline._state.tensors import FlatModel
from paceline._state.values import checksums, tensors_in

_CASTS = (torch.Tensor.to, torch.Tensor.type_as)  # Their second tensor gives only a type and a device.


class WeightStash(TorchFunctionMode):
    """Keeps a copy of the trained weights and the buffers in the host's memory.

    The model has that copy from the first operation that autograd records until `swap_out`, and during passes that
    make targets. So whatever else the script does in its loop, such as saving, validating or averaging, sees the true
    weights.
    """

    def __init__(self, model: FlatModel) -> None:
        self._model = model
        self._weights = [parameter.detach().to("cpu", copy=True) for parameter in model.parameters]
        self.buffers = self._moved_buffers = [buffer.clone() for buffer in model.buffers()]
        self._true: tuple[list[torch.Tensor], list[torch.Tensor]] | None = None
        self._sums: list[int] = []  # Checksums of the stashed weights when they went into the model.
        # The tensors of the batch, and those that the script has computed from them.
        self._of_batch = WeakIdKeyDictionary()
        self.is_updating = False  # Whether an optimizer or its hooks run. They need the true weights.
        # Parameters whose stashed values a forward pass has changed in place of the true ones.
        self.written: set[torch.Tensor] = set()

    @property
    def is_in_model(self) -> bool:
        return self._true is not None

    def rewind(self) -> None:
        """Forgets what forward passes have done to the stashed buffers."""
        self._moved_buffers, self.written = self.buffers, set()

    def follow(self, batch: object) -> None:
        for tensor in tensors_in(batch):
            self._of_batch[tensor] = True

    @contextlib.contextmanager
    def in_forward_passes(self, samples: int) -> Iterator[None]:
        """A pass without gradients belongs to the step if its input comes from the batch, or in training mode has
        `samples` rows.
        """
        calls: list[bool] = []  # For each open call of a module, whether the true weights may return after it.
        self.is_updating = False

        def before(module: torch.nn.Module, inputs: tuple[object, ...]) -> None:
            self.is_updating = False  # The optimizer may call its closure.
            calls.append(not (calls or self._true or torch.is_grad_enabled()))
            has_rows = module.training and any(tensor.shape[:1] == (samples,) for tensor in tensors_in(inputs))
            if torch.is_grad_enabled() or has_rows or self._is_of_batch(inputs):
                self._swap_in()

        def after(*_: object) -> None:
            if calls and calls.pop():
                self.swap_out()

        hooks = torch.nn.modules.module
        with (
            hooks.register_module_forward_pre_hook(before),
            hooks.register_module_forward_hook(after, always_call=True),
            self,
        ):
            try:
                yield
            finally:
                self.swap_out()

    def swap_out(self) -> None:
        if self._true:
            with _compat.without_operator_modes():
                sums = zip(self._model.parameters, self._sums, checksums(self._model.parameters))
                self.written.update(parameter for parameter, old, new in sums if old != new)
                (weights, buffers), self._true = self._true, None
                self._moved_buffers = self._swap(weights, buffers)[1]

    def __torch_function__(
        self,
        function: Callable[..., object],
        _: object,
        args: Sequence[object] = (),
        kwargs: Mapping[str, object] | None = None,
    ) -> object:
        """A script may use a parameter before it calls any module."""
        result = function(*args, **kwargs or {})
        if self._is_of_batch(args[:1] if function in _CASTS else (args, kwargs)):
            self.follow(result)
        if self._true or self.is_updating or not torch.is_grad_enabled():
            return result
        if not isinstance(result, torch.Tensor):
            return result
        node = result.grad_fn
        if not node or any(result is argument for argument in args):  # Autograd has recorded nothing new.
            return result
        leaves = (getattr(source, "variable", None) for source, _ in node.next_functions)
        if not any(isinstance(value, torch.nn.Parameter) for value in (*leaves, *args)):
            return result
        self._swap_in()
        return function(*args, **kwargs or {})

    def _is_of_batch(self, values: object) -> bool:
        return any(tensor in self._of_batch for tensor in tensors_in(values))

    def _swap_in(self) -> None:
        if not self._true:
            with _compat.without_operator_modes():
                self._true = self._swap(self._weights, self._moved_buffers)
                self._sums = checksums(self._model.parameters)

    def _swap(
        self, weights: list[torch.Tensor], buffers: list[torch.Tensor]
    ) -> tuple[list[torch.Tensor], list[torch.Tensor]]:
        model = self._model
        with torch.inference_mode(False), torch.no_grad():
            before = [parameter.data for parameter in model.parameters], [buffer.clone() for buffer in model.buffers()]
            for parameter, values in zip(model.parameters, weights):
                parameter.data = values.to(parameter)
            _compat.copy_all(model.buffers(), buffers)
        return before
