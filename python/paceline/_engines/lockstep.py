"""The client of the lockstep engine. It drives a `LockstepWorker` (python/worker/bind_lockstep.cc).

Python's part of a step ends here. paceline/lockstep/README.md follows the step through the worker and the coordinator.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import json
import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Literal, cast

import torch
from torch.utils.dlpack import to_dlpack

from paceline._base import process, saving
from paceline._base.arguments import MAX_COUNT
from paceline._base.backend import (
    Assignment,
    DecisionsArrived,
    Effect,
    Enrollment,
    Part,
    Pause,
    Reason,
    ReducedFlags,
    Rerouted,
    Sketch,
    StepFlags,
)
from paceline._base.environment import Settings
from paceline._engines.collective import CollectiveExchange, TypedView
from paceline._engines.group import Group, Placement
from paceline._engines.zero_copy import ZeroCopyView
from paceline._state import state
from paceline._state.base import MergeTask
from paceline._state.replica import Replica, essential_bytes
from paceline._worker import Action, BaseRole, LockstepWorker, MergeKind, Outcome, Position, Precision, StateBuffer

_SNAPSHOTS = (Action.SNAPSHOT, Action.BRIEF_SNAPSHOT, Action.RESULT_SNAPSHOT)
# Pauses in which the worker has a job besides training.
_JOBS = {Action.AUDIT: Reason.AUDIT, Action.CALIBRATE: Reason.CALIBRATE}
_REASONS = {Action.RETURN: Reason.COMPLETE, Action.BEHIND: Reason.BEHIND, Action.RESTORE: Reason.RESTORED}
_PRECISIONS = {torch.float16: Precision.FLOAT16, torch.bfloat16: Precision.BFLOAT16, torch.float32: Precision.FLOAT32}
_MAX_EVALUATIONS = 1024  # Messages that one call takes.
_WAIT_SECONDS = 0.1  # Python looks for signals between two waits.
# Pause for each open all-reduce. The worker polls, because it cannot block on NCCL or Gloo and on the run at once.
_POLL_SECONDS = 0.0003


class LockstepBackend:
    """Joins the run when it is made. It is a `ReplicaBackend` and its own `Exchange`.

    Raises
    ------
    InvalidArgument
        The run does not take this worker.
    """

    replicates: Literal[True] = True

    def __init__(self, settings: Settings, enrollment: Enrollment, replica: Replica) -> None:
        self._settings = settings
        self._create_buffer = functools.partial(StateBuffer.create, settings.folder)
        self._is_over = False
        self._group_id = 0
        self._group: Group | None = None
        self._collective: CollectiveExchange | None = None
        self._worker = LockstepWorker.join(_describe(settings, enrollment, replica))
        process.at_exit(lambda _: self._worker.leave())  # Its thread must end even if `finish` is never called.
        self._adopt_phase(enrollment, replica)

    def begin_phase(self, enrollment: Enrollment, replica: Replica) -> None:
        self._leave_group()
        self._worker.begin_phase(_describe(self._settings, enrollment, replica))
        self._adopt_phase(enrollment, replica)

    def _adopt_phase(self, enrollment: Enrollment, replica: Replica) -> None:
        self._global_batch, self._replica = enrollment.global_batch, replica
        self._uses_vector = False
        self._is_scaled = _is_scaled(replica)
        model = replica.model
        self.vector = self._worker.vector()
        self._flat = ZeroCopyView(self._worker, model, self.vector)
        # The worker needs only the offsets at which the gradients' type changes.
        header, previous = len(model.names) + 1, torch.float32
        for offset, dtype in zip(model.offsets[model.buffer_count :], model.gradient_types(self._is_scaled)):
            if dtype != previous:
                self._worker.set_precision(header + offset, _PRECISIONS[dtype])
            previous = dtype

    # ---- one step, in the order of the calls ----

    def next(self, epoch: int, until: int, sync_step: int) -> Assignment | Pause:
        # A script may set an interval such as 1e3, or a huge one so that it never saves.
        sync_step = math.ceil(min(max(sync_step, 0), MAX_COUNT))
        action = self._ask(lambda: self._worker.next(epoch, until, sync_step))
        if action is not Action.TRAIN:
            return self._pause(action)
        position = self._worker.position()
        self._prepare_step(position)
        return Assignment(
            position.step,
            position.mode,
            [part for begin, end in position.parts for part in self._by_step(begin, end)],
            position.is_extra,
            exchange=self if position.mode == "synchronous" else None,
            is_replay=position.is_replay,
            check_norm=self._worker.may_apply if position.checks_norm else None,
            rule=position.rule,
            has_scaler=position.has_scaler,
            collective=self._begin_collective if self._collective else None,
            audit=position.audit,
            flat=None if position.has_scaler else self._flat,  # The search for an overflow reads the vector.
            is_compared=position.is_compared,
        )

    def _prepare_step(self, position: Position) -> None:
        """Joins the step's process group, and frees the memory that the step does not need."""
        is_synchronous = position.mode == "synchronous"
        if is_synchronous and not position.audit.number:
            self._replica.base.drop()
        elif position.mode != "local":
            self._replica.base.rest()
        if position.invitation != self._group_id:
            self._leave_group()
            self._join_group(position.invitation)
        self._use_group(position.group)
        needs_vector = is_synchronous and not self._collective
        if self._uses_vector and not needs_vector:
            self._worker.discard_vector()
        self._uses_vector = needs_vector
        self._flat.end_exchange()  # An exception may have ended the last backward pass.

    def _ask(self, question: Callable[[], Action]) -> Action:
        """Calls `question` until the session has something to do.

        Meanwhile it makes the merges and snapshots that the run asks for.
        """
        if self._is_over:  # The script has caught the end of the run, and goes on training.
            raise SystemExit
        self._replica.model.copier.wait()  # After a failed backward pass, a job may still write to the vector.
        while True:
            action = question()
            if decisions := self._worker.take_decisions():
                self._replica.take_decisions(decisions)
            if action in (Action.WAIT, *_SNAPSHOTS) and self._replica.has_decisions():
                raise DecisionsArrived  # The decisions may change the replica, so they must apply before a snapshot.
            if action is Action.WAIT:
                saving.publish_wait()
            elif action is Action.MERGE:
                self._merge()
            elif action in _SNAPSHOTS:
                self._snapshot(action)
            elif action is Action.RESTORE:
                self._restore()
                return action
            else:
                return action

    def _restore(self) -> None:
        weights = self._worker.restoring_weights() or state.in_memory(0)
        packed = self._worker.restoring_state() or state.in_memory(0)
        self._replica.restore(weights, packed, self._worker.base_role())
        self._worker.done()

    def _snapshot(self, action: Action) -> None:
        role = self._worker.base_role()
        weights = None
        if action is not Action.BRIEF_SNAPSHOT:
            weights = cast(StateBuffer, self._replica.weights(self._create_buffer, role))
        next_step = self._worker.position().next_step
        packed = self._replica.snapshot(next_step, self._create_buffer, is_brief=action is not Action.SNAPSHOT)
        is_base = role is BaseRole.SOURCE or self._replica.base.equals_model()
        self._worker.done(weights, cast(StateBuffer, packed), essential_bytes(packed), is_base)

    def _merge(self) -> None:
        merge, base = self._worker.begin_merge(), self._replica.base
        task = MergeTask(
            depth=merge.depth,
            terms=merge.terms,
            groups=merge.groups,
            read=lambda term, message: merge.read_term(term, to_dlpack(message)),
            write=lambda message: merge.write_change(to_dlpack(message)),
        )
        hashes = (0, 0)
        match merge.kind:
            case MergeKind.ADOPT_ORIGIN:
                base.adopt()
                hashes = (base.hash(), self._replica.optimizer_hash())
            case MergeKind.ADOPT:
                base.adopt()
            case MergeKind.MOVE_BASE:
                base.merge(task, moves_weights=False)
            case MergeKind.LOAD_BASE:
                base.load()
                self._replica.mark_refreshed()
            case MergeKind.MERGE:
                base.merge(task)
                self._replica.mark_refreshed()
        self._worker.end_merge(base.norm, *hashes)

    def _pause(self, action: Action) -> Pause:
        if action is Action.OVER:
            self._is_over = True
            raise process.ending(self._settings.is_main_now, self._worker.ending())
        position = self._worker.position()
        if action in _JOBS:
            return Pause(_JOBS[action], position.next_step, rule=position.rule, audit=position.audit)
        return Pause(_REASONS[action], position.next_step, position.run_epoch)

    def _by_step(self, begin: int, end: int) -> Iterator[Part]:
        for step in range(begin // self._global_batch, -(-end // self._global_batch)):
            first = step * self._global_batch
            yield Part(step, max(begin - first, 0), min(end - first, self._global_batch))

    def set_flags(self, flags: StepFlags) -> None:
        self._worker.set_flags(flags)

    def ready(self, offset: int, weight: float) -> None:
        self._worker.ready(offset, weight)

    def await_mean(self) -> float | None:
        return self.await_sum(None)

    def await_sum(self, count_open: Callable[[], int] | None) -> float | None:
        """Works like `await_mean`. With a collective, it also polls `count_open` until no all-reduce is open."""
        open_calls = 1 if count_open else 0
        while True:
            timeout = min(open_calls * _POLL_SECONDS, _WAIT_SECONDS) if open_calls else _WAIT_SECONDS
            outcome, weight = self._worker.await_mean(timeout)
            if outcome is not Outcome.WAIT:
                break
            if count_open and open_calls:
                open_calls = count_open()
                if open_calls == 0:
                    self._worker.gathered()
            saving.publish_wait()
        self._flat.end_exchange()
        if outcome is Outcome.RESEND:
            raise Rerouted
        return weight if outcome is Outcome.MEAN else None

    def reduced_flags(self) -> ReducedFlags:
        return self._worker.reduced_flags()

    def mark_irreversible(self) -> None:
        self._worker.forbid_abort()

    def end_step(self, sample: Sequence[float]) -> None:
        self._worker.end_step(sample)

    def abort_step(self) -> None:
        self._worker.abort_step()

    # ---- collectives ----

    def _join_group(self, number: int) -> None:
        def on_failed(problem: str) -> None:
            self._worker.group_failed(number, problem.encode(errors="replace"))

        if number == 0:
            return
        first = self._worker.invitation()
        if first.id != number:  # A newer invitation has arrived.
            return
        device = torch.device("cpu") if first.backend == "Gloo" else self._replica.model.devices()[0]
        on_store = functools.partial(self._worker.group_store, number)
        on_formed = functools.partial(self._worker.group_formed, number)
        self._group_id = number
        self._group = Group(
            first, device, self._worker.invitation, on_store, on_formed, on_failed, self._settings.host
        )

    def _use_group(self, number: int) -> None:
        """Holds the scratch copy only while the steps use the group.

        A worker that takes over a part may need the memory.
        """
        if not self._group or number != self._group_id:
            self._collective = None
        elif not self._collective:
            try:
                self._collective = CollectiveExchange(
                    self, self._group, self._replica.model, self._group.device, self._is_scaled
                )
            except RuntimeError as error:  # The device has no room for the scratch copy.
                self._group.fail(error)

    def _leave_group(self) -> None:
        if self._group:
            self._group.close()
        self._group_id, self._group, self._collective = 0, None, None

    def _begin_collective(self) -> tuple[CollectiveExchange, TypedView] | None:
        if self._collective and self._worker.begin_collective():
            return self._collective, self._collective.flat
        return None

    def offer(self, weight: float, norm: float) -> None:
        self._worker.offer(weight, norm)

    # ---- the other calls of a Backend and an Exchange ----

    def upcoming(self, after: Assignment) -> Iterator[Assignment]:
        own = [part for part in after.parts if part.step == after.step]
        for step in itertools.count(after.step + 1):
            yield dataclasses.replace(after, step=step, parts=[part._replace(step=step) for part in own])

    def report(self, effect: Effect, kind: str, text: str, number: int = 0) -> None:
        self._worker.report(effect, kind, text, number)

    def send_sketch(self, sketch: Sketch) -> None:
        self._worker.send_sketch(sketch)

    def send_calibrated(self, task: int, nanoseconds: int) -> None:
        self._worker.send_calibrated(task, nanoseconds)

    def send_evaluation(self, message: object) -> None:
        self._worker.send_evaluation(self._pack(message))

    def take_evaluations(self) -> list[Any]:
        messages = []
        for packed in itertools.islice(iter(self._worker.take_evaluation, None), _MAX_EVALUATIONS):
            with contextlib.suppress(Exception):  # Bytes from a peer can make the parsers raise anything.
                messages.append(state.load(state.unpack(packed)))
        return messages

    def share_decisions(self) -> None:
        self._worker.share_decisions(self._pack(vars(self._replica.decisions)))

    def _pack(self, tree: object) -> StateBuffer:
        return cast(StateBuffer, state.pack(tree, self._create_buffer))

    def flush(self) -> Pause:
        return self._pause(self._ask(self._worker.flush))

    def await_next_training(self) -> None:
        is_valid = self._replica.is_as_trained()
        self._pause(self._ask(lambda: self._worker.linger(is_valid)))

    def drain(self) -> None:
        self._worker.drain()

    def finish(self, is_valid: bool, has_failed: bool) -> None:
        self._leave_group()
        try:
            while not self._is_over:
                action = self._ask(lambda: self._worker.finish(is_valid, has_failed))
                self._is_over = action is Action.OVER
        finally:
            self._is_over = True
            self._worker.leave()

    def abandon(self) -> None:
        self.drain()  # The run fetches the replica first, if no other worker has it.
        self.finish(False, True)

    def count_overhead(self, seconds: float) -> None:
        self._worker.count_overhead(seconds)

    def has_outcome(self) -> bool:
        return self._worker.has_outcome()


def _describe(settings: Settings, enrollment: Enrollment, replica: Replica) -> str:
    """Returns the JSON that paceline/python_bridge/description.h explains."""
    model = replica.model
    types = model.gradient_types(_is_scaled(replica))
    half_precision = sum(weight.numel() for weight, dtype in zip(model.parameters, types) if dtype.itemsize == 2)
    return json.dumps(
        dataclasses.asdict(settings)
        | dataclasses.asdict(enrollment)
        | {
            "tensors": model.describe(),
            "untrained": model.frozen_hash(),
            "scales_loss": bool(replica.scalers),
            "placement": Placement.of(model.devices())._asdict(),
            "phase": enrollment.phase._asdict(),
            "auditing": enrollment.auditing._asdict(),
            "bf16_share": half_precision / model.size,
        }
    )


def _is_scaled(replica: Replica) -> bool:
    return any(scaler.is_enabled() for scaler in replica.scalers)
