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
from paceline._data.division import Iteration
from paceline._state.tensors import FlatModel
from paceline._state.values import tensors_in
from paceline._step.step import Step
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import Watcher

_WATCHED_ITERATIONS = 16
_CARRIED = "the model carries state from one batch to the next"


class CarriedState(Watcher):
    """Follows the memory of the layers' results through the first iterations. `detach()` keeps that memory."""

    def __init__(self, model: FlatModel, sharing: Sharing) -> None:
        self._sharing = sharing
        self._iterations = 0
        self._made_in = WeakIdKeyDictionary()  # For the storage of each result, the iteration that has made it.
        self._hooks = contextlib.ExitStack()
        for layer in [*model.layers_of(torch.nn.RNNBase), *model.layers_of(torch.nn.RNNCellBase)]:
            handle = layer.register_forward_hook(self._after_call, with_kwargs=True)
            self._hooks.enter_context(_copies.hidden_hook(handle))

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._iterations += 1
        if self._iterations > _WATCHED_ITERATIONS:
            self.close()

    def close(self) -> None:
        self._hooks.close()

    def _after_call(self, _: torch.nn.Module, args: object, kwargs: object, result: object) -> None:
        if torch.compiler.is_compiling() or not torch.is_grad_enabled():
            return
        now = self._iterations
        if any(self._made_in.get(tensor.untyped_storage(), now) < now for tensor in tensors_in((args, kwargs))):
            self._sharing.stop("carried_state", _CARRIED, advice.SLICED_BATCHES)
        for tensor in tensors_in(result):
            self._made_in[tensor.untyped_storage()] = now
