"""What the run knows about kinds of optimizers."""

from __future__ import annotations

import inspect

import torch
from torch.optim import Optimizer


def local_rate_factor(optimizer: Optimizer, share: float) -> float:
    """Returns the factor for the learning rate of a local step on that share of a batch, which lies in (0, 1].

    The gradient of a part is noisier than that of the batch, so Adam divides it by more. If the gradient is all noise,
    the merged step shrinks with the root of the share. Without noise it does not shrink. The factor is the geometric
    mean of the two corrections. docs/explanation/local-steps.md has the measurements.
    """
    is_adam = isinstance(optimizer, (torch.optim.Adam, torch.optim.AdamW))
    is_quantized_adam = getattr(optimizer, "optimizer_name", None) == "adam"  # Adam and AdamW in bitsandbytes.
    return min(2.0, share**-0.25) if is_adam or is_quantized_adam else 1.0


def needs_closure(optimizer: Optimizer) -> bool:
    """Says whether the optimizer computes losses and gradients by itself, as LBFGS does."""
    parameter = inspect.signature(type(optimizer).step).parameters.get("closure")
    return parameter is not None and parameter.default is parameter.empty
