"""Follows the share of each epoch that a loop's own sums cover.

A sum of the losses may decide on early stopping, or on the best model. A jump of the share then changes the training.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import threading
from collections.abc import Callable

import torch

from paceline import _patches
from paceline._base.backend import Backend, Effect
from paceline._step.setup import Setup
from paceline._step.window import Window

_MAX_RATIO = 1.25  # Largest ratio between the shares of two epochs that counts as no change.
_WATCHED_ITERATIONS = 2  # A sum needs the loss of each iteration, and a line of a log does not.
_PATCHES = contextlib.ExitStack()  # They change a class, so a process has one set of them.


class LossReads:
    """Notices a script that takes a scalar out of the autograd graph in each iteration.

    It watches only the first iterations, because that slows three methods of all tensors.
    """

    def __init__(self) -> None:
        self._reads: list[bool] = []  # One for each watched iteration.
        self._has_read: bool | None = None  # None unless the open iteration is watched.

    @property
    def are_regular(self) -> bool:
        return len(self._reads) == _WATCHED_ITERATIONS and all(self._reads)

    def begin_iteration(self) -> None:
        _PATCHES.close()
        if len(self._reads) < _WATCHED_ITERATIONS:
            self._has_read = False
            for name in ("item", "__float__", "detach"):
                watched = self._watched(getattr(torch.Tensor, name))
                _PATCHES.callback(_patches.LOSS_READS.replace(torch.Tensor, name, watched))

    def end_iteration(self, has_trained: bool) -> None:
        """A script may only look at its first batch."""
        _PATCHES.close()
        if has_trained and self._has_read is not None:
            self._reads.append(self._has_read)
        self._has_read = None

    def _watched(self, original: Callable[[torch.Tensor], object]) -> Callable[[torch.Tensor], object]:
        thread = threading.get_ident()

        @functools.wraps(original)
        def read(tensor: torch.Tensor) -> object:
            if not torch.compiler.is_compiling() and threading.get_ident() == thread and self._has_read is False:
                package = str(sys._getframe(1).f_globals.get("__name__")).partition(".")[0]
                self._has_read = package not in ("paceline", "torch") and bool(tensor.grad_fn) and tensor.numel() == 1
            return original(tensor)

        return read


class OwnSums:
    """Counts this worker's samples in each epoch. Only the main worker's sums decide anything."""

    def __init__(self) -> None:
        self.reads = LossReads()
        self.are_replaced = False  # Whether the script asks for the loss of all workers.
        self._position: tuple[int, int] | None = None  # The training and the epoch.
        self._first_index = 0  # This worker's first step there. A resumed script begins inside an epoch.
        self._batches = 0.0  # Its samples there, in batches of the script.
        self._share = 0.0  # Its share of the epoch's samples so far.
        self._shares: dict[int, float] = {}  # The smallest and the largest share of a complete epoch, by the epoch.
        self._is_named = self._is_reported = False

    def count(self, setup: Setup, window: Window) -> None:
        """The step of this window has counted."""
        position = setup.phase.training, window.epoch
        if position != self._position:
            if self._position and self._position[0] != position[0]:
                self._shares = {}
            self._position, self._first_index, self._batches = position, window.index, 0.0
        if window.trains:
            self._batches += window.weight
        self._share = self._batches / (window.index * setup.division.accumulation + window.accumulation(setup))

    def note_replaced(self) -> None:
        self.are_replaced = True

    def end_epoch(self, setup: Setup, backend: Backend, epoch: int) -> None:
        """The loop has completed an epoch. Reports a share that differs much from an earlier one."""
        if (setup.phase.training, epoch) != self._position or not setup.settings.is_main_now:
            return
        if not self.reads.are_regular or self.are_replaced or self._is_reported:
            return
        share = self._share
        for other, earlier in self._shares.items():
            if max(share, earlier) > _MAX_RATIO * min(share, earlier):
                self._is_reported = True
                text = (
                    f"the loop's own sums have covered {earlier:.0%} of the samples in epoch {other + 1}, "
                    f"and {share:.0%} in epoch {epoch + 1}. "
                    "If such a sum decides anything, use paceline.epoch_loss(your_mean) instead"
                )
                return backend.report(Effect.UNCHECKED, "own_sums", text)
        self._shares[epoch] = share
        extremes = (choose(self._shares, key=self._shares.__getitem__) for choose in (min, max))
        self._shares = {number: self._shares[number] for number in extremes}

    def describe(self, setup: Setup, epoch: int) -> str:
        """Returns a sentence for the first epoch in which the loop has got only a part of each step."""
        if self._is_named or not setup.has_own_loop or (setup.phase.training, epoch) != self._position:
            return ""
        if round(self._share, 2) >= 1:
            return ""
        self._is_named = not self._first_index
        scope = " of the steps since its start" if self._first_index else ", as under DDP"
        return f". The loop's own sums cover only this worker's share{scope}: {self._share:.0%} of the samples"
