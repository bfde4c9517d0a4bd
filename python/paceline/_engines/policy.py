"""The back end of the parameter server. It calls the functions of paceline/python_bridge/policy.h.

The run hands out the positions of one stream. Each step of the script has the same number of them, which is 1 for
whole batches.
"""

from __future__ import annotations

import base64
import ctypes
import dataclasses
import enum
import functools
import io
import itertools
import json
import math
import time
import zlib
from collections.abc import Callable, Iterator, Sequence
from ctypes import c_uint64, c_void_p
from typing import Any, Literal

import torch

from paceline._base import advice, process, saving, transfers
from paceline._base.backend import ENDLESS, Assignment, Effect, Enrollment, Part, Pause, Reason
from paceline._base.clock import clock
from paceline._base.environment import Settings, library
from paceline._data.order import Order
from paceline._engines.policy_state import PolicyState
from paceline._engines.push import Push
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._engines.stopwatch import Stopwatch
from paceline._engines.weight_guard import WeightGuard
from paceline._state import state
from paceline._state.replica import Replica
from paceline._state.tensors import FlatModel, chunks_of, crossing_type
from paceline.errors import InvalidArgument

_MAX_SHARDS = 1000  # cluster.servers has the same limit.
_MAX_POSITIONS = 2**24  # core::BatchSplit has the same limit.
_MAX_START = 16384  # Bytes of a text in a message.
_MAX_FINDING = 500  # Characters. protocol::Finding allows 2000 bytes.
_MAX_SHUFFLING = 12000  # Bytes for the states of two generators.
_ENDLESS_EPOCH = 2**40  # Length of the run's epochs if the workers share no loader, or one of unknown length.
_FETCH_TIMEOUT = 600  # Seconds for the servers to send the optimizer's state.
_TIMING_EVERY = 0.5  # Seconds between two reports of the script's times.

# Values of paceline/python_bridge/exchange.h.
_Answer = enum.IntEnum("_Answer", "WAIT TRAIN RETURN READ WRITE OVER HOLD STATE", start=0)


def _store(shards: Sequence[torch.Tensor], model: FlatModel) -> None:
    """Copies the flat vector into the model. Only a chunk that spans two shards needs a second copy."""
    tensors, starts = model.tensors(), [0, *itertools.accumulate(map(len, shards))]

    def job() -> None:
        for chunk in chunks_of(tensors, model.offsets):
            slices = (
                shard[max(0, chunk.start - start) : max(0, chunk.stop - start)] for shard, start in zip(shards, starts)
            )
            first, *others = filter(len, slices)
            chunk.unpack(
                transfers.upload(
                    torch.cat([first, *others]) if others else first, chunk.device, crossing_type(chunk.dtype, 1)
                )
            )

    model.copier.run(job, tensors)


def check_wrappers(replica: Replica) -> None:
    """Raises InvalidArgument if the script wraps its optimizer in one that the servers do not know."""
    if wrappers := replica.unknown_wrappers:
        raise InvalidArgument(
            f"under {advice.SERVER_OPTION} the servers cannot apply the wrapper {type(wrappers[0]).__name__}",
            f"leave out {advice.SERVER_OPTION}",
        )


def _check_repeatable(replica: Replica) -> None:
    """The servers decode a wrong sum if two workers compute different gradients for one batch."""
    if replica.order is None:
        fix = advice.choose("give the loader to paceline.prepare(), or leave out --code", "leave out --code")
        raise InvalidArgument("a gradient code needs a shared DataLoader", fix)
    if replica.scalers:
        raise InvalidArgument(
            "a gradient code cannot use a GradScaler, because the workers' scales differ", "leave out --code"
        )


def _shuffling_text(order: object) -> str:
    """Returns the states from which the script shuffles. Without them, the run's seed decides the order."""
    if not isinstance(order, Order) or not (states := order.shuffling_states()):
        return ""
    file = io.BytesIO()
    state.pack(states, lambda _: file)
    text = base64.b64encode(zlib.compress(file.getvalue())).decode()
    return text if len(text) <= _MAX_SHUFFLING else ""


