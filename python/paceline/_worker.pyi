from collections.abc import Sequence
import enum
import os
from typing import Annotated, Literal

import numpy
from numpy.typing import NDArray
import torch

import paceline._base.backend
import paceline._engines.group


class StateBuffer:
    """A `state.File` that lies on the disk only if memory is short."""

    @staticmethod
    def create(folder: str | os.PathLike, size: int) -> StateBuffer:
        """Returns an empty buffer. It can be read once it has `size` bytes."""

    def write(self, data: memoryview, /) -> int: ...

    def seek(self, offset: int, whence: int = 0) -> int: ...

    def readinto(self, data: memoryview, /) -> int: ...

class TensorList:
    """
    Views of tensors on the host or on the worker's GPU. Each method passes over them once, skips `others`, and returns the checksum of each tensor's bits.
    """

    def __init__(self, tensors: list, offsets: Sequence, indices: Sequence[int] = []) -> None:
        """
        A tensor with index i begins at `offsets[i]` of a flat vector. None stands for zeros up to the next offset. Without `indices`, each tensor's index is its position.
        """

    @property
    def others(self) -> list[int]:
        """
        Positions of the tensors that are on another device, sparse or strided.
        """

    @property
    def strided_on_gpu(self) -> list[int]: ...

    @property
    def first_on_gpu(self) -> int | None: ...

    def gather(self, vectors: Sequence[Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]], factor: float = 1.0) -> list[int]:
        """
        Writes the tensors times `factor` to the flat vector, which has these parts.
        """

    def scatter(self, vectors: Sequence[Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]], factor: float = 1.0) -> list[int]:
        """
        Writes the flat vector times `factor` to the tensors. Their version counters stay.
        """

    def checksums(self, unscaling: float = 1.0) -> list[int]:
        """
        Returns the checksums that the tensors would have after a multiplication.
        """

class CompleteGradients:
    """
    The indices of the tensors that have their gradients from the running backward pass.
    """

    def __init__(self, tensors: int) -> None: ...

    def hook(self, callback: object, index: int, tensor: object) -> None:
        """
        Adds a quiet index. For any other one, it calls `callback(index)` instead.
        """

    def add(self, index: int) -> None: ...

    def set_quiet(self, begin: int, end: int) -> None: ...

    def clear(self) -> None:
        """Afterwards no index is complete or quiet."""

    @property
    def has_any(self) -> bool: ...

    def first_missing(self, begin: int, end: int) -> int:
        """Returns `end` if the range is complete."""

MIN_GPU_WEIGHTS: int = 4000000

def open_gpu(address: int, torch_folder: str) -> str:
    """
    Opens the GPU with this address outside a run, and returns its name. Raises InvalidArgument unless its kernels give the CPU's bits.
    """

def describe_gpu() -> str:
    """Returns lines about the open GPU's compiler and its pinned memory."""

def share_gpu(peak: int, held: int) -> None:
    """See `share_model_gpu` in paceline/runtime/worker/worker_gpu.h."""

class Stop:
    """Why the run has ended for this worker."""

    @property
    def why(self) -> str: ...

    @property
    def exit_code(self) -> int: ...

    @property
    def run_exit_code(self) -> int | None:
        """Exit code of the whole run, or None if the run goes on."""

def is_main() -> bool | None:
    """
    Says whether this script is the main one now. Returns None until it has joined the run.
    """

def status(file: str | os.PathLike) -> str:
    """Returns the run's status as JSON. The host keeps it in `file`."""

def report_out_of_memory(to_agent: int, samples: int) -> None:
    """Tells the agent that a pass over this many samples did not fit."""

def report_device_failure(to_agent: int, error: bytes, training: int, step: int, begin: int, end: int) -> None:
    """Tells the agent that the script ends with an error of its device."""

def report_refusal(to_agent: int, why: bytes) -> None:
    """Tells the agent that an error of the package has ended the script."""

class ExceptionKind(enum.Enum):
    AT_START = 0

    REFUSAL = 1

    OTHER = 2

def report_exception(to_agent: int, kind: ExceptionKind, why: bytes) -> None:
    """Tells the agent that an exception ends the script."""

def report_finished(to_agent: int) -> None:
    """Tells the agent that the script has reached its end by itself."""

