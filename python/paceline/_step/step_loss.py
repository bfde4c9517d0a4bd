"""The loss of one step.

It takes the same way as the gradient, so after an exchange it is the loss of the whole batch.
"""

from __future__ import annotations

from typing import NamedTuple, SupportsFloat


class Term(NamedTuple):
    """The loss of one backward pass. Its values may still be on their way from a device."""

    loss: SupportsFloat
    scale: SupportsFloat = 1.0  # Factor of a GradScaler.
    factor: float = 1.0

    def __float__(self) -> float:
        # A dummy may give NaN.
        return float(self.loss) * self.factor / float(self.scale) if self.factor and float(self.scale) else 0.0


class StepLoss:
    """Adds up the losses of a window's backward passes. Only `float()` may wait for a device."""

    def __init__(self) -> None:
        self.running: Term | None = None  # Loss of the running backward pass, if it is known.
        self.passes = 0
        self.is_known = True
        self._terms: list[SupportsFloat] = []
        self._passes: list[tuple[Term, float]] = []  # Terms of the open batch, with their weights.

    def __float__(self) -> float:
        return sum(map(float, self._terms), 0.0)

    def replace(self, loss: SupportsFloat) -> None:
        self._terms = [loss]

    def end_pass(self, factor: float, weight: float) -> None:
        """A lack of memory may split a batch into sub-batches, which count by their weights."""
        self.passes += 1
        if self.running is None:
            self.is_known = False
        if self.running and weight:
            self._passes.append((self.running._replace(factor=factor), weight))
        self.running = None

    def end_batch(self, total_weight: float) -> None:
        self._terms += [
            term._replace(factor=term.factor * weight / total_weight) for term, weight in self._passes if total_weight
        ]
        self._passes = []
