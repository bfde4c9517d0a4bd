"""Finds the DataLoader inside an object that reads it ahead, such as timm's PrefetchLoader."""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader


def loader_inside(wrapper: object) -> DataLoader[object] | None:
    """Returns the attribute `loader`, or else the only DataLoader among the attributes of an iterable."""
    if isinstance(loader := getattr(wrapper, "loader", None), DataLoader):
        return loader
    found = [attribute for attribute in getattr(wrapper, "__dict__", {}).values() if isinstance(attribute, DataLoader)]
    if len(found) == 1 and isinstance(wrapper, Iterable) and not isinstance(wrapper, torch.nn.Module):
        return found[0]
    return None


def is_prefetcher(wrapper: object) -> bool:
    """Says whether each loop over the wrapper seems to be one loop over its loader. The loader must have a length."""
    loader, own = loader_inside(wrapper), getattr(wrapper, "__dict__", {}).values()
    if (
        loader is None
        or not isinstance(wrapper, Iterable)
        or any(isinstance(candidate, Iterator) for candidate in (wrapper, *own))
    ):
        return False
    return any(attribute is loader for attribute in own) and operator.length_hint(wrapper, len(loader)) == len(loader)


class Prefetcher:
    """Runs the wrapper's own loop over another loader.

    So the wrapper reads ahead inside a `Reader`, which drops wrong guesses.
    """

    def __init__(self, wrapper: Any) -> None:
        self._wrapper, self._kind, self._loader = wrapper, type(wrapper), loader_inside(wrapper)

    def __call__(self, loader: DataLoader[object]) -> Iterator[object]:
        # `copy.copy` fails on a class that forwards `__getattr__`.
        wrapper: Iterable[object] = object.__new__(self._kind)
        for name, attribute in vars(self._wrapper).items():
            vars(wrapper)[name] = loader if attribute is self._loader else attribute
        return iter(wrapper)
