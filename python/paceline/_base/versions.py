"""The tested versions of PyTorch and of the frameworks. pyproject.toml has the same bounds."""

from __future__ import annotations

import importlib
import pkgutil
import re

from paceline.errors import InvalidArgument

# The oldest tested version, and the first untested one. An adapter depends on the inside of its framework's loop.
SUPPORTED = {
    "torch": ("2.4", None),
    "transformers": ("4.51", "6"),
    "accelerate": ("1.6", "2"),
    "lightning": ("2.5", "2.7"),
    "pytorch_lightning": ("2.5", "2.7"),
}
# PyTorch has no limit, because users need the build that fits their GPUs. A newer one only gets a note.
NEWEST_TORCH = "2.16"

_LIGHTNING_NEEDS = [
    "loops._FitLoop.on_advance_start",
    "loops._FitLoop.on_iteration_done",
    "loops._TrainingEpochLoop._should_accumulate",
    "loops._TrainingEpochLoop._should_check_val_fx",
    "loops._TrainingEpochLoop._num_ready_batches_reached",
    "loops._AutomaticOptimization._make_zero_grad_fn",
]
# The names without which an untested version cannot work.
_NEEDS = {
    "torch": ["amp.GradScaler", "compiler.is_compiling", "get_default_device"],
    "transformers": [
        "Trainer.set_initial_training_values",
        "Trainer.get_batch_samples",
        "Trainer._maybe_log_save_evaluate",
        "Trainer._determine_best_metric",
        "Trainer._save_checkpoint",
        "Trainer._load_best_model",
        "TrainerState.best_global_step",
        "trainer_callback.ExportableState",
    ],
    "accelerate": ["data_loader.DataLoaderAdapter"],
    "lightning": [f"pytorch.{name}" for name in _LIGHTNING_NEEDS],
    "pytorch_lightning": _LIGHTNING_NEEDS,
}

untested: dict[str, str] = {}  # A warning for each package that the script uses in an untested version.


def requirement(package: str) -> str:
    """Returns the tested versions as pip writes them."""
    oldest, limit = SUPPORTED[package]
    return f"{package}>={oldest}" + (f",<{limit}" if limit else "")


def require(package: str) -> None:
    """Adds an untested version to `untested`.

    Raises InvalidArgument if that version lacks something that Paceline needs.
    """
    oldest, limit = SUPPORTED[package]
    if not is_before(package, oldest) and (not limit or is_before(package, limit)):
        return
    found, fix = (
        f"{package} {importlib.import_module(package).__version__}",
        f"run pip install '{requirement(package)}'",
    )
    for name in _NEEDS[package]:
        try:
            pkgutil.resolve_name(f"{package}.{name}")
        except (AttributeError, ImportError):
            raise InvalidArgument(f"Paceline does not work with {found}, which lacks {name}", fix) from None
    untested[package] = f"Paceline is not tested with {found}, so the result is unchecked. For a tested version, {fix}"


def torch_note() -> str:
    """Returns a message if PyTorch is newer than all tested versions, or else an empty text."""
    found = importlib.import_module("torch").__version__
    if _release(found) <= _release(NEWEST_TORCH):
        return ""
    return f"Paceline is not tested with PyTorch {found}. If the run fails, try PyTorch {NEWEST_TORCH}"


def is_before(package: str, version: str) -> bool:
    return _release(importlib.import_module(package).__version__) < _release(version)


def _release(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:2]]
