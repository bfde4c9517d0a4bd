"""Keeps the batches whole if a lookup has `scale_grad_by_freq`.

An audit's few samples seldom share a row, so the audit would pass. `Setup` knows PyTorch's own layers before the first
step. This watcher also finds the calls of `torch.nn.functional`.
"""

from __future__ import annotations

from collections.abc import Sequence

from torch.autograd.graph import Node

from paceline import _compat
from paceline._base import advice
from paceline._base.backend import Effect
from paceline._state import embeddings
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline.errors import InvalidArgument

_CAUSE = "scale_grad_by_freq counts the lookups of a whole batch"
_WHOLE = f"{_CAUSE}, so each batch stays whole. {advice.SLICED_BATCHES}"


class FrequencyScaling(PhaseWatcher):
    """Reads the graphs of the audits' passes, and of the worker's first backward pass."""

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._reads_graph = True
        if self._setup.keeps_batches_whole and embeddings.scaled_by_frequency(self._model.layers()):
            self._report(Effect.NOTE, "frequency_scaling", _WHOLE)

    def begin_window(self, step: Step) -> None:
        self._reads_graph |= step.window.traits.measures

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        setup, reads_graph, self._reads_graph = self._setup, self._reads_graph, False
        if not (reads_graph and (setup.checked_batch or setup.has_groups)):
            return
        if not any(map(_compat.scales_by_frequency, _compat.graph_nodes(roots))):
            return
        if setup.must_slice:
            self._report(Effect.DIFFERENCE, "sliced_loss", f"{_CAUSE}, but a worker has only its part")
        elif setup.settings.policy:
            fix = "leave that option out" + ("" if setup.has_groups else ", or add --split-batches off")
            raise InvalidArgument(f"{_CAUSE}, but under {advice.SERVER_OPTION} a worker has only its part", fix)
        else:
            self._report(Effect.MULTIPLE, "frequency_scaling", _WHOLE, setup.division.batch_size)