def report_count(to_agent: int, is_right: bool) -> None:
    """Tells the agent whether the loop has run each iteration."""

class Activity(enum.Enum):
    WAITING = 0

    LOADING = 1

    COMPUTING = 2

class Watchdog:
    """See paceline/runtime/worker/watchdog.h."""

    @staticmethod
    def instance() -> Watchdog: ...

    @staticmethod
    def stack_signal() -> int: ...

    def mark(self, activity: Activity) -> Activity: ...

    def await_interrupt(self) -> bool: ...

    def stacks_are_logged(self) -> None: ...

    def release(self) -> None: ...

class TelemetrySender:
    """See paceline/runtime/worker/telemetry.h."""

    @staticmethod
    def instance() -> TelemetrySender: ...

    def add(self, name: bytes, step: int, value: float, weight: float) -> None: ...

    def describe(self, device: bytes, memory_bytes: int, memory_total_bytes: int, total_steps: int, epoch_steps: int, first_step: int, step_batches: int) -> None: ...

    def flush(self) -> None: ...

class SavedWeights:
    """The weights of a checkpoint."""

    @staticmethod
    def find(run: str | os.PathLike) -> SavedWeights | None:
        """Returns the run's newest weights on this disk, or None."""

    def read(self, name: str, out: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]) -> bool:
        """Returns False if no tensor has this name and this size."""

    def script_state(self) -> StateBuffer | None:
        """Returns the script's snapshot, if the checkpoint has one."""

def sparse_merge(runs: Sequence[tuple[Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')], int]], base: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')], terms: Sequence[tuple[Annotated[NDArray, dict(order='C', device='cpu')], float, float]], depth: int, groups: int, out: Annotated[NDArray, dict(order='C', device='cpu')] | None, threads: int) -> None:
    """
    Runs a `sparse::Merge`. The tuples have the fields of `sparse::Run` and `sparse::Term`.
    """

class Action(enum.Enum):
    WAIT = 0

    TRAIN = 1

    RETURN = 2

    BEHIND = 3

    MERGE = 4

    SNAPSHOT = 5

    RESTORE = 6

    OVER = 7

    AUDIT = 8

    BRIEF_SNAPSHOT = 9

    RESULT_SNAPSHOT = 10

    CALIBRATE = 11

class Outcome(enum.Enum):
    WAIT = 0

    MEAN = 1

    FAILED = 2

    RESEND = 3

class MergeKind(enum.Enum):
    ADOPT_ORIGIN = 0

    ADOPT = 1

    MERGE = 2

    MOVE_BASE = 3

    LOAD_BASE = 4

class BaseRole(enum.IntEnum):
    """The part of the base in a snapshot or a restore."""

    NONE = 0

    SOURCE = 1

    TARGET = 2

class AuditResult(enum.IntEnum):
    """How the gradient of a batch follows from those of its parts."""

    NONE = 0

    UNDECIDED = 1

    MEAN = 2

    CLOSE = 3

    SUM = 4

    DIFFERS = 5

    VARIES = 6

class Certainty(enum.IntEnum):
    NONE = 0

    COUNTED = 1

    KNOWN = 2

class Effect(enum.IntEnum):
    """What a finding means for the run."""

    NOTE = 0
    """The run shows the text once."""

    WAITS = 1
    """
    The run waits for late workers, and shows the text when it first does so.
    """

    DIFFERENCE = 2
    """The result is not that of the script alone."""

    MULTIPLE = 3
    """A part must be a multiple of `number` positions."""

    NO_MERGES = 4
    """Merges would harm the script."""

    UNCHECKED = 5
    """
    The result may differ from that of the script alone, and no check can tell.
    """

    SLICED = 6
    """
    The worker has trained a slice of a batch. `number` is that step's `AuditResult`.
    """

    EACH_BATCH = 7
    """The script needs `PartRule.exchanges_each_batch`."""

    MIN_PART = 8
    """A part must have at least `number` positions."""

    NO_SERVERS = 9
    """The parameter server would refuse the script."""

