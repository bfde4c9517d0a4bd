"""Tells the run when a script computes its gradients in bfloat16, so that they can travel in that type."""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch.autograd.graph import Node

from paceline import _compat
from paceline._base.backend import Backend, Effect


class BFloat16Watch:
    """Looks for a tensor in bfloat16 in the graph of a backward pass, as autocast makes them.

    A frozen teacher under autocast is no part of that graph. The watch reads the passes 1, 2, 4 and so on. It also
    reads those of audits, because only they show the inside of a compiled model.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend, self._is_open, self._passes = backend, backend.replicates, 0

    def check(self, roots: Sequence[Node | None], is_audited: bool) -> None:
        self._passes += 1
        if not self._is_open or not (is_audited or self._passes.bit_count() == 1):
            return
        if any(torch.bfloat16 in _compat.output_types(node) for node in _compat.graph_nodes(roots)):
            self._is_open = False
            self._backend.report(Effect.NOTE, "computes_in_bfloat16", "")
