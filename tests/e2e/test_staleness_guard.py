"""Stale gradients do not destroy an SGD run."""

import pytest
from test_split_batches import run

# One machine finds the minimum at 0. With two whole batches in flight, the weights oscillate and grow.
QUADRATIC = """
import torch, paceline

model = torch.nn.ParameterDict({"weight": torch.ones(4)})
optimizer = torch.optim.SGD(model.parameters(), lr=1.5, momentum=0.5)
loader = torch.utils.data.DataLoader(torch.ones(120, 1))
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for curvature in loader:
    optimizer.zero_grad()
    (curvature * model["weight"].square() / 2).sum().backward()
    optimizer.step()
"""


@pytest.mark.full
def test_an_unstable_run_goes_back_and_ends_like_one_machine(tmp_path):
    _, summary, weights = run(tmp_path, QUADRATIC, "-n", 2, "--step-floor-ms", 20, engine=["--sync", "ssp:1"])
    assert [alert["kind"] for alert in summary["alerts"]] == ["divergence"]
    assert "stale_gradients" in [difference["kind"] for difference in summary["differences"]]
    assert weights["weight"].abs().max() < 1e-3
