"""Attaches a worker to the frameworks that its script imports. A script that calls `paceline.prepare` is left alone.

`_startup/sitecustomize.py` calls these functions, perhaps in the middle of this package's import. So they import its modules late.
"""

from __future__ import annotations

import functools
import itertools
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

import paceline
from paceline._base import bytecode
from paceline._base.process import logger
from paceline.errors import InvalidArgument

_STEPS_WITHOUT_LINE = 3


def _around(owner: object, name: str) -> Callable[[Callable[..., Any]], None]:
    """The decorated function replaces a method, and gets the usual method first."""
    usual = getattr(owner, name)
    return lambda new: setattr(owner, name, functools.wraps(usual)(lambda *args, **kwargs: new(usual, *args, **kwargs)))


def _is_explicit() -> bool:
    return any(bytecode.mentions(sys._getframe(), each) for each in ("prepare", "Optimizer", "Session"))


@functools.cache
def _announce(framework: str) -> None:
    if paceline.is_main():
        logger.warning("paceline: attached to %s (--no-attach switches that off)", framework)


def to_torch(_: ModuleType) -> None:
    """Stops a plain loop that lacks its line. Otherwise each worker would train to the end by itself."""
    from torch.optim.optimizer import register_optimizer_step_post_hook

    steps = itertools.count(1)

    def count(*_: object) -> None:
        if next(steps) != _STEPS_WITHOUT_LINE:
            return
        session = paceline.Session.current()
        if session and not session.components.models and not _announce.cache_info().currsize and not _is_explicit():
            raise InvalidArgument(
                "the script trains without Paceline, so the workers share nothing",
                "add `import paceline`, and before the loop: model, optimizer, loader = paceline.prepare(model, optimizer, loader)",
            )

    register_optimizer_step_post_hook(count)


def to_trainer(module: ModuleType) -> None:
    from paceline._run import saving

    module.TrainingArguments.main_process_first = lambda *_, **__: saving.preparing_data()

    @_around(module.Trainer, "__init__")
    def _(usual: Callable[..., None], trainer: Any, *args: Any, **kwargs: Any) -> None:
        usual(trainer, *args, **kwargs)
        trainer.accelerator.belongs_to_trainer = True
        if not _is_explicit():
            paceline.prepare(trainer)
            _announce(type(trainer).__name__)


def to_lightning(module: ModuleType) -> None:
    @_around(module.Trainer, "__init__")
    def _(usual: Callable[..., None], trainer: Any, *args: Any, **kwargs: Any) -> None:
        strategy = kwargs.get("strategy", "auto")
        name = strategy if isinstance(strategy, str) else type(strategy).__name__.lower()
        if name.startswith(("auto", "ddp", "single")) and not _is_explicit():  # Each worker has one device.
            kwargs |= {"strategy": paceline.lightning.Strategy(), "devices": 1, "num_nodes": 1}
            _announce("Lightning")
        usual(trainer, *args, **kwargs)


def to_accelerate(module: ModuleType) -> None:
    """An `Accelerator` may get its objects in several calls, so the run takes them at the first batch."""
    from paceline._adapters import accelerator

    accelerator.follow_main_worker(module.PartialState)
    _around(module.Accelerator, "save_state")(accelerator.save_state)
    _around(module.Accelerator, "load_state")(accelerator.load_state)
    for each in (module, module.accelerator, module.data_loader):
        _around(each, "skip_first_batches")(accelerator.skip_first_batches)

    @_around(module.Accelerator, "prepare")
    def _(usual: Callable[..., Any], owner: Any, *args: Any, **kwargs: Any) -> Any:
        result = usual(owner, *args, **kwargs)
        if not hasattr(owner, "belongs_to_trainer") and not _is_explicit():
            trainings = vars(owner).setdefault("paceline_trainings", accelerator.Trainings(owner, prepare))
            trainings.add(result if isinstance(result, tuple) else (result,))
        return result

    def prepare(*objects: Any) -> None:
        paceline.prepare(*objects)
        _announce("Accelerate")