class Position:
    """The last assignment, and where the worker and the run are now."""

    @property
    def step(self) -> int: ...

    @property
    def mode(self) -> Literal['alone', 'synchronous', 'local']: ...

    @property
    def parts(self) -> list[tuple[int, int]]:
        """Begin and end of each range of positions."""

    @property
    def is_extra(self) -> bool: ...

    @property
    def checks_norm(self) -> bool: ...

    @property
    def is_compared(self) -> bool: ...

    @property
    def is_replay(self) -> bool: ...

    @property
    def has_scaler(self) -> bool: ...

    @property
    def rule(self) -> paceline._base.backend.PartRule: ...

    @property
    def audit(self) -> paceline._base.backend.Audit: ...

    @property
    def group(self) -> int: ...

    @property
    def invitation(self) -> int: ...

    @property
    def next_step(self) -> int: ...

    @property
    def run_epoch(self) -> int: ...

class OpenMerge:
    """A `MergeTask` with the streams of its messages."""

    @property
    def kind(self) -> MergeKind: ...

    @property
    def depth(self) -> int: ...

    @property
    def terms(self) -> list[tuple[int, float, float]]: ...

    @property
    def groups(self) -> int | None: ...

    def read_term(self, term: int, message: Annotated[NDArray, dict(order='C', device='cpu')]) -> None: ...

    def write_change(self, message: Annotated[NDArray, dict(order='C', device='cpu')]) -> None: ...

class LockstepWorker:
    """
    A worker in lockstep. A method that may answer `WAIT` blocks for up to 100 ms first.
    """

    @staticmethod
    def join(description: str) -> LockstepWorker: ...

    def begin_phase(self, description: str) -> None: ...

    def next(self, epoch: int, until: int, sync_step: int) -> Action: ...

    def flush(self) -> Action: ...

    def linger(self, is_valid: bool) -> Action: ...

    def finish(self, is_valid: bool, has_failed: bool) -> Action: ...

    def position(self) -> Position: ...

    def drain(self) -> None:
        """Leaves the run after the present step. Any thread may call this."""

    def ending(self) -> Stop:
        """Call it after `Action.OVER`."""

    def leave(self) -> None: ...

    def vector(self) -> torch.Tensor:
        """Returns a view of `Exchange.vector`. It is valid until the next phase."""

    def discard_vector(self) -> None:
        """Frees the vector's memory until the next synchronous step."""

    def lend(self, tensors: TensorList, factor: float) -> None:
        """
        Works like `TensorList.gather`. The caller keeps the tensors until the exchange ends.
        """

    def set_flags(self, flags: paceline._base.backend.StepFlags) -> None: ...

    def ready(self, offset: int, weight: float) -> None: ...

    def has_outcome(self) -> bool:
        """Any thread may call this."""

    def await_mean(self, seconds: float) -> tuple[Outcome, float]:
        """Also returns the sum of the weights, with `Outcome.MEAN`."""

    def await_arrival(self, known: int, seconds: float) -> tuple[bool, int]:
        """
        Waits until the means begin at another offset than `known`. Returns whether the exchange has an outcome, and that offset.
        """

    def read_mean(self, tensors: TensorList, factor: float) -> None:
        """Works like `TensorList.scatter`."""

    def withdraw_mean(self) -> None: ...

    def reduced_flags(self) -> paceline._base.backend.ReducedFlags: ...

    def may_apply(self, norm: float) -> bool: ...

    def forbid_abort(self) -> None: ...

    def count_overhead(self, seconds: float) -> None: ...

    def end_step(self, sample: Sequence[float]) -> None: ...

    def abort_step(self) -> None: ...

    def begin_merge(self) -> OpenMerge: ...

    def end_merge(self, base_norm: float, hash: int, optimizer_hash: int) -> None: ...

    def base_role(self) -> BaseRole: ...

    def restoring_weights(self) -> StateBuffer | None: ...

    def restoring_state(self) -> StateBuffer | None: ...

    def done(self, weights: StateBuffer | None = None, state: StateBuffer | None = None, essential_bytes: int = 0, is_base: bool = False) -> None:
        """Ends a snapshot, or without arguments a restore."""

    def report(self, effect: Effect, kind: str, text: str, number: int) -> None: ...

    def send_sketch(self, sketch: paceline._base.backend.Sketch) -> None: ...

    def send_calibrated(self, task: int, nanoseconds: int) -> None: ...

    def share_decisions(self, decisions: StateBuffer) -> None: ...

    def take_decisions(self) -> StateBuffer | None: ...

    def send_evaluation(self, message: StateBuffer) -> None:
        """Its arrival ends a wait of the receiver, with `WAIT`."""

    def take_evaluation(self) -> StateBuffer | None: ...

    def begin_collective(self) -> bool: ...

    def offer(self, weight: float, norm: float) -> None: ...

    def gathered(self) -> None: ...

    def invitation(self) -> paceline._engines.group.Invitation: ...

    def group_store(self, id: int, host: str, port: int) -> None: ...

    def group_formed(self, id: int) -> None: ...

    def group_failed(self, id: int, problem: bytes) -> None: ...

