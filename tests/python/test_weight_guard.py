"""Under a policy, a script may not train on weights that it has changed by itself."""

import conftest  # noqa: F401, it finds the package
import pytest
import torch
from paceline._engines.weight_guard import WeightGuard
from paceline._state.tensors import FlatModel
from paceline.errors import InvalidArgument


def guarded(dtype=torch.float32, report=None):
    """Returns a weight that the servers have just sent, and its guard."""
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.BatchNorm1d(300), torch.nn.Linear(300, 300).to(dtype))
    flat = FlatModel([model])
    flat.read(flat.view(sent := torch.empty(flat.size)))

    def read(offset, out):
        out.view(-1).copy_(sent[offset : offset + out.numel()])
        return True

    guard = WeightGuard(flat, [], read, report)
    guard.note_pull()
    model[0].running_mean += 1  # The changes of buffers reach the servers.
    return model[1].weight, guard


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda weight: weight.data[7, 9].add_(1e-5), id="one value"),
        pytest.param(lambda weight: setattr(weight, "data", weight.data.clamp(max=0.05)), id="new memory"),
    ],
)
def test_a_change_is_named_also_after_a_skipped_step(change):
    weight, guard = guarded()
    change(weight)
    guard.compare()
    guard.note_pull()
    with pytest.raises(InvalidArgument, match="parameter 1.weight"):
        guard.check()


@pytest.mark.parametrize(
    "dtype, change",
    [
        (torch.float32, lambda weight: weight + 0.5 - 0.5),
        (torch.bfloat16, lambda weight: weight + 0.01 - 0.01),
        (torch.float32, lambda weight: weight.half().float()),
    ],
)
def test_the_rounding_of_an_undone_change_is_only_reported(dtype, change):
    kinds = []
    weight, guard = guarded(dtype, lambda kind, _: kinds.append(kind))
    weight.data = change(weight.data)
    guard.check()
    assert kinds == ["changed_weights"]
