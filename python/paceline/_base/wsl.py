"""Makes a full GPU raise an error under WSL2.

The driver there moves what does not fit into the host's memory. A worker would then be many times slower, and would
never start again with fewer samples.
"""

from __future__ import annotations

import contextlib
import os

import torch

from paceline import _compat

_DEVICE = "/dev/dxg"  # Only WSL2 has it, also inside a container.
_RESERVE_BYTES = 256 << 20  # Kernels and NCCL take memory outside PyTorch's allocator.


def limit_gpu_memory() -> None:
    """Sets the limit when CUDA starts, so a script's own `set_per_process_memory_fraction` comes later and wins."""
    if os.path.exists(_DEVICE):
        _compat.when_cuda_starts(_limit_allocator)


def _limit_allocator() -> None:
    """Windows' desktop holds a part of the GPU, so the limit follows the free memory."""
    present_limit = getattr(torch.cuda, "get_per_process_memory_fraction", lambda _: 1.0)  # PyTorch 2.4 lacks it.
    for gpu in range(torch.cuda.device_count()):
        with contextlib.suppress(RuntimeError):  # The script gets a broken GPU's error when it uses that GPU.
            if present_limit(gpu) == 1:
                free, total = torch.cuda.mem_get_info(gpu)
                usable = min(free + torch.cuda.memory_reserved(gpu), total) - _RESERVE_BYTES
                torch.cuda.set_per_process_memory_fraction(max(usable, 0) / total, gpu)