class AuditDecision:
    """What follows from an audit."""

    @property
    def result(self) -> AuditResult: ...

    @property
    def warning(self) -> str: ...

    @property
    def limit(self) -> float: ...

    @property
    def cause(self) -> str: ...

    @property
    def advice(self) -> str: ...

    @property
    def findings(self) -> list[tuple[Effect, str, str]]: ...

class SoloAudit:
    """The audits that one worker makes alone."""

    def __init__(self, *, positions: int, min_part: int, grain: int, prefers_pairs: bool, capacity: int, may_count: bool, may_overflow: bool, must_split: bool) -> None: ...

    def begin(self, step: int, known: AuditResult) -> None: ...

    def use_whole_batches(self) -> None: ...

    def take(self, sketch: paceline._base.backend.Sketch) -> None: ...

    def advance(self) -> paceline._base.backend.Audit | None: ...

    @property
    def decision(self) -> AuditDecision: ...

class UpdateRule:
    """An optimizer that the servers can apply."""

    @property
    def name(self) -> str: ...

    @property
    def torch_class(self) -> str: ...

    @property
    def scalars(self) -> int:
        """For each tensor. The first one counts its steps."""

    @property
    def updates_tables(self) -> bool: ...

    @property
    def defaults(self) -> dict[str, float]:
        """The rule's options. A flag has a bool."""

def update_rules() -> list[UpdateRule]: ...

class Hyperparameters:
    """How the servers update one parameter group."""

    def __init__(self, name: str, lr: float = 0.0, skipped: Sequence[int] = [], **options: float) -> None: ...

    @property
    def lr(self) -> float: ...

    def state_keys(self) -> list[str]:
        """Returns PyTorch's names of the vectors that the servers keep."""

    def out_of_range(self) -> str:
        """Returns an option that has an impossible value, or an empty text."""

    def moving_all_rows(self) -> str:
        """Returns an option that a sparse table cannot have, or an empty text."""

    def needing_new_state(self, first: Hyperparameters) -> str:
        """Returns an option for which `first` keeps no state, or an empty text."""

class Answer(enum.Enum):
    WAIT = 0

    TRAIN = 1

    RETURN = 2

    READ = 3

    WRITE = 4

    OVER = 5

    HOLD = 6

    STATE = 7

class PolicyTraits:
    """What a policy may do to a script's steps."""

    @property
    def applies_whole_supersteps(self) -> bool: ...

    @property
    def drops_late_pushes(self) -> bool: ...

    @property
    def leaves_out_stragglers(self) -> bool:
        """Whether a synchronous step may end without its slowest workers."""

def traits_of(policy: str) -> PolicyTraits: ...

