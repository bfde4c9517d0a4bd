"""What a script has declared before its first step, and how that fits the run."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

from torch.optim import Optimizer
from torch.utils.data import DataLoader

from paceline import _compat
from paceline._agreement import origin
from paceline._agreement.batching import Batching, ask_run
from paceline._agreement.samples import UNSEEDED
from paceline._base.backend import ENDLESS, Auditing, Enrollment, Phase
from paceline._base.environment import Settings
from paceline._base.loop_kind import LoopKind
from paceline._data.division import Division
from paceline._data.iterables import RowStream
from paceline._data.order import Order, OwnDataOrder
from paceline._data.partitions import PartitionedDataset, PartitionedOrder, check_loader
from paceline._data.prefetcher import Prefetcher
from paceline._data.reader import Reader
from paceline._data.sources import Source
from paceline._data.stateful import StatefulStream
from paceline._data.stream import Stream
from paceline._state import batch_norm, embeddings
from paceline._state.edits import SettingFacts
from paceline._state.replica import Replica
from paceline._state.tensors import FlatModel
from paceline._step import updates
from paceline._step.memory import SubBatcher, training_bytes
from paceline.errors import InvalidArgument


def _batch_size_of(loader: DataLoader[object]) -> int:
    """Returns 0 if the loader does not make the batches, and the mean size if its sampler does not name one."""
    if loader.batch_sampler is None:
        return 0
    size: int | None = getattr(loader.batch_sampler, "batch_size", loader.batch_size)
    if size:
        return size
    samples = len(loader.dataset)  # type: ignore[arg-type]
    return -(-samples // max(1, len(loader)))


@dataclasses.dataclass(frozen=True)
class Setup:
    """The options and the data of one worker.

    The session replaces it with a more complete one until it joins the run.
    """

    settings: Settings
    phase: Phase = Phase()
    split_batches: bool | None = None
    loss_reduction: Literal["mean", "sum"] = "mean"
    after_refresh: Callable[[], object] | None = None
    last_step: int = 0  # First step after the script's training, or 0 if the script does not say.
    sync_step: Callable[[], int | None] = lambda: None  # Next step before which a framework validates or saves.
    # A framework's clipping must agree too.
    optimizer_settings: Mapping[str, object] = dataclasses.field(default_factory=dict)
    logs_whole_loss: bool = False  # Whether the adapter gives its framework the loss of all workers.
    has_own_loop: bool = False  # False under a framework, where the adapter corrects the counters.
    has_all_components: bool = False  # Whether a framework has named all optimizers, schedulers and scalers.
    # Whether the hooks of an epoch's start follow the wait for its first window.
    starts_epochs_after_wait: bool = False
    callbacks: Callable[[], Sequence[object]] = tuple  # Callbacks of a framework.
    hook_owner: object = None  # The Trainer or the LightningModule, whose methods a script may override.
    depends_on_iteration_count: bool = True  # Whether the script's own loop may count its iterations.
    has_variables: bool = False  # Whether the script has called `paceline.state()`.
    own_epoch_steps: int = 0  # Steps in an epoch of a script without a loader, or 0 if it does not say.
    partitioned: PartitionedDataset | None = None  # Result of `paceline.partitioned`.
    loader: DataLoader[object] | None = None
    prefetcher: Prefetcher | None = None
    order: Order | Stream | None = None
    reader: Reader | Stream | None = None
    own_batching: Batching = Batching()
    run_batching: Batching | None = None  # The run's batches, if this machine has other data and so another length.
    # Result of `origin.describe` before the first step.
    origin: dict[str, int] = dataclasses.field(default_factory=dict)
    # None if the script takes the optimizer's settings from each replica.
    editable_settings: SettingFacts | None = None
    # Whether the loop gets its epochs from `paceline.epochs`, so that its `origin` does not matter.
    uses_run_epochs: bool = False
    # Whether the script has gone on without a checkpoint that only the first machine has.
    lacks_checkpoint: bool = False
    division: Division = Division()  # Division of the run's batches.
    sub_batcher: SubBatcher = SubBatcher()
    can_accumulate: bool = False  # Whether the script can compute a part in several iterations.
    is_augmented: bool = False  # Whether a trial has shown random samples, also in a loader's processes.

    @property
    def keeps_batches_whole(self) -> bool:
        """Whether the user forbids the workers to divide a batch among them."""
        return self.settings.split_batches == "off" if self.split_batches is None else not self.split_batches

    @property
    def has_groups(self) -> bool:
        """Whether each worker trains the samples that a step has in the partitions of its group."""
        return self.partitioned is not None and len(self.partitioned.sizes) > 1

    @property
    def must_continue(self) -> bool:
        """Whether the script must not stop by its own validation, because the main worker needs its partitions."""
        return self.has_groups and not self.settings.is_main_now

    @property
    def is_decoded(self) -> bool:
        """Whether the servers decode a gradient code, so that several workers must compute a part alike."""
        return bool(self.settings.code) and not self.has_groups

    @property
    def has_one_exchange(self) -> bool:
        """Whether a window's gradient is sent only once, however many batches it has."""
        return bool(self.settings.policy)

    @property
    def loop_kind(self) -> LoopKind:
        """It matters only if the script has its own loop."""
        return LoopKind.of(self.settings, not self.depends_on_iteration_count, self.has_variables)

    @property
    def may_count(self) -> bool:
        """Whether the script has its own loop, which may keep a count that the run cannot see."""
        return self.has_own_loop and self.loop_kind.may_count

    @property
    def ends_with_schedule(self) -> bool:
        """Whether the script may stop by a count of its own, although its loop runs only some of the steps."""
        is_accepted = self.has_own_loop and self.loop_kind is LoopKind.ACCEPTED
        return is_accepted and bool(self.settings.policy) and not self.settings.max_steps

    @property
    def must_slice(self) -> bool:
        """Whether the user wants slices as under DDP, even if they change the gradient."""
        return self.settings.split_batches == "on" if self.split_batches is None else self.split_batches

    @property
    def shares_whole_batches(self) -> bool:
        """Whether the smallest part is one batch.

        Lockstep still divides a step that accumulates several, but a policy does not.
        """
        return self.keeps_batches_whole and not self.settings.policy

    @property
    def checked_batch(self) -> int:
        """Samples of a batch that the run may slice, or 0."""
        size = self.division.batch_size
        return size if size >= 2 * self.division.min_samples and not self.keeps_batches_whole else 0

    @property
    def seed_offset(self) -> int:
        """A number that differs between workers, and between their trainings."""
        return self.settings.rank + (self.phase.training << 20)

    @property
    def stream(self) -> Stream | None:
        return self.order if isinstance(self.order, Stream) else None

    @property
    def epoch_batches(self) -> int:
        """Batches in an epoch. It is 0 if it is unknown, and ENDLESS until the end of a stream is in sight."""
        return self.order.length if self.order else self.own_epoch_steps * self.division.accumulation

    @property
    def epoch_steps(self) -> int:
        return -(-self.epoch_batches // self.division.accumulation)

    @property
    def grain(self) -> int:
        """Positions that the run keeps together where it can."""
        division = self.division
        return 1 if division.keeps_iterations or division.accumulation == 1 else max(1, division.batch_size)

    def dummy_batch(self, epoch: int) -> Any:
        """Returns the indices of a batch whose result does not count, or None without a loader."""
        return self.order.any_batch(epoch) if self.order else None

    def with_source(self, source: Source, accumulation: int, keeps_iterations: bool, limit: int | None) -> Setup:
        loader = source.loader
        if loader.num_workers:
            # Audits start processes of their own. Under forkserver, each one would spend seconds on importing PyTorch.
            _compat.preload_in_fork_server("torch")
        if issubclass(source.order, Stream) and self.partitioned is None:
            stream = source.order(loader, accumulation, limit)
            if isinstance(stream, StatefulStream) and self._resumes_whole_batches():
                stream.batch_size = 0
            setup = dataclasses.replace(self, loader=loader, order=stream, reader=stream)
            return setup._with_batching(Batching(stream.batch_size, accumulation, limit or ENDLESS), keeps_iterations)
        if self.partitioned is not None:
            check_loader(loader)
        size = _batch_size_of(loader)
        length = min(len(loader), limit or len(loader))
        setup = self._with_batching(Batching(size, accumulation, length), keeps_iterations)
        if setup.run_batching:
            limit = setup.run_batching.length
        if not self.has_own_loop:  # A framework ends an epoch at the loader's length.
            limit = limit or len(loader)
        order = self._order_of(source, limit)
        reader = Reader(loader, is_seeded=self.is_decoded, prefetcher=source.prefetcher)
        return dataclasses.replace(setup, loader=loader, prefetcher=source.prefetcher, order=order, reader=reader)

    def _order_of(self, source: Source, limit: int | None) -> Order:
        if self.partitioned is not None:
            return PartitionedOrder(source.loader, limit, self.settings.seed)
        assert issubclass(source.order, Order)
        return (OwnDataOrder if self._has_own_data else source.order)(source.loader, limit)

    def _resumes_whole_batches(self) -> bool:
        """A checkpoint counts in the positions of its batches, and release 0.2.0 kept those of this loader whole."""
        if not self.settings.run_is_resumed:
            return False
        run, _ = ask_run(self.settings, self.phase.training, waits=True, needs_checkpoint=True)
        return run is not None and not run.batch_size

    def with_first_batch(self, epoch: int) -> Setup:
        """Only its first batch shows how large the batches of an iterable are."""
        if not isinstance(self.order, RowStream):
            return self
        self.order.begin(epoch)
        batching = dataclasses.replace(self.own_batching, batch_size=self.order.batch_size)
        return self._with_batching(batching, self.division.keeps_iterations)

    def with_accumulation(self, accumulation: int) -> Setup:
        division = dataclasses.replace(self.division, accumulation=accumulation)
        return dataclasses.replace(
            self, division=division, sub_batcher=SubBatcher(self.sub_batcher.limit, accumulation)
        )

    def with_max_steps(self) -> Setup:
        """A framework keeps its own limit if that is lower, and computes its schedule from its own limit."""
        limits = filter(None, (self.last_step, self.settings.max_steps))
        return dataclasses.replace(self, last_step=min(limits, default=0))

    def with_own_data(self, batch_size: int) -> Setup:
        return self._with_batching(Batching(batch_size, self.division.accumulation), keeps_iterations=True)

    def with_model(self, model: FlatModel, optimizers: Sequence[Optimizer]) -> Setup:
        """Returns the final setup.

        It never splits the partitions of a code, because all workers must compute them alike.
        """
        needs_whole_batches = model.written_in_forward or embeddings.scaled_by_frequency(model.layers())
        if needs_whole_batches and not (self.must_slice or self.keeps_batches_whole or self.has_groups):
            return dataclasses.replace(self, split_batches=False).with_model(model, optimizers)
        division = dataclasses.replace(self.division, min_samples=self._min_part(model, optimizers))
        return dataclasses.replace(self, division=division, can_accumulate=self._allows_sub_batches(optimizers))

    def _min_part(self, model: FlatModel, optimizers: Sequence[Optimizer]) -> int:
        """Returns the samples of the smallest part that a worker may get."""
        whole = max(1, self.division.batch_size)
        if self.shares_whole_batches:
            return whole
        is_audited = bool(self.order and optimizers) and not self.settings.policy
        return min(batch_norm.first_min_samples(model, is_audited), whole)

    def _allows_sub_batches(self, optimizers: Sequence[Optimizer]) -> bool:
        if len(optimizers) != 1 or updates.needs_closure(optimizers[0]):
            return False
        if self.order is None or self.division.batch_size <= 0:  # Only a shared loader can read a part of a batch.
            return False
        return not (self.is_decoded or self.shares_whole_batches)

    def compare_with_first_script(self) -> str:
        """Returns the warning of `origin.compare`. Raises InvalidArgument if the two scripts cannot train together.

        It may wait until the first script has enrolled. Call it as late as possible, so that the machines prepare at
        the same time.
        """
        if self.own_batching == Batching():  # The script has named no batches.
            return ""
        run, _ = ask_run(self.settings, self.phase.training, waits=True)
        if run is None:
            return ""
        run.require_same_steps(self.own_batching)
        if not self.has_own_loop or self.uses_run_epochs or self.phase.training:
            return ""
        # Only the main loop ends the run.
        if self.settings.policy and not (self.settings.is_resumed and self.settings.is_main_now):
            return ""
        counts_epochs = bool(self.order) and not self.lacks_checkpoint
        return origin.compare(self.origin, run.origin, counts_epochs, self.settings.is_resumed)

    def enrollment(self, profile: dict[str, Any], replica: Replica) -> Enrollment:
        """Describes the script's steps to the run."""
        division = self.division
        is_even = self.order is None or self.order.has_even_windows(division.accumulation)
        samples = division.batch_size * division.accumulation if is_even else 0
        # Unlike lockstep, a policy does not divide a step between its batches.
        keeps_steps_whole = self.keeps_batches_whole and (self.settings.policy or replica.model.written_in_forward)
        min_part = division.global_batch if keeps_steps_whole else division.min_samples
        own_batching = Batching(division.batch_size, division.accumulation, self.own_batching.length, self.origin)
        epoch_steps = 0 if self.stream else self.epoch_steps
        last_step = max(0, self.last_step - replica.progress.run_start) if self.last_step else 0
        reads_ahead = -(-self.reader.depth // division.accumulation) if self.reader else 0
        return Enrollment(
            global_batch=division.global_batch,
            min_part=min_part,
            grain=self.grain,
            capacity=self._capacity(),
            can_accumulate=self.can_accumulate,
            checked_batch=self.checked_batch,
            auditing=self._auditing(replica, [fact["name"] for fact in profile["facts"]]),
            batching=dataclasses.asdict(self.run_batching or own_batching) | {"training": self.phase.training},
            phase=self.phase,
            epoch_steps=epoch_steps,
            last_step=last_step,
            samples=samples,
            must_split=self.split_batches is True,
            profile=profile,
            weight_bytes=sum(parameter.nbytes for parameter in replica.model.parameters if parameter.is_cpu),
            training_bytes=training_bytes(replica.model, replica.optimizers),
            reads_ahead=reads_ahead,
            loop=self.loop_kind if self.has_own_loop else LoopKind.DECLARED,
            is_decoded=self.is_decoded,
            data_set=None if self.partitioned is None else self.partitioned.description(),
        )

    def _auditing(self, replica: Replica, fact_names: Sequence[str]) -> Auditing:
        return Auditing(
            is_possible=bool(self.order and replica.optimizers) and not replica.model.written_in_forward,
            can_add_dry_runs=not self.has_own_loop,
            may_count=self.may_count,
            has_sub_batches=0 < self.sub_batcher.limit < self.division.batch_size,
            has_private_samples=any(name.startswith(UNSEEDED) for name in fact_names),
        )

    @property
    def _has_own_data(self) -> bool:
        return "data" in self.settings.accepted_topics

    def _with_batching(self, own: Batching, keeps_iterations: bool) -> Setup:
        """Learns how many samples this worker takes at once.

        A machine with other data also needs the length of the run's epochs.
        """
        run, limit = ask_run(self.settings, self.phase.training, waits=self._has_own_data)
        if not (run and self._has_own_data and not self.stream and run.differs_only_in_length(own)):
            run = None
        division = Division(own.batch_size, own.accumulation, keeps_iterations or own.accumulation == 1)
        batcher = SubBatcher(limit, own.accumulation if keeps_iterations else 0)
        return dataclasses.replace(self, own_batching=own, run_batching=run, division=division, sub_batcher=batcher)

    def _capacity(self) -> int:
        """Returns how many positions of a step the script computes without further runs of its loop."""
        division, sub_batcher = self.division, self.sub_batcher
        if not sub_batcher.limit or not division.batch_size:
            return division.global_batch
        if self.can_accumulate and not sub_batcher.accumulation:  # The adapter accumulates any number of iterations.
            return division.global_batch
        may_get_whole_batch = self.settings.policy or self.shares_whole_batches
        batch_cannot_fit = sub_batcher.limit < division.batch_size and not self.can_accumulate
        if self.order and may_get_whole_batch and batch_cannot_fit:
            raise InvalidArgument(
                f"this machine takes {sub_batcher.limit} samples at once, and a batch has {division.batch_size}. "
                "Several iterations need one optimizer without a closure, batches that may be divided, "
                "and no gradient code",
                "use split batches",
            )
        return max(division.min_samples, min(division.global_batch, sub_batcher.limit))
