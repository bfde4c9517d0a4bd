"""Gives all workers of a step the same learning rate, if the script sets that rate by hand."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from paceline._base.backend import ValueSource
from paceline._state.replica import Replica
from paceline._step.gradients import GradientAverager, SchedulerBallot
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher

if TYPE_CHECKING:
    from torch.autograd.graph import Node

# The tally takes the ballot with the higher source, and among these the higher value.
_PREFERRED, _FALLBACK = ValueSource.OTHER, ValueSource.MAIN


class SharedRate(Watcher):
    """Votes on the learning rate in each exchange.

    A restarted script counts from 0 again, so it would apply the rates of earlier steps, and its weights would drift.
    All workers therefore apply the rate of a script that has run from the start.

    The ballot has room for one number, which is the rate of the first parameter group. Other groups keep their ratio
    to it. A script with a scheduler does not vote here: the replica has its schedule, and `SchedulerWatch` needs the
    ballot.
    """

    def __init__(self, setup: Setup, replica: Replica, gradients: GradientAverager) -> None:
        self._setup, self._replica, self._gradients = setup, replica, gradients
        self._may_vote = setup.has_own_loop and bool(replica.optimizers) and not replica.schedules
        self._first_step = replica.progress.step
        self._has_run_from_start = False
        self._voted: float | None = None  # The script's own rate in this window's last backward pass.

    def begin_window(self, step: Step) -> None:
        self._voted = None
        settings = self._setup.settings
        is_first_step = step.window.counts and step.window.step == self._first_step
        # After a resume, the main script stands in for one that has run from the start.
        if is_first_step or (settings.is_resumed and settings.is_main_now):
            self._has_run_from_start = True

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        self._voted = self._own_rate() if self._may_vote else None
        if self._voted is not None:
            self._gradients.ballot = SchedulerBallot(
                _PREFERRED if self._has_run_from_start else _FALLBACK, self._voted
            )

    def before_update(self, step: Step) -> None:
        if self._voted is not None and self._voted != self._own_rate():
            # The script sets its rate after the exchange, so the vote is about the step before.
            self._may_vote, self._voted = False, None

    def rate_for(self, own: Any) -> Any:
        """Returns the rate that the present update applies to a group with the rate `own`."""
        tallied = self._gradients.tallied
        if self._voted is None or not tallied.source or tallied.value == self._voted:
            return own
        if own == self._voted:
            return tallied.value
        return own * tallied.value / self._voted if self._voted else own

    def _own_rate(self) -> float | None:
        """Returns None for a tensor, because reading it would wait for the device."""
        rate = self._replica.optimizers[0].param_groups[0].get("lr")
        return float(rate) if isinstance(rate, (int, float)) and 0 <= rate < math.inf else None