class PolicyWorker:
    """
    A worker of the parameter server. A method that may answer `WAIT` blocks for up to 100 ms first.
    """

    @staticmethod
    def join(description: str, groups: Sequence[Hyperparameters], vectors: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]) -> PolicyWorker: ...

    def drain(self) -> None: ...

    def finish(self, has_failed: bool) -> Answer: ...

    def ending(self) -> Stop: ...

    def leave(self) -> None: ...

    def next(self, until: int) -> tuple[Answer, tuple[int, int]]:
        """Also returns the first position and the size of the newest batch."""

    def partitions(self) -> list[int]:
        """
        Returns the partitions whose samples the worker trains in that batch. An empty list stands for all.
        """

    def upcoming(self, max_batches: int) -> list[tuple[int, int]]: ...

    def shards(self) -> list[torch.Tensor]:
        """
        Returns views of the flat parameters after `READ`. They are valid until `done`.
        """

    def store(self, tensors: TensorList) -> list[int]:
        """Works like `TensorList.scatter`, on the parameters of a `WRITE`."""

    def done(self) -> None: ...

    def read(self, offset: int, out: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]) -> bool: ...

    def write(self, gradients: TensorList, factor: float, unscaling: float = 1.0) -> list[int]:
        """
        Works like `TensorList.gather`, on the open step's push. Returns `checksums(unscaling)`.
        """

    def announce(self, offset: int) -> None: ...

    def end_step(self, groups: Sequence[Hyperparameters], weight: float, max_norm: float, max_value: float, seconds: float, loss: float | None = None) -> None:
        """An empty list of groups says that the step has failed."""

    def loss(self) -> float | None:
        """
        Returns the mean loss of the last update's pushes, if they all have one.
        """

    def changed_rows(self, table: int) -> bytearray | None:
        """Returns the row numbers as int32, or None for all rows."""

    def read_rows(self, table: int, rows: Annotated[NDArray[numpy.int64], dict(order='C', device='cpu')], out: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]) -> bool: ...

    def add_rows(self, table: int, rows: Annotated[NDArray[numpy.int64], dict(order='C', device='cpu')], values: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]) -> None: ...

    def report_timing(self, side_seconds: float, run_seconds: float) -> None: ...

    def report_difference(self, kind: str, text: str) -> None:
        """The finding is sent with the next push."""

    def report_unchecked(self, kind: str, text: str) -> None:
        """The finding is sent at once."""

    def state_facts(self, description: str) -> None:
        """Sends the `profile` of this JSON object as protocol::StepFacts."""

    def report_audits(self, result: AuditResult, passed: int, tolerance: float, absence: tuple[int, int], refusal: str) -> None:
        """Sends protocol::Audited."""

    def audit_result(self) -> AuditResult: ...

    def share_rates(self, step: int, rates: Sequence[float]) -> None: ...

    def await_rates(self, step: int) -> tuple[Answer, int, list[float]]:
        """Also returns the step of the main script's last rates, and the rates."""

    def share_result(self, step: int, best_step: int | None, is_final: bool) -> None: ...

    def main_result(self) -> tuple[int, int | None, bool] | None:
        """Returns the arguments of the main script's last `share_result`."""

    def start(self) -> str:
        """
        Returns the `start` in the description of the run's first script, once `next` has given a batch.
        """

    def give_state(self, state: StateBuffer | None) -> None:
        """With None, the run keeps its older state."""

    def first_state(self) -> StateBuffer | None:
        """
        Returns the state that the script must load before its first batch, if any.
        """

    def await_first_state(self) -> Answer:
        """Returns `RETURN` once `first_state` has the run's answer."""

    def share_variables(self, variables: StateBuffer) -> None: ...

    def take_variables(self) -> StateBuffer | None:
        """
        Returns what the main script has last given to `share_variables`, if that is new.
        """

    def fetch_optimizer(self) -> None: ...

    def await_optimizer(self, vectors: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')], scalars: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]) -> Answer: ...

    def await_parameters(self, out: Annotated[NDArray[numpy.float32], dict(order='C', device='cpu')]) -> Answer:
        """The answer to `fetch_optimizer` has the parameters too."""

class DataSetClient:
    """See paceline/runtime/worker/data_set_client.h."""

    @staticmethod
    def start(from_agent: int, rank: int, machine: bytes, names: Sequence[str], sizes: Sequence[int], is_named: bool, totals: Sequence[Sequence[tuple[str, str, Sequence[float]]]]) -> DataSetClient: ...

    def await_end(self) -> Stop | None:
        """Waits up to 100 ms, and returns None if the query goes on."""

    def answer(self) -> tuple[list[str], list[int], list[tuple[str, str, list[float]]]] | None:
        """
        Returns the names, the sizes and the totals of all partitions, or None if the run has ended. Call it after `await_end` has returned a reason.
        """

class PartitionedStream:
    """See PartitionedOrder in paceline/core/sample_order.h."""

    def __init__(self, seed: int, sizes: Sequence[int]) -> None: ...

    def samples(self, begin: int, end: int) -> list[int]:
        """Returns the indices of the samples at these positions."""
