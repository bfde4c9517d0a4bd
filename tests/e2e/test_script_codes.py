"""Scripts under `paceline run --code`: a death changes nothing in the result."""

import runpy

import pytest
import torch
from test_split_batches import run

SCRIPT = '''
import os, pathlib, signal
import torch
import paceline

torch.manual_seed(0)
x = torch.randn(330, 96)
data = torch.utils.data.TensorDataset(x, x[:, :4].argmax(1))
loader = torch.utils.data.DataLoader(data, batch_size=12, shuffle=True)
model = torch.nn.Sequential(torch.nn.Linear(96, 128), torch.nn.Tanh(), torch.nn.Linear(128, 4))
optimizer = torch.optim.NAdam(model.parameters(), eps=1e-6)
scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.01, total_steps=56)
paceline.prepare(model, optimizer, loader, scheduler)
killed = pathlib.Path("killed")
for epoch in range(2):
    for inputs, labels in loader:
        if paceline.rank() == 2 and paceline.steps() >= 20 and not killed.exists():
            killed.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        torch.nn.functional.cross_entropy(model(inputs), labels).backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 0.5)
        optimizer.step()
        scheduler.step()
        optimizer.zero_grad()
    if paceline.is_main():
        next(iter(torch.utils.data.DataLoader(data)))  # A validation changes the order of the next epoch.
if paceline.is_main():
    print(paceline.steps(), scheduler.last_epoch)
'''


@pytest.mark.parametrize("code", [
    pytest.param("frc:s=1", marks=pytest.mark.full),
    "ye_abbe:s=1,d=3",
    pytest.param("lowrank(grouped:s=1,d=2),rank=auto", marks=pytest.mark.full),
])
def test_four_workers_reach_the_weights_of_one_process_although_one_is_killed(tmp_path, code):
    printed, summary, weights = run(tmp_path, SCRIPT, "-n", 4, "--code", code, "--set", "cluster.restarts=0")
    alone = runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()
    shared, own = (torch.cat([each[name].flatten() for name in alone]) for each in (weights, alone))
    error = ((shared - own).norm() / own.norm()).item()
    print(f"{code}: error {error:.1e}, bytes {summary['bytes']}")  # pytest -s shows it
    assert error < 1e-3 and printed == ["56", "56"] and summary["exact"] and summary["mode"] == "coded"
    assert [each["rank"] for each in summary["failures"]] == [2]
