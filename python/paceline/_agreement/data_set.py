"""Agrees with the other hosts on a partitioned training set (ADR 33)."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping
from typing import Any

from paceline._base import environment, process
from paceline._base.backend import traits_of
from paceline._base.environment import Settings
from paceline._data import totals
from paceline._data.classes import classes_of
from paceline._data.partitions import PartitionedDataset
from paceline._data.totals import Total
from paceline._worker import DataSetClient
from paceline.errors import InvalidArgument

_LISTED = 8  # Partitions that a message names.


def agree(
    settings: Settings,
    own: Mapping[str, Any],
    is_private: bool,
    earlier: PartitionedDataset | None,
    function: Callable[[Any], Mapping[Any, Any]] | None = None,
) -> PartitionedDataset:
    """Waits until the run has named the whole set. `function` gives the totals of a partition.

    A framework may set up its data again after the training. `earlier` is the result of the first call then.
    """
    _check_method(settings)
    _check_classes(own)
    sizes = {name: len(own[name]) for name in sorted(own)}
    if earlier is None:
        measured = totals.measure(function, {name: own[name] for name in sizes}) if function else {}
        all_sizes, sums = _ask_run(settings, sizes, is_private, list(measured.values()))
        dataset = PartitionedDataset(own, all_sizes, is_private, sums)
        if settings.is_main_now:
            process.logger.warning("paceline: %s", _describe(dataset))
        if settings.local == 0 and len(dataset.sizes) > 1 and len(own) < settings.locals:
            process.logger.warning(
                "paceline: warning: a partition employs only one worker of a host. "
                "So some stay idle, unless the scripts on this host have at least %d named partitions together",
                settings.locals,
            )
        return dataset
    if sizes != {name: size for place, (name, size) in enumerate(earlier.sizes.items()) if place in earlier.own}:
        raise InvalidArgument(
            "paceline.partitioned() was called before, with other data",
            "call it only for the training set. Each host validates on an ordinary data set",
        )
    if function and not earlier.sums:
        raise InvalidArgument(
            "paceline.partitioned() was called before, without totals", "ask for them in the first call"
        )
    return PartitionedDataset(own, earlier.sizes, is_private, earlier.sums)


def _check_method(settings: Settings) -> None:
    is_synchronous = settings.policy and traits_of(settings.policy).applies_whole_supersteps
    if is_synchronous and settings.code.partition(":")[0].strip() in ("", "frc"):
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
    named = [(name, classes) for name, dataset in own.items() if (classes := classes_of(dataset))]
    for (first, classes), (name, other) in itertools.pairwise(named):
        if other != classes:
            raise InvalidArgument(
                f"the partitions {first!r} and {name!r} number their classes differently: "
                f"{classes:.80}, but {other:.80}",
                "number them alike, with the class names of paceline.partitioned(data, totals=f). "
                "For an ImageFolder, create all class folders in each partition, and pass allow_empty=True",
            )


def _ask_run(
    settings: Settings, sizes: dict[str, int], is_private: bool, own_totals: list[list[Total]]
) -> tuple[dict[str, int], list[Total]]:
    machine = environment.machine_name().encode(errors="replace")
    client = DataSetClient.start(
        settings.from_agent, settings.rank, machine, list(sizes), list(sizes.values()), not is_private, own_totals
    )
    stop = None
    while stop is None:  # The client has a deadline. Python handles signals between two calls.
        stop = client.await_end()
    if answer := client.answer():
        names, lengths, sums = answer
        return dict(zip(names, lengths)), [Total(*fields) for fields in sums]
    raise process.ending(settings.is_main_now, stop)


def _describe(dataset: PartitionedDataset) -> str:
    listed = [f"{name} ({size})" for name, size in list(dataset.sizes.items())[:_LISTED]]
    rest = f", and {len(dataset.sizes) - _LISTED} more" if len(dataset.sizes) > _LISTED else ""
    return f"the training set has {len(dataset)} samples, in these partitions: {', '.join(listed)}{rest}"
