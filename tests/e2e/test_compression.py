"""Two hosts exchange fewer bits than float32 has."""

import json
import re

import calm_runs
import pytest
from conftest import FORCE_SHARING, NO_TAKEOVER, start_script

SCRIPT = """
import sys, torch, paceline
from torch import nn

torch.manual_seed(0)
has_autocast = sys.argv[1] == "autocast"
dtype = torch.float32 if has_autocast else getattr(torch, sys.argv[1])
x = torch.randn(640, 64)
x, y = x.to(dtype), (x @ torch.randn(64, 4)).argmax(1)
model = nn.Sequential(nn.Linear(64, 512), nn.BatchNorm1d(512), nn.ReLU(), nn.Linear(512, 4)).to(dtype)
model.register_buffer("mask", torch.tensor([0.1, -torch.inf]))
optimizer = torch.optim.Adam(model.parameters(), lr=3e-3)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, y), batch_size=32, shuffle=True)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(4):
    for inputs, targets in loader:
        optimizer.zero_grad()
        with torch.autocast("cpu", torch.bfloat16, enabled=has_autocast):
            loss = nn.functional.cross_entropy(model(inputs), targets)
        loss.backward()
        optimizer.step()
assert torch.equal(model.mask, torch.tensor([0.1, -torch.inf]))
open("loss", "w").write(str(nn.functional.cross_entropy(model.eval()(x).float(), y).item()))
"""
MODEL_BYTES = 4 * 37_382


@pytest.mark.parametrize(
    "dtype, options, bits, kinds",
    [
        ("float32", ["--merge"], 10, {"local_steps"}),
        pytest.param("bfloat16", ["--exact", *FORCE_SHARING], 17, set(), marks=pytest.mark.full),
        pytest.param("autocast", FORCE_SHARING, 19, {"bfloat16"}, marks=pytest.mark.full),
    ],
    ids=["merges", "bf16", "autocast"],
)
def test_both_hosts_end_with_one_good_model(tmp_path, dtype, options, bits, kinds):
    first, second = tmp_path / "first", tmp_path / "second"
    for folder in (first, second):
        folder.mkdir()
        (folder / "train.py").write_text(SCRIPT)
    own = ["-np", 1, "--step-floor-ms", 250]
    run = start_script(
        "train.py", dtype, options=[*own, "--open=127.0.0.1:0", "--min-machines", 2, *options, *NO_TAKEOVER], cwd=first
    )
    said = ""
    while not (invitation := re.search(r"paceline join (\S+)", said)):
        said += next(run.stderr)
    joiner = start_script("train.py", dtype, command="join", options=[invitation[1], *own], cwd=second)
    said += run.communicate(timeout=300)[1]
    errors = said + joiner.communicate(timeout=300)[1]
    assert (run.returncode, joiner.returncode) == (0, 0), errors
    assert float((second / "loss").read_text()) == float((first / "loss").read_text()) < 0.15
    summary = json.loads((first / "runs/latest/summary.json").read_text())
    assert {difference["kind"] for difference in summary["differences"]} - {"batch_norm", "random_draws"} == kinds
    assert 0 < summary["bytes"]["pulled"] < 2 * 80 * MODEL_BYTES * bits / 32
    if "local_steps" in kinds:
        logs = "".join(log.read_text() for log in (first / "runs/latest/logs").glob("coordinator*"))
        assert int(re.search(r"worker 1 gets the replica of step \d+ in (\d+) bytes", logs)[1]) < MODEL_BYTES / 4
    calm_runs.check_lines(said, first / "runs/latest")
