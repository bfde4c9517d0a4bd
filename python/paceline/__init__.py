"""Paceline: unequal machines train one neural network together.

`paceline.prepare`
    Makes a PyTorch script a worker of `paceline run`.
`paceline.lightning`, `paceline.ray`
    The same for Lightning, and on a Ray cluster.
`paceline.sync`
    The policies, and the base class for one of your own.
`paceline.sim`
    Clusters as data, and policies compared on them in virtual time.
`paceline.codes`
    Gradient codes on NumPy arrays.
"""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from paceline import codes, lightning, ray, sim, sync
    from paceline.trainer import TrainerCallback
from paceline.errors import (
    Cancelled,
    ContractError,
    Corruption,
    DeadlineExceeded,
    Error,
    InvalidArgument,
    NotFound,
    Refused,
    Unavailable,
)
from paceline.script import Optimizer, Sampler, epochs, is_main, prepare, rank, save, size, status, steps

__all__ = [
    "Cancelled",
    "ContractError",
    "Corruption",
    "DeadlineExceeded",
    "Error",
    "InvalidArgument",
    "NotFound",
    "Optimizer",
    "Refused",
    "Sampler",
    "TrainerCallback",
    "Unavailable",
    "codes",
    "epochs",
    "is_main",
    "lightning",
    "prepare",
    "rank",
    "ray",
    "save",
    "sim",
    "size",
    "status",
    "steps",
    "sync",
]


def __getattr__(name: str) -> Any:
    """What a script that trains does not need, or needs another package, is loaded when it is used."""
    if name in ("codes", "lightning", "ray", "sim", "sync"):
        return importlib.import_module(f"paceline.{name}")
    if name == "TrainerCallback":  # the only one that needs Hugging Face's transformers
        return importlib.import_module("paceline.trainer").TrainerCallback
    raise AttributeError(f"module 'paceline' has no attribute {name!r}")
