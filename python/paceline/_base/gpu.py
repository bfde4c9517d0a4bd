"""Tells the C++ worker about a script's GPU, on which its kernels then run (ADR 41)."""

from __future__ import annotations

import pathlib
from collections.abc import Iterable
from typing import Any, TypedDict

import torch

from paceline import _worker


class ModelDevice(TypedDict):
    """The fields of `core::ModelDevice`."""

    address: int
    torch_folder: str


def describe(weights: Iterable[torch.Tensor]) -> ModelDevice:
    """Describes the first accelerator that has one of these weights."""
    storage = next((weight.untyped_storage() for weight in weights if _has_address(weight)), None)
    folder = pathlib.Path(torch.__file__).parent / "lib"
    return {"address": 0 if storage is None else storage.data_ptr(), "torch_folder": str(folder)}


def _has_address(weight: torch.Tensor) -> bool:
    """A tensor subclass may have no memory of its own."""
    is_plain = type(weight) in (torch.Tensor, torch.nn.Parameter) and not weight.is_sparse
    return is_plain and weight.device.type not in ("cpu", "meta", "xla")


def share(devices: Iterable[torch.device]) -> None:
    """The script has made a step. Lets the run use the memory that its first accelerator does not need."""
    for device in devices:
        module: Any = getattr(torch, device.type, None)
        if hasattr(module, "max_memory_reserved"):
            _worker.share_gpu(module.max_memory_reserved(device), module.memory_reserved(device))
