"""Finds the class names of a data set.

An ImageFolder numbers the folders that it finds. So two hosts could give one number to different classes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import numpy

_MAX_DATA_SETS = 10_000  # Limit for the search through wrappers.


def classes_of(dataset: Any) -> str:
    """Returns the class names in the order of their numbers, or "" if the data set names none.

    A wrapper without names of its own has those of the data sets in its attributes. A semicolon separates lists that
    differ.
    """
    found: set[str] = set()
    wrapped, seen = [dataset], {id(dataset)}
    for one in wrapped:
        if names := _own_classes(one):
            found.add(", ".join(map(str, names)))
            continue
        for inner in _inner_data_sets(one):
            if id(inner) not in seen and len(seen) < _MAX_DATA_SETS:
                seen.add(id(inner))
                wrapped.append(inner)
    return "; ".join(sorted(found))


def _own_classes(dataset: Any) -> list[object]:
    if isinstance(numbers := getattr(dataset, "class_to_idx", None), Mapping):
        return sorted(numbers, key=numbers.__getitem__)
    if isinstance(features := getattr(dataset, "features", None), Mapping):
        return [name for feature in features.values() for name in getattr(feature, "names", ())]
    classes = getattr(dataset, "classes", None)
    if isinstance(classes, numpy.ndarray) and classes.ndim == 1:
        classes = classes.tolist()
    # Some data sets have the label of each sample under this name, and those repeat.
    is_list = isinstance(classes, (list, tuple)) and len(set(map(str, classes))) == len(classes)
    return list(classes) if is_list else []  # type: ignore[arg-type]


def _inner_data_sets(dataset: Any) -> Iterator[object]:
    for value in getattr(dataset, "__dict__", {}).values():
        for one in value if type(value) in (list, tuple) else [value]:
            if not (hasattr(type(one), "__getitem__") and hasattr(type(one), "__len__") and hasattr(one, "__dict__")):
                break
            yield one
