"""Leads a script through the partitions of a step under a gradient code."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

from paceline import _compat
from paceline._base.backend import Assignment, Backend, Effect, Exchange, Part, Partition, Pause
from paceline._data.generators import Generators, mix_seed
from paceline._state.replica import Replica
from paceline.errors import InvalidArgument


@dataclasses.dataclass
class _Step:
    """The worker is in this coded step."""

    whole: Assignment  # All partitions of this worker.
    exchange: Exchange
    generators: list[Any] | None  # States of the global generators before the step.
    buffers: dict[str, torch.Tensor]  # The model's buffers before the step.
    number: int = 0  # Index of the current partition.
    is_last: bool = False
    sent: int = 0  # Partitions sent.
    has_called_optimizer: bool = False
    is_complete: bool = False  # Whether the script's gradient is the run's, or belongs to an earlier partition.


class CodedBackend:
    """Wraps a back end, and turns each partition of a coded step into an assignment of its own. It is also their `Exchange`.

    So a script makes what looks like a whole step for each partition. Only the last one gets the decoded gradient and updates the model.
    The others see a gradient of zeros. Every partition begins with the same buffers, and without gradients.

    If the other workers suffice, the partitions that are left give way to one dummy. That is how a late worker catches up.
    """

    replicates = True

    def __init__(self, inner: Backend, replica: Replica, seed: int) -> None:
        self._inner = inner
        self._model = replica.model
        self._seed = seed
        self._generators = Generators()
        self._step: _Step | None = None
        self._is_after_update = True  # Whether the last backward pass has given the gradient of a whole step.
        for scaler in replica.scalers:
            _compat.override(scaler, "update", self._held(type(scaler).update))

    # ---- Backend ----

    def next(self, epoch: int, until: int) -> Assignment | Pause:
        if step := self._step:
            step.number += 1
            for name, buffer in self._model.all_buffers().items():
                buffer.copy_(step.buffers[name])
        else:
            answer = self._inner.next(epoch, until)
            if isinstance(answer, Pause) or answer.mode != "coded" or answer.exchange is None:
                self._is_after_update |= isinstance(answer, Assignment)
                return answer
            buffers = {name: each.clone() for name, each in self._model.all_buffers().items()}
            step = self._step = _Step(answer, answer.exchange, self._generators.states(), buffers)
        for parameter in self._model.parameters:
            parameter.grad = None
        assignment = self._partition(step.whole, step.number)
        assert assignment.partition
        if step.exchange.has_outcome():
            last = assignment.partition._replace(is_last=True)
            assignment = dataclasses.replace(assignment, parts=[Part(assignment.step, 0, 0)], partition=last)
        step.is_last, step.has_called_optimizer, step.is_complete = not assignment.is_partial, False, False
        return assignment

    def upcoming(self, after: Assignment) -> Iterator[Assignment]:
        if (step := self._step) is None:
            yield from self._inner.upcoming(after)
            return
        count = len(step.whole.parts)
        yield from (self._partition(step.whole, number) for number in range(count if step.is_last else step.number + 1, count))
        for whole in self._inner.upcoming(step.whole):
            yield from (self._partition(whole, number) for number in range(count))

    def takes_update(self, optimizer: torch.optim.Optimizer) -> bool:
        if step := self._step:
            step.has_called_optimizer = True
            return not step.is_last
        return False

    def end_step(self, sample: Sequence[float]) -> None:
        if step := self._step:
            self._check_update(step)
            if not step.is_last:
                return
            if step.sent <= step.number:
                self.ready(0, 0)
                if step.exchange.await_mean():
                    raise InvalidArgument(
                        "the script has skipped the backward pass of a part of a batch, and a gradient code cannot leave out a part",
                        "call paceline.weight(0) before backward() instead, or leave out --code",
                    )
            self._leave_step()
        self._inner.end_step(sample)

    def report(self, effect: Effect, kind: str, text: str) -> None:
        self._inner.report(effect, kind, text)

    def flush(self) -> Pause:
        self._leave_step()
        return self._inner.flush()

    def drain(self) -> None:
        self._inner.drain()

    def finish(self, is_sound: bool, has_failed: bool) -> None:
        self._inner.finish(is_sound, has_failed)

    def abandon(self) -> None:
        self._inner.abandon()

    # ---- Exchange ----

    @property
    def vector(self) -> torch.Tensor:
        assert self._step
        return self._step.exchange.vector

    def ready(self, offset: int, weight: float) -> None:
        step = self._step
        assert step and offset == 0
        if step.sent > step.number:
            raise InvalidArgument(
                "a gradient code allows one exchange of gradients for each optimizer step, and this script needs several",
                "add the losses and call backward() once, or leave out --code. If the script accumulates gradients, give "
                "gradient_accumulation_steps to paceline.prepare(), step only after whole windows, and do not call paceline.weight()",
            )
        for _ in range(step.sent, step.number):  # The script has skipped these partitions.
            step.exchange.ready(0, 0)
        # Buffers travel as changes, because decoding must not add its rounding errors to a constant.
        for view, before in self._buffer_views(step):
            view.copy_(torch.where(view == before, 0, view - before))
        step.exchange.ready(0, weight)
        step.sent = step.number + 1

    def has_outcome(self) -> bool:
        assert self._step
        return not self._step.is_last or self._step.exchange.has_outcome()

    def await_mean(self) -> float | None:
        step = self._step
        assert step
        self._is_after_update = step.is_last
        total = step.exchange.await_mean() if step.is_last else 0.0
        step.is_complete = total is not None
        if step.is_last:  # A validation after the step draws what it would draw alone.
            self._restore_generators(step)
        for view, before in self._buffer_views(step) if total else ():
            view.add_(before)
        return total

    # ---- private ----

    def _partition(self, whole: Assignment, number: int) -> Assignment:
        assert whole.exchange
        part = whole.parts[number]
        partition = Partition(mix_seed(self._seed, *part), number + 1 == len(whole.parts), None if number else whole.exchange)
        return dataclasses.replace(whole, parts=[part], exchange=self, partition=partition)

    def _buffer_views(self, step: _Step) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        model = self._model
        flat = step.exchange.vector[-model.size :]
        for index, name in enumerate(model.names[: model.buffer_count]):
            yield flat[model.offsets[index] : model.offsets[index + 1]], step.buffers[name].reshape(-1).to(flat)

    def _check_update(self, step: _Step) -> None:
        """A script may refuse a bad gradient. If it does not step on zeros or on its only partition, it means to accumulate."""
        if step.is_complete and not step.has_called_optimizer:
            if not step.is_last or (len(step.whole.parts) == 1 and step.exchange.vector.isfinite().all()):
                raise InvalidArgument(
                    "under a gradient code, optimizer.step() must follow each backward pass",
                    "give paceline.prepare() the optimizer, and gradient_accumulation_steps if the script accumulates gradients",
                )

    def _leave_step(self) -> None:
        if self._step:
            self._restore_generators(self._step)
            self._step = None

    def _restore_generators(self, step: _Step) -> None:
        if step.generators:
            self._generators.load(step.generators)
            step.generators = None

    def _held(self, update: Callable[..., None]) -> Callable[..., None]:
        """A GradScaler must forget what it has unscaled after each partition, but it must count only the last one."""

        def held_update(scaler: torch.amp.GradScaler, *args: Any, **kwargs: Any) -> None:
            with contextlib.ExitStack() as stack:
                if not self._is_after_update:
                    stack.callback(scaler.load_state_dict, scaler.state_dict())
                update(scaler, *args, **kwargs)

        return held_update
