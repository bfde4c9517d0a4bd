"""Serves loops that ask `paceline.should_step()` where a window of micro-batches ends."""

from __future__ import annotations

import itertools
import operator
import sys
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch.optim import Optimizer

from paceline import _compat
from paceline._adapters.loops import LoaderLoop
from paceline._base import bytecode
from paceline._data.division import Pass
from paceline._data.stream import is_stream
from paceline._step.cursor import Turn
from paceline._step.session import Session
from paceline._step.step import Step
from paceline.errors import InvalidArgument


class MicroBatchLoop(LoaderLoop):
    """Gives a worker only its own micro-batches of each window. It refuses a loop that does not follow `should_step` after all."""

    def __init__(self, session: Session, loader: Any, accumulation: int, weighs_tokens: bool = False) -> None:
        super().__init__(session, loader, accumulation, keeps_passes=False)
        self._witness: tuple[torch.Tensor, torch.Tensor] | None = None  # A parameter, and its gradient from an earlier pass of the turn.
        session.configure(keeps_batches_whole=weighs_tokens)
        session.watch_updates(self._on_update)

    def check_weight(self) -> None:
        """The tokens of a whole micro-batch do not matter, because all micro-batches weigh the same alone."""
        if (step := self._session.step) and step.is_in_part and step.turn.weight:
            raise InvalidArgument(
                "paceline.weight() with paceline.should_step() needs whole micro-batches, and this worker has a part of one",
                "call paceline.weight() in the file that calls paceline.prepare(), and use the same batch size on all machines",
            )

    def _turns(self) -> Iterator[Turn]:
        turn = self._begin()
        self._session.counters.on_loop(bytecode.loop_limits(sys._getframe()))
        while turn:
            yield turn
            turn = self._session.next_turn()

    def _begin_pass(self, one: Pass) -> Step:
        step = self._session.begin_pass(one)
        step.accumulate(self._factor(step.turn, one))
        if one is step.turn.passes[0]:  # The script may clear its gradients by its own count.
            self._witness = None
            for each in self._session.replica.model.parameters:
                each.grad = None
        return step

    def _end_pass(self, step: Step) -> None:
        gradients = ((each, each.grad) for each in self._session.replica.model.parameters if each.grad is not None)
        if not step.ends_window:
            self._check_gradients_are_kept()
            self._witness = next((each for each in gradients if not (each[1].is_sparse or each[1].requires_grad)), None)
        elif step.may_commit and not step.has_stepped:
            if 0 < sum(float(gradient.norm()) for _, gradient in gradients) < float("inf"):  # A script may drop a bad gradient.
                raise _misuse("goes on accumulating after the end of a window")

    def _factor(self, turn: Turn, one: Pass) -> float:
        """Makes this worker's gradient as large as that of the whole window. The script has divided a mean by its own accumulation."""
        setup = self._session.setup
        ratio = self._accumulation / setup.division.accumulation if setup.loss_reduction == "mean" else 1.0
        return turn.window(setup) * ratio * turn.scale(one)

    def _on_update(self, optimizer: Optimizer, is_after: bool) -> bool:
        if (step := self._session.step) and not step.has_updated:
            if not step.ends_window:
                raise _misuse("calls optimizer.step() inside a window")
            self._check_gradients_are_kept()
        return True

    def _check_gradients_are_kept(self) -> None:
        if self._witness and self._witness[0].grad is not self._witness[1]:
            raise _misuse("clears its gradients inside a window")


def _misuse(what: str) -> InvalidArgument:
    return InvalidArgument(
        f"the script contains paceline.should_step(), so each worker gets only some micro-batches. But its loop {what}",
        "call optimizer.step() and zero_grad() under `if paceline.should_step():`, or remove that call from the script",
    )


class BatchWindow:
    """Counts the batches of a loader that no run shares."""

    def __init__(self, loader: Any, size: int) -> None:
        self._size, self._count = size, 0
        self._length = 0  # Batches in an epoch, or 0 if that is unknown.
        self._rest: Iterator[Any] = iter(())
        self._ahead: list[Any] = []
        start = type(loader).__iter__
        _compat.override(loader, "__iter__", lambda own: self._follow(own, start(own)) if torch.is_grad_enabled() else start(own))

    def is_complete(self) -> bool:
        if self._count % self._size == 0:
            return True
        if self._length:
            return self._count == self._length
        if not self._ahead:  # Only the next batch shows whether a stream has ended.
            self._ahead.extend(itertools.islice(self._rest, 1))
        return not self._ahead

    def _follow(self, loader: Any, rest: Iterator[Any]) -> Iterator[Any]:
        ahead: list[Any] = []
        self._length = 0 if is_stream(getattr(loader, "loader", loader)) else operator.length_hint(loader)
        try:
            for count in itertools.count(1):
                if (batch := ahead.pop() if ahead else next(rest, self)) is self:
                    return
                self._count, self._rest, self._ahead = count, rest, ahead
                yield batch
        finally:
            if self._rest is rest:  # The loader's processes end with their iterator.
                self._rest = iter(())


class BackwardWindow:
    """Counts the backward passes of a script without a loader."""

    def __init__(self, parameters: Iterable[torch.Tensor], size: int) -> None:
        self._size, self._count, self._is_running = size, 0, False
        for each in parameters:
            if each.requires_grad and not torch.nn.parameter.is_lazy(each):
                each.register_post_accumulate_grad_hook(self._on_gradient)

    def is_complete(self) -> bool:
        return self._count % self._size == 0

    def _on_gradient(self, _: torch.Tensor) -> None:
        if not self._is_running:
            self._is_running = True
            _compat.after_backward(self._on_end)

    def _on_end(self) -> None:
        self._count, self._is_running = self._count + 1, False
