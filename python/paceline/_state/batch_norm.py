"""Says how small a worker's part of a batch may be, if batch norm takes its statistics from that part.

The statistics of a channel cover all samples and all pixels. So a part of large images may be smaller than a part of
flat features.
"""

from __future__ import annotations

import math

import torch

from paceline import _compat
from paceline._state.tensors import FlatModel

_SHALLOW = 3  # Most layers of batch norm in a network that keeps many pixels.
_MIN_SAMPLES = 2
_ENOUGH_SAMPLES = 8
# Values for each channel. The pixels of one image are correlated, so it takes more of them than of samples.
_ENOUGH_VALUES = 64


def min_samples(values_per_sample: float) -> int:
    """Returns the samples that a layer needs, if one sample gives each channel this number of values."""
    return min(_ENOUGH_SAMPLES, max(_MIN_SAMPLES, math.ceil(_ENOUGH_VALUES / values_per_sample)))


def first_min_samples(model: FlatModel, is_audited: bool) -> int:
    """Returns the minimum before the first forward pass.

    An audit sees the real sizes before the run divides a batch, and raises the minimum.
    Without audits, this assumes that a deep network has only one pixel left in its last layer.
    """
    norms = model.layers_of(_compat.BatchNorm)
    if not norms:
        return 1
    has_flat_features = any(isinstance(norm, torch.nn.BatchNorm1d) for norm in norms)
    may_have_one_pixel = len(norms) > _SHALLOW and not is_audited
    return _ENOUGH_SAMPLES if has_flat_features or may_have_one_pixel else _MIN_SAMPLES