class PolicyBackend:
    """Joins the run when it is made. It is a `ServerBackend`.

    The worker pushes the gradient of each part, and the servers apply it. A fast worker may get several parts of one
    step, and then only the first one moves its schedulers. Under a gradient code, several workers compute a part with
    the same random numbers.

    Raises
    ------
    InvalidArgument
        The run does not take this worker, or the servers cannot do what its optimizer does.
    """

    replicates: Literal[False] = False

    def __init__(self, settings: Settings, enrollment: Enrollment, replica: Replica) -> None:
        if settings.code:
            _check_repeatable(replica)
        check_wrappers(replica)
        self._library = library()
        self._settings = settings
        self._enrollment = enrollment
        self._replica = replica
        self._step_positions = enrollment.units if 2 * enrollment.least <= enrollment.units <= _MAX_POSITIONS else 1
        self._batch = (c_uint64 * 2)()  # First position and count of what the run gives this worker now.
        self._stopwatch = Stopwatch()
        self._timing_due = 0.0  # Age of the training at which the run gets the next times.
        self._is_in_loop = False  # Whether the last answer to the script was a part.
        self._warn = functools.cache(functools.partial(process.logger.warning, "paceline: %s"))
        self._has_position = False
        self._is_restored = False  # Whether the run has replaced some state, and the session does not know it yet.
        self._trained_epoch: int | None = None  # Epoch of this worker's last batch.
        self._is_pushed = False  # Whether the servers have the gradient of the open window.
        # Whether the script has ended a window without a step, and the run does not know that yet.
        self._has_unreported_end = False
        self._is_over = False
        self._servers = ServerOptimizer(replica.model, replica.optimizers)
        report_difference = functools.partial(self.report, Effect.DIFFERENCE)
        self._push = Push(self._library, replica, report_difference, overlaps=not settings.code)
        self._push.take_over_clipping()
        self._guard = WeightGuard(replica.model, self._library.paceline_policy_read, report_difference)
        self._own_weights = replica.model.sample(2)
        self._state = PolicyState(self._library, settings, replica, self._servers, self._fetch_optimizer)
        self._report_unchecked = functools.cache(self._library.paceline_policy_report_unchecked)
        progress = replica.progress
        self._last_step = progress.run_start + enrollment.last_step if enrollment.last_step else 0
        self._join(settings)
        if text := self._servers.substitution:
            report_difference("optimizer", text)

    def next(self, epoch: int, until: int, sync_step: int) -> Assignment | Pause:
        answer = self._await_position(until)
        # The model has exact weights between two batches, but a code needs the same weights on all workers.
        if answer == _Answer.HOLD:
            self._guard.compare()
            self._library.paceline_policy_done()
            answer = self._await_position(until)
        self._end_lap(stays_in_loop=answer == _Answer.TRAIN)
        progress, part = self._replica.progress, self._part(*self._batch)
        if not self._has_position:
            self._has_position = True
            self._adopt_start()
            self._is_restored |= self._state.begin()
        last_step = self._last_step or self._replica.last_scheduled_step
        reached = min(part.step, last_step - progress.run_start) if last_step else part.step
        if self._is_restored:
            self._is_restored = False
            return Pause(Reason.RESTORED, reached)
        if answer == _Answer.TRAIN:
            # A part without samples moves the schedulers too, and pushes no rate.
            if part.step >= progress.step - progress.run_start:
                self._replica.skip_to(progress.run_start + part.step)
                self._replica.step_groups = self._servers.hyperparameters()
            self._push.begin()
            return self._assignment(part, progress.step - progress.run_start)
        if self._settings.is_main_now and self._trained_epoch == epoch:
            self._state.offer()
        # At an epoch's first position the main worker has the model of the epoch before, and may save it as that.
        is_at_end = self._settings.is_main_now or progress.run_start + reached == last_step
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
        last, most = after.parts[0], self._enrollment.reads_ahead + 2
        # It leases one step at a time, in the order of the ranks.
        if self._settings.policy == "bsp" and self._step_positions > 1:
            yield from (self._assignment(last._replace(step=step)) for step in itertools.count(last.step + 1))
        batches = (c_uint64 * (2 * most))()
        while True:  # The run leases more batches while the loader reads.
            numbers = [*self._batch, *batches[: 2 * self._library.paceline_policy_upcoming(batches, most)]]
            known = list(map(self._part, numbers[::2], numbers[1::2]))
            if last not in known[:-1]:
                return
            last = known[known.index(last) + 1]
            yield self._assignment(last)

    def end_step(self, sample: Sequence[float]) -> None:
        self._trained_epoch = self._replica.progress.epoch
        if not self._is_pushed:
            if self._replica.progress.open_steps:
                self._servers.check_skipped()
            self._has_unreported_end = True  # If an exception has ended the window, the batch must go back to the run.
        self._is_pushed = False

    def report(self, effect: Effect, kind: str, text: str, number: int = 0) -> None:
        if effect is Effect.DIFFERENCE:  # A run with a policy repeats no step.
            self._library.paceline_policy_report(kind.encode(), text.encode())
        elif effect is Effect.UNCHECKED:
            self._report_unchecked(kind.encode(), text[:_MAX_FINDING].encode())
        elif effect is Effect.NOTE:
            self._warn(text)

    def flush(self) -> Pause:
        """The script's next loop goes on where the stream is."""
        self._end_lap(stays_in_loop=False)
        return Pause(Reason.COMPLETE, self._replica.progress.step - self._replica.progress.run_start)

    def drain(self) -> None:
        self._library.paceline_policy_drain()

    def finish(self, is_sound: bool, has_failed: bool) -> None:
        try:
            if not self._is_over:
                self._state.end(has_failed, self._enrollment.epoch_steps)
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
            "epoch_positions": self._step_positions
            * (self._enrollment.epoch_steps or _ENDLESS_EPOCH // self._step_positions),
            # All workers meet there, even if the schedule counts epochs.
            "last_step": self._last_step or self._replica.schedule_end or 0,
            "reads_ahead": 0 if settings.code else self._enrollment.reads_ahead,
            "start": {
                "step": progress.run_start,
                "epoch": progress.epoch,
                "epoch_step": progress.run_start - progress.epoch_start if self._enrollment.epoch_steps else 0,
                "batch_size": self._enrollment.samples or None,
                "batch_positions": self._step_positions,
                "least_part": self._enrollment.least,
                "shuffling": _shuffling_text(self._replica.order),
                "batching": self._enrollment.batching,
            },
            "optimizers": servers.configs,
            "scalars": scalars,
            "profile": self._enrollment.profile,
            "weight_bytes": self._enrollment.weight_bytes,
            "training_bytes": 0,  # The servers hold the optimizer's state.
        }
        problem = ctypes.create_string_buffer(1000)
        if self._library.paceline_policy_join(
            json.dumps(description).encode(), vectors.data_ptr(), vectors.numel(), problem, len(problem)
        ):
            raise InvalidArgument(problem.value.decode(errors="replace"))

    def _adopt_start(self) -> None:
        """The stream begins where the run's first script began.

        This script may have begun elsewhere, from a file of its own.
        """
        text = ctypes.create_string_buffer(_MAX_START + 1)
        self._library.paceline_policy_start(text, len(text))
        try:
            start = json.loads(text.value)
            step, epoch, epoch_step = int(start["step"]), int(start["epoch"]), int(start.get("epoch_step", 0))
            if isinstance(order := self._replica.order, Order) and start.get("shuffling"):
                order.share(
                    epoch, state.load(state.unpack(io.BytesIO(zlib.decompress(base64.b64decode(start["shuffling"])))))
                )
        except Exception:  # Bytes from a peer can make the parsers raise anything.
            raise InvalidArgument(
                f"the run has begun at {text.value!r:.80}",
                "use the same script and version of Paceline on all machines",
            ) from None
        progress = self._replica.progress
        if not self._enrollment.epoch_steps:
            self._is_restored |= step != progress.run_start or (not progress.epoch_start and epoch != progress.epoch)
            progress.run_start, progress.epoch = step, progress.epoch if progress.epoch_start else epoch
            return
        epoch_start = step - epoch_step + (progress.epoch - epoch) * self._enrollment.epoch_steps
        if (step, epoch_start) != (progress.run_start, progress.epoch_start):
            # The script has resumed by its epoch alone, and its schedulers have counted the steps of the earlier
            # epochs.
            if progress.step == step and progress.epoch != epoch:
                progress.step = progress.updates = epoch_start
            progress.run_start, progress.epoch_start, self._is_restored = step, epoch_start, True

    def _part(self, position: int, count: int) -> Part:
        step, begin = divmod(position, self._step_positions)
        return Part(step, begin, begin + count if self._step_positions > 1 else self._enrollment.units)

    def _assignment(self, part: Part, next_step: int = 0) -> Assignment:
        """The schedulers have counted the steps before `next_step` already."""
        is_extra = part.step < next_step
        push = functools.partial(self._send, is_extra)
        return Assignment(max(next_step, part.step), "pushed", [part], is_extra, on_gradient=self._push.add, push=push)

    def _send(self, is_extra: bool, weight: float) -> None:
        self._servers.check_update(is_first=not self._is_pushed)
        self._guard.check()
        self._is_pushed = True
        self._stopwatch.add_part(clock.take(), self._batch[1] / self._step_positions)
        if not (is_extra and self._replica.step_groups):
            self._replica.step_groups = self._servers.hyperparameters()
        if (unscaling := self._servers.unscaling()) is None:
            self._skip()
        else:
            # A code weights a part by its positions, but a short batch has other shares.
            correction = round(weight * self._step_positions / self._batch[1], 9) if self._settings.code else 1
            groups = self._servers.with_skipped(self._replica.step_groups, lambda parameter: parameter.grad is None)
            self._end_step(
                groups if self._push.complete(unscaling, correction) and math.isfinite(weight) else [], weight
            )
        self._await_position(ENDLESS)  # The script finds the new weights after its step, as it does alone.
        self._replica.next_own_step = self._replica.progress.run_start + self._part(*self._batch).step

    def _skip(self) -> None:
        self._push.skip()
        self._end_step(
            self._servers.with_skipped([config | {"lr": 0.0} for config in self._servers.configs], lambda _: True),
            weight=0,
        )

    def _end_step(self, groups: list[dict[str, Any]], weight: float) -> None:
        self._library.paceline_policy_end_step(
            json.dumps(groups).encode(), weight, self._push.max_norm, self._push.max_value
        )

    def _end_lap(self, stays_in_loop: bool) -> None:
        """The script has asked for its next batch, or has left its loop."""
        stopwatch, seconds, age = self._stopwatch, clock.take(), clock.age()
        if self._is_in_loop:
            stopwatch.add_rest(seconds)
        elif self._has_position:
            stopwatch.add_outside(seconds)
        self._is_in_loop = stays_in_loop
        if not stays_in_loop or age >= self._timing_due:
            self._timing_due = age + _TIMING_EVERY
            # Only the main worker reports its time outside the steps, because only its script does all that the script
            # would do alone. On another worker, a stall would look like such work.
            totals = (stopwatch.side_seconds, age) if self._settings.is_main_now else (0, 0)
            self._library.paceline_policy_timing(stopwatch.step_seconds, *totals)

    def _await_position(self, until: int) -> int:
        answer = self._ask(lambda: self._library.paceline_policy_next(until * self._step_positions, self._batch))
        if answer == _Answer.OVER:
            self._is_over = True
            raise process.ending(self._settings.is_main_now, self._library.paceline_policy_ending)
        return answer

    def _ask(self, question: Callable[[], int]) -> int:
        """Calls `question` until the session has something to do.

        Meanwhile it serves the run's requests for the replica.
        """
        if self._has_unreported_end:
            self._has_unreported_end = False
            self._guard.compare()
            self._skip()
        while (answer := question()) not in (_Answer.TRAIN, _Answer.HOLD, _Answer.RETURN, _Answer.OVER):
            if answer == _Answer.WAIT:
                saving.show_wait()
                continue
            if answer == _Answer.STATE:
                self._state.give()
                continue
            if answer == _Answer.READ:
                self._replica.model.read(self._replica.model.view(*self._shards()))
            elif answer == _Answer.WRITE:
                self._write_model()
            self._library.paceline_policy_done()
        return answer

    def _fetch_optimizer(self, vectors: torch.Tensor, scalars: torch.Tensor) -> bool:
        self._library.paceline_policy_fetch_optimizer()
        deadline, answer = time.monotonic() + _FETCH_TIMEOUT, _Answer.WAIT
        while answer == _Answer.WAIT and time.monotonic() < deadline:
            saving.show_wait()
            answer = self._library.paceline_policy_optimizer(
                vectors.data_ptr(), vectors.numel(), scalars.data_ptr(), scalars.numel()
            )
        return answer == _Answer.RETURN

    def _shards(self) -> list[torch.Tensor]:
        """Returns views of the memory that the worker offers now. The first parameters have one shard."""
        addresses, counts = (c_void_p * _MAX_SHARDS)(), (c_uint64 * _MAX_SHARDS)()
        offered = range(self._library.paceline_policy_views(addresses, counts, _MAX_SHARDS))
        return [transfers.floats_at(addresses[index] or 0, counts[index]) for index in offered if counts[index]]

    def _write_model(self) -> None:
        _store(self._shards(), self._replica.model)
        self._guard.note_pull()
        self._replica.mark_refreshed()
        if not self._has_position:  # A script without a loader has computed a gradient of its own weights by now.
            self._is_restored |= not self._replica.model.still_has(self._own_weights)
        self._push.note_buffers()
