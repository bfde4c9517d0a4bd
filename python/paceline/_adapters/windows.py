"""Serves loops that ask `paceline.should_step()` where a window of micro-batches ends."""

from __future__ import annotations

import functools
import itertools
import operator
import sys
from collections.abc import Iterable, Iterator

import torch
from torch.optim import Optimizer

from paceline import _compat, _patches
from paceline._adapters.loops import LoaderLoop
from paceline._agreement.batching import ask_division
from paceline._base import advice
from paceline._base.backend import Effect
from paceline._base.loop_kind import LoopKind
from paceline._data.division import Iteration
from paceline._data.sources import Source
from paceline._data.stream import is_stream
from paceline._step.session import Session
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline.errors import InvalidArgument


def shares_micro_batches(setup: Setup, source: Source, accumulation: int) -> bool:
    """Says whether each worker gets only some batches of a step. Otherwise it gets a part of each batch.

    A loop that may count its batches needs a part of each, unless its user accepts a wrong count.
    """
    settings = setup.settings
    if accumulation == 1 or (setup.keeps_batches_whole and settings.policy):
        return False
    # A checkpoint names its samples by their positions in a step, so a resume must divide the steps as before.
    if settings.run_is_resumed and (before := ask_division(settings, setup.phase.training)) is not None:
        return before
    if setup.loop_kind is LoopKind.DECLARED:
        return True
    # The batches of an iterable have no known size yet.
    may_have_one_sample = source.has_rows or getattr(source.loader.batch_sampler, "batch_size", None) == 1
    is_accepted = setup.loop_kind is LoopKind.ACCEPTED and not settings.exact
    return is_accepted and (may_have_one_sample or setup.keeps_batches_whole)


class _KeptGradient:
    """Notices whether the script clears the gradient that an earlier iteration has left.

    It may put another tensor into `.grad`.
    """

    def __init__(self, parameter: torch.Tensor) -> None:
        self._parameter = parameter
        self._was_missing = False  # Whether a backward pass has found no gradient to add to.
        self._hook = _compat.on_gradient(parameter, self._before_gradient)

    @property
    def is_cleared(self) -> bool:
        return self._was_missing or self._parameter.grad is None

    def close(self) -> None:
        self._hook.remove()

    def _before_gradient(self, _: torch.Tensor) -> None:
        self._was_missing = self.is_cleared


class MicroBatchLoop(LoaderLoop):
    """Gives a worker only its own micro-batches of each window.

    Dummies fill the rest of a window until the script first asks where it ends. From then on the loop must follow the
    answer.
    """

    def __init__(self, session: Session, loader: Source | Iterable[object], accumulation: int) -> None:
        super().__init__(session, loader, accumulation, keeps_iterations=False)
        self._kept_gradient: _KeptGradient | None = None
        session.cleanup.callback(self._watch_gradient, None)
        self._report = functools.cache(lambda *diagnostic: session.backend.report(*diagnostic))
        session.watch_updates(self._on_update)

    def weigh(self, step: Step, tokens: float) -> None:
        """Keeps the micro-batches whole.

        Their tokens do not matter then, because all micro-batches weigh the same alone.
        """
        setup = self._session.setup
        if not (setup.must_slice or setup.keeps_batches_whole) and setup.division.batch_size > 1:
            text = (
                "each micro-batch stays whole, because paceline.weight() counts all its tokens. "
                f"{advice.SLICED_BATCHES}"
            )
            self._report(Effect.MULTIPLE, "sliced_loss", text, setup.division.batch_size)
        if step.window.traits.measures:
            step.weigh(tokens)
        elif step.window.assignment and any(0 < one.weight < 1 for one in step.window.iterations):
            text = (
                "a worker has had a part of a micro-batch, and paceline.weight() needs whole ones. "
                "Call it from the first step on"
            )
            self._report(Effect.DIFFERENCE, "sliced_loss", text)

    def _must_follow(self, step: Step) -> bool:
        """Says whether the script's own count cannot tell where this window ends."""
        setup = self._session.setup
        has_sub_batches = len(step.window.iterations) > step.window.accumulation(setup)
        return self._session.cursor.follows_windows or has_sub_batches

    def _begin_iteration(self, one: Iteration) -> Step:
        step = self._session.begin_iteration(one)
        step.accumulate(one)
        if self._must_follow(step):  # The workers have different numbers of iterations.
            step.defer_exchange(0 if step.ends_window else sys.maxsize)
            if one is step.window.iterations[0]:  # The script may clear its gradients by its own count.
                self._watch_gradient(None)
                for parameter in self._session.replica.model.parameters:
                    parameter.grad = None
        return step

    def _end_iteration(self, step: Step) -> None:
        super()._end_iteration(step)
        if not self._must_follow(step):
            return
        parameters = self._session.replica.model.parameters
        if not step.ends_window:
            self._check_gradients_are_kept()
            self._watch_gradient(next((one for one in parameters if one.grad is not None and one.requires_grad), None))
        elif step.may_commit and not step.has_stepped:
            norms = (float(parameter.grad.norm()) for parameter in parameters if parameter.grad is not None)
            if 0 < sum(norms) < float("inf"):  # A script may drop a bad gradient.
                raise _misuse("goes on accumulating after the end of a window")

    def _on_update(self, optimizer: Optimizer, is_after: bool) -> bool:
        step = self._session.step
        if step and not step.has_updated and self._must_follow(step):
            if not step.ends_window:
                raise _misuse("calls optimizer.step() inside a window")
            self._check_gradients_are_kept()
        return True

    def _watch_gradient(self, parameter: torch.Tensor | None) -> None:
        if self._kept_gradient:
            self._kept_gradient.close()
        self._kept_gradient = None if parameter is None else _KeptGradient(parameter)

    def _check_gradients_are_kept(self) -> None:
        if self._kept_gradient and self._kept_gradient.is_cleared:
            raise _misuse("clears its gradients inside a window")


def _misuse(what: str) -> InvalidArgument:
    return InvalidArgument(
        f"each worker gets only some micro-batches of a step, but the script's loop {what}",
        "call optimizer.step() and zero_grad() under `if paceline.should_step():`",
    )


class BatchWindow:
    """Counts the batches of a loader that no run shares."""

    def __init__(self, loader: Iterable[object], size: int) -> None:
        self._size, self._count = size, 0
        self._length = 0  # Batches in an epoch, or 0 if that is unknown.
        self._rest: Iterator[object] = iter(())
        self._ahead: list[object] = []
        start = type(loader).__iter__
        _patches.LOADER.override(
            loader, "__iter__", lambda own: self._follow(own, start(own)) if torch.is_grad_enabled() else start(own)
        )

    def is_complete(self) -> bool:
        if self._count % self._size == 0:
            return True
        if self._length:
            return self._count == self._length
        if not self._ahead:  # Only the next batch shows whether a stream has ended.
            self._ahead.extend(itertools.islice(self._rest, 1))
        return not self._ahead

    def _follow(self, loader: Iterable[object], rest: Iterator[object]) -> Iterator[object]:
        ahead: list[object] = []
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
        for parameter in parameters:
            if parameter.requires_grad and not torch.nn.parameter.is_lazy(parameter):
                parameter.register_post_accumulate_grad_hook(self._on_gradient)

    def is_complete(self) -> bool:
        return self._count % self._size == 0

    def _on_gradient(self, _: torch.Tensor) -> None:
        if not self._is_running:
            self._is_running = True
            _compat.after_backward(self._on_end)

    def _on_end(self) -> None:
        self._count, self._is_running = self._count + 1, False
