"""Lets the run go on with other parts if the script fails on a part of a batch."""

from __future__ import annotations

import dis
import sys
import traceback
from types import CodeType

from paceline._base.backend import Backend, Effect, PartRule
from paceline._data.division import Pass
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watcher import Watcher
from paceline.errors import Error

# PyTorch raises a RuntimeError with these words if a device or a loader's process breaks.
_MACHINE_SIGNS = ("CUDA error", "HIP error", "cuDNN error", "DataLoader worker (pid")


class FailureWatch(Watcher):
    """Knows the pass in which an exception was raised, and asks the run for even parts, and then for whole batches.

    Each request tightens the run's rule. So an error that has another cause ends the run after two restarts at most.
    """

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._open: tuple[Step, Pass] | None = None
        self._is_reading = False
        self._good_sizes: set[int] = set()  # Sizes of the passes in the turns that the script has completed.
        self._exit: dict[CodeType, int] | None = None  # Instruction of each frame when the script left its loop.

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
            self._exit = {frame.f_code: frame.f_lasti for frame, _ in frames}

    def fall_back(self, error: BaseException, setup: Setup, rule: PartRule, backend: Backend) -> bool:
        """Returns False if other parts would not help."""
        whole = setup.checked_batch
        if not self._open or not whole or rule.multiple % whole == 0 or not _may_depend_on_part(error) or not self._is_from_loop(error):
            return False
        step, one = self._open
        size = _size(one, setup)
        knows_rule = step.turn.assignment is not None or step.turn.is_check  # Otherwise each new process could fail here again.
        is_part = knows_rule and (one.weight < 1 if one.weight else size < whole)
        is_new = size not in self._good_sizes
        if not is_part or (not is_new and (self._is_reading or step.has_updated)):
            return False
        if is_new and size % 2 and rule.multiple % 2 and whole % 2 == 0:
            effect, number, way = Effect.MULTIPLE, 2, "all parts are even"
        elif is_new and size == 1 and max(rule.least, rule.multiple) == 1:
            effect, number, way = Effect.LEAST, 2, "each part has two samples or more"
        else:
            effect, number, way = Effect.MULTIPLE, whole, "each batch stays whole"
        text = f"the script has raised {type(error).__name__} on {size} of a batch's {whole} samples"
        backend.report(effect, f"failed_part_{number}", f"{text}, so its process starts again, and {way} from now on", number)
        step.undo()
        return True

    def _is_from_loop(self, error: BaseException) -> bool:
        """The innermost frame that the exception shares with the loop's end must have been at the same instruction."""
        entry, is_same = error.__traceback__, True
        while entry and self._exit:
            if (at := self._exit.get(code := entry.tb_frame.f_code)) is not None:
                is_same = at == entry.tb_lasti or "RAISE" in dis.opname[code.co_code[at]]
            entry = entry.tb_next
        return is_same


def _size(one: Pass, setup: Setup) -> int:
    whole = setup.division.batch_size
    return len(one.indices) if setup.order and whole else round(one.weight * whole) or whole


def _may_depend_on_part(error: BaseException) -> bool:
    is_other = isinstance(error, (OSError, ImportError, Error)) or any(each in str(error) for each in _MACHINE_SIGNS)
    return isinstance(error, Exception) and not is_other
