"""A script's sketches, without a run."""

import math

import pytest
import torch
from paceline._step.low_rank import LayerSketch


@pytest.mark.parametrize("shape", [(300, 90), (90, 300)])
def test_a_sketch_gives_its_gradient_back_or_refuses_it(shape):
    torch.manual_seed(0)
    layer, rebuilt = LayerSketch(torch.Size(shape), 10, 14), torch.empty(shape)
    for rank in (0, 1, 8):
        gradient = torch.randn(shape[0], rank) @ torch.randn(rank, shape[1])
        gradient[3] = gradient[:, 5] = 0
        with torch.autocast("cpu"):
            factors = layer.rebuild(layer.of(gradient))
            factors.write(rebuilt, 1.0)
        assert (rebuilt - gradient).norm() <= 1e-5 * gradient.norm()
        assert not rebuilt[3].any() and not rebuilt[:, 5].any(), "Adam would magnify the noise of a dead unit"
    assert layer.of(gradient).norm().item() == pytest.approx(gradient.norm().item(), 0.3)
    assert layer.rebuild(layer.of(gradient + 1e-4 * torch.randn(shape))) is None
    gradient[0, 0] = math.inf
    assert torch.mm(*layer.rebuild(layer.of(gradient))).isnan().any()
