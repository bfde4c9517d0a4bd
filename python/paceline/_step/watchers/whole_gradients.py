"""Stops the sharing if the script changes a gradient that covers only a part of a batch.

Lockstep averages the gradients before the script reads them. On the parameter server, `Push` finds a later change.
"""

from __future__ import annotations

from collections.abc import Sequence

from torch.autograd.graph import Node
from torch.utils.hooks import RemovableHandle

from paceline._data.division import Iteration
from paceline._state import gradient_hooks
from paceline._step.step import Step
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher

_HOW_TO_CLIP = "clip with torch.nn.utils.clip_grad_norm_ or clip_grad_value_, once just before optimizer.step()"


class WholeGradients(PhaseWatcher):
    """The main script's hooks get no made-up gradients, because they may log them."""

    def __init__(self, parts: PhaseParts, sharing: Sharing) -> None:
        super().__init__(parts)
        self._sharing = sharing
        self._next_hook = -1  # PyTorch's count of all hooks at the last search.
        self._tested: set[tuple[int, object]] = set()

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        if self._gradients.backward_passes:
            self._check_pending()
            if self._sharing.is_part and not self._backend.replicates:
                self._backend.check_gradients()

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._check_pending()

    def _check_pending(self) -> None:
        if self._gradients.has_changed_pending and (self._sharing.is_part or not self._setup.settings.policy):
            cause = "the script changes its gradients between two batches of a step, where a worker has only its own"
            self._sharing.stop("early_clipping", cause, _HOW_TO_CLIP)

    def before_update(self, step: Step) -> None:
        if self._next_hook == RemovableHandle.next_id or not (step.backward_passes and self._sharing.may_divide):
            return
        self._next_hook = RemovableHandle.next_id
        hooks = () if self._setup.settings.is_main_now else gradient_hooks.hooks_of(self._model.parameters)
        new = {key: hook for hook in hooks if (key := (id(hook.parameter), hook.code)) not in self._tested}
        self._tested.update(new)
        if new and (hook := gradient_hooks.first_nonlinear(list(new.values()))):
            cause = f"{hook} changes the gradient of {self._model.name_of(hook.parameter)}"
            self._sharing.stop("gradient_hook", f"{cause}, and would see only a part of a batch", _HOW_TO_CLIP)

    end_window = before_update

    def on_edit(self) -> None:
        """The gradients that the script is about to push differ from those of its backward pass."""
        if self._sharing.is_part:
            cause = "the script changes its gradients after backward(), where a worker has only those of its part"
            fix = f"{_HOW_TO_CLIP}, with all parameters and the 2-norm. Scale the loss, and mask in a parameter's hook"
            self._sharing.stop("changed_gradients", cause, fix, since=None)
