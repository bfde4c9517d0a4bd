"""Lets `paceline.steps()` go on after a script's own resume through Accelerate.

Accelerate's state has no count of optimizer steps. So `Accelerator.save_state` writes one more file in a run.
"""

from __future__ import annotations

import gc
import json
import pathlib
import sys
import weakref
from collections.abc import Sequence
from typing import TYPE_CHECKING

from torch.optim import Optimizer

from paceline import _compat_huggingface
from paceline._base.process import logger
from paceline._step.session import Session

if TYPE_CHECKING:
    from accelerate import Accelerator


_FILE = "paceline.json"

_accelerators: weakref.WeakSet[Accelerator] = weakref.WeakSet()


def write(folder: pathlib.Path, session: Session) -> None:
    """Adds the run's step count to a state that Accelerate has saved."""
    (folder / _FILE).write_text(json.dumps({"steps": session.progress.updates}))


def resume(folder: pathlib.Path, accelerator: Accelerator, session: Session) -> None:
    """Counts on from the state that Accelerate has loaded. A script may have saved that state without a run."""
    try:
        steps = int(json.loads((folder / _FILE).read_text())["steps"])
    except (OSError, ValueError, LookupError, TypeError):
        steps = steps_in(*_compat_huggingface.optimizers_and_schedulers_of(accelerator))
        if not steps:
            logger.warning(
                "paceline: warning: %s does not say how many steps it has, so paceline.steps() counts from 0", folder
            )
    session.count_from(steps)


def steps_in(optimizers: Sequence[Optimizer], schedulers: Sequence[object]) -> int:
    """Returns the steps that the last optimizer has counted, or else those of the last scheduler.

    SGD counts no steps.
    """
    states = optimizers[-1].state.values() if optimizers else ()
    first: dict[str, float] = next(filter(None, states), {})
    if steps := round(float(first.get("step", 0))):
        return steps
    return int(getattr(schedulers[-1], "last_epoch", 0)) if schedulers else 0


def prepared_alone() -> tuple[list[Optimizer], list[object]]:
    """Returns the optimizers and schedulers that Accelerate has prepared.

    Without a run, Paceline has no hook that would tell it.
    """
    accelerate = sys.modules.get("accelerate")
    if accelerate and accelerate.state.is_initialized() and not _accelerators:
        _find_accelerators(accelerate.Accelerator)
    for accelerator in _accelerators:
        optimizers, schedulers = _compat_huggingface.optimizers_and_schedulers_of(accelerator)
        if optimizers:
            return optimizers, schedulers
    return [], []


def _find_accelerators(kind: type[Accelerator]) -> None:
    """Searches all objects of the process, which takes a tenth of a second."""
    for candidate in gc.get_objects():
        if issubclass(type(candidate), kind):  # `isinstance` would run a proxy's `__class__` property.
            _accelerators.add(candidate)
