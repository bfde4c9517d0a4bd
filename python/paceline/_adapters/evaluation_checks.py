"""Checks that another worker's result for a batch of an evaluation can stand for the main worker's own."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import torch
from transformers import Trainer

from paceline import _compat, _compat_huggingface
from paceline._base import transfers
from paceline._data.generators import Generators, global_states
from paceline._state import state
from paceline._state.values import SMALL, bit_sums, has_values, sample_of

_KNOWN_TRAINERS = ("transformers.", *(f"trl.trainer.{name}_trainer" for name in ("base", "sft", "dpo", "reward")))
_KNOWN_HOOKS = ("torch.", "transformers.", "accelerate.", "peft.")
_EVALUATION_METHODS = ("evaluate", "evaluation_loop", "prediction_step", "compute_loss")
_OTHER_METHODS = ("__", "create_", "train", "get_train_", "_get_train_", "log", "save_", "_save")  # Prefixes.
_MODULE_ATTRIBUTES = vars(torch.nn.Module()).keys() - {"training"}
_TOLERANCE = 1e-5  # Replicas differ by rounding: in their buffers, and on different processors also in their weights.


def has_standard_evaluation(trainer: Trainer) -> bool:
    """Returns False if unknown code sees the batches.

    Such code may collect values, and would miss those of other workers.
    """
    if _overrides_evaluation(trainer):
        return False
    for name in _EVALUATION_METHODS:  # A script may also replace a method on the object.
        if not _comes_from(getattr(trainer, name), _KNOWN_TRAINERS):
            return False
    if _has_unknown_hooks(trainer):
        return False
    if trainer.compute_loss_func or getattr(trainer.args, "predict_with_generate", False):
        return False
    return not _compat_huggingface.has_old_trl_metrics(trainer)


def _overrides_evaluation(trainer: Trainer) -> bool:
    """Says whether an unknown subclass overrides a method that may take part in an evaluation."""
    kinds = type(trainer).__mro__
    base = next(kind for kind in kinds if _comes_from(kind, _KNOWN_TRAINERS))
    for kind in kinds:
        if _comes_from(kind, _KNOWN_TRAINERS):
            continue
        for name in vars(kind):
            if hasattr(base, name) and not name.startswith(_OTHER_METHODS):
                return True
    return False


def _has_unknown_hooks(trainer: Trainer) -> bool:
    listeners = [callback.on_prediction_step for callback in trainer.callback_handler.callbacks]
    hooks = listeners + _compat.forward_hooks(trainer.model)
    return not all(_comes_from(hook, _KNOWN_HOOKS) for hook in hooks)


def _comes_from(code: object, modules: tuple[str, ...]) -> bool:
    return str(getattr(code, "__module__", "")).startswith(modules)


class ModelState:
    """Describes the models that a `Trainer` evaluates."""

    def __init__(self, trainer: Trainer) -> None:
        models = [model for model in (trainer.model, getattr(trainer, "ref_model", None)) if model is not None]
        self._args, self._layers = trainer.args, [layer for model in models for layer in model.modules()]
        self._generators = Generators(*self._layers)

    def fingerprint(self) -> tuple[int, torch.Tensor]:
        """Returns a checksum of the settings, and a row of `_summary` for each tensor.

        The run has compared frozen weights already.
        """
        tensors = list(self._weights())
        numbers = []
        for name, value in self._attributes():
            if name == "num_batches_tracked":  # Workers make different numbers of forward passes.
                continue
            if isinstance(value, (int, float)):
                numbers.append(value)
            elif torch.is_tensor(value) and has_values(value):
                tensors.append(value)
        settings = self._args.bf16, self._args.fp16, [tensor.dtype for tensor in tensors], numbers
        return state.checksum(repr(settings)), torch.stack(transfers.gather(list(map(_summary, tensors))))

    def traces(self) -> list[object]:
        """Returns values that change if a forward pass draws random numbers, or leaves something in the model."""
        return [
            *global_states([self._args.device]),
            *self._generators.digest(),
            *(_outline(value) for _, value in self._attributes()),
        ]

    def _weights(self) -> Iterator[torch.Tensor]:
        """Yields the weights that train, and a sample of each frozen one."""
        for layer in self._layers:
            for weight in layer.parameters(recurse=False):
                if has_values(weight):
                    yield weight if weight.requires_grad else sample_of(weight)

    def _attributes(self) -> Iterator[tuple[str, object]]:
        for layer in self._layers:
            yield from layer.named_buffers(recurse=False)
            yield from ((name, vars(layer)[name]) for name in sorted(vars(layer).keys() - _MODULE_ATTRIBUTES))


def _outline(value: object, depth: int = 2) -> object:
    if isinstance(value, dict) and depth:
        return [_outline(child, depth - 1) for child in value.values()]
    if torch.is_tensor(value):
        return id(value), _compat.count_writes([value])
    if isinstance(value, (list, set, dict)):
        return len(value)
    return value if isinstance(value, (int, float)) else id(value)


def _summary(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the norm and two sums. Some updates leave the sum of all values as it is."""
    values = tensor.detach().reshape(-1).float()
    return torch.stack([values.dot(values).sqrt(), values.sum(), values[::17].sum()])


