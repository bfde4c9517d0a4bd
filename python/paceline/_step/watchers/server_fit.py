"""Tells a run in lockstep if the parameter server would refuse the script, so that no hint recommends `--sync`.

It also recommends the parameter server for sparse tables, once an audit has passed.
"""

from __future__ import annotations

import torch

from paceline import _compat
from paceline._base.backend import Effect
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._engines.tables import find_tables
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline.errors import InvalidArgument


class ServerFit(PhaseWatcher):
    """Checks the script's objects and its first step on this worker. The run gives no hint before that step."""

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._is_checked = False
        self._should_recommend = False
        # The optimizers that have stepped in the open window, each with the backward passes before its call.
        self._calls: list[tuple[torch.optim.Optimizer, int]] = []
        self._updated: tuple[int, list[torch.Tensor]] | None = None  # Writes and some weights after the last call.

    def begin_window(self, step: Step) -> None:
        self._calls, self._updated = [], None

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        if not self._is_checked and step.may_commit:
            model = self._replica.model
            self._calls.append((optimizer, step.backward_passes))
            self._updated = _compat.count_writes(model.parameters), model.sample(2)

    def end_window(self, step: Step) -> None:
        if not self._is_checked and step.counts and step.has_trained:
            self._check(step)
        if self._should_recommend and step.window.rule.has_passed_audit:
            self._should_recommend = False
            text = "use --sync bsp or --sync elastic_bsp, which send only the touched rows of the sparse tables"
            self._backend.report(Effect.NOTE, "servers_for_tables", text)

    def _check(self, step: Step) -> None:
        self._is_checked = True
        fits = self._fits_objects() and self._fits_step(step)
        if not fits:
            self._backend.report(Effect.NO_SERVERS, "servers", "")
        if find_tables(self._replica.model.modules, self._replica.optimizers):
            self._backend.report(Effect.NOTE, "tables", "lockstep sends sparse tables whole in each step")
            self._should_recommend = fits

    def _fits_objects(self) -> bool:
        phase, replica = self._setup.phase, self._replica
        if phase.training or phase.growth or replica.unknown_wrappers:
            return False
        try:
            ServerOptimizer(replica.model, replica.optimizers).hyperparameters()
        except InvalidArgument:
            return False
        return True

    def _fits_step(self, step: Step) -> bool:
        """The servers need one call of each optimizer after the backward passes. Only they may change the weights."""
        if self._updated is None:
            return step.has_stepped  # A GradScaler has left the call out.
        model, (writes, sample) = self._replica.model, self._updated
        optimizers, backward_passes = map(set, zip(*self._calls))
        is_one_update = len(optimizers) == len(self._calls) and len(backward_passes) == 1
        return is_one_update and writes == _compat.count_writes(model.parameters) and model.still_has(sample)
