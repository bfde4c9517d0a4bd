"""Reads a few samples of a data set, and describes them so that two machines with the same data give the same
description.

The description is sent to the leader. So it has only checksums, and a few projections of each long array.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import hashlib
import multiprocessing
import numbers
import os
import pathlib
import re
import signal
import time
import warnings
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy
import torch
from numpy.typing import NDArray
from torch.utils.data import DataLoader

from paceline._data.generators import Generators

AUGMENTED = "the augmentation"
UNSEEDED = f"{AUGMENTED} under a fixed seed"

_SAMPLES = 12
_READS = 3  # A part of the samples counts only if all reads of each sample give the same.
_SECONDS = 1.5  # Time limit for starting reads.
_MAX_PARTS, _MAX_NUMBERS = 16, 4096  # of one sample, and of one part
_LARGE = 256  # Size from which an array may be an image, which two decoders give differently.
_PER_PROJECTION = 32  # Minimum number of values for each projection, so that nobody can solve for them.
_FOLDERS = re.compile(r"(?<![\w.~-])[\w.~-]*/(?:[\w.~@+ -]*/)*")


class Content(NamedTuple):
    """Describes one part of a sample, with the fields of `protocol::Fact`.

    Its value is empty, because a refusal would show that.

    `numbers` are rounded, so two random floats get the same ones in about one case of fifty. `unrounded` tells such
    reads apart. It never leaves this machine.
    """

    value: str
    numbers: list[float]
    tolerance: float
    unrounded: bytes = b""

    @property
    def fields(self) -> tuple[str, list[float], float]:
        """The fields that are sent."""
        return self.value, self.numbers, self.tolerance


_Collate = Callable[[list[object]], object]
_Reads = Iterator[tuple[int, dict[str, Content]]]  # Each read gives the sample's index and its parts.
_IS_RANDOM = {AUGMENTED: Content("random", [], 0)}


def shorten(text: str) -> str:
    """Returns at most 80 ASCII characters that differ if the texts differ."""
    text = text.encode("ascii", "backslashreplace").decode()
    return text if len(text) <= 80 else f"{text[:56]}... (checksum {zlib.crc32(text.encode()):08x})"


def describe(sample: object) -> dict[str, Content]:
    """Describes the first parts of a sample, by keys such as "['label']"."""
    return dict(part for part, _ in zip(_describe("", sample), range(_MAX_PARTS)))


def read_some(loader: DataLoader[object], among: range | None = None, count: int = _SAMPLES) -> dict[str, Content]:
    """Describes the parts of some samples, by names such as "sample 7['label']".

    It reads at most `count` samples. With `among`, it reads only these indices, and numbers them from 0. All random
    generators stay as they are.

    It leaves out parts that change from read to read, and samples that are too slow or cannot be read.
    It has the name AUGMENTED if the samples are random, and UNSEEDED if no known generator decides them.
    """
    reads: dict[int, list[dict[str, Content]]] = {}
    read = functools.partial(_read, loader.dataset, among, count)
    for index, parts in _read_in_child(read, loader.collate_fn) if loader.num_workers else read(list):
        reads.setdefault(index, []).append(parts)
    repeated = {index: copies for index, copies in reads.items() if len(copies) > 1}
    random = {
        key
        for copies in repeated.values()
        for parts in copies
        for key in parts
        if any(parts[key] != one.get(key) for one in copies)
    }
    random |= {AUGMENTED for copies in reads.values() if AUGMENTED in copies[-1]}
    found = {
        f"sample {index}{key}": part
        for index, copies in repeated.items()
        for key, part in copies[0].items()
        if key not in random
    }
    found |= {UNSEEDED: _IS_RANDOM[AUGMENTED]} if random - {AUGMENTED} else {}
    return found | _IS_RANDOM if random else found


def _read(dataset: Any, among: range | None, count: int, collate: _Collate) -> _Reads:
    deadline, generators = time.monotonic() + _SECONDS, Generators.of_dataset(dataset)
    devices = [torch.cuda.current_device()] if torch.cuda.is_initialized() else []
    # The script meets an error of its data set soon enough, and its sampler may use other keys than numbers.
    with contextlib.suppress(Exception), generators.preserved(), torch.random.fork_rng(devices):
        among = among or range(len(dataset))
        spread = (int(len(among) * (number * 0.618034 % 1)) for number in range(1, _SAMPLES - 1))
        for index in dict.fromkeys([0, len(among) - 1, *spread][:count]):
            for number in range(1, _READS + 1):
                if time.monotonic() > deadline:
                    return
                generators.seed(index)
                if devices:
                    torch.cuda.manual_seed(index)
                before = generators.digest()
                sample = dataset[among[index]]
                parts = describe(sample)
                if number == _READS:  # A collator may change its samples, or need other batches.
                    with contextlib.suppress(Exception):
                        collate([sample, sample])
                yield index, parts if generators.digest() == before else parts | _IS_RANDOM


def _read_in_child(read: Callable[[_Collate], _Reads], collate: _Collate) -> _Reads:
    """A data set may open its files at the first read. The loader's processes must not inherit and share these."""
    deadline = time.monotonic() + _SECONDS + 0.5
    receiver, sender = multiprocessing.Pipe(duplex=False)
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # Python warns if the process has threads.
            child = os.fork()
    except OSError:
        return
    if child == 0:
        try:
            torch.set_num_threads(1)  # The parent's threads do not exist here.
            for result in read(collate):
                sender.send(result)
        finally:
            os._exit(0)
    sender.close()
    try:
        with contextlib.suppress(EOFError, OSError), receiver:
            while receiver.poll(max(0, deadline - time.monotonic())):
                yield receiver.recv()
    finally:
        with contextlib.suppress(OSError):
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


