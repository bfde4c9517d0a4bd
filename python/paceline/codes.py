"""Gradient codes: any n - s of n workers give the exact sum of all gradients.

Examples
--------
>>> import numpy
>>> code = Code("ye_abbe:s=1,d=3", workers=6)
>>> gradients = numpy.random.default_rng(1).normal(size=(code.partitions, 10))
>>> payloads = {worker: code.encode(worker, gradients) for worker in range(5)}  # 5 is missing
>>> bool(numpy.allclose(code.decode(payloads, 10), gradients.sum(axis=0)))
True
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy
from numpy.typing import ArrayLike, NDArray

from paceline import _paceline
from paceline.errors import InvalidArgument
from paceline.sync import _count, _text

__all__ = ["Code", "CodeEntry", "Sketch", "codes"]

_Floats = NDArray[numpy.float32 | numpy.float64]


class CodeEntry(NamedTuple):
    """A built-in code, with an `example` of its spec, its `doc` and its `source`."""

    example: str
    doc: str
    source: str


def codes() -> list[CodeEntry]:
    """Returns the built-in codes."""
    return [CodeEntry(*entry) for entry in _paceline.codes()]


class Code:
    """A linear gradient code for n workers and k partitions of a batch.

    The code cuts each partition's gradient into m components of equal length, and pads the last one with zeros. A
    worker sends a weighted sum of the components of its partitions.

    Parameters
    ----------
    spec
        The code, as `paceline list codes` shows it: `"grouped:s=1"`, `"ye_abbe:s=1,d=3"`.
    workers
        The number n of workers, from 1 to 1024.
    seed
        The seed of a code with random weights. It gives the same code on every machine.

    Attributes
    ----------
    partitions : int
        The number k of partitions.
    stragglers : int
        The number s of workers that may be missing.
    load : int
        The number d of partitions that a worker computes at most.
    components : int
        The number m. A worker sends 1/m of a gradient's size.
    is_exact : bool
        Whether `decode` gives the exact sum, and not an estimate.
    assignment : bool array [n, k]
        The assignment of partitions to workers.
    encoding : float64 array [n, k, m]
        The weights of each worker's sum.

    Raises
    ------
    InvalidArgument
        There is no such code. The message names similar values of n, s and d that work.

    References
    ----------
    Tandon et al., "Gradient Coding", ICML 2017. Ye and Abbe, "Communication-Computation Efficient
    Gradient Coding", ICML 2018.
    """

    def __init__(self, spec: str, workers: int, seed: int = 1) -> None:
        self._code = _paceline.make_code(
            _text("spec", spec), _count("workers", workers, 1, 1024), _count("seed", seed, 0, 2**64 - 1)
        )
        self.spec: str = self._code.spec
        self.is_exact = not self._code.is_approximate
        self.workers, self.partitions, self.stragglers, self.load, self.components = self._code.shape
        self.assignment = numpy.zeros((self.workers, self.partitions), bool)
        self.encoding = numpy.zeros((self.workers, self.partitions, self.components))
        for worker in range(self.workers):
            held = self._code.partitions_of(worker)
            self.assignment[worker, held] = True
            weights = numpy.array(self._code.encoding_of(worker))
            self.encoding[worker, held] = weights.reshape(len(held), self.components)

    def encode(self, worker: int, gradients: ArrayLike) -> _Floats:
        """Returns the payload that a worker sends, with the shape `[ceil(size / m)]`.

        `gradients` has the shape `[k, size]`. Only the rows of the worker's own partitions matter.
        """
        worker = _count("worker", worker, 0, self.workers - 1)
        gradients = _real("gradients", gradients)
        if gradients.ndim != 2 or len(gradients) != self.partitions:
            raise InvalidArgument(
                f"gradients has the shape {gradients.shape}", f"({self.partitions}, size): one row for each partition"
            )
        held = self.assignment[worker]
        mine = gradients[held]
        length = -(-mine.shape[1] // self.components)
        padded = numpy.zeros((len(mine), self.components * length), mine.dtype)
        padded[:, : mine.shape[1]] = mine
        parts = padded.reshape(len(mine), self.components, length)
        return numpy.asarray(numpy.einsum("pc,pcl->l", self.encoding[worker, held], parts), mine.dtype)

    def decoding(self, survivors: Iterable[int]) -> _Floats:
        """Returns the weights `[m, len(survivors)]` that turn the survivors' payloads into the sum's components.

        `survivors` lists workers in ascending order. If they are too few, this raises `Unavailable`.
        """
        if not isinstance(survivors, Iterable):
            raise TypeError(f"survivors is {survivors!r}; it must be a list of workers")
        workers = [_count("survivors", survivor, 0, self.workers - 1) for survivor in survivors]
        return numpy.array(self._code.decoding_of(workers)).reshape(self.components, len(workers))

    def decode(self, payloads: Mapping[int, ArrayLike] | Sequence[ArrayLike], size: int) -> _Floats:
        """Returns the sum of all partitions' gradients, with the shape `[size]`.

        `payloads` maps each surviving worker to its result of `encode`. A list or an array must have the payloads of
        all workers.
        """
        payloads = _by_worker(payloads, self.workers)
        survivors = sorted(payloads)
        length = -(-_count("size", size, 1, 2**48) // self.components)
        arrays = [_real("payloads", payloads[worker]) for worker in survivors]
        for worker, array in zip(survivors, arrays):
            if array.shape != (length,):
                raise InvalidArgument(
                    f"payloads have the shape {array.shape} for worker {worker}",
                    f"({length},) for a gradient of {size}",
                )
        sent = numpy.array(arrays).reshape(len(arrays), length)
        return numpy.asarray((self.decoding(survivors) @ sent).reshape(-1)[:size], sent.dtype)

    def sketch(self, shape: tuple[int, int], rank: int, seed: int = 1) -> Sketch:
        """Returns this code for one layer with weights `[rows, columns]`, whose summed gradient has at most this
        `rank`.
        """
        return Sketch(self, shape, rank, seed)

    def __repr__(self) -> str:
        return f"<code {self.spec} of {self.workers} workers>"


def _real(name: str, values: ArrayLike) -> _Floats:
    """Keeps float32, and converts all other real types to float64."""
    try:
        array = numpy.asarray(values)
    except ValueError:
        raise InvalidArgument(f"{name} has rows of different lengths", "give an array") from None
    if array.dtype.kind not in "biuf":
        raise TypeError(f"{name} holds {array.dtype}; it must hold real numbers")
    return array if array.dtype == numpy.float32 else array.astype(numpy.float64)


def _by_worker(payloads: Mapping[int, ArrayLike] | Sequence[ArrayLike], workers: int) -> dict[int, ArrayLike]:
    if not isinstance(payloads, Mapping):
        try:
            payloads = dict(enumerate(payloads))
        except TypeError:
            raise TypeError(f"payloads is {payloads!r}; it must be a dict by worker, or a list") from None
        if len(payloads) != workers:
            raise InvalidArgument(
                f"payloads is a list of {len(payloads)}, and there are {workers} workers",
                "say whose they are: {worker: payload}",
            )
    return {_count("a worker in payloads", worker, 0, workers - 1): payload for worker, payload in payloads.items()}


class Sketch:
    """Encodes and decodes low-rank sketches of one layer's gradients. `Code.sketch` makes it.

    Sketches are float32, as in a run. Their spare rows reveal a wrong sum (docs/explanation/low-rank.md).
    """

    def __init__(self, code: Code, shape: tuple[int, int], rank: int, seed: int) -> None:
        self.code = code
        try:
            rows, columns = shape
        except (TypeError, ValueError):
            raise TypeError(f"shape is {shape!r}; it must be (rows, columns)") from None
        self.shape = _count("shape", rows, 1, 2**24), _count("shape", columns, 1, 2**24)
        self.rank = _count("rank", rank, 1, min(self.shape))
        self._sketch = _paceline.LayerSketch(code._code, *self.shape, self.rank, _count("seed", seed, 0, 2**64 - 1))

    def encode(self, worker: int, gradients: ArrayLike) -> _Floats:
        """Returns the payload that a worker sends. `gradients` has the shape `[k, rows, columns]`."""
        array = _real("gradients", gradients).astype(numpy.float32)
        if array.shape != (self.code.partitions, *self.shape):
            raise InvalidArgument(f"gradients has the shape {array.shape}", f"{(self.code.partitions, *self.shape)}")
        worker = _count("worker", worker, 0, self.code.workers - 1)
        mine = [numpy.ascontiguousarray(gradient).reshape(-1) for gradient in array[self.code.assignment[worker]]]
        if not numpy.isfinite(mine).all():
            raise InvalidArgument("gradients holds NaN or infinity", "give finite numbers")
        return numpy.frombuffer(self._sketch.encode(worker, mine), numpy.float32).copy()

    def decode(self, payloads: Mapping[int, ArrayLike] | Sequence[ArrayLike]) -> _Floats:
        """Returns the sum of all partitions' gradients, with the shape `[rows, columns]`.

        If the sum has a higher rank than the sketch, this raises `InvalidArgument`.
        """
        payloads = _by_worker(payloads, self.code.workers)
        survivors = sorted(payloads)
        sent = [_real("payloads", payloads[worker]).astype(numpy.float32) for worker in survivors]
        for worker, payload in zip(survivors, sent):
            if payload.ndim != 1:
                raise InvalidArgument(
                    f"payloads have the shape {payload.shape} for worker {worker}",
                    "a flat array, as encode() makes it",
                )
        total = numpy.frombuffer(self._sketch.decode(survivors, sent), numpy.float32)
        return total.reshape(self.shape).copy()
