"""Keeps each step on one worker if an audit shows that a forward pass changes trained weights.

The change may depend on the samples, as with an embedding's `max_norm`. The replicas of a divided step would then
drift apart. `Setup` knows PyTorch's own layers before the first step, and this watcher finds all others.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection

import torch

from paceline import _compat
from paceline._base import advice
from paceline._base.backend import Effect, report_unchecked
from paceline._data.division import Iteration
from paceline._state.values import checksums
from paceline._step.step import Step
from paceline._step.watchers.sharing import STOPPED
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline._step.window import Kind


class ForwardWrites(PhaseWatcher):
    """Compares the weights around each outermost call of a module in a dry run, and undoes the changes.

    In a script's own loop, an audit's pass has stashed weights, and the `Auditor` calls `keep_whole`.
    """

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._has_shared = False  # Whether this worker has made a divided step.
        self._hooks = contextlib.ExitStack()
        self._outer: torch.nn.Module | None = None  # The module whose call is open.
        self._sums: dict[torch.Tensor, int] = {}  # Checksums of its weights before the call.
        self._written: set[torch.Tensor] = set()
        self._copies: dict[torch.Tensor, torch.Tensor] = {}  # The weights before the dry run, on the host.
        self.keep_whole(set(self._model.written_in_forward))

    def begin_read(self, step: Step, one: Iteration) -> None:
        """A copy of all weights is expensive. Only before the first divided step can it keep the result exact."""
        is_dry_run_before_step = step.window.kind is Kind.DRY_AUDIT_PASS and not self._setup.has_own_loop
        if is_dry_run_before_step and not (self._copies or self._has_shared):
            self._copies = {weight: weight.detach().to("cpu", copy=True) for weight in self._model.parameters}

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        if step.window.kind is Kind.DRY_AUDIT_PASS:
            hooks = torch.nn.modules.module
            self._hooks.enter_context(hooks.register_module_forward_pre_hook(self._before_call))
            self._hooks.enter_context(hooks.register_module_forward_hook(self._after_call, always_call=True))

    def end_iteration(self, step: Step | None = None) -> None:
        self._hooks.close()

    leave_loop = close = end_iteration

    def end_window(self, step: Step) -> None:
        window = step.window
        is_synchronous = bool(window.assignment and window.assignment.exchange)
        if is_synchronous and window.trains and not window.audit.number:
            self._has_shared = True
        self.pause_window(step)
        # The step of an audit is synchronous too, but only the worker that has trained it has its writes.
        if is_synchronous and not window.trains and self._model.written_in_forward and not self._setup.must_slice:
            step.has_diverged = True

    def pause_window(self, step: Step) -> None:
        copies, written, self._copies, self._written = self._copies, self._written, {}, set()
        for weight in written & copies.keys():
            weight.data.copy_(copies[weight])
        self.keep_whole(written)

    def keep_whole(self, written: Collection[torch.Tensor]) -> None:
        """A forward pass has changed these parameters."""
        setup, model = self._setup, self._model
        if not written:
            return
        model.written_in_forward.update(written)
        text = f"a forward pass changes the parameter {min(map(model.name_of, written))}"
        self._report(Effect.NO_SERVERS, STOPPED, "")
        if not setup.must_slice:
            fix = f"Change the weights after optimizer.step() instead. {advice.SLICED_BATCHES}"
            whole = f"{text}, so each step stays on one worker. {fix}"
            self._report(Effect.MULTIPLE, "forward_writes", whole, setup.division.global_batch)
        if setup.must_slice or self._has_shared:
            doubt = f"{text}. If that depends on the samples, divided steps differ from those of one machine"
            report_unchecked(self._backend, "forward_writes", doubt)

    def _before_call(self, module: torch.nn.Module, _: object) -> None:
        if self._outer is None and torch.is_grad_enabled():
            self._outer, self._sums = module, self._checksums(module)

    def _after_call(self, module: torch.nn.Module, *_: object) -> None:
        if module is self._outer:
            self._outer, now = None, self._checksums(module)
            self._written.update(weight for weight, old in self._sums.items() if now.get(weight, old) != old)

    def _checksums(self, module: torch.nn.Module) -> dict[torch.Tensor, int]:
        trained = set(self._model.parameters)
        weights = [weight for weight in module.parameters() if weight in trained]
        with _compat.without_operator_modes():
            return dict(zip(weights, checksums(weights)))
