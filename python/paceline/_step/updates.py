"""Lets a session decide whether a call of `optimizer.step()` updates the model."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, Protocol

import torch
from torch.optim import Optimizer

from paceline import _compat, _patches
from paceline._base.process import logger


class UpdateListener(Protocol):
    def before_update(self, optimizer: Optimizer) -> bool:
        """The script has called `step`. Returns False if it is clear already that the step must change nothing."""

    def may_update(self, optimizer: Optimizer) -> bool:
        """The gradients are complete. Returns whether the optimizer applies them."""

    def rate_factor(self, optimizer: Optimizer) -> float:
        """Returns the factor for the learning rate of this update. The script never sees the product."""

    def mean_loss(self, loss: torch.Tensor) -> torch.Tensor:
        """Returns the loss of the whole batch."""

    def after_update(self, optimizer: Optimizer, was_allowed: bool) -> None:
        """The call ends. `was_allowed` is what `before_update` has returned."""


class _NoUpdate(Exception):
    """Leaves an optimizer's step from inside its closure."""


def local_rate_factor(optimizer: Optimizer, share: float) -> float:
    """Returns the factor for the learning rate of a local step on that share of a batch, which lies in (0, 1].

    The gradient of a part is noisier than that of the batch, so Adam divides it by more. If the gradient is all noise, the merged
    step shrinks with the root of the share. Without noise it does not shrink. The factor is the geometric mean of the two
    corrections. docs/explanation/local-steps.md has the measurements.
    """
    is_adam = isinstance(optimizer, (torch.optim.Adam, torch.optim.AdamW))
    is_adam |= getattr(optimizer, "optimizer_name", None) == "adam"  # All kinds of Adam and AdamW in bitsandbytes.
    return min(2.0, share**-0.25) if is_adam else 1.0


def whole_rate_factor(optimizer: Optimizer, share: float) -> float:
    """Returns that factor for a worker that makes this share of the steps, on whole batches.

    The mean of several steps acts like one step on a larger batch, so Adam's rate grows with the root (Malladi et al., 2022).
    """
    return local_rate_factor(optimizer, share**2)


def needs_closure(optimizer: Optimizer) -> bool:
    """Says whether the optimizer computes losses and gradients by itself, as LBFGS does."""
    parameter = inspect.signature(type(optimizer).step).parameters.get("closure")
    return parameter is not None and parameter.default is parameter.empty


@functools.cache  # It warns once.
def warn_of_step_outside_loop() -> None:
    """The script trains without the run."""
    logger.warning(
        "paceline: optimizer.step() was called outside the loop over the prepared loader, so the workers do not share this training. "
        "Instead of itertools.cycle(loader), which stores the batches, write `while True: yield from loader`. Instead of "
        "skipping batches with another loader, use `paceline run --resume latest`"
    )


def guard_scaler(scaler: torch.amp.GradScaler, may_update: Callable[[], bool]) -> None:
    """Wraps the `update` of a GradScaler. An update that is left out still forgets what the scaler has unscaled."""
    inner = type(scaler).update

    def update(own: torch.amp.GradScaler, *args: Any, **kwargs: Any) -> None:
        before = None if may_update() else own.state_dict()
        inner(own, *args, **kwargs)
        if before:
            own.load_state_dict(before)

    _patches.OPTIMIZER.override(scaler, "update", update)


def guard(optimizer: Optimizer, listener: UpdateListener) -> None:
    """Wraps the `step` of any optimizer. A step that is left out still runs its closure once.

    An optimizer that cannot do without a closure decides by its loss, as LBFGS does. So it gets the loss of the whole batch.
    """
    reads_loss = needs_closure(optimizer)

    def step(inner: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        closure = args[0] if args and callable(args[0]) else kwargs.get("closure")
        result: Any = None
        rates: list[tuple[dict[str, Any], Any]] = []

        def begin_update() -> bool:
            if not listener.may_update(optimizer):
                return False
            if (factor := listener.rate_factor(optimizer)) != 1:
                for group in optimizer.param_groups:
                    rates.append((group, group["lr"]))
                    group["lr"] = group["lr"] * factor
            return True

        def checked_closure() -> Any:
            nonlocal result
            assert closure
            result = closure()
            if reads_loss and result is not None:
                result = listener.mean_loss(torch.as_tensor(result))
            if not begin_update():
                raise _NoUpdate
            return result

        is_allowed = listener.before_update(optimizer)
        try:
            if not is_allowed:
                with torch.enable_grad():
                    result = closure() if closure else None
            elif closure is None:
                result = inner(*args, **kwargs) if begin_update() else None
            else:
                result = inner(checked_closure, *args[1:], **kwargs) if args else inner(**kwargs | {"closure": checked_closure})
        except _NoUpdate:
            pass
        finally:
            for group, rate in reversed(rates):
                group["lr"] = rate
        listener.after_update(optimizer, is_allowed)
        return result

    _compat.wrap_step(optimizer, step)
