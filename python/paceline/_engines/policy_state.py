"""Completes the checkpoints of a run under a policy, where the servers have the optimizer's state and the script has
the rest.

- The run's checkpoint gets the main script's replica, without the weights and the optimizer's state. Each new
  worker loads it.
- A checkpoint of the script gets the servers' state, because `optimizer.state_dict()` fetches it. So does a copy or a
  pickle of the optimizer.
"""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Iterator, Mapping
from typing import Any, cast

import torch
from torch.optim import Optimizer
from torch.utils.dlpack import to_dlpack

from paceline import _copies
from paceline._base import advice
from paceline._base.environment import Settings
from paceline._base.process import logger
from paceline._engines import bnb_adam, pull
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._state import state
from paceline._state.replica import Replica, read_snapshot
from paceline._state.tensors import parameters_of
from paceline._worker import PolicyWorker, StateBuffer

_MIN_STEP_BYTES = 2**20  # Any step costs as much time as sending these bytes.


class PolicyState:
    """Moves state between a script and its run."""

    def __init__(self, worker: PolicyWorker, settings: Settings, replica: Replica, servers: ServerOptimizer) -> None:
        self._worker, self._replica, self._servers = worker, replica, servers
        self._folder = settings.folder
        self._is_sound = False  # Whether the replica may replace the state that the run has.
        self.is_wanted = False  # Whether the run waits for the state.
        self._hooks = contextlib.ExitStack()
        self._offered_step = 0
        self._state_bytes = 0  # Size of the last state.
        self._first: StateBuffer | None = None  # The run's state, until `begin`.

    def first_epoch(self, includes_end: bool) -> int:
        """Returns the first epoch that the run's state has not finished, or 0.

        With `includes_end`, an epoch lasts until the script has run the code after its last batch.
        """
        self._first = self._first or self._worker.first_state()
        if self._first:
            with contextlib.suppress(Exception):  # `begin` reports a state that does not fit.
                stored = read_snapshot(self._first)
                return int(stored["progress"]["epoch"]) + bool(stored["ends_epoch"] and not includes_end)
        return 0

    def begin(self) -> bool:
        """The worker has its first batch, so the servers have the optimizer's state.

        Returns True if it has loaded the run's state.
        """
        for optimizer in self._replica.optimizers:
            optimizer.state.clear()
        packed, self._first = self._first or self._worker.first_state(), None
        if packed:
            self._replica.restore(None, packed)
            # The state may come from `between_optimizers`.
            for schedule in self._replica.schedules if len(self._replica.optimizers) > 1 else ():
                schedule.complete_step()
        self._is_sound = True
        self._add_hooks()
        return packed is not None

    @contextlib.contextmanager
    def between_optimizers(self) -> Iterator[None]:
        """The script waits in the step of its last optimizer. The earlier ones may have moved their schedulers, and
        nothing can undo that. So a state of this time counts the step as made.
        """
        self._count_steps(1)
        try:
            yield
        finally:
            self._count_steps(-1)

    def send_if_requested(self) -> None:
        if self.is_wanted:
            self.give()

    def give(self, ends_epoch: bool = False) -> None:
        """Answers the run's request. Inside `optimizer.step()`, the replica is still that of before the step."""
        self.is_wanted = False
        progress, packed = self._replica.progress, None
        if self._is_sound:
            with self._without_hooks():
                step = progress.step - progress.run_start
                packed = self._replica.snapshot(step, self._create_buffer, is_brief=True, ends_epoch=ends_epoch)
        self._worker.give_state(cast("StateBuffer | None", packed))

    def offer(self, until: int) -> None:
        """The main script leaves its loop after the run's steps before `until`.

        It cannot answer while it validates, so a stop in that time gets this state. The states never have more bytes
        than the pushes between them, so only a large state beside very short epochs is left out at times.
        """
        replica, model = self._replica, self._replica.model
        replica.skip_to(replica.progress.run_start + until)
        replica.averages.catch_up()
        step_bytes = max(_MIN_STEP_BYTES, 4 * model.offsets[model.dense_count])
        if (replica.progress.step - self._offered_step) * step_bytes >= self._state_bytes:
            self._offered_step = replica.progress.step
            self.give(ends_epoch=True)

    def share_notes(self, notes: dict[str, object]) -> None:
        packed = state.pack(notes, lambda size: StateBuffer.create(self._folder, size))
        self._worker.share_variables(cast(StateBuffer, packed))

    def take_notes(self) -> Any:
        if packed := self._worker.take_variables():
            with contextlib.suppress(Exception):  # Bytes from a peer can make the parsers raise anything.
                return state.load(state.unpack(packed))
        return None

    def end(self, has_failed: bool, epoch_steps: int) -> None:
        """The script has ended. A resume with more epochs must not run the end of the last epoch again."""
        progress = self._replica.progress
        if has_failed:
            self._is_sound = False
        if epoch_steps and progress.step == progress.epoch_start + epoch_steps:
            progress.epoch, progress.epoch_start = progress.epoch + 1, progress.step

    def _count_steps(self, steps: int) -> None:
        self._replica.progress.step += steps
        for backlog in self._replica.averages.backlogs:
            backlog.missed += steps

    def _create_buffer(self, size: int) -> StateBuffer:
        self._state_bytes = size
        return StateBuffer.create(self._folder, size)

    def _add_hooks(self) -> None:
        for optimizer in filter(self._servers.has_state, self._replica.optimizers):
            saving = optimizer.register_state_dict_post_hook(self._add_servers_state, prepend=True)
            for handle in (saving, optimizer.register_load_state_dict_post_hook(_warn_of_late_load)):
                self._hooks.enter_context(_copies.hidden_hook(handle))
            self._hooks.callback(_copies.substitute(optimizer, "state", functools.partial(self._state_of, optimizer)))

    @contextlib.contextmanager
    def _without_hooks(self) -> Iterator[None]:
        self._hooks.close()
        try:
            yield
        finally:
            self._add_hooks()

    def _add_servers_state(self, optimizer: Optimizer, state_dict: dict[str, object]) -> None:
        state_dict["state"] = self._fetch_state(optimizer)

    def _state_of(self, optimizer: Optimizer) -> dict[torch.Tensor, dict[str, object]]:
        """Returns the attribute `state` that the optimizer would have alone."""
        parameters = list(parameters_of(optimizer))
        state: dict[torch.Tensor, dict[str, object]] = collections.defaultdict(dict)
        for number, values in self._fetch_state(optimizer).items():
            parameter = parameters[number]
            dtype = torch.float32 if bnb_adam.is_adam(optimizer) else parameter.dtype
            for key, value in values.items():
                moves = key != "step" and isinstance(value, torch.Tensor)
                state[parameter][key] = cast("torch.Tensor", value).to(parameter.device, dtype) if moves else value
        return state

    def _fetch_state(self, optimizer: Optimizer) -> dict[int, Mapping[str, object]]:
        vectors, scalars = self._servers.empty_state()
        if pull.fetch(self._worker, lambda: self._worker.await_optimizer(to_dlpack(vectors), to_dlpack(scalars))):
            return self._servers.import_state(optimizer, vectors, scalars)
        logger.warning(
            "paceline: warning: the servers have not sent the optimizer's state, "
            "so this optimizer.state_dict() has no momentum. "
            "`paceline run --resume latest` goes on with the state of the run's checkpoint"
        )
        return {}


def _warn_of_late_load(_: Optimizer) -> None:
    logger.warning(
        "paceline: warning: under %s the servers take the optimizer's state at the first batch, "
        "so this load_state_dict() sets no momentum. "
        "Load the checkpoint before the script reads from its loader",
        advice.SERVER_OPTION,
    )
