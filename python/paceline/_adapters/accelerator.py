"""Fits a session into a loop that uses Hugging Face's Accelerate."""

from __future__ import annotations

import contextlib
import functools
import pathlib
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from types import FrameType
from typing import Any

import torch
from torch.utils.data import DataLoader, SequentialSampler

from paceline import _compat, _patches
from paceline._data.order import length_of
from paceline._run import saving
from paceline._step.session import current


def _is_main(_: object = None) -> bool:
    return current().settings.is_main_now and not current().cursor.is_behind


def _await_main(purpose: str) -> None:
    if board := saving.board():
        board.meet(purpose, current().moment)


def follow_main_worker(state: Any) -> None:
    """Changes Accelerate's `PartialState`, so that one worker writes files, and the others of its machine wait for them."""

    def on_main(_: object, function: Callable[..., Any]) -> Callable[..., Any]:
        return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs) if _is_main() else None)

    state.is_main_process = state.is_local_main_process = property(_is_main)
    state.on_main_process = state.on_local_main_process = on_main
    state.wait_for_everyone = lambda _: _await_main("its files")


def save_state(usual: Callable[..., Any], accelerator: Any, output_dir: Any = None, *args: Any, **kwargs: Any) -> Any:
    """Only the main worker saves, and the others wait for it. Accelerate would refuse a folder that the main worker has made already."""
    project = accelerator.project_configuration
    if _is_main():
        output_dir = usual(accelerator, output_dir, *args, **kwargs)
    else:
        if project.automatic_checkpoint_naming:
            output_dir = pathlib.Path(project.project_dir, "checkpoints", f"checkpoint_{project.iteration}")
            accelerator.wait_for_everyone()  # The main worker calls this too.
        project.iteration += 1
    _await_main("its state")
    return output_dir


def load_state(usual: Callable[..., Any], accelerator: Any, input_dir: Any = None, *args: Any, **kwargs: Any) -> Any:
    """Only the first machine needs the folder, unless it has objects of `register_for_checkpointing`, which no replica has."""
    folder = pathlib.Path(input_dir or pathlib.Path(accelerator.project_dir or "", "checkpoints")).expanduser()
    if folder.exists() or _compat.has_custom_objects(accelerator) or not current().skips_checkpoint():
        return usual(accelerator, input_dir, *args, **kwargs)
    return None


def skip_first_batches(usual: Callable[..., Any], dataloader: Any, *args: Any, **kwargs: Any) -> Any:
    """A script that resumes trains the rest of an epoch from a new loader."""
    rest = usual(dataloader, *args, **kwargs)
    if hasattr(dataloader, "watch_for_paceline") and length_of(rest) != 0:
        if rest.batch_sampler is not None and not hasattr(rest.batch_sampler, "batch_size"):
            rest.batch_sampler.batch_size = getattr(dataloader.batch_sampler, "batch_size", None)
        dataloader.watch_for_paceline(rest)
    return rest


class Trainings:
    """Collects what an `Accelerator` prepares, and calls `prepare` when the script begins a loop over its training data.

    New optimizers begin a new training. So does another loader in the same loop, as after a resumed epoch, or with new data in each epoch.
    """

    def __init__(self, accelerator: Any, prepare: Callable[..., None]) -> None:
        self._accelerator, self._prepare = accelerator, prepare
        self._waiting: list[Any] = []  # Objects that were prepared since the last training began.
        self._objects: list[Any] = []  # Objects of that training, without its loader.
        self._loader: Any = None
        self._place: list[object] = []  # Code and line of each call that leads to the training loop.
        self._last_start: object = None  # Place and moment of the last loop over any loader.

    def add(self, prepared: Sequence[Any]) -> None:
        self._waiting += prepared
        for each in prepared:
            if isinstance(each, DataLoader):
                self._watch(each, each)

    def _watch(self, loader: Any, whole: Any) -> None:
        """`loader` has some or all batches of `whole`, which the `Accelerator` has prepared."""
        usual = type(loader).__iter__
        _compat.override(loader, "__iter__", lambda own: self._start(usual, own, whole))
        _compat.override(loader, "watch_for_paceline", lambda _, rest: self._watch(rest, whole))

    def _start(self, usual: Callable[[Any], Iterator[Any]], loader: Any, whole: Any) -> Iterator[Any]:
        place: list[object] = [(frame.f_code, line) for frame, line in _script_frames()]
        is_zipped = self._last_start == (place, current().moment)  # Only one of such loaders is shared, and that stays so.
        if is_zipped and place == self._place:
            self._place = []
        is_next = loader is not self._loader and place == self._place and not self._is_validating()
        if torch.is_grad_enabled() and (objects := self._new_objects(whole) or (is_next and self._objects)):
            self._waiting, self._objects, self._loader, self._place = [], objects, loader, [] if is_zipped else place
            loader.set_epoch(loader.iteration)
            self._prepare(*objects, loader)
            usual = type(loader).__iter__
            self._watch(loader, whole)  # A sweep prepares another optimizer for the same loader.
        self._last_start = None if self._is_validating() else (place, current().moment)
        return usual(loader)

    def _new_objects(self, loader: Any) -> list[Any]:
        accelerator, waiting = self._accelerator, self._waiting
        optimizers = [each for each in waiting if isinstance(each, torch.optim.Optimizer)]
        loaders = [each for each in waiting if isinstance(each, DataLoader)] or _compat.loaders_of(accelerator) or [loader]
        if not optimizers or loader is not min(loaders, key=_is_in_order):
            return []
        trained = {each for optimizer in optimizers for group in optimizer.param_groups for each in group["params"]}
        models = [each for each in _compat.models_of(accelerator) if trained.intersection(each.parameters())]
        schedulers = [each for each in waiting if hasattr(each, "scheduler") and not isinstance(each, torch.nn.Module)]
        return [*models, *optimizers, *schedulers, *filter(None, [accelerator.scaler])]

    def _is_validating(self) -> bool:
        """One loop may train and validate."""
        return {each.training for each in self._objects if isinstance(each, torch.nn.Module)} == {False}


def _script_frames() -> Iterator[tuple[FrameType, int]]:
    return (each for each in traceback.walk_stack(sys._getframe()) if not each[0].f_globals.get("__name__", "").startswith("paceline"))


def _is_in_order(loader: Any) -> bool:
    """The training data is that of the first loader that shuffles, or else of the first one."""
    return isinstance(getattr(loader.batch_sampler, "sampler", None), SequentialSampler)


def steer(kind: type, has_micro_batches: bool) -> None:
    """After `Accelerator.accumulate`, `sync_gradients` says whether the step counts. Scripts count steps and average weights by it."""

    @contextlib.contextmanager
    def accumulate(usual: Callable[..., Any], accelerator: Any, *models: Any) -> Iterator[None]:
        step = current().step
        with usual(accelerator, *models):
            if step and has_micro_batches:
                current().follow_windows()
                accelerator.sync_gradients = step.ends_window
            yield
        if step and not step.turn.is_check:  # The turns of a check stand for the steps that this worker misses meanwhile.
            accelerator.sync_gradients &= current().should_step() and not current().counters.takes_back_surplus()

    current().cleanup.callback(_patches.ACCELERATE.wrap(kind, "accumulate", accumulate))
    _compat.refresh_scaled_steps(current().components.wrappers.values())
