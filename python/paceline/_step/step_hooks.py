"""Runs an optimizer's step hooks on the parameter server, where a push replaces the step that would run them."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence

import torch
from torch.optim import Optimizer

from paceline import _compat
from paceline._base import advice
from paceline._state.tensors import parameters_of
from paceline._state.values import checksums
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher
from paceline.errors import InvalidArgument


class StepHooks(Watcher):
    """Runs the pre-hooks before each push, and the post-hooks when the model has the new weights.

    The servers apply the steps of all optimizers together. So the post-hooks of one optimizer wait for the others.
    """

    def __init__(self, setup: Setup, optimizers: Sequence[Optimizer]) -> None:
        self._setup, self._optimizers = setup, optimizers
        self._waiting: list[Callable[[], None]] = []  # One entry for each optimizer that has stepped.

    def step(
        self, optimizer: Optimizer, push: Callable[[], object], args: Sequence[object], kwargs: Mapping[str, object]
    ) -> object:
        """Stands in for `optimizer.step(*args, **kwargs)`, and returns the result of its closure."""
        args, kwargs = self._run_pre_hooks(optimizer, (optimizer, *args), kwargs)
        closure = args[1] if len(args) > 1 else kwargs.get("closure")
        with torch.enable_grad():
            loss = closure() if callable(closure) else None
        push()
        self._waiting.append(functools.partial(_run_post_hooks, optimizer, args, kwargs))
        if len(self._waiting) == len(self._optimizers):
            self._run_waiting()
        return loss

    def begin_window(self, step: Step) -> None:
        """If an optimizer has left out its step, the new weights have only arrived by now."""
        self._run_waiting()

    def end_loop(self) -> None:
        self._run_waiting()

    def _run_waiting(self) -> None:
        while self._waiting:
            self._waiting.pop(0)()

    def _run_pre_hooks(
        self, optimizer: Optimizer, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> tuple[Sequence[object], Mapping[str, object]]:
        """Raises InvalidArgument if a hook changes a gradient that may cover only a part of the batch."""
        is_divided = self._setup.checked_batch or self._setup.has_groups
        for hook in _compat.step_pre_hooks(optimizer):
            before = _gradient_checksums(optimizer) if is_divided else None
            args, kwargs = hook(optimizer, args, kwargs) or (args, kwargs)
            if is_divided and before != _gradient_checksums(optimizer):
                raise InvalidArgument(
                    f"the step hook {getattr(hook, '__name__', type(hook).__name__)} changes gradients, "
                    f"but under {advice.SERVER_OPTION} a worker has only those of its own samples",
                    f"clip with torch.nn.utils.clip_grad_norm_, or leave out {advice.SERVER_OPTION}",
                )
        return args, kwargs


def _run_post_hooks(optimizer: Optimizer, args: Sequence[object], kwargs: Mapping[str, object]) -> None:
    for hook in _compat.step_post_hooks(optimizer):
        hook(optimizer, args, kwargs)


def _gradient_checksums(optimizer: Optimizer) -> list[int]:
    gradients = [weight.grad for weight in parameters_of(optimizer) if weight.grad is not None]
    return checksums([one.coalesce().values() if one.is_sparse else one for one in gradients])
