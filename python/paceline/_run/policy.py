"""The back end of the parameter server. It calls the functions of paceline/trainers/embedded/policy.h.

The run hands out the positions of one stream. Position p is the script's step p since the run's start, whoever trains it.
"""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import enum
import json
from collections.abc import Callable, Iterator, Sequence
from ctypes import POINTER, c_char_p, c_float, c_int, c_size_t, c_uint64, c_void_p

import torch

from paceline._base import advice, process
from paceline._base.backend import ENDLESS, Assignment, Effect, Enrollment, Part, Pause, Reason
from paceline._base.environment import Settings, Signatures, declare
from paceline._run import saving
from paceline._run.server_optimizer import ServerOptimizer
from paceline._state.replica import Replica
from paceline._state.tensors import FlatModel, FlatView
from paceline.errors import InvalidArgument

_SIGNATURES: Signatures = {
    "join": (c_int, [c_char_p, c_void_p, c_size_t, c_char_p, c_size_t]),
    "next": (c_int, [c_uint64, POINTER(c_uint64)]),
    "upcoming": (c_size_t, [POINTER(c_uint64), c_size_t]),
    "end_step": (None, []),
    "finish": (c_int, [c_int]),
    "views": (c_size_t, [POINTER(c_void_p), POINTER(c_uint64), c_size_t]),
    "done": (None, [POINTER(c_float), c_size_t]),
    "start": (None, [c_char_p, c_size_t]),
    "drain": (None, []),
    "ending": (c_int, [c_char_p, c_size_t, POINTER(c_int)]),
    "leave": (None, []),
}
_MAX_SHARDS = 1000  # cluster.servers has the same limit.
_MAX_CACHED_VIEWS = 16  # The worker reuses its buffers.
_ENDLESS_EPOCH = 2**40  # Length of the run's epochs if the workers share no loader, or one of unknown length.

# Values of paceline/trainers/embedded/exchange.h.
_Answer = enum.IntEnum("_Answer", "WAIT TRAIN RETURN READ WRITE GRADIENT OVER", start=0)


class _Memory:
    """Shows the worker's memory as one vector. That vector is a copy, unless the shards lie side by side."""

    def __init__(self, worker: ctypes.CDLL, model: FlatModel) -> None:
        self._library = worker
        self._model = model
        self._addresses, self._counts = (c_void_p * _MAX_SHARDS)(), (c_uint64 * _MAX_SHARDS)()
        self._views: dict[int, FlatView] = {}  # The key is a shard's address, or 0 for the copy.

    @contextlib.contextmanager
    def open(self, fills: bool) -> Iterator[FlatView]:
        """Gives the memory that the worker offers now. The caller either fills it or reads it."""
        count = self._library.paceline_policy_views(self._addresses, self._counts, _MAX_SHARDS)
        offered = [(address, size) for address, size in zip(self._addresses[:count], self._counts[:count]) if address and size]
        if all(address + size * ctypes.sizeof(c_float) == after for (address, size), (after, _) in zip(offered, offered[1:])):
            offered = [(offered[0][0], sum(size for _, size in offered))]
        memory = [(c_float * size).from_address(address) for address, size in offered]
        shards = [torch.frombuffer(buffer, dtype=torch.float32) for buffer in memory]
        key = shards[0].data_ptr() if len(shards) == 1 else 0
        if key not in self._views:
            if len(self._views) == _MAX_CACHED_VIEWS:
                self._views.clear()
            self._views[key] = self._model.view(shards[0] if key else shards[0].new_empty(self._model.size))
        flat = self._views[key]
        if not key and not fills:
            torch.cat(shards, out=flat.vector)
        yield flat
        if not key and fills:
            for shard, piece in zip(shards, flat.vector.split([len(view) for view in shards])):
                shard.copy_(piece)


def _check_repeatable(replica: Replica) -> None:
    """The servers decode a wrong sum if two workers compute different gradients for one batch."""
    if replica.order is None:
        fix = advice.choose("give the loader to paceline.prepare(), or leave out --sync", "leave out --sync")
        raise InvalidArgument("--sync with --code needs a shared DataLoader", fix)
    if replica.scalers:
        raise InvalidArgument("--sync with --code cannot use a GradScaler, because the workers' scales differ", "leave out --sync")


