"""Audits tell a GPU's rounding from a loss that must not be divided. bench/system/rounding.py makes more audits of
wider networks.
"""

import pytest
import torch
from audit_jobs import PRECISIONS, resnet
from audit_trial import audit
from paceline._base.backend import AuditResult, Effect
from paceline._data import contrast
from paceline._step.watchers import rounding
from rounding_device import RoundingDevice


@pytest.mark.full
@pytest.mark.parametrize(("depth", "precision"), [(50, "tf32"), *((18, precision) for precision in PRECISIONS)])
def test_a_resnet_passes_on_unlike_cards(depth, precision):
    audits = audit(resnet(depth, precision, width=8, size=32), cards=[0, 1], count=2)
    assert [found["result"] for found in audits] == [AuditResult.MEAN] * 2
    findings = {tuple(finding) for found in audits for finding in found["findings"]}
    assert findings <= {(Effect.DIFFERENCE, "rounding")}
    assert findings or depth == 18, "the deep network needs controls"


@pytest.mark.repetitive
@pytest.mark.parametrize(("loss", "result"), [("own_mean", "DIFFERS"), ("contrastive", "DIFFERS"), ("sum", "SUM")])
def test_rounding_hides_no_other_loss(loss, result):
    (found,) = audit(resnet(18, "bfloat16", loss, width=8, size=32), cards=[0, 1], count=1)
    assert found["result"] == AuditResult[result]


@pytest.mark.parametrize(("size", "group"), [(3, 1), (6, 2), (7, 2), (24, 1)])
def test_swaps_keep_the_last_sample_and_the_samples_of_each_position(size, group):
    batches = [contrast.swap(range(size), group, swaps) for swaps in range(4)]
    assert len(set(map(tuple, batches))) == 4 and {batch[-1] for batch in batches} == {size - 1}
    assert all({none, both} == {first, second} for none, first, second, both in zip(*batches, strict=True))


def test_dither_repeats_itself_and_stays_within_its_roundoff():
    images, kernel = torch.rand(4, 8, 16, 16).to(memory_format=torch.channels_last), torch.rand(8, 8, 1, 1)
    with rounding.Dither(0.01, lambda: False):
        first, second = torch.conv2d(images, kernel), torch.conv2d(images, kernel)
        assert (torch.ones(1, 4, 1) @ torch.ones(1, 1, 4) == 1).all(), "the angles of a rotary embedding have no sum"
    assert torch.equal(first, second) and 0.009 < (first / torch.conv2d(images, kernel) - 1).abs().max() < 0.0101


def test_a_worker_measures_the_precision_of_its_cpu():
    assert rounding.precision_of_cpu() == rounding.FLOAT32
    with RoundingDevice():
        assert rounding.precision_of_cpu() == rounding.TF32
