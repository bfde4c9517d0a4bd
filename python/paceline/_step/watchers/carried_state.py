"""Keeps each step of lockstep on one worker if a recurrent layer continues from its state of an earlier batch.

Row i of a batch then continues row i of the batch before, and a worker has only the state of its own rows. The
passes of lockstep's audits cannot show that, because they all have different sizes.
"""

from __future__ import annotations

import contextlib

import torch
from torch.utils.weak import WeakIdKeyDictionary

from paceline import _copies
from paceline._base import advice
from paceline._base.backend import Backend, Effect
from paceline._data.division import Iteration
from paceline._state.tensors import FlatModel
from paceline._state.values import tensors_in
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher

_WATCHED_ITERATIONS = 16
_CARRIED = "the model carries state from one batch to the next"


class CarriedState(Watcher):
    """Follows the memory of the layers' results through the first iterations. `detach()` keeps that memory."""

    def __init__(self, setup: Setup, backend: Backend, model: FlatModel) -> None:
        self._setup, self._backend = setup, backend
        self._iterations = 0
        self._has_shared = False  # Whether this worker knows that the main one has not had all samples.
        self._made_in = WeakIdKeyDictionary()  # For the storage of each result, the iteration that has made it.
        self._hooks = contextlib.ExitStack()
        for layer in [*model.layers_of(torch.nn.RNNBase), *model.layers_of(torch.nn.RNNCellBase)]:
            handle = layer.register_forward_hook(self._after_call, with_kwargs=True)
            self._hooks.enter_context(_copies.hidden_hook(handle))

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        if self._iterations > _WATCHED_ITERATIONS:
            return
        self._iterations += 1
        window = step.window
        is_whole = window.trains and window.weight >= window.accumulation(self._setup)
        self._has_shared |= not is_whole if self._setup.settings.is_main_now else window.trains
        if self._iterations > _WATCHED_ITERATIONS:
            self.close()

    def close(self) -> None:
        self._hooks.close()

    def _after_call(self, _: torch.nn.Module, args: object, kwargs: object, result: object) -> None:
        if torch.compiler.is_compiling() or not torch.is_grad_enabled():
            return
        now = self._iterations
        if any(self._made_in.get(tensor.untyped_storage(), now) < now for tensor in tensors_in((args, kwargs))):
            self._keep_whole()
        for tensor in tensors_in(result):
            self._made_in[tensor.untyped_storage()] = now

    def _keep_whole(self) -> None:
        setup, report = self._setup, self._backend.report
        self._iterations = _WATCHED_ITERATIONS
        report(Effect.NO_SERVERS, "servers", "")
        if not setup.must_slice:
            text = f"{_CARRIED}, so each step stays on one worker. {advice.SLICED_BATCHES}"
            report(Effect.MULTIPLE, "carried_state", text, setup.division.global_batch)
        if setup.must_slice or self._has_shared:
            report(Effect.DIFFERENCE, "carried_state", f"{_CARRIED}, and a worker has had only a part of that state")
