"""Decides whether a call of an optimizer, a scheduler or a scaler takes effect.

A script makes these calls in each window, also in a dummy or in a step that the run repeats. They must change nothing
there.

`UpdateGuard._step` replaces `optimizer.step`, and asks `Step.may_update`. When the script wants its next batch,
`Step.end_window` in `step.py` commits the step.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from typing import Any, Protocol

import torch
from torch.optim import Optimizer

from paceline import _compat, _compat_huggingface, _patches
from paceline._base.process import warn_once
from paceline._data.iterables import RowStream
from paceline._patches import cuda_graphs
from paceline._state.schedules import Schedule, Scheduler
from paceline._step.phase import OpenPhase
from paceline._step.telemetry import SessionState
from paceline._step.updates import needs_closure
from paceline._step.watchers.backward_writes import refuse_update_in_backward
from paceline._step.watchers.watcher import Watcher
from paceline._step.wiring import Watchers
from paceline.errors import InvalidArgument


class _Session(SessionState, Protocol):
    phase: OpenPhase | None
    watchers: Watchers
    has_committed: bool


class _NoUpdate(Exception):
    """Leaves an optimizer's step from inside its closure."""


class UpdateGuard:
    """Wraps the script's objects, and asks the open step about each call.

    An optimizer keeps its wrapper for all trainings.
    """

    def __init__(self, session: _Session) -> None:
        self._session = session
        self._guarded: weakref.WeakSet[Optimizer] = weakref.WeakSet()
        self.on_update: Callable[[Optimizer, bool], bool] | None = None  # See `Session.watch_updates`.

    def guard_optimizers(self) -> None:
        for optimizer in self._session.components.optimizers:
            if optimizer not in self._guarded:
                _compat.wrap_step(optimizer, functools.partial(self._step, optimizer, needs_closure(optimizer)))
                self._guarded.add(optimizer)

    def guard_scheduler(self, scheduler: Scheduler) -> Schedule:
        session = self._session

        def before_step(arguments: list[object]) -> None:
            session.watchers.schedulers.on_step(scheduler, arguments)
            session.watchers.counters.dependencies.on_scheduler(session.step)

        return Schedule(scheduler, self._suppresses_schedulers, lambda: bool(session.step), before_step)

    def guard_scaler(self, scaler: torch.amp.GradScaler) -> None:
        """Wraps `scaler.update`.

        A suppressed call keeps the loss scale, but still clears the scaler's record of unscaled optimizers.
        """
        original: Callable[..., None] = type(scaler).update

        def update(own: torch.amp.GradScaler, *args: object, **kwargs: object) -> None:
            before = None if self._may_update_scale() else own.state_dict()
            original(own, *args, **kwargs)
            if before:
                own.load_state_dict(before)

        _patches.OPTIMIZER.override(scaler, "update", update)

    def _step(
        self,
        optimizer: Optimizer,
        reads_loss: bool,
        original: Callable[..., object],
        /,
        *args: object,
        **kwargs: object,
    ) -> object:
        """Stands in for the `step` of any optimizer. A step that is left out still runs its closure once.

        An optimizer that cannot do without a closure decides by its loss, as LBFGS does. So it gets the loss of the
        whole batch.
        """
        session = self._session
        if not torch.compiler.is_compiling() and _compat.is_in_backward():
            refuse_update_in_backward(f"the script calls {type(optimizer).__name__}.step()")
        cuda_graphs.check_update(optimizer)  # The step's own copies and waits would fail inside a capture.
        closure: Any = args[0] if args and callable(args[0]) else kwargs.get("closure")
        result: object = None
        # Learning rates to restore, so that the script never sees a scaled one.
        rates: list[tuple[dict[str, object], float | torch.Tensor]] = []

        def begin_update() -> bool:
            if not self._may_update(optimizer, has_script_run=closure is not None):
                return False
            if session.phase and session.step:
                factor = session.step.rate_factor(optimizer)
                for group in optimizer.param_groups:
                    if (own := group.get("lr")) is None:
                        continue
                    rate = session.phase.shared_rate.rate_for(own)
                    if rate is not own or factor != 1:
                        rates.append((group, own))
                        group["lr"] = rate * factor
            return True

        def checked_closure() -> object:
            nonlocal result
            assert closure
            result = closure()
            if reads_loss and result is not None and session.phase and session.step:
                loss, gradients = torch.as_tensor(result), session.phase.gradients
                result = loss.new_tensor(gradients.mean_loss(loss.item() * gradients.factor))
            if not begin_update():
                raise _NoUpdate
            return result

        is_allowed = self._before_update(optimizer)
        try:
            if not is_allowed:
                with torch.enable_grad():
                    result = closure() if closure else None
            elif session.phase and session.step and session.step.pushes:
                push = functools.partial(self._may_update, optimizer, has_script_run=True)
                result = session.phase.step_hooks.step(optimizer, push, args, kwargs)
            elif closure is None:
                result = original(*args, **kwargs) if begin_update() else None
            elif args:
                result = original(checked_closure, *args[1:], **kwargs)
            else:
                result = original(**kwargs | {"closure": checked_closure})
        except _NoUpdate:
            pass
        finally:
            for group, rate in reversed(rates):
                group["lr"] = rate
        self._after_update(optimizer, is_allowed)
        return result

    def _before_update(self, optimizer: Optimizer) -> bool:
        """Returns False if it is clear already that the step must change nothing."""
        if self.on_update and not self.on_update(optimizer, False):
            return False
        self._announce_update()
        return self._session.step is None or self._session.step.allows_update

    def _may_update(self, optimizer: Optimizer, has_script_run: bool) -> bool:
        """The gradients are complete. Returns whether the optimizer applies them."""
        if has_script_run:  # A closure or a hook may have changed the settings.
            self._announce_update()
        phase, step = self._session.phase, self._session.step
        if phase and not step and optimizer in phase.replica.optimizers:
            phase.books.check_step_without_batch(optimizer)
        return step is None or step.may_update(optimizer)

    def _announce_update(self) -> None:
        if step := self._session.step:
            step.complete_backward()
            self._session.watchers.tell(Watcher.before_update, step)

    def _after_update(self, optimizer: Optimizer, was_allowed: bool) -> None:
        step = self._session.step
        _compat_huggingface.mark_skipped(
            self._session.components.wrappers.get(optimizer), bool(step and step.is_call_dropped)
        )
        if step and step.is_call_dropped:
            return step.count_scaler_update()
        if step:
            step.count_update(was_allowed)
            self._session.watchers.tell(Watcher.after_update, step, optimizer)
        else:
            self._count_update_outside_loop(optimizer)
        if self.on_update:
            self.on_update(optimizer, True)

    def _count_update_outside_loop(self, optimizer: Optimizer) -> None:
        session, phase, progress = self._session, self._session.phase, self._session.progress
        # The script applies the gradients of its last batches. All workers have the same.
        if phase and progress.open_steps:
            if optimizer is session.components.optimizers[-1]:
                progress.updates, progress.open_steps = progress.updates + 1, 0
                phase.replica.mark_trained()
        elif not phase and isinstance(session.setup.order, RowStream):
            raise InvalidArgument(
                "the script steps its optimizer, but has taken no batch from the object that paceline.prepare() has "
                "returned",
                "write model, optimizer, batches = paceline.prepare(model, optimizer, batches), just before the loop",
            )
        elif not phase and session.setup.order:  # The run begins with the result of such steps.
            warn_once(
                "paceline: warning: optimizer.step() was called before the loop over the prepared loader, "
                "so the workers do not share that step. To skip trained batches, use `paceline run --resume latest`"
            )

    def _may_update_scale(self) -> bool:
        step = self._session.step
        if step and step.has_trained:
            step.count_scaler_update()
            return step.may_commit
        return self._session.has_committed  # The optimizer has ended the window that the call belongs to.

    def _suppresses_schedulers(self) -> bool:
        session = self._session
        if session.step is None:
            # The replica has passed the end of this epoch, or will not reach it.
            return session.cursor.epoch < session.progress.epoch or session.cursor.is_in_untrained_epoch
        # The optimizer has ended the window that the call belongs to.
        if session.setup.order is None and session.step.window.assignment:
            return False
        return not session.step.counts
