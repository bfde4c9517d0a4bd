"""Collects what decides the training on this machine.

The run compares it with the first machine's, and with a checkpoint's
(paceline/core/agreement.h).

A fact counts only if both scripts state it. So this module leaves out whatever a checkpoint of the script's own may
have changed.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import inspect
import math
import numbers
import os
import pathlib
import re
import sys
import types
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from typing import Any, TypeVar

import numpy
import torch
from torch.optim import Optimizer
from torch.utils import data

from paceline import _compat
from paceline._agreement import samples
from paceline._data.classes import classes_of
from paceline._data.partitions import PartitionedDataset
from paceline._data.stateful import StatefulStream
from paceline._data.stream import Stream
from paceline._state import instances
from paceline._state.components import Components
from paceline._state.state import MACHINE_OPTIONS, own_attributes

T = TypeVar("T")

_PACKAGES = (
    "torch",
    "torchvision",
    "torchaudio",
    "transformers",
    "tokenizers",
    "accelerate",
    "peft",
    "trl",
    "lightning",
    "timm",
)
_MAX_FILES, _MAX_FILE_BYTES, _MAX_DATA_SETS = 500, 2**20, 50
_PARTITION_SAMPLES = 96  # Samples that a host reads from all its partitions, as far as each one gives two.
_ROUNDING = 1e-6  # A setting may be a float32 on one machine.
_RATES = {"lr", "initial_lr", "max_lr", "min_lr"}
_NO_SCHEDULER_SETTINGS = {
    *("last_epoch", "step_count", "last_lr", "best", "num_bad_epochs", "cooldown_counter", "T_cur", "T_i"),
    *("is_initial", "get_lr_called_within_step", "verbose", "base_lrs"),
}
_PROBED_STEPS = (0, 1, 2, 5, *(digit * 10**power for power in range(1, 6) for digit in (1, 2, 3, 5, 7)))


@dataclasses.dataclass(frozen=True)
class Fact:
    """The fields of `protocol::Fact`."""

    topic: str
    name: str
    value: str
    numbers: Sequence[float] = ()
    tolerance: float = 0.0
    is_decisive: bool = True
    is_editable: bool = False


def collect(
    components: Components, loader: data.DataLoader[object] | None, epoch: int, settings: Mapping[str, object]
) -> list[Fact]:
    """`settings` has what a framework adds to the optimizer, such as clipping."""
    editable = is_fresh(components)
    schedulers = [nested for one in components.schedulers for nested in (one, *_compat.inner_schedulers(one))]
    return [
        *(_data_facts(loader, epoch) if loader is not None else ()),
        *_structure_facts(components.optimizers, schedulers),
        *(
            dataclasses.replace(fact, is_editable=editable)
            for fact in (*_optimizer_facts(components), *_schedule_facts(schedulers))
        ),
        *(
            dataclasses.replace(fact, is_editable=True)
            for name, value in settings.items()
            for fact in _setting("optimizer", name, [value])
        ),
        *_average_facts(components),
        *_software_facts(),
    ]


def of_stream(stream: Stream, step: int = 0) -> list[Fact]:
    """Returns the facts of a stream that has begun.

    A part that changes from read to read is only doubtful, because it may be noise.

    `step` is that of a checkpoint which the script has loaded. Its stream may then begin with other samples.
    """
    label = f"the stream from step {step}" if step else "the stream"
    first: list[dict[str, samples.Content]] = []
    second = first
    with contextlib.suppress(Exception):  # A sample may be any object.
        first, second = ([samples.describe(sample) for sample in read] for read in stream.first_samples())
    random = {key for one, other in zip(first, second) for key in one if one[key] != other.get(key)}
    found = [Fact("data", "the num_workers that decides the order of the stream", str(stream.processes))]
    if isinstance(stream, StatefulStream):
        found.append(Fact("data", "the batch at which the loader's own state resumes", str(stream.first_batch)))
    for number, parts in enumerate(first):
        for key, content in parts.items():
            if key not in random:
                is_sure = not random or len(first) >= 8  # In a few random samples, a label may be equal by chance.
                name = f"sample {number}{key} of {label} (which {stream.requirement})"
                found.append(Fact("data", name, *content.fields, is_decisive=is_sure))
            elif number == 0:
                found.append(
                    Fact("data", f"sample 0{key} of {label} (which needs a seed)", *content.fields, is_decisive=False)
                )
    return found


# ---- values ----


def _leaves(value: object, depth: int = 4) -> list[object]:
    """Returns the numbers and words of a setting. Raises TypeError if it holds anything else."""
    if isinstance(value, (torch.Tensor, numpy.ndarray, numpy.generic)) and math.prod(value.shape) <= 1000:
        value = value.tolist()
    if value is None or isinstance(value, (str, numbers.Real)):
        return [value]
    if isinstance(value, Mapping):
        value = sorted(value.items(), key=lambda pair: str(pair[0]))
    if not depth or not isinstance(value, (list, tuple)):
        raise TypeError(type(value))
    return [leaf for child in value for leaf in _leaves(child, depth - 1)]


def _setting(topic: str, name: str, values: Sequence[object], is_rate: bool = False) -> Iterator[Fact]:
    """Yields the fact of a setting that has one value for each group of parameters, unless the values cannot be
    compared.
    """
    try:
        groups = [_leaves(value) for value in values]
    except TypeError:
        return
    leaves = [leaf for group in (groups[:1] if groups.count(groups[0]) == len(groups) else groups) for leaf in group]
    plain = [leaf for leaf in leaves if type(leaf) is int or type(leaf) is float]
    are_numbers = len(plain) == len(leaves) and all(abs(number) < 1e300 for number in plain)
    text = samples.shorten(
        ", ".join(f"{leaf:.7g}" if isinstance(leaf, float) else str(leaf) for leaf in leaves) or "empty"
    )
    # Only learning rates are compared as vectors. In other settings, a large value would hide a change of a small one.
    rates = [float(number) for number in plain] if are_numbers and (is_rate or len(leaves) == 1) else []
    yield Fact(topic, name, text, rates, _ROUNDING)


def _named(objects: Sequence[T], word: str) -> Iterator[tuple[str, T]]:
    """Yields each object with a name.

    The name includes its kind, because only the settings of one kind are comparable.
    """
    for number, component in enumerate(objects, 1):
        yield type(component).__name__ + (f" ({word} {number})" if len(objects) > 1 else ""), component


def _kinds(objects: Sequence[object]) -> str:
    return samples.shorten(", ".join(type(component).__name__ for component in objects) or "none")


# ---- data ----


def _data_facts(loader: data.DataLoader[object], epoch: int) -> Iterator[Fact]:
    sampler = getattr(loader.batch_sampler, "sampler", loader.sampler)
    found: list[tuple[str, Any]] = [("the training set", loader.dataset)]
    subsets = [("the sampler", sampler.indices)] if isinstance(sampler, data.SubsetRandomSampler) else []
    for name, dataset in found:
        with contextlib.suppress(TypeError, NotImplementedError):  # It has no length.
            yield Fact("data", f"the length of {name}", str(len(dataset)))
        if isinstance(dataset, data.Subset):
            subsets.append((name, dataset.indices))
            found.append((f"the source of {name}", dataset.dataset))
        elif isinstance(dataset, data.ConcatDataset):
            found += [(f"part {number} of {name}", part) for number, part in enumerate(dataset.datasets, 1)]
        del found[_MAX_DATA_SETS:]
    for name, indices in subsets:
        with contextlib.suppress(TypeError, ValueError, OverflowError):  # The keys are no numbers.
            chosen = numpy.asarray(indices.cpu() if isinstance(indices, torch.Tensor) else indices, dtype="<i8")
            yield Fact(
                "data",
                f"the subset of {name}",
                f"{chosen[:4].tolist()}... (checksum {zlib.crc32(chosen.tobytes()):08x})",
            )
    yield Fact(
        "data", "the loader's order", "sequential" if isinstance(sampler, data.SequentialSampler) else "shuffled"
    )
    drops = getattr(loader.batch_sampler, "drop_last", None)
    if isinstance(drops, bool):
        yield Fact("data", "the loader's drop_last", str(drops))
    if isinstance(loader.dataset, PartitionedDataset):
        yield from _partition_facts(loader, loader.dataset, f" in epoch {epoch}" if epoch else "")
    elif isinstance(loader.dataset, Sized) and not isinstance(loader.dataset, data.IterableDataset):
        for name, content in samples.read_some(loader).items():
            # A data set may change with the epoch.
            yield Fact("data", f"{name} in epoch {epoch}" if epoch else name, *content.fields)


def _partition_facts(loader: data.DataLoader[object], dataset: PartitionedDataset, when: str) -> Iterator[Fact]:
    """Each fact names its partition, so the run compares only copies.

    A partition without copies gets a single checksum for a resume, from which nobody can infer a label.
    """
    if classes := next(filter(None, map(classes_of, dataset.own.values())), None):
        yield Fact("data", "the list of classes", samples.shorten(classes))
    for place, name in enumerate(dataset.sizes):
        if place not in dataset.own:
            continue
        count = max(2, _PARTITION_SAMPLES // len(dataset.own))
        found = samples.read_some(loader, dataset.indices_of(place), count)
        parts = {key: content for key, content in found.items() if not key.startswith(samples.AUGMENTED)}
        label = f"partition '{samples.shorten(name)}'{when}"
        if dataset.is_private:
            rounded = [(key, [f"{number:.3g}" for number in part.numbers]) for key, part in sorted(parts.items())]
            checksum = zlib.crc32(repr(rounded).encode())
            yield Fact("data", f"the checksum of {len(parts)} values of {label}", "", [checksum])
        else:
            yield from (Fact("data", f"{key} of {label}", *content.fields) for key, content in parts.items())


# ---- optimizers and schedulers ----


def is_fresh(components: Components) -> bool:
    """Returns False if the script has loaded a checkpoint.

    That has overwritten its settings, so no edit of them can take effect.
    """
    return all(_is_fresh(optimizer, components.schedulers) for optimizer in components.optimizers)


def _is_fresh(optimizer: Optimizer, schedulers: Sequence[object]) -> bool:
    """Returns False if the script has loaded a checkpoint. Then the groups have the settings of some later step."""
    has_stepped = any(
        state and float(state.get("step", 1)) for state in optimizer.state.values() if isinstance(state, dict)
    )
    is_loaded = has_stepped or instances.init_args_of(optimizer).is_overwritten
    return not is_loaded and all(getattr(scheduler, "last_epoch", 0) <= 0 for scheduler in schedulers)


def _structure_facts(optimizers: Sequence[Optimizer], schedulers: Sequence[object]) -> Iterator[Fact]:
    """These facts decide which state a checkpoint has, so a resume cannot change them."""
    yield Fact("optimizer", "the optimizer", _kinds(optimizers))
    for name, optimizer in _named(optimizers, "optimizer"):
        sizes = [len(group["params"]) for group in optimizer.param_groups]
        yield from _setting("optimizer", f"the number of tensors in the groups of {name}", [sizes])
    yield Fact("schedule", "the scheduler", _kinds(schedulers))


def _optimizer_facts(components: Components) -> Iterator[Fact]:
    for name, optimizer in _named(components.optimizers, "optimizer"):
        groups, defaults = optimizer.param_groups, getattr(optimizer, "defaults", None) or {}
        keys = {key for group in groups for key in group}
        changing = set() if _is_fresh(optimizer, components.schedulers) else keys - (_RATES - {"lr"})
        changing |= components.scheduled_keys(optimizer)
        # A scheduler has set the learning rate of its first step, which may follow from the batch size.
        if "initial_lr" in keys:
            changing |= {"lr", "momentum", "betas"} if "max_momentum" in keys else {"lr"}
        made = instances.init_args_of(optimizer).groups
        yield from _group_facts("the", f"of {name}", [defaults])
        yield from _group_facts("the", f"in the groups of {name}", groups, without=changing)
        yield from _group_facts("the first", f"in the groups of {name}", made)


def _group_facts(prefix: str, suffix: str, groups: Sequence[Any], without: Iterable[str] = ()) -> Iterator[Fact]:
    for key in sorted({key for group in groups for key in group}.difference(MACHINE_OPTIONS, without)):
        values = [group.get(key) for group in groups]
        yield from _setting("optimizer", f"{prefix} {key} {suffix}", values, key in _RATES)


def _average_facts(components: Components) -> Iterator[Fact]:
    """Takes the numbers with the names of the constructor's arguments as settings.

    After a checkpoint they may be state.
    """
    if is_fresh(components):
        for name, average in _named(components.averages, "average"):
            values = own_attributes(average)
            for key in sorted(values.keys() & inspect.signature(type(average).__init__).parameters.keys()):
                yield from _setting("optimizer", f"the {key} of {name}", [values[key]])


def _schedule_facts(schedulers: Sequence[object]) -> Iterator[Fact]:
    for name, scheduler in _named(schedulers, "scheduler"):
        values = {key.lstrip("_"): value for key, value in getattr(scheduler, "__dict__", {}).items()}
        keys, arguments = values.keys() - _NO_SCHEDULER_SETTINGS, instances.init_args_of(scheduler).arguments
        # Nobody knows which of its attributes are its state.
        if not type(scheduler).__module__.startswith("torch.optim."):
            if getattr(scheduler, "last_epoch", 0) <= 0:
                keys &= inspect.signature(type(scheduler).__init__).parameters.keys()
            else:
                keys, arguments = set(), {}
        if arguments:  # They say the same as this list of OneCycleLR, in words that the user knows.
            keys.discard("schedule_phases")
        for key in sorted(keys):
            yield from _setting("schedule", f"the {key} of {name}", [values[key]])
        # Transformers keeps the numbers of steps in a functools.partial.
        for function in values.get("lr_lambdas", ())[:1]:
            arguments = arguments | getattr(function, "keywords", {})
        for key in sorted(arguments.keys() - _NO_SCHEDULER_SETTINGS):
            yield from _setting("schedule", f"the argument {key} of {name}", [arguments[key]])
        # A function of the script may raise anything, for example after its last step.
        with contextlib.suppress(Exception):
            functions = [_without_effects(function) for function in values.get("lr_lambdas", ())]
            for step in _PROBED_STEPS if functions else ():
                factors = [round(float(function(step)), 12) for function in functions]
                if factors != [round(float(function(step)), 12) for function in functions]:
                    break
                yield from _setting("schedule", f"the factor of {name} at step {step}", factors)


def _without_effects(function: Callable[[int], float]) -> Callable[[int], float]:
    """Returns a copy of a function, because the original may count its calls."""
    if isinstance(function, types.MethodType):
        return types.MethodType(function.__func__, copy.copy(function.__self__))
    if not isinstance(function, types.FunctionType):
        return copy.copy(function)
    values = [cell.cell_contents for cell in function.__closure__ or ()]
    cells = tuple(
        types.CellType(copy.copy(value) if isinstance(value, (list, dict, Iterator)) else value) for value in values
    )
    result = types.FunctionType(function.__code__, dict(function.__globals__), None, function.__defaults__, cells)
    result.__kwdefaults__ = function.__kwdefaults__
    return result


# ---- software ----


def _software_facts() -> Iterator[Fact]:
    for name in _PACKAGES:
        # After a plus sign it names the build, such as cu121.
        if version := getattr(sys.modules.get(name), "__version__", None):
            yield Fact("versions", f"the version of {name}", str(version).partition("+")[0], is_decisive=False)
    files = _code_files()
    named = {
        f"the file {samples.shorten(name)}": files[name]
        for name in sorted(files, key=lambda name: (_is_installed(files[name]), name))
    }
    # The script itself comes once more, because people often edit a copy with another name.
    for name, path in [
        *list(named.items())[:_MAX_FILES],
        *(("the script", path) for path in list(files.values())[:1]),
    ]:
        with contextlib.suppress(OSError):
            if path.suffix == ".py" and path.stat().st_size <= _MAX_FILE_BYTES:
                yield Fact("code", name, "", [_checksum_of_code(path)], is_decisive=not _is_installed(path))


def of_arguments() -> Fact:
    """People also edit a script through its arguments.

    These may hold a secret, so the fact has only their checksum.
    """
    return Fact(
        "code", "the script's list of arguments", "", [zlib.crc32(ascii(sys.argv[1:]).encode())], is_decisive=False
    )


def _is_installed(path: pathlib.Path) -> bool:
    """Says whether a file is part of an installed package.

    The folder of an installed script also holds unrelated packages.
    """
    return not {"site-packages", "dist-packages"}.isdisjoint(path.parts)


def _code_files() -> dict[str, pathlib.Path]:
    """Returns the script, and what it has imported from its own folder, the working folder or `src`, by their paths in
    that folder.
    """
    main = sys.modules["__main__"]
    if not getattr(main, "__file__", None):
        return {}
    script = pathlib.Path(str(main.__file__)).resolve()
    own = script.parents[main.__spec__.name.count(".") if main.__spec__ else 0]
    folders = [str(own)]
    with contextlib.suppress(FileNotFoundError):  # The script has deleted its working folder.
        folders += [os.getcwd(), os.path.abspath("src")]
    files = {str(script.relative_to(own)): script}
    for name, module in list(sys.modules.items()):
        file, package = getattr(module, "__dict__", {}).get("__file__"), name.partition(".")[0]
        file = os.path.normpath(file) if isinstance(file, str) and package != "paceline" else ""
        for folder in folders:
            # A virtual environment in the folder has other names than the packages inside it.
            if file.startswith((f"{folder}/{package}/", f"{folder}/{package}.py")):
                files[os.path.relpath(file, folder)] = pathlib.Path(file)
    return files


@functools.cache  # A further training in this process runs the same code, even if somebody has edited the file.
def _checksum_of_code(path: pathlib.Path) -> int:
    """Leaves out the line that names the interpreter, because installers write a local path there."""
    return zlib.crc32(re.sub(rb"\A#!.*", b"", path.read_bytes().replace(b"\r\n", b"\n")))
