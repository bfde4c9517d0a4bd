"""Chooses what a push has in the place of the buffers. paceline/parameter_server/server/script_buffers.h takes it.

Each worker begins a step with the servers' buffers, as each rank of DDP begins with those of rank 0.
"""

from __future__ import annotations

import torch

from paceline._base.backend import Enrollment, Part, traits_of
from paceline._base.environment import Settings
from paceline._state.running_statistics import running_statistics
from paceline._state.tensors import FlatModel
from paceline.errors import InvalidArgument


class BufferValues:
    """The main worker pushes the values of its buffers.

    If it may miss steps, the other workers push theirs too. The servers then follow the worker that is first.
    Its batch stands in for those of the other workers, so that batch norm's statistics move as fast as alone.
    """

    def __init__(self, model: FlatModel, settings: Settings, is_left_to_main: bool) -> None:
        self._model, self._settings, self._is_left_to_main = model, settings, is_left_to_main
        self._statistics = [] if is_left_to_main else running_statistics(model)
        self._last_step: int | None = None  # Step of this worker's last push.

    def note_pull(self) -> None:
        for statistics in self._statistics:
            statistics.remember()

    def to_push(self, part: Part, share: float) -> list[torch.Tensor]:
        """Returns a tensor for each buffer, or nothing if the push leaves them to another one.

        `share` is the part's share of its batch.
        """
        self._model.check_buffer_sizes()
        last_step, self._last_step = self._last_step, max(part.step, self._last_step or 0)
        if last_step is not None and part.step > last_step + 1:
            for statistics in self._statistics:
                statistics.repeat(part.step - last_step)
        return self._model.buffers() if self._settings.is_main_now or not self._is_left_to_main else []


class BufferChanges:
    """Under a gradient code the servers see only sums over all parts of a batch, and any worker may be missing.

    So the batch's first part has the change of the buffers. Values would get the decoder's rounding, also in a mask.
    """

    def __init__(self, model: FlatModel) -> None:
        self._model = model
        self._pulled: list[torch.Tensor] = []

    def note_pull(self) -> None:
        self._pulled = [buffer.clone() for buffer in self._model.buffers()]

    def to_push(self, part: Part, share: float) -> list[torch.Tensor]:
        """The servers subtract the mean of all parts. Raises InvalidArgument if an infinite value has changed."""
        self._model.check_buffer_sizes()
        if part.begin:
            return []
        changes = []
        for name, old, new in zip(self._model.names, self._pulled, self._model.buffers()):
            if (old.isinf() & (old != new)).any():
                raise InvalidArgument(
                    f"a gradient code sends the changes of the buffer {name}, but that buffer begins at infinity",
                    "call the model on one batch before the training, or use --sync bsp",
                )
            changes.append((old - new).masked_fill_(old == new, 0).float() / share)
        return changes


def pushed_buffers(model: FlatModel, settings: Settings, enrollment: Enrollment) -> BufferValues | BufferChanges:
    if enrollment.is_decoded:
        return BufferChanges(model)
    return BufferValues(model, settings, is_left_to_main=_has_main_in_each_step(settings, enrollment))


def _has_main_in_each_step(settings: Settings, enrollment: Enrollment) -> bool:
    traits = traits_of(settings.policy)
    if enrollment.data_set is not None or traits.leaves_out_stragglers or traits.drops_late_pushes:
        return False
    return 2 * enrollment.min_part <= enrollment.global_batch  # It gets a part of each divided batch (ADR 36).
