"""Notices what differs from the script alone although the objective is the same, such as random draws, batch norm and
overflows.
"""

from __future__ import annotations

from typing import SupportsFloat

import torch

from paceline import _compat
from paceline._base import transfers
from paceline._base.backend import Effect
from paceline._data.division import Iteration
from paceline._data.generators import global_states, torch_state
from paceline._data.order import Order
from paceline._data.stream import Stream
from paceline._state import batch_norm
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline._step.window import Window


class NoiseWatch(PhaseWatcher):
    """Compares the global generators before a window's first read and after its update."""

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._devices = self._model.accelerators()
        self._norms = self._model.layers_of(_compat.BatchNorm)
        self._rnns = self._model.layers_of(torch.nn.RNNBase)
        self._has_own_norm = False  # Whether an audit has seen batch statistics while none of these layers took any.
        self._states: list[object] = []  # Empty between two comparisons.
        self._watches_draws = True
        # Whether this worker has had exactly the iterations of the script alone.
        self._is_lone = parts.setup.settings.rank == 0
        self._optimizers = len(parts.replica.optimizers)
        self._windows = self._updates = 0  # `_updates` counts from the start of the iteration.
        self._first_states: list[object] = []
        self._scalers = parts.replica.scalers  # Empty after the first overflow in a divided step.
        self._scales: list[SupportsFloat] = []  # Their scales at the start of the window.
        # Their scales before and after the last divided window.
        self._unread: list[tuple[SupportsFloat, SupportsFloat]] = []
        self._may_be_last = False  # Whether the loop may end with this window.

    def begin_window(self, step: Step) -> None:
        setup = self._setup
        if self._scalers:
            self._may_be_last = not isinstance(setup.order, Order) or step.window.is_last(setup)
            self._scales = self._fetch_scales()
        if isinstance(setup.order, Stream) and setup.order.has_lost_samples:
            self._report(Effect.DIFFERENCE, "lost_samples", "the run has not trained some samples of the stream")

    def begin_read(self, step: Step, one: Iteration) -> None:
        if not self._setup.is_decoded:  # A gradient code seeds the generators for each iteration, after its read.
            self._mark(step.window)

    def end_iteration(self, step: Step) -> None:
        if self._setup.is_decoded:
            self._compare()

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        self._updates = 0
        self._mark(step.window)

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        """The script may switch its model to evaluation after this, and its validation draws a seed."""
        self._updates += 1
        if self._updates >= self._optimizers:
            self._compare()
        self._check_norms(step.window)

    def pause_window(self, step: Step) -> None:
        self._compare()

    def end_window(self, step: Step) -> None:
        self._compare()
        self._check_norms(step.window)
        if self._scalers:
            self._note_scales(step.window)
        self._windows += 1

    def leave_loop(self) -> None:
        self._may_be_last = True
        self._check_scales()

    def note_batch_norm(self, inputs: torch.Tensor, one: Iteration) -> None:
        """An audit has seen a layer take statistics from `inputs`, of shape [rows, channels, ...]."""
        self._has_own_norm = self._has_own_norm or not self._has_norm()
        division = self._setup.division
        if one.weight and division.batch_size and inputs.numel():
            values_per_sample = inputs.numel() / inputs.shape[1] / division.samples_of(one)
            samples = min(batch_norm.min_samples(values_per_sample), division.batch_size)
            if samples > division.min_samples:
                self._report(Effect.MIN_PART, "batch_norm", "", samples)

    def _has_norm(self) -> bool:
        return self._has_own_norm or any(norm.training or not norm.track_running_stats for norm in self._norms)

    def _check_norms(self, window: Window) -> None:
        if (self._norms or self._has_own_norm) and self._has_norm() and window.trains and not self._is_whole(window):
            self._report(
                Effect.DIFFERENCE, "batch_norm", "batch norm has taken its statistics from each worker's share"
            )

    def _fetch_scales(self) -> list[SupportsFloat]:
        return [transfers.number(_compat.loss_scale(scaler)) for scaler in self._scalers]

    def _note_scales(self, window: Window) -> None:
        """Reading a new scale would wait for the device.

        So the next window reads it, unless this one may be the last.
        """
        self._check_scales()
        if window.trains and not self._is_whole(window):
            self._unread = list(zip(self._scales, self._fetch_scales()))
        if self._may_be_last:
            self._check_scales()

    def _check_scales(self) -> None:
        """In the mean over a part, each sample has a larger gradient than in the mean over the batch.

        So a part overflows sooner.

        A scaler lowers its scale after each step that it skips, also if a fused optimizer does the skipping.
        """
        pairs, self._unread = self._unread, []
        if any(float(after) < float(before) for before, after in pairs):
            self._scalers = []
            self._report(
                Effect.DIFFERENCE,
                "overflow",
                "a GradScaler has skipped a divided step, which the script alone may have trained",
            )

    def _is_whole(self, window: Window) -> bool:
        if len(window.iterations) != window.weight:
            return False
        return window.weight == (window.accumulation(self._setup) if self._setup.order else 1)

    def _mark(self, window: Window) -> None:
        if self._states or not self._watches_draws:
            return
        is_next = window.assignment is not None and window.assignment.step == self._windows
        if not (is_next and self._is_whole(window)):
            self._is_lone = False
        merges = window.assignment is not None and window.assignment.mode == "local"  # The result differs anyway.
        if window.trains and not merges:
            self._states = self._read_states()
            self._first_states = self._first_states or self._states
            if self._has_drawn_between_iterations():
                self.report_draws()
            if self._setup.is_augmented and (not self._is_lone or getattr(self._setup.loader, "num_workers", 0) > 0):
                self.report_draws()

    def _compare(self) -> None:
        """A lone worker draws what the script draws alone, unless the loader's order would have moved the same
        generator.
        """
        before, self._states, order = self._states, [], self._setup.order
        if not before:
            return
        after = self._read_states()
        if before == after and not (self._rnns and self._has_rnn_dropout()):
            return
        moved = {number for number, (old, new) in enumerate(zip(before, after)) if old != new}
        if not moved and not self._has_rnn_dropout():
            return
        if isinstance(order, Order):
            shares_generator = bool(moved & order.used_generators)
        else:  # A stream may draw from any generator.
            shares_generator = order is not None
        if shares_generator or not self._is_lone:
            self.report_draws()

    def _read_states(self) -> list[object]:
        """A lone worker needs only the generators that its order uses, and most orders use only PyTorch's."""
        order = self._setup.order
        if self._is_lone and isinstance(order, Order) and order.used_generators <= {0}:
            return [torch_state()]
        return global_states(self._devices)

    def _has_rnn_dropout(self) -> bool:
        """cuDNN has its own generator for an RNN's dropout. PyTorch's generator moves only once, to seed it."""
        return any(rnn.training and rnn.dropout > 0 and rnn.num_layers > 1 for rnn in self._rnns)

    def _has_drawn_between_iterations(self) -> bool:
        """A script may draw new data for each epoch.

        Loaders move PyTorch's generator too, and only the order tells their seeds apart.
        """
        order, settings = self._setup.order, self._setup.settings
        if not order or not settings.rank or self._setup.is_decoded:
            return False
        return order.has_other_draws or self._states[1:] != self._first_states[1:]

    def report_draws(self) -> None:
        self._watches_draws = False
        text = (
            "the workers have drawn other random numbers than the script alone, "
            "for example for dropout or augmentation"
        )
        self._report(Effect.DIFFERENCE, "random_draws", text)
