"""Gives the sorted arguments of `prepare` to the session, and chooses the adapter that follows the script's loop."""

from __future__ import annotations

import sys
from typing import Any

import torch

from paceline._adapters import accelerator, hub
from paceline._adapters.counted_steps import CountedStepLoop
from paceline._adapters.loops import LoaderLoop, OwnDataLoop, follow_other_loader
from paceline._adapters.trainings import Trainings
from paceline._adapters.windows import BackwardWindow, BatchWindow, MicroBatchLoop, shares_micro_batches
from paceline._base import advice, versions
from paceline._data import sources
from paceline._data.generators import offset_seeds
from paceline._interface.arguments import Arguments
from paceline._interface.counts import StepsAlone, WorkerCount
from paceline._step import resume
from paceline._step.session import Session
from paceline.errors import InvalidArgument


class Script:
    """What the functions of `script.py` remember between calls."""

    def __init__(self) -> None:
        self.loop: LoaderLoop | OwnDataLoop | None = None
        self.window: BatchWindow | BackwardWindow | None = None  # Counts micro-batches, unless a loader is shared.
        self.steps_alone, self.workers = StepsAlone(), WorkerCount()

    def begin_training(self, session: Session, caller: advice.Caller, arguments: Arguments, **options: Any) -> None:
        """Serves `prepare`, and a framework that has attached by itself. The options are fields of the setup."""
        Trainings.refuse_late_prepare(session, arguments.optimizers)
        session.begin_training()
        if session.components.models:
            raise InvalidArgument(
                "paceline.prepare() was called before", "call it once before each training, with everything"
            )
        session.configure(**options)
        advice.caller, advice.entry_point = caller, "paceline.prepare()"
        hub.note_saves()
        self.add(session, arguments)

    def add(self, session: Session, arguments: Arguments) -> None:
        session.cleanup.callback(vars(self).update, loop=None, window=None)
        session.add(*arguments.components)
        loaders, fix = arguments.loaders, "write model, optimizer, loader = paceline.prepare(model, optimizer, loader)"
        if not session.components.models:
            raise InvalidArgument("paceline.prepare() got no model", fix)
        if source := sources.choose(loaders[0]) if loaders else None:
            self.loop = _share_loader(session, source, arguments.accumulation)
            for other in loaders[1:]:
                if type(other) is torch.utils.data.DataLoader:
                    follow_other_loader(session, other)
        elif not session.components.optimizers:
            if loaders:
                raise InvalidArgument(
                    "the workers cannot share this loader, and paceline.prepare() got no optimizer", fix
                )
            raise InvalidArgument("paceline.prepare() got no DataLoader and no optimizer", fix)
        elif self.loop is None:
            self.loop = OwnDataLoop(session, arguments.accumulation)
            if session.settings.rank:
                offset_seeds(session.settings.rank)
        if advice.caller == "script":  # `Trainings` has done this when the framework prepared the model.
            resume.load_weights(session.setup, session.components.models, session.components.optimizers)

    def count_micro_batches(self, arguments: Arguments) -> None:
        if arguments.accumulation == 1 or isinstance(self.loop, LoaderLoop):
            self.window = None
        elif arguments.loaders:
            self.window = BatchWindow(sources.looped_over(arguments.loaders[0]), arguments.accumulation)
        else:
            parameters = (parameter for model in arguments.models for parameter in model.parameters())
            self.window = BackwardWindow(parameters, arguments.accumulation)


def _share_loader(session: Session, source: sources.Source, accumulation: int) -> LoaderLoop:
    """Chooses how the workers divide a step. The run must know that before the loop begins.

    Take two equal workers, and a step of 4 micro-batches with 8 samples each. With `LoaderLoop` each worker runs 4
    iterations of 4 samples, so a counter in the loop stays right. With `MicroBatchLoop` each worker trains 2 whole
    micro-batches.
    """
    setup, loader = session.setup, source.iterable
    if source.has_rows and accumulation == 1 and setup.settings.policy:
        return CountedStepLoop(session, source)
    is_accelerated = hasattr(loader, "gradient_state")
    leaves_windows_to_accelerate = is_accelerated and loader.gradient_state.num_steps > 1
    if leaves_windows_to_accelerate:
        accumulation = loader.gradient_state.num_steps
    divides_micro_batches = shares_micro_batches(setup, source, accumulation)
    if is_accelerated:
        versions.require("accelerate")
        has_micro_batches = divides_micro_batches and leaves_windows_to_accelerate
        accelerator.patch_accumulation(sys.modules["accelerate"].Accelerator, has_micro_batches)
    return (MicroBatchLoop if divides_micro_batches else LoaderLoop)(session, source, accumulation)


script = Script()
