"""The interface between a `Session` and the run. `_engines/lockstep.py` and `_engines/policy.py` implement it.

In each step the session gets an `Assignment` from `Backend.next`, averages its gradient through the assignment's
`Exchange`, and calls `Backend.end_step`.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Literal, NamedTuple, Protocol

import torch
from torch.optim import Optimizer

from paceline import _worker
from paceline._base.loop_kind import LoopKind
from paceline._worker import AuditResult as AuditResult
from paceline._worker import Certainty as Certainty
from paceline._worker import Effect as Effect

ENDLESS = 2**36  # Length of the only epoch of a script without a loader.
TRAINING_OVER = 2**63  # The run's epoch after its last step.

traits_of = functools.cache(_worker.traits_of)

Mode = Literal["alone", "synchronous", "local", "pushed"]  # The last one is that of the parameter server.


class Phase(NamedTuple):
    """The fields of `protocol::ScriptPhase`."""

    training: int = 0
    growth: int = 0
    first_step: int = 0
    step: int = 0
    epoch: int = 0
    lingers: bool = False  # Whether the script calls `ReplicaBackend.await_next_training` after this training.


class Auditing(NamedTuple):
    """The fields of `protocol::Auditing`."""

    is_possible: bool = False
    can_add_dry_runs: bool = False
    may_count: bool = False
    has_sub_batches: bool = False
    has_private_samples: bool = False


@dataclasses.dataclass(frozen=True)
class Enrollment:
    """Describes the script's steps to the run. The fields up to `batching` are those of `protocol::Enroll`."""

    global_batch: int
    min_part: int
    grain: int
    capacity: int
    epoch_steps: int
    last_step: int
    samples: int
    must_split: bool
    can_accumulate: bool = False
    checked_batch: int = 0
    phase: Phase = Phase()
    auditing: Auditing = Auditing()
    # The fields of a `Batching`, and the number of the training that it is for.
    batching: dict[str, object] | None = None
    reads_ahead: int = 0  # Windows that the loader reads ahead.
    profile: dict[str, Any] = dataclasses.field(default_factory=dict)  # Fields of `protocol::Profile`.
    weight_bytes: int = 0  # With `training_bytes`, the fields of `core::OwnMemory`.
    training_bytes: int = 0
    loop: LoopKind = LoopKind.DECLARED
    is_decoded: bool = False  # See `Setup.is_decoded`.
    data_set: dict[str, list[Any]] | None = None  # For partitioned data, the fields of `protocol::DataSet`.


class Part(NamedTuple):
    """The positions from `begin` to `end` in the window of a step. A whole window has 0 to `Enrollment.global_batch`.

    For example, with a global batch of 32 samples, `Part(7, 0, 20)` is the first 20 samples of step 7.
    """

    step: int
    begin: int
    end: int


class PartRule(NamedTuple):
    """How the run may divide a batch, according to its audits. It has the fields of `protocol::PartRule`."""

    multiple: int = 1
    audit_result: int = AuditResult.NONE
    exchanges_each_batch: bool = False
    min_part: int = 1

    @property
    def has_passed_audit(self) -> bool:
        return self.audit_result in (AuditResult.MEAN, AuditResult.CLOSE, AuditResult.SUM)


class AuditTask(NamedTuple):
    """As `protocol::Audit::Task`, with the begin and end of its positions."""

    number: int
    begin: int
    end: int
    swaps: int = 0
    dither: float = 0.0


class Audit(NamedTuple):
    """As `protocol::Audit`."""

    number: int = 0
    tasks: Sequence[AuditTask] = ()


class SketchEntry(NamedTuple):
    """The fields of `protocol::Sketch::Entry`. NaN stands for any number that is not finite."""

    weight: float
    gradient: list[float]
    buffers: list[float]


@dataclasses.dataclass
class Sketch:
    """The fields of `protocol::Sketch`."""

    audit: int = 0
    task: int = 0
    entries: list[SketchEntry] = dataclasses.field(default_factory=list)
    tolerance: float = 0.0
    draws: int = 0
    nanoseconds: int = 0
    roundoff: float = 0.0
    shapes: int = 0
    changed_buffers: Sequence[str] = ()  # Their names, which stay in this process.


class StepFlags(NamedTuple):
    """The fields of `protocol::StepFlags`."""

    skips_backward: bool = False
    skips_update: bool = False
    earlier_skips: int = 0
    vetoes_repeat: bool = False
    needs_resend: bool = False
    certainty: int = Certainty.NONE
    seeds: float = 0
    schedule_priority: float = 0
    schedule_value: float = 0


class ReducedFlags(NamedTuple):
    """The fields of `protocol::ReducedFlags`."""

    result: StepFlags = StepFlags()
    skips_differ: bool = False


class Rerouted(Exception):
    """A collective has failed, and the run wants the same gradient through `Assignment.exchange`."""


