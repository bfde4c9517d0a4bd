"""Sketches a model's tensors in a few hundred floats. A sketch is linear, and keeps norms on average."""

from __future__ import annotations

import functools
from collections.abc import Iterable

import numpy
import torch

from paceline._base import transfers

_GROUPS, _COLUMNS = 32, 8  # The second is `protocol::kSketchColumns`.
_WIDTH = 1021  # A prime, so that the rows of a matrix do not line up.
_CHUNK = 256 * _WIDTH  # Values that are copied at once.


def sketch(tensors: Iterable[torch.Tensor | None]) -> torch.Tensor:
    """Returns float64 [256] on the CPU. Tensor i adds to the floats of group i % 32, and None stands for zeros."""
    sums: dict[torch.device, torch.Tensor] = {}
    for number, tensor in enumerate(tensors):
        if tensor is None:
            continue
        if tensor.device not in sums:
            sums[tensor.device] = torch.zeros(_GROUPS, _WIDTH, dtype=torch.float32, device=tensor.device)
        signs, total = _signs(tensor.device), sums[tensor.device][number % _GROUPS]
        for index, chunk in enumerate(tensor.detach().to_dense().reshape(-1).split(_CHUNK)):
            rows, rest = divmod(len(chunk), _WIDTH)
            own = signs[(number + 263 * index) % (len(signs) - rows) :][: rows + 1]
            matrix = chunk[: rows * _WIDTH].view(rows, _WIDTH).float()
            if matrix.is_cpu:
                total.addmv_(matrix.T, own[:rows])
            else:  # A GPU's products may round to TF32.
                total += (matrix * own[:rows, None]).sum(0)
            total[:rest] += chunk[rows * _WIDTH :].float() * own[rows]
    folded = sum(
        transfers.gather(list(sums.values())), torch.zeros(_GROUPS, _WIDTH, dtype=torch.float64, device="cpu")
    )
    return (folded @ _signs(torch.device("cpu")).double().view(_WIDTH, _COLUMNS)).flatten()


@functools.cache
def _signs(device: torch.device) -> torch.Tensor:
    """NumPy guarantees that `RandomState` gives the same numbers in all versions."""
    return torch.from_numpy(numpy.random.RandomState(0).choice([-1.0, 1.0], _WIDTH * _COLUMNS)).float().to(device)
