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
from collections.abc import Callable, Iterator
from typing import Any, Literal, cast

import torch
from torch.utils.dlpack import to_dlpack

from paceline._base import gpu, process, saving
from paceline._base.arguments import MAX_COUNT
from paceline._base.backend import Assignment, DecisionsArrived, Effect, Enrollment, Part, Pause, Reason
from paceline._base.environment import Settings
from paceline._engines.collective import CollectiveExchange
from paceline._engines.group import Group, Placement
from paceline._engines.worker_exchange import WorkerExchange
from paceline._state import state
from paceline._state.base import MergeTask
from paceline._state.replica import Replica, essential_bytes
from paceline._state.tensors import FlatModel
from paceline._worker import Action, BaseRole, LockstepWorker, MergeKind, Position, StateBuffer

_SNAPSHOTS = (Action.SNAPSHOT, Action.BRIEF_SNAPSHOT, Action.RESULT_SNAPSHOT)
# Pauses in which the worker has a job besides training.
_JOBS = {Action.AUDIT: Reason.AUDIT, Action.CALIBRATE: Reason.CALIBRATE}
_REASONS = {Action.RETURN: Reason.COMPLETE, Action.BEHIND: Reason.BEHIND, Action.RESTORE: Reason.RESTORED}
_MAX_EVALUATIONS = 1024  # Messages that one call takes.


class LockstepBackend:
    """Joins the run when it is made. It is a `ReplicaBackend`.

    Raises
    ------
    InvalidArgument
        The run does not take this worker.
    """

    replicates: Literal[True] = True
    main_misses_steps = False

    def __init__(self, settings: Settings, enrollment: Enrollment, replica: Replica) -> None:
        self._settings = settings
        self._create_buffer = functools.partial(StateBuffer.create, settings.folder)
        self._is_over = False
        self._notes: Any = None  # The main script's, until `take_notes`.
        self._group_id = 0
        self._group: Group | None = None
        self._collective: CollectiveExchange | None = None
        self._worker = worker = LockstepWorker.join(_describe(settings, enrollment, replica))
        self.end_step, self.abort_step, self.mark_irreversible = (
            worker.end_step,
            worker.abort_step,
            worker.forbid_abort,
        )
        self.send_sketch, self.send_calibrated, self.drain = worker.send_sketch, worker.send_calibrated, worker.drain
        process.at_exit(lambda _: self._worker.leave())  # Its thread must end even if `finish` is never called.
        self._adopt_phase(enrollment, replica)

    def begin_phase(self, enrollment: Enrollment, replica: Replica) -> None:
        self._leave_group()
        self._worker.begin_phase(_describe(self._settings, enrollment, replica))
        self._adopt_phase(enrollment, replica)

    def _adopt_phase(self, enrollment: Enrollment, replica: Replica) -> None:
        self._global_batch, self._replica = enrollment.global_batch, replica
        self._uses_vector = False
        self._exchange = WorkerExchange(self._worker, replica.model)
        # Sixteen bits lose nothing only while all workers have such weights. A script may convert its model later.
        self._narrow_weights = [*replica.model.parameters[:1], *replica.model.parameters[-1:]]
        if _bfloat16_share(replica.model) < 1:
            self._report_wide_weights()

    def _report_wide_weights(self) -> None:
        self._narrow_weights = []
        self.report(Effect.NOTE, "has_wide_weights", "")

    # ---- one step, in the order of the calls ----

    def next(self, epoch: int, until: int, sync_step: int) -> Assignment | Pause:
        # A script may set an interval such as 1e3, or a huge one so that it never saves.
        sync_step = math.ceil(min(max(sync_step, 0), MAX_COUNT))
        if self._narrow_weights and any(weight.dtype != torch.bfloat16 for weight in self._narrow_weights):
            self._report_wide_weights()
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
            exchange=self._exchange if position.mode == "synchronous" else None,
            is_replay=position.is_replay,
            check_norm=self._worker.may_apply if position.checks_norm else None,
            rule=position.rule,
            has_scaler=position.has_scaler,
            collective=self._begin_collective if self._collective else None,
            audit=position.audit,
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
        self._exchange.flat.lent.clear()  # An exception may have ended the last backward pass.

    def _ask(self, question: Callable[[], Action]) -> Action:
        """Calls `question` until the session has something to do.

        Meanwhile it makes the merges and snapshots that the run asks for.
        """
        if self._is_over:  # The script has caught the end of the run, and goes on training.
            raise SystemExit
        self._replica.model.copier.wait()  # After a failed backward pass, a job may still write to the vector.
        while True:
            action = question()
            self._take_decisions()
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
                    self._exchange, self._group, self._replica.model, bool(self._replica.scalers)
                )
            except RuntimeError as error:  # The device has no room for the scratch copy.
                self._group.fail(error)

    def _leave_group(self) -> None:
        if self._group:
            self._group.close()
        self._group_id, self._group, self._collective = 0, None, None

    def _begin_collective(self) -> CollectiveExchange | None:
        return self._collective if self._collective and self._worker.begin_collective() else None

    # ---- the other calls of a Backend ----

    def upcoming(self, after: Assignment) -> Iterator[Assignment]:
        own = [part for part in after.parts if part.step == after.step]
        for step in itertools.count(after.step + 1):
            yield dataclasses.replace(after, step=step, parts=[part._replace(step=step) for part in own])

    def report(self, effect: Effect, kind: str, text: str, number: int = 0) -> None:
        self._worker.report(effect, kind, text, number)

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

    def share_notes(self, notes: dict[str, object]) -> None:
        self._worker.share_decisions(self._pack({"notes": notes}))

    def take_notes(self) -> Any:
        self._take_decisions()
        notes, self._notes = self._notes, None
        return notes

    def _take_decisions(self) -> None:
        """A framework sends its decisions on this channel, and a script's own loop its notes."""
        if packed := self._worker.take_decisions():
            with contextlib.suppress(Exception):  # Foreign bytes can make the parsers raise anything.
                self._notes = state.load(state.unpack(packed)["notes"])
                return
            self._replica.take_decisions(packed)

    def _pack(self, tree: object) -> StateBuffer:
        return cast(StateBuffer, state.pack(tree, self._create_buffer))

    def flush(self) -> Pause:
        return self._pause(self._ask(self._worker.flush))

    def await_next_training(self) -> None:
        is_valid = self._replica.is_as_trained()
        self._pause(self._ask(lambda: self._worker.linger(is_valid)))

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


def _describe(settings: Settings, enrollment: Enrollment, replica: Replica) -> str:
    """Returns the JSON that paceline/python_bridge/description.h explains."""
    model = replica.model
    return json.dumps(
        dataclasses.asdict(settings)
        | dataclasses.asdict(enrollment)
        | {
            "tensors": model.describe(),
            "untrained": model.frozen.hash(),
            "scales_loss": bool(replica.scalers),
            "placement": Placement.of(model.devices())._asdict(),
            "device": gpu.describe(model.one_per_device),
            "phase": enrollment.phase._asdict(),
            "auditing": enrollment.auditing._asdict(),
            "bf16_share": _bfloat16_share(model),
        }
    )


def _bfloat16_share(model: FlatModel) -> float:
    types = model.gradient_types(is_scaled=False)
    return types.count(torch.bfloat16) / max(len(types), 1)