def is_same_model(own: tuple[int, torch.Tensor], other: tuple[int, torch.Tensor]) -> bool:
    """Compares two results of `ModelState.fingerprint`."""
    if own[0] != other[0] or own[1].shape != other[1].shape:
        return False
    norms, sums, other_sums = own[1][:, :1], own[1][:, 1:], other[1][:, 1:]
    limits = (_TOLERANCE * (norms + sums.abs())).nan_to_num(posinf=0)  # A mask may be infinite.
    return bool(((sums == other_sums) | ((sums - other_sums).abs() <= limits)).all())


def batch_checksum(batch: object) -> int:
    """Large tensors stay on their device.

    Raises TypeError if the batch has other things than tensors, numbers and text.
    """
    if isinstance(batch, Mapping):
        batch = sorted(batch.items())
    if isinstance(batch, (list, tuple)):
        return state.checksum(repr(list(map(batch_checksum, batch))))
    if isinstance(batch, torch.Tensor) and batch.numel() > SMALL:
        return state.checksum([batch.dtype, batch.shape, bit_sums(batch), sample_of(batch.contiguous(), SMALL)])
    if batch is None or isinstance(batch, (torch.Tensor, int, float, str)):
        return state.checksum(batch)
    raise TypeError(f"a batch has a {type(batch).__name__}")


def tensors_in(batch: object) -> list[torch.Tensor]:
    """Equal batches give the same order."""
    if isinstance(batch, Mapping):
        batch = [batch[key] for key in sorted(batch)]
    if isinstance(batch, (list, tuple)):
        return [tensor for part in batch for tensor in tensors_in(part)]
    return [batch] if isinstance(batch, torch.Tensor) else []


def without_inputs(
    outputs: tuple[object, object, object], inputs: list[torch.Tensor]
) -> tuple[object, object, object]:
    """Replaces each of the `inputs` in the outputs by its index. A main worker that has the same batch needs no more.

    Raises ValueError if a label is none of the `inputs`.
    """

    def replaced(value: object, is_label: bool) -> object:
        if isinstance(value, (list, tuple)):
            return (list if isinstance(value, list) else tuple)(replaced(part, is_label) for part in value)
        if torch.is_tensor(value):
            for index, tensor in enumerate(inputs):
                is_alike = (tensor.dtype, tensor.shape) == (value.dtype, value.shape)
                if is_alike and torch.equal(tensor.to(value.device), value):
                    return index
        if is_label and value is not None:
            raise ValueError("the labels are no part of the batch")
        return value

    loss, logits, labels = outputs
    return loss, replaced(logits, False), replaced(labels, True)


def fitted(received: Any, own: Any, batch: Mapping[str, object]) -> object:
    """Moves a peer's outputs for a batch to the devices of `own`, the outputs for another batch.

    Raises ValueError if they do not fit.
    """
    if type(received) is int:
        received = tensors_in(batch)[received]
    if received is None and own is None:
        return None
    if type(received) is type(own) and isinstance(own, (list, tuple)):
        return type(own)(fitted(one, other, batch) for one, other in zip(received, own, strict=True))
    if torch.is_tensor(received) and torch.is_tensor(own) and _has_shape_for(batch, received, own):
        return received.to(own.device)
    raise ValueError("the outputs have another form")


def _has_shape_for(batch: Mapping[str, object], received: torch.Tensor, own: torch.Tensor) -> bool:
    """Two batches may differ in their rows, and in their padded length, which is the second dimension."""
    if _layout(received) != _layout(own):
        return False
    shapes = [value.shape for value in batch.values() if torch.is_tensor(value)]
    has_rows = own.ndim == 0 or received.shape[:1] in [shape[:1] for shape in shapes]
    has_length = received.shape[1:2] in [shape[1:2] for shape in (own.shape, *shapes)]
    return has_rows and has_length


def _layout(tensor: torch.Tensor) -> object:
    return tensor.dtype, tensor.layout, tensor.ndim, tensor.shape[2:]


def output_bytes(outputs: object) -> int:
    return sum(tensor.nbytes for tensor in tensors_in(outputs))
