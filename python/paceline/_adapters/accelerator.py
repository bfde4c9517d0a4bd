"""Fits a session into a loop that uses Hugging Face's Accelerate."""

from __future__ import annotations

import contextlib
import functools
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
from torch.utils.data import DataLoader, SequentialSampler

from paceline import _compat
from paceline._run import saving
from paceline._step.session import current


def follow_main_worker(state: Any) -> None:
    """Changes Accelerate's `PartialState`, so that one worker writes files, and the others of its machine wait for them."""

    def is_main(_: object = None) -> bool:
        return current().settings.is_main_now and not current().cursor.is_behind

    def on_main(_: object, function: Callable[..., Any]) -> Callable[..., Any]:
        return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs) if is_main() else None)

    def wait(_: object) -> None:
        if board := saving.board():
            board.meet(current().moment)

    state.is_main_process = state.is_local_main_process = property(is_main)
    state.on_main_process = state.on_local_main_process = on_main
    state.wait_for_everyone = wait


def await_first_batch(accelerator: Any, prepared: Sequence[Any], prepare: Callable[..., None]) -> None:
    """Calls `prepare` when the script begins a loop over its training data. Each call of `Accelerator.prepare` adds objects."""
    waiting = vars(accelerator).setdefault("objects_for_paceline", [])
    waiting += prepared

    def start(usual: Callable[[Any], Iterator[Any]], loader: Any) -> Iterator[Any]:
        optimizers = [each for each in waiting if isinstance(each, torch.optim.Optimizer)]
        loaders = [each for each in waiting if isinstance(each, DataLoader)] or _compat.loaders_of(accelerator) or [loader]
        if not (torch.is_grad_enabled() and optimizers and loader is min(loaders, key=_is_in_order)):
            return usual(loader)
        trained = {each for optimizer in optimizers for group in optimizer.param_groups for each in group["params"]}
        models = [each for each in _compat.models_of(accelerator) if trained.intersection(each.parameters())]
        schedulers = [each for each in waiting if hasattr(each, "scheduler") and not isinstance(each, torch.nn.Module)]
        waiting.clear()
        prepare(*models, *optimizers, *schedulers, *filter(None, [accelerator.scaler]), loader)
        watch(loader)  # A sweep prepares another optimizer for the same loader.
        return iter(loader)

    def watch(loader: Any) -> None:
        usual = type(loader).__iter__
        _compat.override(loader, "__iter__", lambda own: start(usual, own))

    for each in prepared:
        if isinstance(each, DataLoader):
            watch(each)


def _is_in_order(loader: Any) -> bool:
    """The training data is that of the first loader that shuffles, or else of the first one."""
    return isinstance(getattr(loader.batch_sampler, "sampler", None), SequentialSampler)


def find_accelerator(loader: Any) -> Any:
    """Returns the `Accelerator` that has prepared the loader, or None."""
    if not hasattr(loader, "gradient_state"):
        return None
    found = _compat.find_instances(sys.modules["accelerate"].Accelerator)
    return next((each for each in found if any(own is loader for own in _compat.loaders_of(each))), None)


def calls_accumulate() -> bool:
    """Says whether the calling script leaves it to `Accelerator.accumulate` where a window ends."""
    frames = (each for each, _ in traceback.walk_stack(None) if not each.f_globals.get("__name__", "").startswith("paceline"))
    return any("accumulate" in each.f_code.co_names for each in frames)


def steer(accelerator: Any, has_micro_batches: bool) -> None:
    """After `accumulate`, `sync_gradients` says whether the step counts. Scripts count their steps and average weights by it."""

    @contextlib.contextmanager
    def accumulate(*models: Any) -> Iterator[None]:
        step = current().step
        with type(accelerator).accumulate(accelerator, *models):
            if step and has_micro_batches:
                accelerator.sync_gradients = step.ends_window
            yield
        if step and not step.turn.is_check:  # The turns of a check stand for the steps that this worker misses meanwhile.
            accelerator.sync_gradients &= current().should_step()

    accelerator.accumulate = accumulate
    _compat.refresh_scaled_steps(accelerator)
