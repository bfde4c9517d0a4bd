"""Sends the partitions of one step under a gradient code."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import torch

from paceline._base import advice, transfers
from paceline._base.backend import Exchange, Tally
from paceline._state.savepoint import Savepoint
from paceline._state.tensors import FlatModel, chunks_of
from paceline._step.window import Window
from paceline.errors import InvalidArgument


class CodedExchange:
    """The `Exchange` of all windows of a coded step. The last window gets the decoded gradient, and the others get zeros."""

    _window: Window

    def __init__(self, run: Exchange, model: FlatModel, savepoint: Savepoint) -> None:
        self.vector, self.vote, self.count_overhead = run.vector, run.vote, run.count_overhead
        self._run, self._model, self._savepoint = run, model, savepoint
        self._buffers = [(chunk.span, transfers.Download(chunk.pack())) for chunk in chunks_of(model.buffers(), model.offsets)]
        self._sent = 0  # Partitions sent.

    def begin_window(self, window: Window) -> None:
        self._window = window
        for parameter in self._model.parameters:
            parameter.grad = None

    def tally(self) -> Tally:
        return Tally() if self._window.is_partial else self._run.tally()

    def ready(self, offset: int, weight: float) -> None:
        assert offset == 0
        if self._sent > self._window.partition:
            raise InvalidArgument(
                "a gradient code allows one exchange of gradients for each optimizer step, and this script needs several",
                "add the losses and call backward() once, or leave out --code. If the script accumulates gradients, "
                f"{advice.accumulation()}, step only after whole windows, and do not call paceline.weight()",
            )
        # Buffers travel as changes, because decoding must not add its rounding errors to a constant.
        for view, before in self._buffer_views():
            view.copy_(torch.where(view == before, 0, view - before))
        self._run.ready(0, weight)
        self._sent = self._window.partition + 1

    def refuse_sketches(self, tensors: Sequence[int]) -> bool:
        self._run.refuse_sketches(tensors)
        return False  # The gradients of the earlier partitions are gone.

    def has_outcome(self) -> bool:
        return self._window.is_partial or self._run.has_outcome()

    def await_mean(self) -> float | None:
        if self._window.is_partial:
            return 0.0
        total = self._run.await_mean()
        self._savepoint.restore_generators()  # A validation after the step draws what it would draw alone.
        for view, before in self._buffer_views() if total else ():
            view.add_(before)
        return total

    def end_window(self, has_called_optimizer: bool) -> bool:
        """Refuses a script that a code would get wrong. Returns False if the step turns out to be void."""
        window = self._window
        assert window.assignment
        if self._sent > window.partition:
            # A script may skip its update because of a bad gradient. If it skips although the gradient is zero or finite, it accumulates
            # gradients over several windows.
            if not has_called_optimizer and (window.is_partial or (len(window.assignment.parts) == 1 and self.vector.isfinite().all())):
                raise InvalidArgument(
                    "under a gradient code, optimizer.step() must follow each backward pass",
                    f"if the script accumulates gradients, {advice.accumulation()}. Otherwise "
                    + advice.choose("give paceline.prepare() the optimizer", "leave out --code"),
                )
            return True
        self.ready(0, 0)
        if total := self.await_mean():
            raise InvalidArgument(
                "the script has skipped the backward pass of a part of a batch, and a gradient code cannot leave out a part",
                "call paceline.weight(0) before backward() instead, or leave out --code",
            )
        return total is not None

    def _buffer_views(self) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        model = self._model
        flat = self.vector[len(model.names) + 1 :]
        for span, before in self._buffers:
            yield flat[span], before.result().to(flat)
