"""Agrees with the other hosts on a partitioned training set (ADR 33)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paceline._base import environment, process
from paceline._base.environment import Settings
from paceline._data.partitions import PartitionedDataset, classes_of
from paceline._worker import DataSetClient
from paceline.errors import InvalidArgument

_LISTED = 8  # Partitions that a message names.


def agree(
    settings: Settings, own: Mapping[str, Any], is_private: bool, earlier: PartitionedDataset | None
) -> PartitionedDataset:
    """Waits until the run has named the whole set.

    A framework may set up its data again after the training. `earlier` is the result of the first call then.
    """
    _check_method(settings)
    _check_classes(own)
    sizes = {name: len(own[name]) for name in sorted(own)}
    if earlier is None:
        dataset = PartitionedDataset(own, _ask_run(settings, sizes, is_private), is_private)
        if settings.is_main_now:
            process.logger.warning("paceline: %s", _describe(dataset))
        if settings.local == 0 and len(dataset.sizes) > 1 and len(own) < settings.locals:
            process.logger.warning(
                "paceline: a partition employs only one worker of a host. "
                "So some stay idle, unless the scripts on this host have at least %d named partitions together",
                settings.locals,
            )
        return dataset
    if sizes != {name: size for place, (name, size) in enumerate(earlier.sizes.items()) if place in earlier.own}:
        raise InvalidArgument(
            "paceline.partitioned() was called before, with other data",
            "call it only for the training set. Each host validates on an ordinary data set",
        )
    return PartitionedDataset(own, earlier.sizes, is_private)


def _check_method(settings: Settings) -> None:
    if settings.policy == "bsp" and settings.code.partition(":")[0].strip() in ("", "frc"):
        return
    if settings.code:
        method = f"--code {settings.code}"
    else:
        method = f"--sync {settings.policy}" if settings.policy else "the default engine"
    raise InvalidArgument(
        f"{method} cannot train a script on partitioned data",
        "run with --sync bsp. If two hosts hold each partition, --code frc:s=1 also tolerates a straggler",
    )


def _check_classes(own: Mapping[str, Any]) -> None:
    (first, classes), *others = ((name, classes_of(dataset)) for name, dataset in own.items())
    for name, other in others:
        if classes and other and other != classes:
            raise InvalidArgument(
                f"the partitions {first!r} and {name!r} number their classes differently",
                "for an ImageFolder, create all class folders in each partition, and pass allow_empty=True",
            )


def _ask_run(settings: Settings, sizes: dict[str, int], is_private: bool) -> dict[str, int]:
    machine = environment.machine_name().encode(errors="replace")
    client = DataSetClient.start(
        settings.from_agent, settings.rank, machine, list(sizes), list(sizes.values()), not is_private
    )
    stop = None
    while stop is None:  # The client has a deadline. Python handles signals between two calls.
        stop = client.await_end()
    if answer := client.answer():
        return dict(zip(*answer))
    raise process.ending(settings.is_main_now, stop)


def _describe(dataset: PartitionedDataset) -> str:
    listed = [f"{name} ({size})" for name, size in list(dataset.sizes.items())[:_LISTED]]
    rest = f", and {len(dataset.sizes) - _LISTED} more" if len(dataset.sizes) > _LISTED else ""
    return f"the training set has {len(dataset)} samples, in these partitions: {', '.join(listed)}{rest}"
