"""What the workers of a live run log becomes one curve, which is the script's own."""

import json
import runpy

import calm_runs
import pytest
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script

SCRIPT = """
import time
import torch
import paceline

torch.manual_seed(0)
x = torch.randn(300, 4)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, x.sum(1, keepdim=True)), batch_size=16)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=RATE)
paceline.prepare(model, optimizer, loader)
losses = []
for epoch in paceline.epochs(2):
    for inputs, targets in loader:
        loss = torch.nn.functional.mse_loss(model(inputs), targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        paceline.log({"loss": loss})
        losses.append(loss.item())
if paceline.is_main():
    while paceline.size() > 1:  # The run ends with this script, and the other worker may still be in its last step.
        time.sleep(0.05)
    paceline.log({"test_loss": 0.25})
"""


# Under a policy the steps see other models than alone. So the model stays as it is there, and each batch has its own
# loss.
@pytest.mark.parametrize(
    "options, rate",
    [
        pytest.param(["--split-batches", "on", *NO_TAKEOVER], 0.02, id="lockstep"),
        pytest.param(["--sync", "bsp"], 0, id="policy", marks=pytest.mark.full),
    ],
)
def test_the_loss_of_a_run_is_that_of_the_script_alone(tmp_path, options, rate):
    (tmp_path / "train.py").write_text(SCRIPT.replace("RATE", str(rate)))
    done = run_script(
        "train.py", options=["-n", 2, *FORCE_SHARING, "--step-floor-ms", "30,70", *options], cwd=tmp_path
    )
    assert done.returncode == 0, done.stderr
    history = json.loads((tmp_path / "runs/latest/history.json").read_text())
    curves, status = history["curves"], history["status"]
    assert curves["loss"]["steps"] == list(range(1, 39))
    assert curves["loss"]["values"] == pytest.approx(runpy.run_path(str(tmp_path / "train.py"))["losses"], rel=1e-3)
    assert curves["test_loss"]["values"] == [0.25] and status["total_steps"] == 38
    assert status["workers"][0]["device"].startswith("CPU, ") and status["workers"][0]["sent_bytes"] > 0
    calm_runs.check_lines(done.stderr, tmp_path / "runs/latest")
