"""Lets TRL's `SFTTrainer` take the result of `paceline.partitioned`."""

from __future__ import annotations

import inspect
import itertools
from collections.abc import Callable
from typing import Any

from paceline._data.partitions import PartitionedDataset, concatenation
from paceline.errors import InvalidArgument


def init_trainer(original: Callable[..., None], trainer: Any, *args: object, **kwargs: object) -> None:
    """TRL tokenizes only this host's samples. The results take the place of its partitions."""
    arguments = inspect.signature(original).bind(trainer, *args, **kwargs)
    whole = arguments.arguments.get("train_dataset")
    if not isinstance(whole, PartitionedDataset):
        return original(trainer, *args, **kwargs)
    own = whole.own_by_name()
    arguments.arguments["train_dataset"] = concatenation(own)
    original(*arguments.args, **arguments.kwargs)
    prepared, starts = trainer.train_dataset, [0, *itertools.accumulate(map(len, own.values()))]
    if len(prepared) != starts[-1]:
        raise InvalidArgument(
            f"TRL has packed or filtered this host's {starts[-1]} samples into {len(prepared)}, "
            "but the run knows the size of each partition already",
            "give the trainer this host's own data set, and then write "
            "trainer.train_dataset = paceline.partitioned(trainer.train_dataset)",
        )
    parts = {name: prepared.select(range(*span)) for name, span in zip(own, itertools.pairwise(starts))}
    trainer.train_dataset = PartitionedDataset(parts, whole.sizes, whole.is_private, whole.sums)
