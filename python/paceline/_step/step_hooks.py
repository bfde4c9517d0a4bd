"""Runs an optimizer's step hooks on the parameter server, where a push replaces the step that would run them."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence

import torch
from torch.optim import Optimizer

from paceline import _compat
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher


class StepHooks(Watcher):
    """Runs the pre-hooks before each push, and the post-hooks when the model has the new weights.

    The servers apply the steps of all optimizers together. So the post-hooks of one optimizer wait for the others.
    """

    def __init__(self, optimizers: Sequence[Optimizer]) -> None:
        self._optimizers = optimizers
        self._waiting: list[Callable[[], None]] = []  # One entry for each optimizer that has stepped.

    def step(
        self, optimizer: Optimizer, push: Callable[[], object], args: Sequence[object], kwargs: Mapping[str, object]
    ) -> object:
        """Stands in for `optimizer.step(*args, **kwargs)`, and returns the result of its closure."""
        args = (optimizer, *args)
        for hook in _compat.step_pre_hooks(optimizer):
            args, kwargs = hook(optimizer, args, kwargs) or (args, kwargs)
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


def _run_post_hooks(optimizer: Optimizer, args: Sequence[object], kwargs: Mapping[str, object]) -> None:
    for hook in _compat.step_post_hooks(optimizer):
        hook(optimizer, args, kwargs)
