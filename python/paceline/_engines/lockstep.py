"""The client of the lockstep engine. It calls the functions of paceline/python_bridge/lockstep.h.

Python's part of a step ends here. paceline/lockstep/README.md follows the step through the worker and the coordinator.
"""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import enum
import functools
import itertools
import json
from collections.abc import Callable, Iterator, Sequence
from ctypes import c_double, c_float
from typing import Any, Literal

import torch

from paceline._base import process, saving, transfers
from paceline._base.backend import (
    Assignment,
    Audit,
    AuditTask,
    DecisionsArrived,
    Effect,
    Enrollment,
    Part,
    PartRule,
    Pause,
    Projection,
    Reason,
    Rerouted,
    Tally,
    Vote,
)
from paceline._base.clock import clock
from paceline._base.environment import Settings, library
from paceline._engines.collective import CollectiveExchange, TypedView
from paceline._engines.group import Group, Invitation, Placement
from paceline._engines.lending import LendingView
from paceline._engines.policy_advice import why_no_servers
from paceline._engines.state_buffer import StateBuffer
from paceline._state import state
from paceline._state.base import MergeTask
from paceline._state.replica import BaseRole, Replica, essential_bytes
from paceline.errors import InvalidArgument

# Values of Action, MergeTask::Kind and Outcome in paceline/lockstep/worker.
_Action = enum.IntEnum(
    "_Action",
    "WAIT TRAIN RETURN BEHIND MERGE SNAPSHOT RESTORE OVER AUDIT BRIEF_SNAPSHOT RESULT_SNAPSHOT CALIBRATE SIT_OUT",
    start=0,
)
_Task = enum.IntEnum("_Task", "ADOPT_ORIGIN ADOPT MERGE MOVE_BASE LOAD_BASE", start=0)
_Outcome = enum.IntEnum("_Outcome", "WAIT MEAN VOID RESEND", start=0)

