"""Refuses workers that draw the same samples after `paceline.batch_size()`.

That call gives a part's size, but not its place. A script that reads its data in order, or from a generator with one
seed, then trains the first rows of each batch on all workers, and the other rows on none.
"""

from __future__ import annotations

import contextlib
import zlib

import torch

from paceline import _copies
from paceline._data.generators import mix_seed
from paceline._step.session import Session
from paceline.errors import InvalidArgument

# Random draws from n rows agree in all compared batches with the probability n ** -8. So n must not be tiny.
_BATCHES, _MIN_DISTINCT = 8, 6
_FIRST_STEPS = 256  # Steps in which the main worker often repeats its checksum, for workers that join.


class SameInputsWatch:
    """Compares the first input row of this script's first batches with those of the main script."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._rows: list[int] = []  # A checksum for each batch.
        self._hooks = contextlib.ExitStack()
        self._steps = 0
        session.cleanup.callback(self._hooks.close)

    def begin_batch(self) -> None:
        if len(self._rows) < _BATCHES and self._steps < _FIRST_STEPS:
            self._hooks.close()
            for model in self._session.components.models:
                handle = model.register_forward_pre_hook(self._on_forward, with_kwargs=True)
                self._hooks.enter_context(_copies.hidden_hook(handle))

    def _on_forward(self, model: torch.nn.Module, args: tuple[object, ...], kwargs: dict[str, object]) -> None:
        """A shallow copy of the model shares its hooks."""
        if torch.compiler.is_compiling() or not torch.is_grad_enabled():
            return
        tensors = [value for value in (*args, *kwargs.values()) if type(value) is torch.Tensor]
        inputs = [one for one in tensors if one.layout is torch.strided and one.ndim and one.numel()]
        if inputs and model in self._session.components.models:
            self._take(inputs)

    def _take(self, inputs: list[torch.Tensor]) -> None:
        self._hooks.close()
        rows = (tensor.detach()[0].cpu().contiguous().reshape(-1).view(torch.uint8) for tensor in inputs)
        self._rows.append(mix_seed(*(zlib.crc32(row.numpy().tobytes()) for row in rows)))

    def end_step(self) -> None:
        self._steps += 1
        if self._steps == _FIRST_STEPS:
            self._hooks.close()
        if len(self._rows) < _BATCHES or len(set(self._rows)) < _MIN_DISTINCT:
            return
        notes, checksum = self._session.notes, mix_seed(*self._rows)
        if self._session.settings.is_main_now:
            if self._steps.bit_count() == 1 or (self._steps < _FIRST_STEPS and self._steps % _BATCHES == 0):
                notes.send("inputs", checksum)
        elif notes.take("inputs") == checksum:
            raise InvalidArgument(
                "this worker has drawn the same samples as the main one, so some train twice and others never",
                "leave paceline.batch_size() out, yield whole batches from a generator, and write "
                "model, optimizer, batches = paceline.prepare(model, optimizer, batches). "
                "For random draws, add paceline.rank() to your generator's seed instead",
            )
