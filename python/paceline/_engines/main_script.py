"""Makes the scripts of a run on partitioned data follow the main one.

Each script validates on its own host's samples. So their schedulers would choose different learning rates, and one
script may stop early while the others need its partitions.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable

import torch

from paceline._base import saving
from paceline._base.environment import Settings
from paceline._state.replica import Replica
from paceline._worker import Answer, PolicyWorker

_TIMEOUT = 3600.0  # Seconds for the main script's validation.

ENDED_EARLY = (
    "this script has ended before the main one, which needs its partitions, so it starts again. "
    "Stop early only under `if paceline.is_main():`"
)


class MainScript:
    """The main script announces each step with its learning rates.

    The others wait for that only where a scheduler that takes a metric may have acted: in the first step of an epoch,
    and after a call of their own. So a gradient code still tolerates a slow main worker in the other steps.
    """

    def __init__(
        self, worker: PolicyWorker, settings: Settings, replica: Replica, report: Callable[[str, str], None]
    ) -> None:
        self._worker, self._settings, self._replica, self._report = worker, settings, replica, report
        self._announced: tuple[int, list[float]] | None = None
        self._followed: list[int] = []  # Result of `_positions` when this script last took the rates.

    def announce(self, step: int) -> None:
        """The script begins this step."""
        if self._settings.is_main_now:
            self._announced = step, [float(group["lr"]) for group in self._replica.optimizers[0].param_groups]
            self.repeat()

    def repeat(self) -> None:
        """A worker or a coordinator may have come since."""
        if self._announced:
            self._worker.share_rates(*self._announced)

    def follow_rates(self, step: int) -> None:
        """The script is about to push its gradient of this step."""
        positions = self._positions()
        if positions == self._followed or self._settings.is_main_now:
            return
        answer, main_step, rates = self._await(step, time.monotonic() + _TIMEOUT)
        if answer is Answer.RETURN and main_step > step:  # The run has gone on without this push.
            return
        self._followed = positions
        if answer is Answer.RETURN:
            self._set_rates(rates)
        elif not self._settings.is_main_now:
            self._report("main_rates", "a worker has waited in vain for the main worker's learning rate")

    def goes_on(self, step: int) -> bool:
        """This script has ended before `step`. Waits until the run ends, or until the main script begins that step.

        The worker stays in the run meanwhile, so the run misses no partition during the main script's last test.
        """
        return self._await(step, math.inf)[0] is Answer.RETURN

    def _await(self, step: int, deadline: float) -> tuple[Answer, int, list[float]]:
        while True:
            answer, main_step, rates = self._worker.await_rates(step)
            if answer is not Answer.WAIT or self._settings.is_main_now or time.monotonic() > deadline:
                return answer, main_step, rates
            saving.show_wait()

    def _positions(self) -> list[int]:
        """Returns the epoch, and the calls of each scheduler that takes a metric. It is empty without one."""
        calls = [schedule.steps for schedule in self._replica.schedules if not schedule.is_repeatable]
        return [self._replica.progress.epoch, *calls] if calls else []

    def _set_rates(self, rates: list[float]) -> None:
        for group, rate in zip(self._replica.optimizers[0].param_groups, rates):
            if isinstance(group["lr"], torch.Tensor):
                group["lr"].fill_(rate)
            else:
                group["lr"] = rate