_SNAPSHOTS = (_Action.SNAPSHOT, _Action.BRIEF_SNAPSHOT, _Action.RESULT_SNAPSHOT)
_PRECISIONS = {torch.float16: 1, torch.bfloat16: 2, torch.float32: 3}  # Values of `compression::Precision`.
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
    _group_id: int
    _collective: CollectiveExchange | None

    def __init__(self, settings: Settings, enrollment: Enrollment, replica: Replica) -> None:
        self._library = library()
        self._settings = settings
        self._create_buffer = functools.partial(StateBuffer.create, settings.folder)
        self._is_over = False
        self._group: Group | None = None
        self.begin_phase(enrollment, replica)

    def begin_phase(self, enrollment: Enrollment, replica: Replica) -> None:
        self._may_merge = True
        self._enrollment, self._has_stepped = enrollment, False
        self._leave_group()
        model = replica.model
        description = dataclasses.asdict(self._settings) | dataclasses.asdict(enrollment)
        description |= {
            "tensors": model.describe(),
            "untrained": model.frozen_hash(),
            "scales_loss": bool(replica.scalers),
        }
        description["placement"] = Placement.of(model.devices())._asdict()
        description |= {"phase": enrollment.phase._asdict(), "auditing": enrollment.auditing._asdict()}
        self._is_scaled = any(scaler.is_enabled() for scaler in replica.scalers)
        types = model.gradient_types(self._is_scaled)
        description["bf16_share"] = (
            sum(weight.numel() for weight, dtype in zip(model.parameters, types) if dtype.itemsize == 2) / model.size
        )
        problem = ctypes.create_string_buffer(1000)
        if self._library.paceline_lockstep_join(json.dumps(description).encode(), problem, len(problem)):
            raise InvalidArgument(problem.value.decode(errors="replace"))
        self._units, self._replica = enrollment.units, replica
        header = len(model.names) + 1
        self.vector = transfers.floats_at(self._library.paceline_lockstep_vector(), header + model.size)
        self._uses_vector = False
        self._flat = LendingView(self._library, model, self.vector)
        for offset, earlier, dtype in zip(model.offsets[model.buffer_count :], [torch.float32, *types], types):
            if dtype != earlier:
                self._library.paceline_lockstep_set_precision(header + offset, _PRECISIONS[dtype])

    # ---- one step, in the order of the calls ----

    def next(self, epoch: int, until: int, sync_step: int) -> Assignment | Pause:
        self._library.paceline_lockstep_end_lap(clock.take(), clock.age())
        action = self._ask(lambda: self._library.paceline_lockstep_next(epoch, until, sync_step))
        if action != _Action.TRAIN:
            return self._pause(action)
        fields = self._position()
        ranges = [(part["begin"], part["count"]) for part in fields["parts"]]
        parts = [part for first, count in ranges for part in self._by_step(first, first + count)]
        exchange = self if fields["mode"] == "exact" else None
        audit = _audit(**fields["audit"])
        if exchange and not audit.number:
            self._replica.base.drop()
        elif exchange or fields["mode"] == "alone":
            self._replica.base.rest()
        if fields["invitation"] != self._group_id:
            self._leave_group()
            self._join_group(fields["invitation"])
        self._use_group(fields["group"])
        used_vector, self._uses_vector = self._uses_vector, bool(exchange) and not self._collective
        if used_vector and not self._uses_vector:
            self._library.paceline_lockstep_discard_vector()
        self._flat.end_exchange()  # An exception may have ended the last backward pass.
        screen = self._library.paceline_lockstep_may_apply if fields["is_screened"] else None
        rule = PartRule(**fields["rule"])
        return Assignment(
            fields["step"],
            fields["mode"],
            parts,
            fields["is_extra"],
            exchange,
            fields["is_replay"],
            screen,
            rule,
            fields["has_scaler"],
            collective=self._begin_collective if self._collective else None,
            audit=audit,
            flat=None if fields["has_scaler"] else self._flat,  # The search for an overflow reads the vector.
            is_compared=fields["is_compared"],
        )

    def _ask(self, question: Callable[[], int]) -> int:
        """Calls `question` until the session has something to do.

        Meanwhile it makes the merges and snapshots that the run asks for.
        """
        if self._is_over:  # The script has caught the end of the run, and goes on training.
            raise SystemExit
        self._replica.model.copier.wait()  # After a failed backward pass, a job may still write to the vector.
        while True:
            action = question()
            if handle := self._library.paceline_lockstep_take_decisions():
                self._replica.take_decisions(StateBuffer(handle))
            if action in (_Action.WAIT, *_SNAPSHOTS) and self._replica.has_decisions():
                raise DecisionsArrived  # The decisions may change the replica, so they must apply before a snapshot.
            if action == _Action.WAIT:
                saving.show_wait()
            elif action == _Action.MERGE:
                self._merge()
            elif action in _SNAPSHOTS:
                self._snapshot(action)
            elif action == _Action.RESTORE:
                handles = map(self._library.paceline_lockstep_restoring, (True, False))
                weights, packed = (StateBuffer(handle) if handle else state.in_memory(0) for handle in handles)
                self._replica.restore(weights, packed, BaseRole(self._library.paceline_lockstep_base_role()))
                self._library.paceline_lockstep_done(None, None, 0, False)
                return action
            else:
                return action

    def _snapshot(self, action: int) -> None:
        role = BaseRole(self._library.paceline_lockstep_base_role())
        weights = None if action == _Action.BRIEF_SNAPSHOT else self._replica.weights(self._create_buffer, role)
        packed = self._replica.snapshot(
            self._position()["next_step"], self._create_buffer, is_brief=action != _Action.SNAPSHOT
        )
        is_base = role is BaseRole.SOURCE or self._replica.base.equals_model()
        self._library.paceline_lockstep_done(weights, packed, essential_bytes(packed), is_base)

    def _merge(self) -> None:
        def read(term: int, message: torch.Tensor) -> None:
            self._library.paceline_lockstep_read_term(term, message.data_ptr(), message.nbytes)

        def write(message: torch.Tensor) -> None:
            if self._library.paceline_lockstep_write_change(message.data_ptr(), message.nbytes):
                raise MemoryError("the machine has no memory for the message of a merge")

        fields, base = json.loads(self._library.paceline_lockstep_begin_task()), self._replica.base
        kind = fields.pop("kind")
        terms = [(term["groups"], term["to_base"], term["to_weights"]) for term in fields.pop("terms")]
        task = MergeTask(**fields, terms=terms, read=read, write=write)
        if kind in (_Task.ADOPT_ORIGIN, _Task.ADOPT):
            base.adopt()
        elif kind == _Task.MOVE_BASE:
            base.merge(task, moves_weights=False)
        else:
            base.load() if kind == _Task.LOAD_BASE else base.merge(task)
            self._replica.mark_refreshed()
        hashes = (base.hash(), self._replica.optimizer_hash()) if kind == _Task.ADOPT_ORIGIN else (0, 0)
        self._library.paceline_lockstep_end_task(base.norm, *hashes)

    def _pause(self, action: int) -> Pause:
        if action == _Action.OVER:
            self._is_over = True
            raise process.ending(self._settings.is_main_now, self._library.paceline_lockstep_ending)
        reasons: dict[int, Reason] = {
            _Action.RETURN: Reason.COMPLETE,
            _Action.BEHIND: Reason.BEHIND,
            _Action.RESTORE: Reason.RESTORED,
        }
        orders: dict[int, Reason] = {
            _Action.AUDIT: Reason.AUDIT,
            _Action.CALIBRATE: Reason.CALIBRATE,
            _Action.SIT_OUT: Reason.SIT_OUT,
        }
        position = self._position()
        if action in orders:
            return Pause(
                orders[action],
                position["next_step"],
                rule=PartRule(**position["rule"]),
                audit=_audit(**position["audit"]),
            )
        return Pause(reasons[action], position["next_step"], position["run_epoch"])

    def _position(self) -> dict[str, Any]:
        return dict(json.loads(self._library.paceline_lockstep_assignment()))

    def _by_step(self, begin: int, end: int) -> Iterator[Part]:
        for step in range(begin // self._units, -(-end // self._units)):
            first = step * self._units
            yield Part(step, max(begin - first, 0), min(end - first, self._units))

    def vote(self, vote: Vote) -> None:
        self._library.paceline_lockstep_vote(json.dumps(vote._asdict()).encode())

    def ready(self, offset: int, weight: float) -> None:
        self._library.paceline_lockstep_ready(offset, weight)

    def await_mean(self) -> float | None:
        return self.await_sum(None)

    def await_sum(self, count_open: Callable[[], int] | None) -> float | None:
        weight, wait, left = c_double(), self._library.paceline_lockstep_await_mean, int(bool(count_open))
        while (outcome := wait(weight, min(left * _POLL_SECONDS, _WAIT_SECONDS) or _WAIT_SECONDS)) == _Outcome.WAIT:
            if count_open and left and not (left := count_open()):
                self._library.paceline_lockstep_gathered()
            saving.show_wait()
        self._flat.end_exchange()
        if outcome == _Outcome.RESEND:
            raise Rerouted
        return weight.value if outcome == _Outcome.MEAN else None

    def tally(self) -> Tally:
        fields = json.loads(self._library.paceline_lockstep_tally())
        return Tally(Vote(**fields.pop("result")), **fields)

    def pin_step(self) -> None:
        self._library.paceline_lockstep_pin_step()

    def end_step(self, sample: Sequence[float]) -> None:
        if not self._has_stepped and (text := why_no_servers(self._enrollment, self._replica)):
            self.report(Effect.NO_SERVERS, "servers", text)
        self._has_stepped = True
        if self._may_merge and self._replica.unknown_optimizers:
            self._may_merge = False
            text = "the optimizer may keep a copy of the weights, which would undo each merge. Leave out --merge"
            self.report(Effect.NO_MERGES, "optimizer_weights", text)
        self._library.paceline_lockstep_end_step((c_float * len(sample))(*sample), len(sample))

    def abort_step(self) -> None:
        self._library.paceline_lockstep_abort_step()

    # ---- collectives ----

    def _join_group(self, number: int) -> None:
        def invitation() -> Invitation:
            return Invitation(**json.loads(self._library.paceline_lockstep_group()))

        def on_failed(problem: str) -> None:
            self._library.paceline_lockstep_group_failed(number, problem.encode(errors="replace"))

        if number and (first := invitation()).id == number:
            device = torch.device("cpu") if first.backend == "Gloo" else self._replica.model.devices()[0]
            on_store = functools.partial(self._library.paceline_lockstep_group_store, number)
            on_formed = functools.partial(self._library.paceline_lockstep_group_formed, number)
            self._group_id, self._group = number, Group(first, device, invitation, on_store, on_formed, on_failed)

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
        return (
            (self._collective, self._collective.flat)
            if self._collective and self._library.paceline_lockstep_begin_collective()
            else None
        )

    def offer(self, weight: float, norm: float) -> None:
        self._library.paceline_lockstep_offer(weight, norm)

    # ---- the other calls of a Backend and an Exchange ----

    def upcoming(self, after: Assignment) -> Iterator[Assignment]:
        own = [part for part in after.parts if part.step == after.step]
        for step in itertools.count(after.step + 1):
            yield dataclasses.replace(after, step=step, parts=[part._replace(step=step) for part in own])

    def report(self, effect: Effect, kind: str, text: str, number: int = 0) -> None:
        self._library.paceline_lockstep_finding(int(effect), kind.encode(), text.encode(), number)

    def send_projection(self, projection: Projection) -> None:
        fields = vars(projection) | {"entries": [entry._asdict() for entry in projection.entries]}
        self._library.paceline_lockstep_projection(json.dumps(fields, allow_nan=False).encode())

    def send_calibrated(self, task: int, nanoseconds: int) -> None:
        self._library.paceline_lockstep_calibrated(task, nanoseconds)

    def send_costs(self, step: int, costs: Sequence[float]) -> None:
        self._library.paceline_lockstep_costs(step, (c_float * len(costs))(*costs), len(costs))

    def send_evaluation(self, message: object) -> None:
        self._library.paceline_lockstep_send_evaluation(state.pack(message, self._create_buffer))

    def take_evaluations(self) -> list[Any]:
        messages = []
        for handle in itertools.islice(iter(self._library.paceline_lockstep_take_evaluation, None), _MAX_EVALUATIONS):
            with contextlib.suppress(Exception):  # Bytes from a peer can make the parsers raise anything.
                messages.append(state.load(state.unpack(StateBuffer(handle))))
        return messages

    def count_saved(self, seconds: float) -> None:
        self._library.paceline_lockstep_count_saved(seconds)

    def share_decisions(self) -> None:
        self._library.paceline_lockstep_share_decisions(state.pack(vars(self._replica.decisions), self._create_buffer))

    def flush(self) -> Pause:
        self._library.paceline_lockstep_end_lap(clock.take(), clock.age())
        return self._pause(self._ask(self._library.paceline_lockstep_flush))

    def await_next_training(self) -> None:
        is_sound = self._replica.is_as_trained()
        self._pause(self._ask(lambda: self._library.paceline_lockstep_linger(is_sound)))

    def drain(self) -> None:
        self._library.paceline_lockstep_drain()

    def finish(self, is_sound: bool, has_failed: bool) -> None:
        self._leave_group()
        try:
            while not self._is_over:
                self._is_over = (
                    self._ask(lambda: self._library.paceline_lockstep_finish(is_sound, has_failed)) == _Action.OVER
                )
        finally:
            self._is_over = True
            self._library.paceline_lockstep_leave()

    def abandon(self) -> None:
        self.drain()  # The run fetches the replica first, if no other worker has it.
        self.finish(False, True)

    def count_overhead(self, seconds: float) -> None:
        self._library.paceline_lockstep_count_overhead(seconds)

    def has_outcome(self) -> bool:
        return bool(self._library.paceline_lockstep_has_outcome())


def _audit(number: int, tasks: list[Any]) -> Audit:
    return Audit(number, [AuditTask(**task) for task in tasks])
