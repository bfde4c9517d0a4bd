"""Every use of a private name of Accelerate, Transformers and TRL."""

from __future__ import annotations

import contextlib
import functools
import sys
import types
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

import torch
from torch.utils.data import DataLoader

from paceline import _patches

if TYPE_CHECKING:
    from accelerate import Accelerator
    from accelerate.optimizer import AcceleratedOptimizer
    from transformers import Trainer


# ---- Accelerate ----


def has_custom_objects(accelerator: Accelerator) -> bool:
    return bool(accelerator._custom_objects)


def models_and_loaders_of(accelerator: Accelerator) -> list[torch.nn.Module | DataLoader[object]]:
    return [*accelerator._models, *accelerator._dataloaders]


def optimizers_and_schedulers_of(accelerator: Accelerator) -> tuple[list[torch.optim.Optimizer], list[object]]:
    """Returns the script's own objects, without Accelerate's wrappers."""
    return [one.optimizer for one in accelerator._optimizers], [one.scheduler for one in accelerator._schedulers]


def mark_skipped(wrapper: object, is_skipped: bool) -> None:
    """Accelerate and the `Trainer` skip their scheduler if the optimizer's wrapper has seen an overflow."""
    if hasattr(wrapper, "_is_overflow"):
        _patches.ACCELERATE.replace(wrapper, "_is_overflow", is_skipped)


def offloaded_weight(model: torch.nn.Module, name: str) -> torch.Tensor | None:
    """Returns the values that Accelerate keeps elsewhere for a parameter on the meta device."""
    outer: Any = getattr(model, "_hf_hook", None)
    for hook in getattr(outer, "hooks", [outer]):
        if getattr(hook, "offload", False) and ("." not in name or hook.place_submodules):
            return hook.weights_map[name]  # type: ignore[no-any-return]
    child, _, rest = name.partition(".")
    return offloaded_weight(model.get_submodule(child), rest) if rest else None


def refresh_scaled_steps(wrappers: Iterable[AcceleratedOptimizer]) -> None:
    """With float16, Accelerate calls the `step` that an optimizer had when it was prepared.

    Loading its state makes it look again.
    """
    for wrapper in wrappers:
        if hasattr(wrapper, "accelerator_state"):
            wrapper.__setstate__({})


# ---- Transformers ----


def hide_length_from_trainer(loader: DataLoader[object]) -> None:
    """The loader seems endless to the loop of Transformers before 5.3.

    Callbacks and all other callers get the true length.
    """
    length, loop = type(loader).__len__, "_inner_training_loop"
    _patches.LOADER.override(
        loader, "__len__", lambda own: sys.maxsize if sys._getframe(1).f_code.co_name == loop else length(own)
    )


def avoid_data_parallel(trainer: Trainer) -> None:
    """A `Trainer` would multiply its batch by the number of its GPUs, which may differ between workers."""
    if trainer.args.n_gpu > 1:
        _patches.TRAINER.replace(trainer.args, "_n_gpu", 1)
        _patches.TRAINER.replace(trainer, "_train_batch_size", trainer.args.train_batch_size)


def evaluate_and_save(trainer: Trainer) -> None:
    """Does what a `Trainer`'s control asks for.

    A scheduler that follows the metric has had it already, and does not step.
    """
    scheduler = trainer.lr_scheduler
    trainer.lr_scheduler = types.SimpleNamespace(state_dict=scheduler.state_dict)
    trainer.control.should_log = False
    trainer._maybe_log_save_evaluate(None, None, trainer.model, trainer._trial, trainer.state.epoch, None, None)
    trainer.lr_scheduler = scheduler


def wrap_requests(trainer: Trainer, wrapper: Callable[[Callable[[], None]], None]) -> None:
    """Calls `wrapper` where a `Trainer` logs, evaluates and saves. Its argument does what the control asks for."""

    def call(original: Callable[..., None], *args: object, **kwargs: object) -> None:
        wrapper(functools.partial(original, *args, **kwargs))

    _patches.TRAINER.wrap(trainer, "_maybe_log_save_evaluate", call)


@contextlib.contextmanager
def without_checkpoints(trainer: Trainer) -> Iterator[None]:
    """A `Trainer` saves no checkpoint in the block, although a callback or a best metric may ask for one."""
    with contextlib.ExitStack() as stack:
        stack.callback(_patches.TRAINER.replace(trainer, "_save_checkpoint", lambda *_, **__: None))
        stack.callback(_patches.TRAINER.replace(trainer.callback_handler, "on_save", lambda *_: trainer.control))
        yield
    trainer.control.should_save = False


def note_best_metric(trainer: Trainer, metrics: dict[str, object]) -> None:
    with contextlib.suppress(KeyError, TypeError):  # The evaluation of another data set has that metric.
        trainer._determine_best_metric(metrics, trainer._trial)


def load_best_model(trainer: Trainer) -> None:
    trainer._load_best_model()


# ---- TRL ----


def trl_tokens(trainer: Trainer) -> int | None:
    """Returns TRL's `num_tokens`, or None for a trainer without that count."""
    return getattr(trainer, "_total_train_tokens", None)


def set_trl_tokens(trainer: Trainer, count: int) -> None:
    if trl_tokens(trainer) is not None:
        trainer._total_train_tokens = count
        if "num_tokens" in (metrics := trl_metrics(trainer)):
            metrics["num_tokens"] = [count]


def trl_metrics(trainer: Trainer, mode: str = "train") -> dict[str, list[float]]:
    """Returns the values that a trainer of TRL has collected for its next log. `mode` may also be "eval"."""
    return getattr(trainer, "_metrics", {}).get(mode, {}) if _is_trl(trainer) else {}


def has_old_trl_metrics(trainer: Trainer) -> bool:
    """Says whether a trainer of TRL collects values in another place than `trl_metrics`."""
    return _is_trl(trainer) and (hasattr(trainer, "_stored_metrics") or "eval" not in getattr(trainer, "_metrics", {}))


def _is_trl(trainer: Trainer) -> bool:
    return any(kind.__module__.startswith("trl.") for kind in type(trainer).__mro__)
