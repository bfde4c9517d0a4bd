"""Makes the scripts of a run on partitioned data follow the main one.

Each script validates on its own host's samples. So their schedulers would choose different learning rates, and one
script may stop early while the others need its partitions.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Any

from paceline._base import saving
from paceline._base.backend import ENDLESS
from paceline._base.environment import Settings
from paceline._engines.result import TrainingResult
from paceline._state.edits import set_rate
from paceline._state.replica import Replica
from paceline._worker import Answer, PolicyWorker

_TIMEOUT = 3600.0  # Seconds for the main script's validation.
_IDLE_SECONDS = 10.0  # Wait after which the main script tells the others to go on without its rates.
_POLL_SECONDS = 0.1
_ROUNDING = 1e-6
_OTHER_RATES = (
    "the hosts have set different learning rates, and the run has applied the highest one. "
    "Change the rate only between two epochs, or alike on all hosts"
)

ENDED_EARLY = (
    "this script has ended before the main one, which needs its partitions, so it starts again. "
    "Stop early only under `if paceline.is_main():`, and count steps with paceline.steps()"
)


class MainScript:
    """The main script announces each of its pushes, with the learning rates.

    The others wait for that only where a validation may have changed the rates: in the first step of an epoch, and
    after a call of a scheduler that takes a metric. So a gradient code still tolerates a slow main worker in the other
    steps. There they compare their rates afterwards. Under BSP, a loop that may count always waits, because its audit
    has shifted its count.
    """

    def __init__(
        self,
        worker: PolicyWorker,
        settings: Settings,
        replica: Replica,
        report: Callable[[str, str], None],
        result: TrainingResult,
        may_count: bool,
    ) -> None:
        self._worker, self._settings, self._replica, self._report = worker, settings, replica, report
        self._result = result
        self._follows_each_step = may_count and not settings.code
        self._pushed: tuple[int, list[float]] | None = None  # The step and the rates of this script's last push.
        self._idle_at = 0.0  # By `time.monotonic`.
        self._followed: list[int] = []  # Result of `_positions` when this script last took the rates.

    def before_push(self, step: int) -> None:
        if not self._settings.is_main_now:
            self._compare(step)
            self._follow(step)
        self._pushed = step, self._rates()
        self.announce()

    def announce(self) -> None:
        """Restarts the idle timer. The main script also sends the step and the rates of its last push."""
        self._idle_at = time.monotonic() + _IDLE_SECONDS
        if self._settings.is_main_now:
            self._worker.share_rates(*self._pushed or (0, []))

    def while_waiting(self) -> None:
        """The main script repeats its announcement, because a worker or a coordinator may have come since.

        It may also be in no group, and get no step before the others have made one. So after a while it tells them not
        to wait.
        """
        if self._settings.is_main_now and time.monotonic() > self._idle_at:
            self._worker.share_rates(ENDLESS, self._rates())
        elif self._settings.is_main_now and self._pushed:
            self._worker.share_rates(*self._pushed)

    def _follow(self, step: int) -> None:
        positions = self._positions()
        if positions == self._followed and not self._follows_each_step:
            return
        deadline = time.monotonic() + _TIMEOUT
        answer, main_step, rates = self._await(step, lambda: time.monotonic() > deadline or bool(self._result.final()))
        if answer is Answer.RETURN and main_step > step:  # The next push asks again.
            return
        self._followed = positions
        if answer is Answer.RETURN:
            self._set_rates(rates)
        elif answer is Answer.WAIT and not (self._settings.is_main_now or self._result.final()):
            self._report("main_rates", "a worker has waited in vain for the main worker's learning rate")

    def _compare(self, step: int) -> None:
        """Adopts the main script's newest rates, without waiting for this step's."""
        if self._pushed is None:
            return
        (last_step, own), (_, main_step, rates) = self._pushed, self._worker.await_rates(0)
        if main_step == step:
            self._set_rates(rates)
        elif main_step == last_step and not all(math.isclose(*pair, rel_tol=_ROUNDING) for pair in zip(own, rates)):
            self._report("main_rates", _OTHER_RATES)
            if self._rates() == own:  # Otherwise the script sets a new rate in each step.
                self._set_rates(rates)

    def run_continues(self, step: int) -> bool:
        """This script has ended before `step`. Waits until the run ends, or until the main script pushes that step.

        The worker stays in the run meanwhile, so the run misses no partition during the main script's last test.
        """
        while True:
            answer, main_step, _ = self._await(step, lambda: False)
            if answer is not Answer.RETURN or main_step != ENDLESS:
                return answer is Answer.RETURN
            time.sleep(_POLL_SECONDS)  # `await_rates` returns at once while the main script is idle, so this polls.

    def _await(self, step: int, gives_up: Callable[[], bool]) -> tuple[Answer, int, list[float]]:
        while True:
            answer, main_step, rates = self._worker.await_rates(step)
            if answer is not Answer.WAIT or self._settings.is_main_now or gives_up():
                return answer, main_step, rates
            saving.publish_wait()

    def _positions(self) -> list[int]:
        """Returns the epoch, and the calls of each scheduler that takes a metric."""
        calls = (schedule.steps for schedule in self._replica.schedules if not schedule.is_repeatable)
        return [self._replica.progress.epoch, *calls]

    def _groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._replica.optimizers for group in optimizer.param_groups]

    def _rates(self) -> list[float]:
        return [float(group["lr"]) for group in self._groups()]

    def _set_rates(self, rates: list[float]) -> None:
        for group, rate in zip(self._groups(), rates):
            set_rate(group, rate)
