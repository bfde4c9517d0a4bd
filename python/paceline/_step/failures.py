"""Lets the run go on with other parts if the script fails on a part of a batch."""

from __future__ import annotations

import sys
import traceback
from types import CodeType

from paceline._base.backend import Backend, Effect, PartRule
from paceline._base.process import logger
from paceline._data.division import Pass
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watcher import Watcher
from paceline.errors import Error

# PyTorch raises a RuntimeError with these words if a device or a loader's process breaks.
_MACHINE_SIGNS = ("CUDA error", "HIP error", "cuDNN error", "DataLoader worker (pid")


class FailureWatch(Watcher):
    """Asks for even parts or whole batches after an exception. The run tests that with a whole batch."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._open: tuple[Step, Pass] | None = None
        self._is_reading = False
        self._good_sizes: set[int] = set()  # Sizes of the passes in the turns that the script has completed.
        self._exit: dict[CodeType, int] | None = None  # Line of each frame when the script left its loop.

    def begin_read(self, step: Step, one: Pass) -> None:
        self._open, self._is_reading, self._exit = (step, one), True, None

    def begin_pass(self, step: Step, one: Pass) -> None:
        self._open, self._is_reading, self._exit = (step, one), False, None

    def end_turn(self, step: Step) -> None:
        if self._open and self._exit is None:
            self._good_sizes.update(_size(one, self._setup) for one in self._open[0].turn.passes)
            self._open = None

    def leave_loop(self) -> None:
        """Python closes a loop in the same way for `break` and for an exception. Only the traceback tells them apart, later."""
        if self._open and self._exit is None:
            frames = [] if isinstance(sys.exc_info()[1], Exception) else traceback.walk_stack(sys._getframe())
            self._exit = {frame.f_code: line for frame, line in frames}

    def fall_back(self, error: BaseException, rule: PartRule, backend: Backend, run_start: int) -> bool:
        """Returns False if other parts would not help."""
        whole = self._setup.checked_batch
        if not self._open or not whole or rule.multiple % whole == 0 or not _may_depend_on_part(error) or self._follows_loop(error):
            return False
        step, one = self._open
        size = _size(one, self._setup)
        knows_rule = step.turn.assignment is not None or step.turn.is_reading  # Otherwise each new process could fail here again.
        is_part = knows_rule and (one.weight < 1 if one.weight else size < whole)
        is_new = size not in self._good_sizes
        if not is_part or (not is_new and (self._is_reading or step.has_updated)):
            return False
        text = f"the script has raised {type(error).__name__} on {size} of a batch's {whole} samples"
        if self._setup.settings.policy:  # Whole batches would change the training, so the user must choose them.
            logger.warning("paceline: %s. If it needs whole batches, add --split-batches off", text)
            return False
        text += ", and starts again to try a whole batch"
        backend.report(Effect.FAILED_PART, "new_size" if is_new else "known_size", text, step.turn.step - run_start)
        if is_new and size % 2 and rule.multiple % 2 and whole % 2 == 0:
            backend.report(Effect.MULTIPLE, "failed_part_2", "", 2)
        elif is_new and size == 1 and max(rule.least, rule.multiple) == 1:
            backend.report(Effect.LEAST, "failed_part_2", "", 2)
        else:
            backend.report(Effect.MULTIPLE, f"failed_part_{whole}", "", whole)
        step.undo()
        return True

    def _follows_loop(self, error: BaseException) -> bool:
        """Looks at the innermost frame that the exception shares with the loop's end."""
        left_at, frames = self._exit or {}, traceback.walk_tb(error.__traceback__)
        is_later = [line > left_at[frame.f_code] for frame, line in frames if line and left_at.get(frame.f_code)]
        return any(is_later[-1:])


def _size(one: Pass, setup: Setup) -> int:
    whole = setup.division.batch_size
    return len(one.indices) if setup.order and whole else round(one.weight * whole) or whole


def _may_depend_on_part(error: BaseException) -> bool:
    is_other = isinstance(error, (OSError, ImportError, Error)) or any(sign in str(error) for sign in _MACHINE_SIGNS)
    return isinstance(error, Exception) and not is_other
