"""Paceline is a parameter server that keeps training when machines are slow, stall or die.

`paceline.prepare`
    Makes a PyTorch script a worker of `paceline run`.
`paceline.partitioned`
    Lets each host train on its own part of the data.
`paceline.notebook_launcher`
    Starts such a run from a notebook, with a function instead of a script.
`paceline.lightning`, `paceline.ray`
    The same for Lightning, and on a Ray cluster.
`paceline.sync`
    The synchronization policies, and the base class for a custom one.
`paceline.sim`
    The simulator, which compares policies on a cluster in virtual time.
`paceline.codes`
    Gradient codes on NumPy arrays.
"""

import importlib
import importlib.util
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from paceline import codes, sim, sync
    from paceline import lightning as lightning
    from paceline import ray as ray
    from paceline._adapters.trainer import TrainerCallback as TrainerCallback
    from paceline._step.session import Session
    from paceline.notebook import notebook_launcher
    from paceline.script import (
        Optimizer,
        batch_size,
        epoch_loss,
        epochs,
        is_main,
        log,
        metrics,
        partitioned,
        prepare,
        rank,
        register_average,
        save,
        should_step,
        size,
        state,
        status,
        steps,
        weight,
    )
from paceline._base import environment, versions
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

__version__ = "0.3.0"

# `lightning`, `ray` and `TrainerCallback` are public too. They are left out, so that `import *` and `help()` need none
# of their frameworks.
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
    "Session",
    "Unavailable",
    "batch_size",
    "codes",
    "epoch_loss",
    "epochs",
    "is_main",
    "log",
    "metrics",
    "notebook_launcher",
    "partitioned",
    "prepare",
    "rank",
    "register_average",
    "save",
    "should_step",
    "sim",
    "size",
    "state",
    "status",
    "steps",
    "sync",
    "weight",
]

if environment.settings:
    if not importlib.util.find_spec("paceline._worker"):
        raise NotFound(
            "this build cannot train scripts", "type `make install`, or configure CMake with -DPACELINE_PYTHON=ON"
        )
    importlib.import_module("paceline._base.refusals").install(environment.settings)
    importlib.import_module("paceline._base.device_errors").install(environment.settings)
    versions.require("torch")
    if not environment.settings.is_child:  # The children of one script must not all draw the same numbers.
        importlib.import_module("paceline._data.generators").seed_by_default(environment.settings.default_seed)
    importlib.import_module("paceline._base.process").watch_exit_code()
    importlib.import_module("paceline._base.wsl").limit_gpu_memory()
    importlib.import_module("paceline._adapters.trackers").share_runs(environment.settings)
    importlib.import_module("paceline._state.instances").install()
    importlib.import_module("paceline._patches.torchrun").install(environment.settings)
    importlib.import_module("paceline._patches.cuda_graphs").install()
    importlib.import_module("paceline._step.session").shared_files().install()


def __dir__() -> list[str]:
    """`help()` loads each of these names, and most names need PyTorch."""
    lazy_names = __all__ if importlib.util.find_spec("torch") else ["codes", "sim", "sync"]
    return sorted({*globals(), *lazy_names})


def __getattr__(name: str) -> Any:
    """Loads a name when it is used, because most names need another package, such as PyTorch."""
    if name in ("codes", "lightning", "ray", "sim", "sync"):
        return importlib.import_module(f"paceline.{name}")
    if name in __all__ or name == "TrainerCallback":
        environment.claim_worker()
        module = {
            "Session": "_step.session",
            "TrainerCallback": "_adapters.trainer",
            "notebook_launcher": "notebook",
        }.get(name, "script")
        return globals().setdefault(name, getattr(importlib.import_module(f"paceline.{module}"), name))
    fix = ". Give your DataLoader to paceline.prepare(), which divides its batches" if name == "Sampler" else ""
    raise AttributeError(f"module 'paceline' has no attribute {name!r}{fix}")
