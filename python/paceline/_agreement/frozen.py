"""Describes the frozen tensors, so that the run can tell rounding from other weights.

PiSSA, LoftQ and merged adapters compute frozen weights on the GPU, so their last bits differ between machines. Each
tensor therefore gets a projection: a few sums of all its values with random signs. Two projections are about as far
apart as their tensors.
"""

from __future__ import annotations

import dataclasses
import math
import zlib
from collections.abc import Iterable, Iterator

import numpy
import torch

from paceline._agreement.facts import Fact
from paceline._state.values import bit_sums

_SUMS = 16  # Floats in a projection.
# Shape of the values that one call adds up. A layer's columns do not line up with this width.
_WIDTH, _ROWS = 257 * _SUMS, 256
_MAX_FACTS = 2048  # Above this number, tensors of one kind share a fact. Each checkpoint keeps all facts.
_MIN_ROUNDING = 2e-3  # Relative error of a float32 tensor that a GPU has computed with TF32.
_ROUNDED_BYTES = 0.02  # Share of a quantized tensor's bytes that rounding may move to another level.
_VOCABULARY = 16_000  # Rows among which one other row may weigh no more than rounding.
_LARGEST = 1e12  # Limit for values, which keeps their squares finite.


def describe(tensors: Iterable[tuple[list[str], torch.Tensor]], label: str = "the frozen tensor") -> list[Fact]:
    """Returns facts for the result of `FrozenTensors.tensors`.

    It reads each tensor on its own device, about 1M values at a time.
    """
    found = [fact for names, tensor in tensors for name in names for fact in _facts_of(f"{label} {name}", tensor)]
    size = math.ceil(len(found) / _MAX_FACTS)
    kinds: dict[str, list[Fact]] = {}
    for fact in sorted(found, key=lambda fact: fact.name):
        kinds.setdefault(fact.value, []).append(fact)
    return [_merge(kind[first : first + size]) for kind in kinds.values() for first in range(0, len(kind), size)]


def _facts_of(name: str, tensor: torch.Tensor) -> Iterator[Fact]:
    layout = f"{str(tensor.dtype).removeprefix('torch.')} {list(tensor.shape)}"
    values = torch.view_as_real(tensor.data) if tensor.is_complex() else tensor.data
    # Each byte stands for a random number, so the squared distance is twice the share of other bytes.
    if _is_quantized(tensor):
        yield _project(name, layout, values.contiguous().view(-1).view(torch.uint8), math.sqrt(2 * _ROUNDED_BYTES))
    elif values.is_floating_point():
        rounding = max(torch.finfo(values.dtype).eps, _MIN_ROUNDING)
        yield _project(name, layout, values, rounding)
        if values.ndim == 2 and len(values) >= _VOCABULARY:  # A script that adds a token draws this row at random.
            yield _project(f"the last row of {name}", f"a row of {layout}", values[-1], rounding)
    else:  # Nothing rounds an index or a mask.
        yield Fact("model", name, layout, [zlib.crc32(repr((name, bit_sums(values))).encode())])


def _is_quantized(tensor: torch.Tensor) -> bool:
    if getattr(tensor, "quant_state", None) is not None:  # bitsandbytes may pack its codes into any dtype.
        return True
    if tensor.is_floating_point():
        return tensor.element_size() == 1
    return tensor.ndim > 1 and tensor.dtype in (torch.uint8, torch.int8, torch.int32)


def _project(name: str, layout: str, values: torch.Tensor, rounding: float) -> Fact:
    """The fact's numbers are the norm and the sums.

    They need no matrix product, which autocast or TF32 would round.
    """
    random = numpy.random.RandomState(zlib.crc32(name.encode()))  # Its numbers are the same in all versions of NumPy.

    def to_device(array: object) -> torch.Tensor:
        return torch.from_numpy(numpy.asarray(array, numpy.float32)).to(values.device)

    levels = to_device(random.uniform(-1, 1, 256))
    row_signs = to_device(random.choice([-1, 1], (math.ceil(values.numel() / _WIDTH), 1)))
    columns = to_device(numpy.zeros((2, _WIDTH)))
    for piece, signs in zip(values.reshape(-1).split(_ROWS * _WIDTH), row_signs.split(_ROWS)):
        piece = (
            piece.float().nan_to_num(_LARGEST).clamp_(-_LARGEST, _LARGEST)
            if piece.is_floating_point()
            else levels[piece.int()]
        )
        rows = torch.nn.functional.pad(piece, (0, -len(piece) % _WIDTH)).view(-1, _WIDTH)
        columns[0] += rows.mul_(signs).sum(0)
        columns[1] += rows.square_().sum(0)
    sums, squares = columns.cpu().double().numpy()
    sums = (sums * random.choice([-1, 1], _WIDTH)).reshape(-1, _SUMS).sum(0)
    numbers = [math.sqrt(squares.sum()), *sums.tolist()]
    # The run multiplies the tolerance by the norm of all numbers, but only the first one is the tensor's exact norm.
    return Fact("model", name, layout, numbers, rounding * numbers[0] / (math.hypot(*numbers) or 1))


def _merge(facts: list[Fact]) -> Fact:
    """Returns the fact of several tensors in a row."""
    if len(facts) == 1:
        return facts[0]
    norms, *sums = zip(*(fact.numbers for fact in facts))
    numbers = [math.sqrt(math.fsum(norm * norm for norm in norms)), *map(math.fsum, sums)]
    return dataclasses.replace(
        facts[0], name=f"{facts[0].name} (or one of the next {len(facts) - 1} of its shape)", numbers=numbers
    )
