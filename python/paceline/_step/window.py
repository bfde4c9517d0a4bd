"""A window has one worker's iterations up to one call of the optimizer. `cursor.py` makes the windows, and `step.py` runs them."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Sequence
from typing import Any

from paceline._base.backend import Assignment, Audit, AuditTask, Part, PartRule
from paceline._data.division import Iteration
from paceline._data.stream import Stream
from paceline._step.setup import Setup


@dataclasses.dataclass(frozen=True)
class Window:
    """An accumulation window as this worker runs it: its iterations up to one call of the optimizer.

    A step has one window, or under a code one for each partition.

    Attributes
    ----------
    step
        Number of earlier steps in the script's training.
    epoch, index
        The step's epoch, and its index there.
    iterations
        One iteration or more.
    assignment
        The run's assignment, or None in a dummy window, which changes nothing.
    """

    step: int
    epoch: int
    index: int
    iterations: list[Iteration]
    assignment: Assignment | None
    is_void: bool = False  # Whether an exchange has failed before the first iteration.
    is_repeatable: bool = False  # Whether the step can abort until its first update.
    partition: int = 0
    is_partial: bool = False  # Whether more windows of the same step follow.
    is_whole_repeat: bool = False  # Whether it repeats a step in which only some workers have skipped their parts.
    rule: PartRule = PartRule()
    audit: Audit = Audit()
    task: AuditTask | None = None  # The audit's task that this window answers.
    is_probe: bool = False  # Whether it is the dummy window of `Session._probe_schedulers`.
    audited_batches: int = 0  # Batches in the window of a dry run.

    @property
    def is_audit_reading(self) -> bool:
        """Whether it computes a gradient that only an audit uses. Its iterations have weights, but the run does not train on them."""
        return self.task is not None

    @property
    def is_dry_run(self) -> bool:
        """Whether it is an audit-only forward and backward pass that belongs to no training step. It changes nothing."""
        return self.is_audit_reading and self.assignment is None

    @property
    def is_calibration(self) -> bool:
        """Whether it is a dry run that runs like a real window, and measures only its time."""
        return self.is_dry_run and not self.audit.number

    @property
    def trains(self) -> bool:
        """Whether its samples go into the model."""
        return self.assignment is not None and self.weight > 0 and not self.is_audit_reading

    @property
    def counts(self) -> bool:
        """Whether its commit moves the step count and the schedulers. Dummy and extra windows and a code's earlier partitions do not."""
        return self.assignment is not None and not self.assignment.is_extra and not self.is_partial

    @functools.cached_property
    def weight(self) -> float:
        """Samples of all iterations, in batches of the script."""
        return sum(iteration.weight for iteration in self.iterations)

    @property
    def parts(self) -> Sequence[Part]:
        if self.assignment is None or not self.trains:
            return []
        return [self.assignment.parts[self.partition]] if self.assignment.mode == "coded" else self.assignment.parts

    def accumulation(self, setup: Setup) -> int:
        """Returns the number of micro-batches that the script has in this step alone. A dummy or an extra window stands for a full step."""
        count = self.audited_batches or setup.division.accumulation
        if (own := self.assignment) and own.is_extra and own.push and setup.order:  # A push belongs to one step, which may be short.
            return min(count, setup.epoch_batches - (self.index - own.step + own.parts[0].step) % setup.epoch_steps * count)
        return count if self.assignment is None or self.assignment.is_extra else min(count, setup.epoch_batches - self.index * count)

    def is_last(self, setup: Setup) -> bool:
        """Says whether its step ends an epoch or the training."""
        return self.index + 1 == setup.epoch_steps or self.step + 1 == setup.last_step

    def batches(self, setup: Setup) -> Sequence[Any]:
        """Returns the indices of the batches that the script has in this step alone. The window must count, and share a loader."""
        assert setup.order
        if isinstance(setup.order, Stream):
            return setup.order.window(self.index)
        count = setup.division.accumulation
        return setup.order.batches(self.epoch)[self.index * count : (self.index + 1) * count]

    def scale(self, one: Iteration) -> float:
        """Returns the factor for an iteration's mean loss with which the accumulated gradient is the mean over this window."""
        return one.weight / self.weight if self.weight else 1.0
