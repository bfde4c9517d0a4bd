"""Gives all workers of a step the same learning rate, if the script's own code sets that rate."""

from __future__ import annotations

import functools
import math
from collections.abc import Sequence
from typing import Any

from torch.autograd.graph import Node

from paceline._base.backend import Effect, report_unchecked
from paceline._step.gradients import ScheduleFlags
from paceline._step.step import Step
from paceline._step.watchers.mismatches import MismatchTracker
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher

_OTHER_RATES = "the workers have set different learning rates"
_FIX = "compute the rate from paceline.steps(), and change it on all workers"


class SharedRate(PhaseWatcher):
    """Sends the learning rate in the step flags of each exchange.

    A restarted script counts from 0 again, so it would apply the rates of earlier steps, and its weights would drift.
    All workers therefore apply the rate of the script that has made the most steps. In a tie, the main script wins.
    A worker that applies another rate than its own says so. If its loop has run all steps, the rate may follow a
    count of samples, and the sharing stops.

    `ScheduleFlags` has one value: the rate of the first parameter group. Other groups keep their ratio to it. The
    replica has the whole schedule of PyTorch's classes. If a scheduler takes values, `SchedulerWatch` sends those.
    """

    def __init__(self, parts: PhaseParts, tracker: MismatchTracker, sharing: Sharing) -> None:
        super().__init__(parts)
        self._warn = functools.cache(functools.partial(report_unchecked, parts.backend, "own_rate"))
        self._tracker, self._sharing, self._step = tracker, sharing, 0
        self._may_send = parts.setup.has_own_loop and bool(parts.replica.optimizers) and parts.replica.has_own_rates
        self._sent: float | None = None  # The script's own rate in this window's last backward pass.

    def begin_window(self, step: Step) -> None:
        self._sent, self._step = None, step.window.step

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        is_free = self._may_send and all([schedule.is_repeatable for schedule in self._replica.schedules])
        self._sent = self._own_rate() if is_free else None
        if self._sent is not None:
            priority = self._tracker.steps_made + (1.5 if self._setup.settings.is_main_now else 1)
            self._gradients.schedule_flags = ScheduleFlags(priority, self._sent)

    def before_update(self, step: Step) -> None:
        if self._sent is not None and self._sent != self._own_rate():
            # The script sets its rate after the exchange, so the sent rate belongs to the step before.
            self._may_send, self._sent = False, None

    def rate_for(self, own: Any) -> Any:
        """Returns the rate that the present update applies to a group with the rate `own`."""
        winner = self._gradients.reduced_schedule_flags
        if self._sent is None or not winner.priority or winner.value == self._sent:
            return own
        is_main_rate = winner.priority == self._gradients.schedule_flags.priority + 0.5
        # Two machines may round a cosine differently.
        if not (math.isclose(winner.value, self._sent) or (is_main_rate and self.on_other_rates())):
            self._warn(f"{_OTHER_RATES}, so all apply that of the script that has made the most steps. Please {_FIX}")
        if own == self._sent:
            return winner.value
        return own * winner.value / self._sent if self._sent else own

    def on_other_rates(self) -> bool:
        """This script's rate differs from the main script's. Returns False if missed iterations may explain that."""
        tracker = self._tracker
        if tracker.first or tracker.expected_step != self._step or not (self._may_send and self._sharing.may_divide):
            return False
        self._sharing.stop("own_rate", _OTHER_RATES, _FIX, effect=Effect.UNCHECKED)
        return True

    def _own_rate(self) -> float | None:
        """Returns None for a tensor, because reading it would wait for the device."""
        rate = self._replica.optimizers[0].param_groups[0].get("lr")
        return float(rate) if isinstance(rate, (int, float)) and 0 <= rate < math.inf else None
