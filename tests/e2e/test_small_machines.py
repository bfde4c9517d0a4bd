"""A machine with too little memory trains the run's steps."""

import json
import re

import pytest
import safetensors.torch
import torch
from conftest import FORCE_SHARING, run_script

# Each sample has a weight of its own, which adds up the learning rates of the steps that have trained the sample.
SCRIPT = """
import functools
import sys
import torch
import paceline

batch_size, fits = map(int, sys.argv[1:])
loader = torch.utils.data.DataLoader(range(64), batch_size=batch_size, shuffle=True)
model = torch.nn.Embedding(64, 1, _weight=torch.zeros(64, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=1)
factor = functools.partial(lambda step, steps: 1 + step // (2 * steps), steps=len(loader))
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, factor)
paceline.prepare(model, optimizer, scheduler, loader)
for epoch in paceline.epochs(3):
    for samples in loader:
        if len(samples) > fits and paceline.steps() >= 5:
            try:
                torch.empty(2**60, dtype=torch.uint8)
            except RuntimeError:  # as under Hydra
                sys.exit(1)
        assert len(samples) <= batch_size
        optimizer.zero_grad()
        (-model(samples).mean()).backward()
        optimizer.step()
        scheduler.step()
"""
BACK_ENDS = {
    "lockstep": ["--split-batches", "on", "--accept-difference=counter", *FORCE_SHARING],
    "policy": [
        "--sync",
        "asp",
        "--split-batches=off",
        "--accept-difference=counter",
        "--set",
        "optimizer.lr_scale=per_update",
    ],
}


def check_run(folder):
    """Returns the summary. Each of the three epochs has trained each sample once, in a batch of 16."""
    weights = safetensors.torch.load_file(folder / "runs/latest/checkpoints/final.safetensors")["weight"]
    torch.testing.assert_close(weights, torch.full((64, 1), (1 + 1 + 2) / 16))
    return json.loads((folder / "runs/latest/summary.json").read_text())


@pytest.mark.parametrize("back_end", ["lockstep", pytest.param("policy", marks=pytest.mark.full)])
def test_a_lone_worker_that_runs_out_of_memory_goes_on_in_several_passes(tmp_path, back_end):
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script("train.py", 16, 8, options=["-np", 1, *BACK_ENDS[back_end]], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "has run out of memory. It starts again, and takes at most 8 samples at once" in done.stderr
    assert {alert["kind"] for alert in check_run(tmp_path)["alerts"]} == {"memory"}


# Nobody writes to the weights, so they take no memory. Two workers could hold them, but not their gradients and Adam's
# state.
TOO_LARGE = """
import re
import torch
import paceline

total = 1024 * sum(map(int, re.findall(r"(?:Mem|Swap)Total: +(\\d+)", open("/proc/meminfo").read())))
model = torch.nn.ParameterList(torch.zeros(1).expand(total // 24 // 64) for _ in range(64))
paceline.prepare(
    model, torch.optim.AdamW(model.parameters()), loader := torch.utils.data.DataLoader(range(8), batch_size=4)
)
for _ in loader:
    raise SystemExit("it has begun to train")
"""


@pytest.mark.full
@pytest.mark.parametrize("options", [["--merge"], ["--sync", "bsp"]], ids=["lockstep", "policy"])
def test_a_run_that_cannot_fit_says_so_before_it_trains(tmp_path, options):
    (tmp_path / "train.py").write_text(TOO_LARGE)
    done = run_script(tmp_path / "train.py", options=["-np", 2, *options], cwd=tmp_path)
    assert done.returncode != 0 and "begun to train" not in done.stderr
    assert re.search(r"needs at least .* for 2 workers .* are free.*fewer workers", done.stderr, re.DOTALL), (
        done.stderr
    )
