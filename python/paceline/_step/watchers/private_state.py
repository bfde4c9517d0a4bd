"""Finds state outside the replica. It follows one worker's iterations, so a `Mismatch` may change it."""

from __future__ import annotations

from collections.abc import Iterator

import torch

from paceline._state import instances
from paceline._state.bulk import stackable
from paceline._state.replica import Replica
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.dependencies import Dependencies
from paceline._step.watchers.mismatches import Mismatch
from paceline._step.watchers.watcher import Watcher

_MAX_PAIRS = 128


class PrivateState(Watcher):
    """Watches copies of the weights, and writes outside `optimizer.step()`. `diagnostics` lists the cases."""

    def __init__(self, setup: Setup, replica: Replica, dependencies: Dependencies) -> None:
        self._setup, self._replica, self._dependencies = setup, replica, dependencies
        self._copies: list[object] | None = None  # Result of `_sample_copies` at the first window.
        self._expected: list[torch.Tensor] = []  # Result of `FlatModel.sample(2)`, for the next comparison.
        self._pairs: list[tuple[torch.Tensor, torch.Tensor]] = []  # Expected and found samples, not yet compared.
        # These flags stay on their devices, so that no step waits.
        self._differs: dict[torch.device, torch.Tensor] = {}

    def begin_window(self, step: Step) -> None:
        if self._copies is None:
            self._copies = self._sample_copies()
        # Without a loader the window begins inside optimizer.step(), so a wrapper's write is still to come.
        self._expected = [] if self._setup.order else self._dependencies.weights

    def before_update(self, step: Step) -> None:
        self._compare_weights()

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        if not step.window.traits.measures:  # An audit swaps the weights.
            self._expected = self._replica.model.sample(2)

    def end_window(self, step: Step) -> None:
        if not (step.window.trains and step.may_commit):  # Otherwise the commit samples the same weights.
            self._compare_weights()

    def after_window(self, step: Step) -> None:
        self._compare_weights(self._replica.trained_sample())

    def _compare_weights(self, sample: list[torch.Tensor] | None = None) -> None:
        """Notices weights that change outside `optimizer.step()`.

        A wrapper such as Lookahead changes them from a state of its own. The caller may have a fresh `sample`.
        """
        if self._expected:
            self._pairs += zip(self._expected, sample or self._replica.model.sample(2))
        self._expected = []
        if len(self._pairs) >= _MAX_PAIRS:
            self._compare_pairs()

    def _compare_pairs(self) -> None:
        """Compares the samples of many steps at once, because each operator costs a short step time."""
        pairs, self._pairs = [(old, new.to(old)) for old, new in self._pairs], []
        for positions in stackable(old for old, _ in pairs):
            old, new = map(torch.stack, zip(*(pairs[position] for position in positions)))
            differs = (old.nan_to_num() != new.nan_to_num()).any()
            self._differs[old.device] = differs | self._differs.get(old.device, False)

    def diagnostics(self, cause: Mismatch) -> Iterator[tuple[str, str]]:
        """Yields the kind and the text of each diagnostic.

        A copy that stays the same, such as a teacher, does no harm.
        """
        replica, has_skipped = self._replica, cause is Mismatch.SKIP
        may_hold_weights = replica.averages.may_hold_weights
        # They may have missed each update.
        holders = list(filter(may_hold_weights, self._setup.callbacks())) if has_skipped else []
        has_moved = not replica.averages.has_unregistered and self._sample_copies() != (self._copies or [])
        if has_moved or replica.averages.private_matrices(holders, replica.model.modules):
            text = (
                "a callback, the module or the trainer holds other weights. "
                "If they are an average, call paceline.register_average(ema)"
            )
            yield "averaged_weights", text
        if cause is Mismatch.MICRO_BATCHES:
            return
        hides_weights = any(
            may_hold_weights(one, ignored=("state", "param_groups")) for one in replica.unknown_optimizers
        )
        if replica.unknown_wrappers or (has_skipped and hides_weights):
            text = (
                "the optimizer may have state that the run cannot copy. "
                "Use one without a wrapper, which keeps its tensors in self.state"
            )
            yield "optimizer_state", text
        self._compare_pairs()
        if any(self._differs.values()):
            text = "the weights change outside optimizer.step(), perhaps by a wrapper whose state the run cannot copy"
            yield "optimizer_state", text
        if any(map(instances.has_missed, replica.optimizers)):
            text = (
                "the run may have missed a scheduler, a scaler or an average. "
                "Import paceline before you make the optimizer"
            )
            yield "late_import", text

    def _sample_copies(self) -> list[object]:
        averages, owners = self._replica.averages, [self._setup.hook_owner, *self._setup.callbacks()]
        return averages.sample_copies(averages.private_matrices(owners, self._replica.model.modules))