def _describe(key: str, value: object) -> Iterator[tuple[str, Content]]:
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, (str, pathlib.PurePath)):  # Each machine may keep its files in another folder.
        yield key, _checksum(ascii(_FOLDERS.sub("", str(value)[:_MAX_NUMBERS])).encode())
    elif isinstance(value, bytes):
        yield key, _checksum(value)
    elif isinstance(value, Mapping):
        for name in sorted(value, key=str):
            yield from _describe(f"{key}[{shorten(repr(name))}]", value[name])
    elif isinstance(value, tuple) or (isinstance(value, list) and not _are_real(value)):
        for number, element in enumerate(value):
            yield from _describe(f"{key}[{number}]", element)
    elif isinstance(value, torch.Tensor):
        if value.layout is torch.strided:
            yield from _describe(key, (value.float() if value.is_floating_point() else value).detach().cpu().numpy())
    elif isinstance(value, (numbers.Real, list)) or hasattr(value, "__array_interface__"):
        # An image of Pillow has that.
        array = numpy.asarray(value)
        if array.dtype.kind in "biuf":
            yield key, _describe_array(array)


def _are_real(values: list[object]) -> bool:
    return all(issubclass(kind, numbers.Real) for kind in set(map(type, values)))


def _checksum(data: bytes) -> Content:
    return Content("", [int(hashlib.sha256(data).hexdigest()[:6], 16)], 0)


def _describe_array(array: NDArray[numpy.generic]) -> Content:
    if array.dtype.kind != "f" and (array.size < _LARGE or array.dtype.itemsize > 1):
        return _checksum(array.astype("<i8").tobytes())
    values = array.flat[:: array.size // _MAX_NUMBERS + 1].astype(float)
    values = numpy.nan_to_num(values, posinf=0, neginf=0).clip(-1e100, 1e100)
    # Projections in scattered directions keep the distance of two arrays.
    if count := min(8, len(values) // _PER_PROJECTION):
        values = numpy.cos(numpy.outer(numpy.arange(1, count + 1), numpy.arange(len(values)) ** 2)) @ values
        return Content("", values.tolist(), 0.01 if array.size < _LARGE else 0.1)
    # Two processors may differ in the last bits, so this rounds to 2% of the largest value. Pi keeps round numbers
    # off the edges.
    step = float(f"{abs(values).max(initial=1e-6) * numpy.pi / 50:.0e}")
    rounded = (values * numpy.pi / step).round().astype(int).tolist()
    return _checksum(repr((step, rounded)).encode())._replace(unrounded=values.tobytes())
