"""Converts the results of `paceline.partitioned(data, totals=f)` to the flat entries that the run adds, and back."""

from __future__ import annotations

import json
import math
import numbers
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy
import torch

from paceline.errors import InvalidArgument

# The first two limits are those of paceline/protocol/parameter_server_messages.h.
_MAX_VALUES = 2**14
_MAX_NAME_BYTES = 200
_MAX_HOST_VALUES = 2**18  # Limit for all partitions of a script, which share one message.
_NUMBER = "a number"
_DTYPES = {"float16": torch.float16, "bfloat16": torch.bfloat16, "float32": torch.float32, "float64": torch.float64}


class Total(NamedTuple):
    """The fields of `protocol::Total`."""

    name: str  # The key as JSON, which keeps 3 and "3" apart.
    form: str  # "a number", or a tensor's type and shape, such as "float32 [2]".
    values: Sequence[float]


def measure(function: Callable[[Any], Mapping[Any, Any]], own: Mapping[str, Any]) -> dict[str, list[Total]]:
    """Returns the totals of each partition. Raises InvalidArgument for a result that the run cannot add."""
    found = {name: _flatten(name, function(dataset)) for name, dataset in own.items()}
    if sum(map(_count, found.values())) > _MAX_HOST_VALUES:
        raise InvalidArgument(
            f"the totals of this script's partitions have more than {_MAX_HOST_VALUES} values together",
            "return fewer values, or combine several partitions",
        )
    return found


def add(partitions: Iterable[Sequence[Total]]) -> list[Total]:
    """Adds the totals without a run. A missing entry counts as 0."""
    sums: dict[str, Total] = {}
    for name, form, values in (total for totals in partitions for total in totals):
        before = sums.get(name, Total(name, form, [0.0] * len(values)))
        if before.form != form:
            raise InvalidArgument(
                f"the total {name} is {form} in one partition, but {before.form} in another",
                "give it the same type and shape in all partitions, as with torch.bincount(labels, minlength=CLASSES)",
            )
        sums[name] = before._replace(values=[one + other for one, other in zip(before.values, values)])
    return list(sums.values())


def restore(totals: Iterable[Total]) -> dict[str | int, Any]:
    """Returns the script's dictionary, sorted by its keys."""
    try:
        entries = {json.loads(name): _value_of(form, values) for name, form, values in totals}
        return dict(sorted(entries.items(), key=lambda entry: (isinstance(entry[0], str), entry[0])))
    except (ValueError, TypeError, RuntimeError):  # The entries come from other hosts.
        raise InvalidArgument(
            "the run's totals are malformed", "use the same version of Paceline on all machines"
        ) from None


def _count(totals: Iterable[Total]) -> int:
    return sum(max(1, len(total.values)) for total in totals)


def _flatten(partition: str, result: object) -> list[Total]:
    if not isinstance(result, Mapping):
        raise InvalidArgument(
            f"the function for the totals has returned a {type(result).__name__} for partition {partition!r}",
            "return a dictionary of numbers or tensors",
        )
    totals = [Total(_name_of(key), *_form_and_values(key, value)) for key, value in result.items()]
    if _count(totals) > _MAX_VALUES:
        raise InvalidArgument(
            f"the totals of partition {partition!r} have {_count(totals)} values, and the limit is {_MAX_VALUES}",
            "return fewer values",
        )
    for name, _, values in totals:
        if not all(map(math.isfinite, values)):
            raise InvalidArgument(
                f"the total {name} of partition {partition!r} is not finite",
                "leave out missing values, as with torch.nansum",
            )
    return totals


def _name_of(key: object) -> str:
    name = json.dumps(int(key) if isinstance(key, numbers.Integral) else key if isinstance(key, str) else None)
    if name == "null" or len(name) > _MAX_NAME_BYTES:
        raise InvalidArgument(
            f"a total has the key {key!r:.80}", f"use an int, or a str of less than {_MAX_NAME_BYTES} ASCII characters"
        )
    return name


def _form_and_values(key: object, value: object) -> tuple[str, list[float]]:
    if isinstance(value, numbers.Real):
        return _NUMBER, [float(value)]
    if isinstance(value, numpy.ndarray) and value.dtype.kind in "biuf":
        value = torch.tensor(value.copy())
    if not isinstance(value, torch.Tensor) or value.is_complex() or value.is_sparse:
        raise InvalidArgument(
            f"the total {key!r:.80} is a {type(value).__name__}", "give a real number, a dense tensor or a NumPy array"
        )
    dtype = str(value.dtype).removeprefix("torch.") if value.is_floating_point() else "int64"
    return f"{dtype} {list(value.shape)}", value.detach().cpu().double().flatten().tolist()


def _value_of(form: str, values: Sequence[float]) -> float | torch.Tensor:
    if form == _NUMBER:
        (value,) = values
        return int(value) if value.is_integer() and abs(value) <= 2**53 else value
    dtype, _, shape = form.partition(" ")
    return torch.tensor(values, dtype=torch.float64).reshape(json.loads(shape)).to(_DTYPES.get(dtype, torch.int64))
