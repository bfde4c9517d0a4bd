"""A window has one worker's iterations up to one call of the optimizer.

`cursor.py` makes the windows, and `step.py` runs them.
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Sequence
from typing import Any, NamedTuple

from paceline._base.backend import Assignment, Audit, AuditTask, Part, PartRule
from paceline._data.division import Iteration
from paceline._data.stream import Stream
from paceline._step.setup import Setup


class Kind(enum.Enum):
    """The purpose of a window. `_TRAITS` says what each kind does."""

    STEP = enum.auto()  # This worker's part of a step, which may be empty.
    WHOLE_REPEAT = enum.auto()  # The repeat of a step in which only some workers have skipped their parts.
    EXTRA = enum.auto()  # An additional update, with samples that a lost worker has left.
    AUDIT_PASS = enum.auto()  # An audit's task, inside a step in which this worker has no part.
    DRY_AUDIT_PASS = enum.auto()  # A dry run for an audit's task, outside the steps.
    CALIBRATION = enum.auto()  # A dry run that runs like a real window, and measures only its time.
    SCHEDULER_CHECK = enum.auto()  # A dummy that shows whether the script calls its scheduler in each step.
    DUMMY = enum.auto()  # Batches for a script that expects some, although the run has no samples for it.
    CATCH_UP = enum.auto()  # A dummy in which the variables of `paceline.state()` count a step that they lack.
    PAST_LIMIT = enum.auto()  # A dummy after the last step. The loop counts it, because it may wait for its own limit.


class Traits(NamedTuple):
    """What a kind of window does, unless its step has failed."""

    assigned: bool  # It has an `assignment`, and takes part in the exchange if its step has one.
    trains: bool  # Its samples go into the model.
    commits: bool  # It ends its step, and the optimizer may update. All other windows roll back.
    counts: bool  # Its commit moves the step count and the schedulers.
    measures: bool  # It has a `task`, and sends the run a sketch or a time.
    fakes_step: bool  # `should_step()` says yes, although the update is suppressed.


# fmt: off
_TRAITS = {
    #                            assigned  trains  commits  counts  measures  fakes_step
    Kind.STEP:            Traits(True,     True,   True,    True,   False,    False),
    Kind.WHOLE_REPEAT:    Traits(True,     True,   True,    True,   False,    False),
    Kind.EXTRA:           Traits(True,     True,   True,    False,  False,    False),
    Kind.AUDIT_PASS:      Traits(True,     False,  True,    True,   True,     False),
    Kind.DRY_AUDIT_PASS:  Traits(False,    False,  False,   False,  True,     True),
    Kind.CALIBRATION:     Traits(False,    False,  False,   False,  True,     True),
    Kind.SCHEDULER_CHECK: Traits(False,    False,  False,   False,  False,    True),
    Kind.DUMMY:           Traits(False,    False,  False,   False,  False,    False),
    Kind.CATCH_UP:        Traits(False,    False,  False,   False,  False,    True),
    Kind.PAST_LIMIT:      Traits(False,    False,  False,   False,  False,    True),
}
# fmt: on


class Start(enum.Enum):
    """The state of a step before its first iteration."""

    REPEATABLE = enum.auto()  # It can abort until its first update.
    IRREVERSIBLE = enum.auto()  # It cannot abort.
    FAILED = enum.auto()  # It cannot abort, and an exchange has failed already.


@dataclasses.dataclass(frozen=True)
class Window:
    """An accumulation window as this worker runs it: its iterations up to one call of the optimizer.

    Attributes
    ----------
    step
        Number of earlier steps in the script's training.
    epoch, index
        The step's epoch, and its index there.
    iterations
        One iteration or more.
    assignment, task
        The run's assignment, and the audit's task. The kind's `Traits` say which of them the window has.
    weight
        Samples of all iterations, in batches of the script.
    trains
        Whether it has samples that go into the model.
    """

    kind: Kind
    step: int
    epoch: int
    index: int
    iterations: list[Iteration]
    assignment: Assignment | None = None
    start: Start = Start.IRREVERSIBLE
    rule: PartRule = PartRule()
    audit: Audit = Audit()
    task: AuditTask | None = None
    audited_batches: int = 0  # Batches in the window of a dry run.
    traits: Traits = dataclasses.field(init=False)
    weight: float = dataclasses.field(init=False)
    trains: bool = dataclasses.field(init=False)
    counts: bool = dataclasses.field(init=False)
    is_dry_run: bool = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        traits, weight = _TRAITS[self.kind], sum([iteration.weight for iteration in self.iterations])
        assert traits.assigned == (self.assignment is not None)
        assert traits.measures == (self.task is not None)
        vars(self).update(
            traits=traits,
            weight=weight,
            trains=traits.trains and weight > 0,
            counts=traits.counts,
            is_dry_run=self.kind in (Kind.DRY_AUDIT_PASS, Kind.CALIBRATION),
        )

    @property
    def is_dummy(self) -> bool:
        return not (self.traits.assigned or self.traits.measures)

    @property
    def parts(self) -> Sequence[Part]:
        if self.assignment is None or not self.trains:
            return []
        return self.assignment.parts

    def accumulation(self, setup: Setup) -> int:
        """Returns the number of micro-batches that the script has in this step alone.

        A dummy or an extra window stands for a full step.
        """
        count = self.audited_batches or setup.division.accumulation
        assignment = self.assignment
        if assignment is None:
            return count
        if not assignment.is_extra:
            index = self.index
        elif assignment.push and setup.order:  # A push belongs to the step of its part, which may be short.
            index = (self.index - assignment.step + assignment.parts[0].step) % setup.epoch_steps
        else:
            return count
        return min(count, setup.epoch_batches - index * count)

    def is_last(self, setup: Setup) -> bool:
        """Says whether its step ends an epoch or the training."""
        return self.index + 1 == setup.epoch_steps or self.step + 1 == setup.last_step

    def batches(self, setup: Setup) -> Sequence[Any]:
        """Returns the indices of the batches that the script has in this step alone.

        The window must count, and share a loader.
        """
        assert setup.order
        if isinstance(setup.order, Stream):
            return setup.order.window(self.index)
        count = setup.division.accumulation
        return setup.order.batches(self.epoch)[self.index * count : (self.index + 1) * count]

    def scale(self, one: Iteration) -> float:
        """Returns the factor for an iteration's mean loss with which the accumulated gradient is the mean over this
        window.
        """
        return one.weight / self.weight if self.weight else 1.0
