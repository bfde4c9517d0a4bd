"""Sorts the arguments of `prepare` once. The later steps only read the result."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterable
from typing import Any

import torch
from torch.optim import Optimizer

from paceline._data import sources
from paceline.errors import InvalidArgument


@dataclasses.dataclass(frozen=True)
class Arguments:
    """The objects of one training, in the script's order."""

    objects: tuple[Any, ...]  # All of them, as the script gets them back.
    components: list[object]  # Those that give no batches.
    loaders: list[Any]  # Those that give batches. The workers share only the first one.
    models: list[torch.nn.Module]
    optimizers: list[Optimizer]  # Also those inside wrappers and schedulers.
    accumulation: int
    is_trainer: bool  # Whether the only object is a `transformers.Trainer`.

    @classmethod
    def sort(cls, given: Iterable[object], accumulation: int = 1, follows_loop: bool = False) -> Arguments:
        """With `follows_loop`, the first loader gets a stand-in if its own loop cannot be followed."""
        objects = list(given)
        components: list[object] = []
        loaders: list[Any] = []
        for one in objects:
            (loaders if sources.gives_batches(one) else components).append(one)
        if loaders and follows_loop:
            first, loaders[0] = loaders[0], sources.with_stand_in(loaders[0])
            objects, loaders = ([loaders[0] if one is first else one for one in group] for group in (objects, loaders))
        models = [one for one in components if isinstance(one, torch.nn.Module)]
        optimizers = [inner for one in components if isinstance(inner := getattr(one, "optimizer", one), Optimizer)]
        trainer_class = getattr(sys.modules.get("transformers.trainer"), "Trainer", ())
        is_trainer = len(objects) == 1 and isinstance(objects[0], trainer_class)
        return cls(tuple(objects), components, loaders, models, optimizers, accumulation, is_trainer)


def check_options(accumulation: object, loss_reduction: object, split_batches: object) -> None:
    if not isinstance(accumulation, int) or accumulation < 1:
        raise InvalidArgument(f"gradient_accumulation_steps is {accumulation!r}", "give an integer of at least 1")
    if loss_reduction not in ("mean", "sum"):
        raise InvalidArgument(f"loss_reduction is {loss_reduction!r}", 'give "mean" or "sum"')
    if split_batches not in (None, True, False):
        raise InvalidArgument(f"split_batches is {split_batches!r}", "give True, False or None")
