"""Refuses a script whose backward pass changes trained weights.

Such an update uses the gradient of one worker's samples, and the run can neither suppress it nor copy its state.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NoReturn


from paceline import _compat
from paceline._state.tensors import FlatModel
from paceline._state.values import checksums
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher
from paceline.errors import InvalidArgument


def refuse_update_in_backward(what: str) -> NoReturn:
    raise InvalidArgument(
        f"{what} inside backward(), where a worker has only the gradient of its own samples",
        "step the optimizer after backward(). For example, use galore_adamw instead of galore_adamw_layerwise",
    )


class BackwardWrites(Watcher):
    """Compares the version counters of the weights around each backward pass.

    The counters miss writes through `.data`. So after 1, 2, 4, ... trained windows it compares the bits too.
    """

    def __init__(self, model: FlatModel) -> None:
        self._model = model
        self._windows = 0
        self._reads_bits = False

    def begin_window(self, step: Step) -> None:
        self._windows += step.window.trains
        # An audit's pass swaps the weights.
        self._reads_bits = step.window.trains and self._windows.bit_count() == 1

    def begin_backward(self) -> Sequence[object]:
        """Returns the argument for `end_backward`."""
        if self._model.buffer_count:
            self._model.check_buffer_sizes()  # The backward pass may send them.
        return self._marks()

    def end_backward(self, before: Sequence[object]) -> None:
        model, after = self._model, self._marks()
        if before == after:
            return
        for name, weight, old, new in zip(model.names[model.buffer_count :], model.parameters, before, after):
            # Activation checkpointing repeats the writes of a forward pass.
            if old != new and weight not in model.written_in_forward:
                refuse_update_in_backward(f"the script changes the parameter {name}")

    def _marks(self) -> list[int] | list[tuple[int, int]]:
        versions = _compat.write_counts(self._model.parameters)
        return list(zip(versions, checksums(self._model.parameters))) if self._reads_bits else versions
