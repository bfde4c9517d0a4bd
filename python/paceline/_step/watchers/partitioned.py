"""The watchers of a script that trains on several partitions. Its part of a batch has only its own host's samples."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable

import torch

from paceline import _compat, _patches
from paceline._agreement import derived
from paceline._base import environment
from paceline._base.backend import ServerBackend
from paceline._data.division import Iteration
from paceline._state.tensors import FlatModel
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher
from paceline.errors import InvalidArgument

# The functions below PyTorch's losses, each with the position and the name of its class weights.
_LOSSES = (
    (torch._C._nn, "cross_entropy_loss", 2, "class weight of the cross entropy"),
    (torch._C._nn, "nll_loss_nd", 2, "class weight of the NLL loss"),
    (torch, "binary_cross_entropy_with_logits", 3, "pos_weight of the binary cross entropy"),
)


class BatchNormRefusal(Watcher):
    """Looks at the layers before each update, because a script may set their mode anywhere in its loop."""

    def __init__(self, setup: Setup, model: FlatModel) -> None:
        is_accepted = "batch_norm" in setup.settings.accepted_topics
        layers = [] if is_accepted else [named for module in model.modules for named in module.named_modules()]
        self._norms = [(name, layer) for name, layer in layers if isinstance(layer, _compat.BatchNorm)]

    def before_update(self, step: Step) -> None:
        for name, layer in self._norms:
            if layer.training or layer.running_mean is None:
                raise InvalidArgument(
                    f"the {type(layer).__name__} layer {name!r} takes its statistics from one host's samples, "
                    "which can ruin a model on partitioned data",
                    "use GroupNorm or LayerNorm, or keep pretrained batch norm layers in eval mode. "
                    "If all hosts have similar data, add --accept-difference batch_norm",
                )


class ClassWeights(Watcher):
    """Tells the run the class weights of the first iteration, before that gradient is sent.

    Only a call of the loss shows them, because a script may keep them anywhere.
    """

    def __init__(self, setup: Setup, backend: ServerBackend) -> None:
        self._setup, self._backend = setup, backend
        self._weights: dict[str, torch.Tensor] = {}
        self._patches = contextlib.ExitStack()
        self._has_stated = False

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._patches.close()
        for owner, function, position, name in () if self._has_stated else _LOSSES:
            self._patches.callback(_patches.CLASS_WEIGHTS.wrap(owner, function, self._noting(position, name)))

    def before_update(self, step: Step) -> None:
        if self._has_stated or not step.window.assignment:
            return
        self._has_stated = True
        facts = [dataclasses.asdict(fact) for fact in derived.of_class_weights(self._weights)]
        accepted = self._setup.settings.accepted_topics
        if facts:
            self._backend.state_facts({"machine": environment.machine_name(), "facts": facts, "accepted": accepted})

    def end_iteration(self, step: Step | None = None) -> None:
        self._patches.close()

    close = end_iteration

    def _noting(self, position: int, name: str) -> Callable[..., object]:
        def call(original: Callable[..., object], *args: object, **kwargs: object) -> object:
            weights = args[position] if len(args) > position else None
            if not torch.compiler.is_compiling() and isinstance(weights, torch.Tensor) and torch.is_grad_enabled():
                self._weights.setdefault(name, weights.detach().float())
            return original(*args, **kwargs)

        return call
