"""The whole state of a script between two steps. A run can go on from any replica."""

from __future__ import annotations

import contextlib
import dataclasses
import io
import math
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Protocol

import torch
from torch.optim import Optimizer

from paceline import _compat
from paceline._base import transfers
from paceline._data.order import Order
from paceline._data.stream import Stream
from paceline._state import instances, migrations, state
from paceline._state.averages import Averages
from paceline._state.base import Base
from paceline._state.chunks import chunks_of
from paceline._state.edits import Edits
from paceline._state.schedule_end import ScheduleEnd
from paceline._state.schedules import Schedule
from paceline._state.tensors import FlatModel
from paceline._worker import BaseRole as BaseRole
from paceline.errors import InvalidArgument

_OWN_IN_MERGES = ("attributes", "optimizers")  # A worker that merges needs no copy of these parts of the state.
# The optimizers and wrappers of these modules never compute the weights from a copy.
_KNOWN_WRAPPERS = ("accelerate.", "lightning.", "lightning_fabric.", "pytorch_lightning.")
_KNOWN_OPTIMIZERS = ("torch.optim.", "bitsandbytes.optim.", "transformers.optimization", *_KNOWN_WRAPPERS)


def is_known_optimizer(optimizer: object) -> bool:
    """PyTorch gives some of its optimizers the module `torch.optim` itself."""
    return f"{type(optimizer).__module__}.".startswith(_KNOWN_OPTIMIZERS)


def essential_bytes(packed: state.File) -> int:
    """Returns the size of the beginning of a snapshot with which a worker can take part in merges."""
    stored = state.unpack(packed)
    return packed.seek(0, io.SEEK_END) - state.stored_bytes([stored.get(key) for key in _OWN_IN_MERGES])


@dataclasses.dataclass
class Progress:
    """Says where a replica is. Steps count windows, from the start of the script's training."""

    step: int = 0  # The next step.
    epoch: int = 0
    epoch_start: int = 0  # First step of the epoch.
    run_start: int = 0  # First step of the run. A script's own checkpoint raises it, and earlier trainings lower it.
    updates: int = 0  # Optimizer steps of all workers.
    calls: int = 0  # Calls of all optimizers, each counted by itself. It is an estimate for skipped steps.
    open_steps: int = 0  # Steps that have accumulated gradients since the last update.
    period: int = 0  # Steps between two updates, or 0 before the first update.
    is_aligned: bool = True  # Whether the script's last update came at the end of a step's last iteration.
    foreign_seeds: int = 0  # `Seeds.foreign_seeds` of the latest epoch that has a step.
    lacks_checkpoint: bool = False  # As in the setup, until the replica of a script with that checkpoint arrives.
    # Whether the run has ever kept batches whole. A resumed run audits anew, with other samples.
    has_refused_slices: bool = False

    @property
    def carries_gradients(self) -> bool:
        """Whether the script accumulates gradients across the run's steps."""
        return self.period > 1 or not self.is_aligned

    def updates_in(self, steps: int) -> int:
        """Converts steps to the optimizer steps that they complete. Messages name only those."""
        return steps // max(1, self.period)

    def count_step(self, step: int, has_updated: bool, has_gradients: bool, epoch_steps: int) -> None:
        """This worker has made the step."""
        self.step = max(self.step, step + 1)
        # An epoch's last window may be short.
        if has_updated and (step + 1 != self.epoch_start + epoch_steps or epoch_steps == 1):
            self.period = min(self.period or self.open_steps + 1, self.open_steps + 1)
        self.open_steps = self.open_steps + 1 if has_gradients and not has_updated else 0
        if self.open_steps:
            self.is_aligned = False


@dataclasses.dataclass
class EpochLoss:
    """The training loss of the latest epoch that has a step."""

    epoch: int = -1
    total: float = 0.0  # Sum of each step's loss times its samples.
    samples: float = 0.0
    steps: int = 0  # Steps of the epoch up to the last one in the sum.
    whole_steps: int = 0  # Steps whose loss covers all workers.
    is_known: bool = True  # Whether each backward pass has shown its loss.
    has_several_losses: bool = False  # Whether a batch has had several backward passes.


@dataclasses.dataclass(frozen=True)
class Record:
    """What the main worker's framework has decided after a number of steps and of complete epochs."""

    training: int
    step: int
    epochs: int
    entries: dict[str, Any]
    events: list[str] = dataclasses.field(default_factory=list)  # The newest logs and evaluations.
    ending: dict[str, Any] | None = None  # The entries after the training.

    @property
    def position(self) -> tuple[int, int, int, bool]:
        return self.training, self.step, self.epochs, self.ending is not None


