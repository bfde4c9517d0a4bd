"""Fits a session into a loop that uses Hugging Face's Accelerate."""

from __future__ import annotations

import contextlib
import functools
import os
import pathlib
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from paceline import _compat_huggingface, _patches
from paceline._adapters import saved_steps
from paceline._base import saved_folders, saving
from paceline._data.order import length_of
from paceline._step.session import current
from paceline._step.window import Kind

if TYPE_CHECKING:
    import torch
    from accelerate import Accelerator, PartialState
    from accelerate.data_loader import DataLoaderShard
    from lightning import Fabric


_Path = str | os.PathLike[str]


def _is_main(_: object = None) -> bool:
    return current().settings.is_main_now and not current().cursor.is_behind


def is_local_main(_: object = None) -> bool:
    """Says whether this worker acts for its machine.

    That is the main worker, or on other machines the first worker.
    """
    board = saving.board()
    if board and not board.has_main:
        return current().settings.local == 0 and not current().cursor.is_behind
    return _is_main()


def _await_main(purpose: str) -> None:
    board = saving.board()
    if not board:
        return
    board.barrier(purpose, current().position)
    local_board = saving.local_board()
    if not local_board:
        return
    acts_for_machine = local_board.is_main or not board.has_main
    if acts_for_machine and not current().step:
        local_board.barrier(purpose, current().position)


def follow_main_worker(state: type[PartialState]) -> None:
    """Changes Accelerate's `PartialState`, so that one worker writes files, and the others of its machine wait for
    them.
    """

    def only_if(_: object, is_chosen: Callable[[], bool], function: Callable[..., object]) -> Callable[..., object]:
        return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs) if is_chosen() else None)

    for process, is_chosen in (("main_process", _is_main), ("local_main_process", is_local_main)):
        _patches.ACCELERATE.replace(state, f"is_{process}", property(is_chosen))
        _patches.ACCELERATE.replace(state, f"on_{process}", functools.partialmethod(only_if, is_chosen))
    _patches.ACCELERATE.replace(state, "wait_for_everyone", lambda _: _await_main("its files"))


def follow_main_worker_in_fabric(fabric: Fabric) -> None:
    """Does the same for a Lightning `Fabric`.

    Its ranks stay 0, so seeds that a script derives from them are those of one machine.
    """

    def save_checkpoint(
        _: object, original: Callable[..., None], path: _Path, *args: object, **kwargs: object
    ) -> None:
        saved_folders.note_file(path)  # Fabric gives `torch.save` only a buffer.
        original(path, *args, **kwargs)

    _patches.FABRIC.override(
        fabric.strategy, "save_checkpoint", functools.partialmethod(save_checkpoint, fabric.strategy.save_checkpoint)
    )
    _patches.FABRIC.override(fabric.strategy, "is_global_zero", property(_is_main))
    _patches.FABRIC.override(fabric.strategy, "barrier", lambda *_, **__: _await_main("its files"))
    _patches.FABRIC.override(fabric, "rank_zero_first", lambda *_, **__: saving.preparing_data())
    _patches.FABRIC.override(
        fabric, "print", lambda _, *args, **kwargs: print(*args, **kwargs) if _is_main() else None
    )


def save_state(
    original: Callable[..., _Path],
    accelerator: Accelerator,
    output_dir: _Path | None = None,
    *args: object,
    **kwargs: object,
) -> _Path | None:
    """Only the main worker saves, and the others wait for it.

    Accelerate would refuse a folder that the main worker has made already.
    """
    project = accelerator.project_configuration
    if _is_main():
        output_dir = original(accelerator, output_dir, *args, **kwargs)
        saved_steps.write(pathlib.Path(output_dir), current())
    else:
        if project.automatic_checkpoint_naming:
            output_dir = pathlib.Path(project.project_dir, "checkpoints", f"checkpoint_{project.iteration}")
            accelerator.wait_for_everyone()  # The main worker calls this too.
        project.iteration += 1
    _await_main("its state")
    return output_dir


def save_model(
    original: Callable[..., None],
    accelerator: Accelerator,
    model: torch.nn.Module,
    save_directory: _Path,
    *args: object,
    **kwargs: object,
) -> None:
    original(accelerator, model, save_directory, *args, **kwargs)
    saved_folders.note_folder(save_directory)


def load_state(
    original: Callable[..., object],
    accelerator: Accelerator,
    input_dir: _Path | None = None,
    *args: object,
    **kwargs: object,
) -> object:
    """Only the first machine needs the folder, unless it has objects of `register_for_checkpointing`, which no replica
    has.
    """
    folder = pathlib.Path(input_dir or pathlib.Path(accelerator.project_dir or "", "checkpoints")).expanduser()
    if (
        not folder.exists()
        and not _compat_huggingface.has_custom_objects(accelerator)
        and current().skips_checkpoint()
    ):
        return None
    chosen: list[str] = []  # Without `input_dir`, Accelerate chooses the folder.
    with accelerator.register_load_state_pre_hook(lambda _, path: chosen.append(path)):
        result = original(accelerator, input_dir, *args, **kwargs)
    saved_steps.resume(pathlib.Path(chosen[0]), accelerator, current())
    return result


def skip_first_batches(
    original: Callable[..., DataLoaderShard], dataloader: DataLoaderShard, num_batches: int = 0
) -> DataLoaderShard:
    """A script that resumes trains the rest of an epoch from a new loader.

    A new loader begins a new training, which the servers do not allow. So under a policy the run starts inside the old
    loader's epoch.
    """
    rest, session = original(dataloader, num_batches), current()
    if (
        session.settings.policy
        and not session.has_joined
        and hasattr(dataloader, "watch_for_paceline")
        and length_of(rest)
    ):
        index = num_batches // dataloader.gradient_state.num_steps
        session.start_at(max(index, session.progress.step), session.progress.epoch, index)
        return dataloader
    if hasattr(dataloader, "watch_for_paceline") and length_of(rest) != 0:
        if rest.batch_sampler is not None and not hasattr(rest.batch_sampler, "batch_size"):
            rest.batch_sampler.batch_size = getattr(dataloader.batch_sampler, "batch_size", None)
        dataloader.watch_for_paceline(rest)
    return rest


def patch_accumulation(kind: type[Accelerator], has_micro_batches: bool) -> None:
    """After `Accelerator.accumulate`, `sync_gradients` says whether the step counts.

    Scripts count steps and average weights by it.
    """

    @contextlib.contextmanager
    def accumulate(
        original: Callable[..., contextlib.AbstractContextManager[None]],
        accelerator: Accelerator,
        *models: torch.nn.Module,
    ) -> Iterator[None]:
        step = current().step
        with original(accelerator, *models):
            if step and has_micro_batches:
                current().follow_windows()
                accelerator.sync_gradients = step.ends_window
            yield
        # The script should count a dry run, in place of a step that this worker misses meanwhile. It should also count
        # the dummies after the last step, because its loop may wait for that count.
        if step and not (step.window.is_dry_run or step.window.kind is Kind.PAST_LIMIT):
            accelerator.sync_gradients &= current().should_step() and step.window.counts

    current().cleanup.callback(_patches.ACCELERATE.wrap(kind, "accumulate", accumulate))
    _compat_huggingface.refresh_scaled_steps(current().components.wrappers.values())