class PolicyBackend:
    """Joins the run when it is made. It is a `Backend`.

    The worker pushes each gradient, and the servers apply it. Under a gradient code a batch is a partition, and several workers
    compute it with the same random numbers.

    Raises
    ------
    InvalidArgument
        The run does not take this worker, or the servers cannot do what its optimizer does.
    """

    replicates = False

    def __init__(self, settings: Settings, enrollment: Enrollment, replica: Replica) -> None:
        if settings.code:
            _check_repeatable(replica)
        self._library = declare("paceline_policy", _SIGNATURES)
        self._settings = settings
        self._enrollment = enrollment
        self._replica = replica
        self._position = c_uint64()  # Batch that the run gives this worker now.
        self._has_position = False
        self._is_restored = False  # Whether the run has replaced some state, and the session does not know it yet.
        self._trained_epoch: int | None = None  # Epoch of this worker's last batch.
        self._is_pushed = False  # Whether the servers have the gradient of the open turn.
        self._owes_end = False  # Whether the script has ended a turn without a step, and the run does not know that yet.
        self._is_over = False
        self._servers = ServerOptimizer(replica.model.modules, replica.optimizers)
        replica.set_model(self._servers.model)
        self._memory = _Memory(self._library, replica.model)
        self._own_weights = replica.model.sample(2)
        progress = replica.progress
        if enrollment.epoch_steps:
            progress.epoch_start = progress.run_start  # The stream begins with an epoch, so an interrupted one begins anew.
        self._last_step = progress.run_start + enrollment.last_step if enrollment.last_step else 0
        self._join(settings)

    def next(self, epoch: int, until: int, sync_step: int) -> Assignment | Pause:
        answer = self._await_position(until)
        progress, position = self._replica.progress, self._position.value
        if not self._has_position:
            self._has_position = True
            self._adopt_start()
        reached = min(position, self._last_step - progress.run_start) if self._last_step else position
        if self._is_restored:
            self._is_restored = False
            return Pause(Reason.RESTORED, reached)
        if answer == _Answer.TRAIN:
            step = progress.step - progress.run_start
            # An earlier position is the batch of a lost worker. The schedulers have counted it already.
            return dataclasses.replace(self._whole(position), step=max(step, position), is_extra=position < step)
        # At an epoch's first position the main worker has the model of the epoch before, and may save it as that.
        is_at_end = self._settings.is_main_now or progress.run_start + reached == self._last_step
        if steps := self._enrollment.epoch_steps:
            ahead = (progress.run_start + reached - is_at_end - progress.epoch_start) // steps
        else:  # The script must read each epoch to find its end.
            ahead = int(reached - is_at_end >= until)
        if self._trained_epoch == epoch or ahead <= (self._trained_epoch is not None):
            return Pause(Reason.COMPLETE, until)
        return Pause(Reason.BEHIND, reached, progress.epoch + ahead)

    def upcoming(self, after: Assignment) -> Iterator[Assignment]:
        if self._settings.code:  # The lease also has the partitions of other workers.
            return
        last, positions = after.parts[0].step, (c_uint64 * (self._enrollment.reads_ahead + 2))()
        while True:  # The run leases more batches while the loader reads.
            count = self._library.paceline_policy_upcoming(positions, len(positions))
            known = [self._position.value, *positions[:count]]
            if last not in known[:-1]:
                return
            last = known[known.index(last) + 1]
            yield self._whole(last)

    def takes_update(self, optimizer: torch.optim.Optimizer) -> bool:
        self._servers.check_update(is_first=not self._is_pushed)
        self._is_pushed = True
        self._library.paceline_policy_end_step()
        self._await_position(ENDLESS, has_gradient=True)  # The script finds the new weights after its step, as it does alone.
        return True

    def end_step(self, sample: Sequence[float]) -> None:
        self._trained_epoch = self._replica.progress.epoch
        if not self._is_pushed:
            if self._replica.progress.open_steps:
                self._servers.check_skipped()
            self._owes_end = True  # If an exception has ended the turn, the batch must go back to the run.
        self._is_pushed = False

    def abort_step(self) -> None:
        raise AssertionError("only a step with an exchange can abort")

    def pin_step(self) -> None:
        """No step can abort."""

    def report(self, effect: Effect, kind: str, text: str, number: int = 0) -> None:
        """A run with a policy repeats no step, and does not claim to be exact."""

    def send_sketch(self, sketch: object) -> None:
        """The parameter server makes no audits."""

    def share_decisions(self) -> None:
        """A run with a policy has no replicas."""

    def flush(self) -> Pause:
        """The script's next loop goes on where the stream is."""
        return Pause(Reason.COMPLETE, self._replica.progress.step - self._replica.progress.run_start)

    def begin_phase(self, enrollment: Enrollment, replica: Replica) -> None:
        raise InvalidArgument(
            "the script trains a second time, or trains further parameters, but under --sync the servers hold one fixed model",
            "leave --sync out, or start a run for each phase",
        )

    def linger(self) -> None:
        raise SystemExit(0)

    def drain(self) -> None:
        self._library.paceline_policy_drain()

    def finish(self, is_sound: bool, has_failed: bool) -> None:
        try:
            if not self._is_over:
                self._ask(lambda: self._library.paceline_policy_finish(has_failed))
        finally:
            self._library.paceline_policy_leave()

    def abandon(self) -> None:
        self._library.paceline_policy_leave()

    def _join(self, settings: Settings) -> None:
        model, progress, servers = self._replica.model, self._replica.progress, self._servers
        vectors, scalars = servers.hand_over()
        description = dataclasses.asdict(settings) | {
            "tensors": servers.describe(),
            "untrained": model.frozen_hash(),
            "epoch_steps": self._enrollment.epoch_steps or _ENDLESS_EPOCH,
            "last_step": self._last_step,
            "reads_ahead": 0 if settings.code else self._enrollment.reads_ahead,
            "start": {
                "step": progress.run_start,
                "epoch": progress.epoch,
                "batch_size": self._enrollment.samples or None,
                "batching": self._enrollment.batching,
            },
            "optimizers": servers.configs,
            "scalars": scalars,
            "profile": self._enrollment.profile,
            "weight_bytes": self._enrollment.weight_bytes,
        }
        problem = ctypes.create_string_buffer(1000)
        if self._library.paceline_policy_join(json.dumps(description).encode(), vectors.data_ptr(), vectors.numel(), problem, len(problem)):
            raise InvalidArgument(problem.value.decode(errors="replace"))

    def _adopt_start(self) -> None:
        """The stream begins where the run's first script began. This script may have begun elsewhere, from a file of its own."""
        text = ctypes.create_string_buffer(5000)
        self._library.paceline_policy_start(text, len(text))
        try:
            start = json.loads(text.value)
            step, epoch = int(start["step"]), int(start["epoch"])
        except (ValueError, KeyError, TypeError, OverflowError):
            raise InvalidArgument(f"the run has begun at {text.value!r:.80}", "use the same version of Paceline on all machines") from None
        progress = self._replica.progress
        if not self._enrollment.epoch_steps:
            self._is_restored |= step != progress.run_start or (not progress.epoch_start and epoch != progress.epoch)
            progress.run_start, progress.epoch = step, progress.epoch if progress.epoch_start else epoch
            return
        epoch_start = step + (progress.epoch - epoch) * self._enrollment.epoch_steps
        if (step, epoch_start) != (progress.run_start, progress.epoch_start):
            if progress.step == step:  # The script counts only epochs, and its schedulers have the steps of those.
                progress.step = progress.updates = epoch_start
            progress.run_start, progress.epoch_start, self._is_restored = step, epoch_start, True

    def _whole(self, position: int) -> Assignment:
        return Assignment(position, "whole", [Part(position, 0, self._enrollment.units)])

    def _await_position(self, until: int, has_gradient: bool = False) -> int:
        answer = self._ask(lambda: self._library.paceline_policy_next(until, self._position), has_gradient)
        if answer == _Answer.OVER:
            self._is_over = True
            raise process.ending(self._settings.is_main_now, self._library.paceline_policy_ending)
        return answer

    def _ask(self, question: Callable[[], int], has_gradient: bool = False) -> int:
        """Repeats the question, and serves the requests for the replica, until the session has something to do."""
        if self._owes_end:
            self._owes_end = False
            self._library.paceline_policy_end_step()
        while (answer := question()) not in (_Answer.TRAIN, _Answer.RETURN, _Answer.OVER):
            if answer == _Answer.WAIT:
                saving.show_wait()
                continue
            rates = []
            if answer == _Answer.READ:
                with self._memory.open(fills=True) as flat:
                    self._replica.read_model(flat)
            elif answer == _Answer.WRITE:
                self._write_model()
            elif answer == _Answer.GRADIENT:
                with self._memory.open(fills=True) as flat:
                    rates = self._servers.read_gradient(flat, is_skipped=not has_gradient)
            self._library.paceline_policy_done((c_float * len(rates))(*rates), len(rates))
        return answer

    def _write_model(self) -> None:
        with self._memory.open(fills=False) as flat:
            self._replica.write_model(flat)
        if not self._has_position:  # A script without a loader has computed a gradient of its own weights by now.
            self._is_restored |= not self._replica.model.still_has(self._own_weights)
        self._servers.note_buffers()
