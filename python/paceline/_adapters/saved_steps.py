"""Lets `paceline.steps()` go on after a script's own resume through Accelerate.

Accelerate's state has no count of optimizer steps. So `Accelerator.save_state` writes one more file in a run.

Under a policy, a loop's own count is lower than the run's. If the script has put that count into the state's name or
files, its resume begins in too early an epoch. The file then has both counts, so that the resumed run can pass the
epochs that are trained already.
"""

from __future__ import annotations

import gc
import json
import pathlib
import re
import sys
import weakref
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from torch.optim import Optimizer

from paceline import _compat_huggingface
from paceline._base.process import logger
from paceline._step.session import Session

if TYPE_CHECKING:
    from accelerate import Accelerator


_FILE = "paceline.json"
_MAX_JSON_BYTES = 1 << 16

_accelerators: weakref.WeakSet[Accelerator] = weakref.WeakSet()


def write(folder: pathlib.Path, session: Session) -> None:
    """Adds the run's step count to a state that Accelerate has saved."""
    counts = {"steps": session.progress.updates}
    counter = session.phase.own_counter if session.phase else None
    if counter and counter.steps < counts["steps"]:
        counts["loop_steps"] = counter.steps
        named = set(_steps_named_in(folder))
        counts["names_loop_steps"] = counter.steps in named and counts["steps"] not in named
    (folder / _FILE).write_text(json.dumps(counts))


def _steps_named_in(folder: pathlib.Path) -> Iterator[int]:
    """Yields the numbers in the folder's name, and the steps in the JSON files that the script's hooks have written
    there.
    """
    yield from map(int, re.findall(r"\d+", folder.name))
    for path in folder.glob("*.json"):
        if path.name != _FILE and path.stat().st_size <= _MAX_JSON_BYTES:
            yield from map(int, re.findall(rb'step\w*":\s*(\d+)', path.read_bytes()))


def resume(folder: pathlib.Path, accelerator: Accelerator, session: Session) -> None:
    """Counts on from the state that Accelerate has loaded. A script may have saved that state without a run."""
    try:
        counts = json.loads((folder / _FILE).read_text())
        steps, loop_steps = int(counts["steps"]), int(counts.get("loop_steps", counts["steps"]))
    except (OSError, ValueError, LookupError, TypeError):
        steps = steps_in(*_compat_huggingface.optimizers_and_schedulers_of(accelerator))
        if not steps:
            logger.warning(
                "paceline: %s does not say how many steps it has, so paceline.steps() counts from 0", folder
            )
        return session.count_from(steps)
    if not counts.get("names_loop_steps"):
        return session.count_from(steps)
    text = f"paceline: {folder} has {steps} steps, but the script has saved it as step {loop_steps}"
    if session.settings.policy and not session.has_joined:
        passing = (
            "The run assumes that the script chooses its first epoch by that step, "
            "and passes the epochs in between without training"
        )
        logger.warning(
            "%s. %s. If the script stores its epoch, delete %s and start again", text, passing, folder / _FILE
        )
    else:
        logger.warning("%s. A loop that goes on from that count makes %d steps too many", text, steps - loop_steps)
    session.count_from(steps, loop_steps)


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