class Framework(Protocol):
    """The counters and events of a framework's loop."""

    def state_dict(self) -> Mapping[str, object]: ...

    def load_state_dict(self, values: dict[str, Any], progress: Progress, load_weights: Callable[[], None]) -> None:
        """This comes before the rest of a replica at that position.

        It calls `load_weights` before it runs any code of the script.
        """


class Variables(Protocol):
    """The variables of `paceline.state()`."""

    @property
    def is_used(self) -> bool: ...

    def state_dict(self) -> dict[str, object] | None: ...

    def load_state_dict(self, stored: dict[str, Any] | None) -> None: ...


def read_snapshot(packed: state.File) -> dict[str, Any]:
    """Returns the tree of a snapshot, whose tensors are still in the file. It can raise any Exception."""
    return migrations.migrate(state.unpack(packed, _OWN_IN_MERGES))


@dataclasses.dataclass
class Replica:
    """A back end reads and writes the script's state only through this class."""

    model: FlatModel
    optimizers: list[Optimizer]
    schedules: list[Schedule]
    scalers: list[torch.amp.GradScaler]
    order: Order | Stream | None
    progress: Progress
    after_refresh: Callable[[], object] | None = None
    registered_averages: list[object] = dataclasses.field(default_factory=list)
    optimizer_wrappers: list[object] = dataclasses.field(default_factory=list)
    edits: Edits = dataclasses.field(default_factory=Edits)
    schedule_end: ScheduleEnd = dataclasses.field(default_factory=ScheduleEnd)
    variables: Variables | None = None
    decisions: Record | None = None
    epoch_loss: EpochLoss = dataclasses.field(default_factory=EpochLoss)
    kept_state: str = ""  # Path of a value that a restore could not copy, and that differs from the run's.
    framework: Framework | None = None
    has_decisions: Callable[[], bool] = lambda: False  # Whether the decisions that the script waits for have arrived.
    # Under a policy, the step of this worker's next batch. Other workers make the steps before it.
    next_own_step: int = 0
    # Under a policy, the hyperparameters of the last step that this worker has counted. Further parts of that step
    # need them, also after a resume, when the schedulers have moved on.
    step_groups: list[dict[str, object]] = dataclasses.field(default_factory=list)
    _fingerprint: tuple[int, list[torch.Tensor]] | None = None

    @property
    def scales_loss(self) -> bool:
        return any(map(_compat.has_scaled, self.scalers))

    @property
    def has_own_rates(self) -> bool:
        """Whether the script's own code may set the learning rates, by hand or in the class of a scheduler."""
        return not (self.schedules and all(schedule.is_from_pytorch for schedule in self.schedules))

    @property
    def unknown_optimizers(self) -> list[object]:
        """Optimizers and wrappers that may keep a copy of the weights, as Lookahead does.

        Their next step would then undo a merge.
        """
        return [
            *(one for one in self.optimizers if not is_known_optimizer(one)),
            *self.unknown_wrappers,
        ]

    @property
    def unknown_wrappers(self) -> list[object]:
        """Wrappers of optimizers that Paceline does not know.

        The run can neither copy their state nor suppress their steps.
        """
        found = [
            outer
            for inner in self.optimizers
            for outer in instances.wrappers_of(inner)
            if outer not in self.optimizers
        ]
        return [
            one for one in (*self.optimizer_wrappers, *found) if not type(one).__module__.startswith(_KNOWN_WRAPPERS)
        ]

    def __post_init__(self) -> None:
        self.set_model(self.model)
        self.averages = Averages(self.registered_averages, self.model.parameters)

    def set_model(self, model: FlatModel) -> None:
        self.model, self.base = model, Base(model)

    def mark_refreshed(self) -> None:
        """The run has written the weights: in a restore or a merge, or from the servers."""
        if self.after_refresh:
            with torch.no_grad():
                self.after_refresh()
        self.mark_trained()

    def skip_to(self, step: int) -> None:
        """Other workers have made the steps before `step`."""
        progress = self.progress
        if step > progress.step:
            period = max(1, progress.period)
            updates = step // period - progress.step // period
            if progress.step:
                progress.calls += progress.calls * (step - progress.step) // progress.step
            else:
                progress.calls += updates * len(self.optimizers)
            progress.step = step
            progress.updates += updates
            self.averages.miss(updates)
            for schedule in self.schedules:
                schedule.skip_steps(updates)

    def weights(
        self, create: Callable[[int], state.File] = state.in_memory, role: BaseRole = BaseRole.NONE
    ) -> state.File:
        """Returns the flat model in float32."""
        file, chunks = create(4 * self.model.size), chunks_of(self.model.tensors(), self.model.offsets)
        pieces = (
            piece
            for chunk in chunks
            for piece in (chunk.pieces if chunk.device.type == "cpu" else [chunk.pack().cpu()])
        )
        state.write(file, self.base.values() if role is BaseRole.SOURCE else (piece.float() for piece in pieces))
        return file

    def snapshot(
        self,
        run_step: int,
        create: Callable[[int], state.File] = state.in_memory,
        is_brief: bool = False,
        ends_epoch: bool = False,
    ) -> state.File:
        """Returns the state beside the weights, which have the run's steps before `run_step`.

        `ends_epoch` says that the script has had the last batch of its epoch.

        Checkpoints hold this state, so a change of its contents needs a migration (migrations.py).
        """
        self.skip_to(self.progress.run_start + run_step)
        optimizers = [optimizer.state_dict() for optimizer in self.optimizers]
        own = {
            "attributes": [state.own_attributes(optimizer) for optimizer in self.optimizers],
            "optimizers": optimizers,
        }
        return state.pack(
            {
                "format": migrations.FORMAT,
                "progress": dataclasses.asdict(self.progress),
                "ends_epoch": ends_epoch,
                "variables": self.variables and self.variables.state_dict(),
                "epoch_loss": dataclasses.asdict(self.epoch_loss),
                "groups": [optimizer["param_groups"] for optimizer in optimizers],
                "schedules": [schedule.state_dict() for schedule in self.schedules],
                "step_groups": self.step_groups,
                "settings": self.edits.state_dict(),
                "scalers": [scaler.state_dict() for scaler in self.scalers],
                "order": self.order and self.order.state_dict(self.progress.epoch),
                "tensors": self.model.inexact_tensors(),
                "gradients": [parameter.grad for parameter in self.model.parameters]
                if self.progress.open_steps
                else None,
                "averages": self.averages.state_dict(),
                "decisions": self.decisions and vars(self.decisions),
                "framework": self.framework and self.framework.state_dict(),
                **({} if is_brief else own),
            },
            create,
        )

    def restore(self, weights: state.File | None, packed: state.File, role: BaseRole = BaseRole.NONE) -> None:
        """Loads what `weights` and `snapshot` have given on another worker.

        Under a policy the servers send the weights.

        Raises
        ------
        InvalidArgument
            The state does not fit this script. The worker must not train then.
        """
        try:
            self._load(weights, read_snapshot(packed), role)
        except Exception as problem:  # Foreign bytes can make the parsers raise anything.
            self._fingerprint = (-1, [])
            raise InvalidArgument(
                f"the run's state does not fit this script: {problem}",
                "start the same script with the same arguments on all machines",
            ) from problem
        self.mark_refreshed()

    def optimizer_hash(self) -> int:
        """Returns a checksum of what a brief snapshot lacks."""
        return state.checksum(
            [[state.own_attributes(one), one.state_dict() | {"param_groups": None}] for one in self.optimizers]
        )

    def take_decisions(self, packed: state.File) -> None:
        """Keeps the main worker's `Record`, unless it is old or damaged."""
        with contextlib.suppress(Exception):  # Foreign bytes can make the parsers raise anything.
            self._keep_newer(state.load(state.unpack(packed)))

    def mark_trained(self) -> None:
        """Records the present weights as those of the last step or restore, so that a later change by the script can
        be noticed.
        """
        self._fingerprint = _compat.count_writes(self.model.parameters), self.model.sample(2)

    def trained_sample(self) -> list[torch.Tensor]:
        """Returns some weights. Each `mark_trained` makes a new list."""
        return self._fingerprint[1] if self._fingerprint else []

    def is_as_trained(self) -> bool:
        """Returns False if the script has changed the model since, for example by loading its best weights."""
        if self._fingerprint is None:
            return True
        writes, values = self._fingerprint
        return writes == _compat.count_writes(self.model.parameters) and self.model.still_has(values)

    def drift_sample(self, with_order: bool) -> list[float]:
        """Returns values that are the same on all workers while their replicas are.

        The run compares them by their norm.
        """
        sample = [value for row in transfers.gather(self.model.sample()) for value in row.tolist()]
        digest = self.order.digest(self.progress.epoch) if with_order and self.order else None
        if digest is not None:
            sample.append(math.hypot(*sample) * (digest % 64) / 64)
        return sample

    @torch.no_grad()
    def _load(self, weights: state.File | None, stored: dict[str, Any], role: BaseRole) -> None:
        large = ("optimizers", "gradients")  # These are read where they are needed.
        received = {name: tree if name in large else state.load(tree) for name, tree in stored.items()}
        if "optimizers" not in received:
            pairs = zip(self.optimizers, received["groups"], strict=True)
            received["optimizers"] = [optimizer.state_dict() | {"param_groups": groups} for optimizer, groups in pairs]
            received["attributes"] = [{} for _ in self.optimizers]
        progress = Progress(**{name: type(own)(received["progress"][name]) for name, own in vars(Progress()).items()})
        # Under a policy each epoch has its full length. So a script that has left a loop early is in an epoch that
        # begins later.
        is_in_epoch = progress.epoch_start <= progress.step or weights is None
        counts = progress.epoch_start, progress.step, progress.epoch
        if not is_in_epoch or not all(0 <= count < 2**62 for count in counts):
            raise ValueError(f"its position is {progress}")
        if received["decisions"]:
            self._keep_newer(received["decisions"])
        if self.framework and received.get("framework"):
            self.framework.load_state_dict(received["framework"], progress, lambda: self._load_weights(weights, role))
        for name in ("optimizers", "schedules"):  # The framework's hooks may have added a scheduler.
            if len(received[name]) != len(getattr(self, name)):
                raise ValueError(
                    f"it has {len(received[name])} {name}, and this script has {len(getattr(self, name))}"
                )
        if self.order:
            self.order.load_state_dict(received["order"], progress.epoch)
        for schedule, values in zip(self.schedules, received["schedules"]):
            schedule.load_state_dict(values)
        self._load_weights(weights, role)
        for optimizer, values, attributes in zip(
            self.optimizers, received["optimizers"], received["attributes"], strict=True
        ):
            state.load_optimizer(optimizer, state.load(values, optimizer.state_dict()))
            state.load_attributes(optimizer, attributes)
        for scaler, values in zip(self.scalers, received["scalers"]):  # A machine without a GPU may have none.
            scaler.load_state_dict(state.fill_in(values, scaler.state_dict(), "GradScaler"))
        vars(self.progress).update(vars(progress))
        self.step_groups = list(map(dict, received.get("step_groups", ())))
        loss = received.get("epoch_loss", {})
        self.epoch_loss = EpochLoss(
            **{name: type(own)(loss.get(name, own)) for name, own in vars(EpochLoss()).items()}
        )
        self.averages.load_state_dict(received["averages"])
        if self.variables:
            self.variables.load_state_dict(received["variables"])
        if not self.edits.apply(received["settings"]):  # An edited schedule keeps its own values on purpose.
            self.kept_state = next(self._kept_values(received), self.kept_state)
        for name, tensor in self.model.inexact_tensors().items():
            tensor.copy_(received["tensors"].get(name, tensor))
        gradients = received["gradients"] or [None] * len(self.model.parameters)
        for parameter, gradient in zip(self.model.parameters, gradients):
            if gradient is None:
                parameter.grad = None
            else:
                parameter.grad = state.laid_out_as(parameter, state.load(gradient).to(parameter))

    def _kept_values(self, received: dict[str, Any]) -> Iterator[str]:
        for optimizer, values, attributes in zip(self.optimizers, received["optimizers"], received["attributes"]):
            own = optimizer.state_dict() | state.own_attributes(optimizer)
            yield from state.kept_values(values | attributes, own, type(optimizer).__name__)
        for schedule, values in zip(self.schedules, received["schedules"]):
            yield from state.kept_values(values, schedule.state_dict(), type(schedule.scheduler).__name__)
        yield from state.kept_values(received["averages"]["states"], self.averages.states(), "the averaged weights")

    def _load_weights(self, weights: state.File | None, role: BaseRole) -> None:
        if weights is None:
            return

        def take(count: int) -> torch.Tensor:
            return state.read(weights, torch.empty(count, dtype=torch.float32, device="cpu"))

        weights.seek(0)
        if role is BaseRole.TARGET:
            self.base.adopt(take)
        if role is BaseRole.NONE:
            for chunk in chunks_of(self.model.tensors(), self.model.offsets):
                chunk.unpack(take(chunk.stop - chunk.start).to(chunk.dtype).to(chunk.device))
        else:
            self.base.load()

    def _keep_newer(self, values: dict[str, Any]) -> None:
        events = list(values.get("events", ()))
        ending = None if values.get("ending") is None else dict(values["ending"])
        record = Record(
            int(values["training"]),
            int(values["step"]),
            int(values["epochs"]),
            dict(values["entries"]),
            events,
            ending,
        )
        if self.decisions is None or record.position > self.decisions.position:
            self.decisions = record