class DecisionsArrived(Exception):
    """The main worker's decisions have interrupted `Backend.next` or `await_next_training`.

    The caller asks again later.
    """


class TensorViews(Protocol):
    """A vector with a view for each tensor of a model. `FlatView` in `_state/flat_view.py` implements it."""

    vector: torch.Tensor
    views: list[torch.Tensor]

    def load(self, bucket: range, tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None: ...

    def store(self, bucket: range, tensors: Sequence[torch.Tensor | None], scale: float = 1.0) -> None: ...


class Exchange(Protocol):
    """Averages one vector over the workers of a step."""

    @property
    def vector(self) -> torch.Tensor:
        """float32 [tensors + 1 + model]: a 1 for each tensor that has values, the loss, and then the layout of
        `FlatModel`.
        """

    @property
    def flat(self) -> TensorViews:
        """Takes the model's part of the vector, and gives its mean."""

    def count_overhead(self, seconds: float) -> None:
        """Records time that the open step has spent on work that the script alone would not do, such as copies."""

    def set_flags(self, flags: StepFlags) -> None:
        """Sets the step flags of the open exchange, before its vector is complete."""

    def reduced_flags(self) -> ReducedFlags:
        """Returns the reduced flags that came with the last mean.

        All workers get the same, also without weight or in a replay.
        """

    def ready(self, offset: int, weight: float) -> None:
        """Allows the run to send the vector from `offset` to its end.

        A backward pass fills the vector from its end, so each call has a lower offset. The offset 0 completes the
        vector.
        """

    def await_mean(self) -> float | None:
        """Waits until the vector holds the weighted mean.

        Returns the sum of the weights, or None if the step has failed.
        """


class RunExchange(Exchange, Protocol):
    """An exchange over the run's own links."""

    def arrivals(self) -> Iterator[int]:
        """Yields the offset from which `flat` has the mean, until `await_mean` would return at once.

        The run has not committed these means. The offset rises again if the run repeats the exchange.
        """

    def withdraw_mean(self) -> None:
        """Puts the vector that this worker has sent in the place of the last mean."""


@dataclasses.dataclass(frozen=True)
class Assignment:
    """The worker trains these parts in one optimizer step. Steps count from the run's start."""

    step: int
    mode: Mode
    parts: Sequence[Part]
    is_extra: bool = False  # Whether it trains samples that a lost worker has left. The step count stays.
    exchange: RunExchange | None = None  # None unless the step averages gradients.
    # Whether the others have made the step already. It has no parts then, and gets their means.
    is_replay: bool = False
    # Check of a gradient's norm. It says whether the script may apply the gradient.
    check_norm: Callable[[float], object] | None = None
    rule: PartRule = PartRule()
    has_scaler: bool = False  # Whether any worker of the step has a GradScaler.
    # Begins an all-reduce in place of `exchange`, if that is still possible.
    collective: Callable[[], Exchange | None] | None = None
    # Whether the norm for `check_norm` is only compared with those of the other workers, after the step.
    is_compared: bool = False
    audit: Audit = Audit()
    # Only the parameter server sets the next two fields. Its servers apply the gradient, so the script's optimizer
    # must not. `on_gradient` gets the index of each tensor that the window's last backward pass completes. `push` gets
    # each optimizer that steps, with the weight of its gradients. After the last one it waits for the new parameters.
    on_gradient: Callable[[int], None] | None = None
    push: Callable[[Optimizer, float], None] | None = None
    partitions: Sequence[int] = ()  # If there are any, the worker trains only the samples of these partitions.


class Reason(enum.Enum):
    COMPLETE = enum.auto()  # The epoch is trained, and the model has the steps of all workers.
    BEHIND = enum.auto()  # The run is in a later epoch.
    RESTORED = enum.auto()  # The back end has called `Replica.restore`. The session asks again.
    AUDIT = enum.auto()  # The worker computes the passes of an audit outside the training steps.
    CALIBRATE = enum.auto()  # The worker only times the tasks, which also warms it up.


class Pause(NamedTuple):
    """The back end has no step for the epoch that the session asked for."""

    reason: Reason
    step: int  # The replica's next step.
    run_epoch: int = 0  # The run's epoch, with BEHIND.
    rule: PartRule = PartRule()  # With AUDIT and CALIBRATE.
    audit: Audit = Audit()  # With AUDIT. CALIBRATE sets only its tasks.


class _CommonBackend(Protocol):
    """Connects a session with its run. It gets the `Replica` when it is made, and touches it only inside these calls.

    When the run ends for this worker, `next` and `flush` raise what `process.ending` returns.
    """

    main_misses_steps: bool  # Whether the run makes steps without the main worker.

    def next(self, epoch: int, until: int, sync_step: int) -> Assignment | Pause:
        """Waits for the next step of the script's epoch, which ends before the step `until`.

        The script validates or saves before `sync_step`, unless that is 0. A replica that has reached it gets
        COMPLETE.
        """

    def upcoming(self, after: Assignment) -> Iterator[Assignment]:
        """Yields the likely steps that follow, for a loader that reads ahead.

        It does not wait. A wrong guess only costs time.
        """

    def end_step(self, sample: Sequence[float]) -> None:
        """Commits the open step.

        `sample` is empty, or has a few weights that the run compares to detect drift between replicas.
        """

    def report(self, effect: Effect, kind: str, text: str, number: int = 0) -> None:
        """Sends the run a diagnostic about the script. The run keeps the first text of each effect and kind."""

    def send_sketch(self, sketch: Sketch) -> None:
        """Answers a task of an `Audit`."""

    def share_notes(self, notes: dict[str, object]) -> None:
        """Sends the main script's `Notes` to the other workers, as a tree for `state.pack`."""

    def take_notes(self) -> Any:
        """Returns the newest such tree once, or None. It does not wait."""

    def flush(self) -> Pause:
        """The script has left its loop early. This merges its local steps."""

    def drain(self) -> None:
        """Makes the worker leave the run after its step. A signal handler calls this."""

    def finish(self, is_valid: bool, has_failed: bool) -> None:
        """Leaves the run after the script has ended.

        It first answers requests for as long as the run needs the replica.

        `is_valid` says that the replica is still as the last step has left it, so the run may save it or copy it to
        other workers.
        """

    def abandon(self) -> None:
        """The script has failed in a step, and will start again. This leaves the run, which goes on."""


class Result(NamedTuple):
    """The fields of `protocol::TrainingResult`."""

    step: int
    best_step: int | None = None
    is_final: bool = False


class ResultChannel(Protocol):
    """Tells the scripts on partitioned data with which weights the main script ends its training."""

    def announce(self, result: Result) -> None:
        """Only the main script calls this."""

    def latest(self) -> Result | None:
        """Returns the main script's last announcement. It does not wait."""

    def await_final(self) -> Result | None:
        """Returns None if this script has become the main one. Raises `process.ending` if the run ends first."""


class ServerBackend(_CommonBackend, Protocol):
    """Servers hold one fixed model.

    The workers get only its weights, so they derive the order of the data from the run's seed.
    """

    replicates: Literal[False]
    on_edit: Callable[[], None]  # Called before a push whose gradients the script has changed after backward().
    on_other_rates: Callable[[], object]  # Called before a push if this script's rates stay unlike the main script's.

    def check_gradients(self) -> None:
        """A further backward pass begins. Calls `on_edit` if the script has changed the last one's gradients."""

    def count_dry_run(self) -> bool:
        """Returns False unless an audit comes next. The worker then leaves out a step for one more run of its loop."""

    @property
    def result(self) -> ResultChannel:
        """Only a script on several partitions may use this, or the methods below."""

    def state_facts(self, profile: dict[str, Any]) -> None:
        """Sends `protocol::StepFacts`."""

    def share_loss(self, loss: float) -> None:
        """The next push carries this loss."""

    def mean_loss(self) -> float | None:
        """Returns the mean of all hosts' losses in the open step, once the servers have applied that step."""


class ReplicaBackend(_CommonBackend, Protocol):
    """The run copies a whole replica to a worker before that worker trains.

    Only such a run has exchanges and phases.
    """

    replicates: Literal[True]

    def abort_step(self) -> None:
        """Ends a failed step that can still abort. The replica is unchanged, and the run assigns the step again."""

    def mark_irreversible(self) -> None:
        """Tells the run that the open step cannot be undone, for example because an optimizer is about to change the
        weights.

        Only a step with an exchange needs this call. All workers must make it before the same exchange.
        """

    def send_calibrated(self, task: int, nanoseconds: int) -> None:
        """Answers a task of a calibration with its time, which is 0 if the task does not fit the batch."""

    def send_evaluation(self, message: object) -> None:
        """Sends a tree for `state.pack` from the main worker to the other workers of synchronous steps, or back.

        It may get lost.
        """

    def take_evaluations(self) -> list[object]:
        """Returns the messages of `send_evaluation` that have arrived. It does not wait."""

    def share_decisions(self) -> None:
        """Sends `Replica.decisions` to the replicas of all other workers."""

    def begin_phase(self, enrollment: Enrollment, replica: Any) -> None:
        """Enrolls anew with this `Replica`, between two steps.

        All views of the old `Exchange.vector` become invalid.
        """

    def await_next_training(self) -> None:
        """Waits after a training, until the main script begins another one or this worker becomes the main one."""


# mypy allows a call of `ReplicaBackend` only after a test of `replicates`.
Backend = ServerBackend | ReplicaBackend


def report_unchecked(backend: Backend, kind: str, text: str) -> None:
    """Makes the verdict `unchecked`, and tells the user at once."""
    backend.report(Effect.UNCHECKED, kind, text)
    backend.report(Effect.NOTE, kind, text)
