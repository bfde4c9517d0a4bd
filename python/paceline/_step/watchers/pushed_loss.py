"""Tells the parameter server the loss of each push."""

from __future__ import annotations

from torch.optim import Optimizer

from paceline._base.backend import ServerBackend
from paceline._step.gradients import GradientAverager
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher


class PushedLoss(Watcher):
    """Sends the step's loss with the gradient.

    The guard against stale gradients needs it, because gradient norms also grow in a healthy training.
    On several partitions, the mean of all hosts then replaces the step's loss.
    """

    def __init__(self, setup: Setup, backend: ServerBackend, gradients: GradientAverager) -> None:
        self._setup, self._backend, self._gradients = setup, backend, gradients

    def before_update(self, step: Step) -> None:
        loss = self._gradients.loss
        if step.window.assignment and (loss.is_known or self._setup.logs_whole_loss):
            self._backend.share_loss(float(loss))

    def after_update(self, step: Step, optimizer: Optimizer) -> None:
        if self._setup.has_groups and step.window.assignment and (mean := self._backend.mean_loss()) is not None:
            self._gradients.loss.replace(mean)
