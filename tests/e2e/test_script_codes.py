"""Scripts under `paceline run --code`: a death changes nothing in the result."""

import runpy

import calm_runs
import pytest
import torch
from conftest import run_script
from test_split_batches import run

SCRIPT = """
import os, pathlib, signal
import torch
import paceline

torch.manual_seed(0)
x = torch.randn(336, 96)
data = torch.utils.data.TensorDataset(x, x[:, :4].argmax(1))
loader = torch.utils.data.DataLoader(data, batch_size=12, shuffle=True)
model = torch.nn.Sequential(torch.nn.Linear(96, 128), torch.nn.Tanh(), torch.nn.Linear(128, 4))
optimizer = torch.optim.Adam(model.parameters(), eps=1e-6)
scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.01, total_steps=56)
paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
killed = pathlib.Path("killed")
for epoch in range(2):
    for inputs, labels in loader:
        if paceline.rank() == 2 and paceline.steps() >= 20 and not killed.exists():
            killed.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        torch.nn.functional.cross_entropy(model(inputs), labels).backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        scheduler.step()
        optimizer.zero_grad()
if paceline.is_main():
    print(paceline.steps(), scheduler.last_epoch)
"""


def test_four_workers_reach_the_weights_of_one_process_although_one_is_killed(tmp_path):
    code = "ye_abbe:s=1,d=3"  # The tests below cover the other codes.
    printed, summary, weights = run(
        tmp_path, SCRIPT, "-n", 4, "--code", code, "--set", "cluster.restarts=0", engine=()
    )
    alone = runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()
    shared, own = (torch.cat([state[name].flatten() for name in alone]) for state in (weights, alone))
    error = ((shared - own).norm() / own.norm()).item()
    print(f"{code}: error {error:.1e}, bytes {summary['bytes']}")  # pytest -s shows it
    assert error < 1e-3 and printed == ["56", "56"] and summary["policy"] == "bsp"
    assert [failure["rank"] for failure in summary["failures"]] == [2]


HIGH_RANK = """
import torch, paceline

torch.manual_seed(0)
model = torch.nn.Sequential(
    torch.nn.Linear(100, 200), torch.nn.Linear(200, 150), torch.nn.Tanh(), torch.nn.Linear(150, 120)
)
loader = torch.utils.data.DataLoader(torch.randn(12 * 24, 100), batch_size=12)
optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for inputs in loader:
    optimizer.zero_grad()
    penalty = 1e-3 * (paceline.steps() >= 5) * model[1].weight.square().sum()  # Its gradient has full rank.
    (model(inputs).square().mean() + penalty).backward()
    torch.nn.utils.clip_grad_norm_(model.parameters(), 0.05)
    optimizer.step()
"""


@pytest.mark.full
@pytest.mark.parametrize("code", ["lowrank", "lowrank(frc:s=1)"])
def test_a_layer_whose_rank_grows_travels_plainly_and_the_result_stays_exact(tmp_path, code):
    _, summary, weights = run(tmp_path, HIGH_RANK, "-n", 2, "--code", code, engine=())
    torch.testing.assert_close(
        weights, runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict(), rtol=0, atol=1e-6
    )
    assert {layer["name"]: layer["rank"] for layer in summary["layers"]} == {
        "0.weight": 12,
        "1.weight": None,
        "3.weight": 12,
    }
    assert summary["bytes"]["saved"] > 0


AUTOCAST = """
import torch, paceline

model = torch.nn.Linear(100, 200)
# The sketches fail again after 100 steps.
loader = torch.utils.data.DataLoader(torch.randn(12 * 120, 100), batch_size=12)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for inputs in loader:
    optimizer.zero_grad()
    with torch.autocast("cpu"):
        loss = model(inputs).square().mean()
    loss.backward()
    optimizer.step()
"""


@pytest.mark.full
@pytest.mark.parametrize("code", ["lowrank", "lowrank(frc:s=1)"])
def test_a_run_says_once_why_its_code_saves_nothing(tmp_path, code):
    (tmp_path / "train.py").write_text(AUTOCAST)
    done = run_script("train.py", options=["-n", 2, "--code", code], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("saves little or nothing") == 1 and "autocast" in done.stderr
    assert "traffic:  saved " in done.stderr
    calm_runs.check_lines(done.stderr, tmp_path / "runs/latest")


ON_SERVERS = """
import torch, paceline

torch.manual_seed(0)
x = torch.randn(330, 96)
loader = torch.utils.data.DataLoader(x, batch_size=44)  # An epoch's last batch fills only two partitions.
model = torch.nn.Sequential(
    torch.nn.Linear(96, 128), torch.nn.BatchNorm1d(128), torch.nn.Tanh(), torch.nn.Linear(128, 4)
)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.97)
paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
for epoch in range(2):
    for inputs in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs), inputs[:, :4].argmax(1)).backward()
        optimizer.step()
        scheduler.step()
"""


@pytest.mark.full
def test_the_servers_decode_the_gradients_of_plain_bsp(tmp_path):
    *_, plain = run(tmp_path, ON_SERVERS, "-n", 4, engine=["--sync", "bsp"])
    for code in ["frc:s=1", "ye_abbe:s=1,d=3", "lowrank(grouped:s=1,d=2)"]:
        _, summary, coded = run(
            tmp_path, ON_SERVERS, "-n", 4, "--code", code, "--step-floor-ms", "100,0,0,0", engine=()
        )
        assert summary["batches"] == 16 and summary["servers"] == 2 and summary["code"]
        torch.testing.assert_close(coded, plain, rtol=0, atol=1e-3)


WIDE_LAYER = """
import os, signal, torch, paceline

torch.manual_seed(0)
data = torch.utils.data.TensorDataset(torch.randn(50 * 64, 1024), torch.randint(1024, (50 * 64,)))
loader = torch.utils.data.DataLoader(data, batch_size=64)  # Each of two groups gets 32 samples.
model = torch.nn.Linear(1024, 1024, bias=False)
optimizer = torch.optim.SGD(model.parameters(), lr=1)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for inputs, labels in loader:
    if paceline.rank() == 2 and paceline.steps() >= 20:
        os.kill(os.getpid(), signal.SIGKILL)
    optimizer.zero_grad()
    torch.nn.functional.cross_entropy(model(inputs), labels).backward()
    optimizer.step()
"""


@pytest.mark.full
def test_decompositions_reach_the_bound_and_the_weights_of_one_process_although_a_worker_is_killed(tmp_path):
    options = ["-n", 4, "--code", "lowrank(frc:s=1)", "--set", "cluster.servers=1", "--set", "cluster.restarts=0"]
    _, summary, weights = run(tmp_path, WIDE_LAYER, *options, engine=())
    alone = runpy.run_path(str(tmp_path / "train.py"))["model"].weight
    error = ((weights["weight"] - alone).norm() / alone.norm()).item()
    pushed, saved = summary["bytes"]["pushed"], summary["bytes"]["saved"]
    floats_per_push = 1024 * 1024 * pushed / (pushed + saved)
    bound = 32 * (1024 + 1024 - 32)
    print(f"error {error:.1e}, {floats_per_push / bound:.4f} times the bound")  # pytest -s shows it
    assert error < 1e-4 and bound <= floats_per_push <= 1.01 * bound
    assert summary["layers"] == [{"name": "weight", "shape": [1024, 1024], "rank": 32, "bytes": 4 * (bound + 33)}]
    assert [failure["rank"] for failure in summary["failures"]] == [2]
