"""An error of a GPU costs a worker, unless the script has caused it."""

import pytest
import safetensors.torch
import torch
from conftest import run_script

# Each sample has a weight of its own, which counts the steps that have trained the sample.
SCRIPT = """
import sys
import torch
import paceline

loader = torch.utils.data.DataLoader(range(64), batch_size=8)
model = torch.nn.Embedding(64, 1, _weight=torch.zeros(64, 1))
# Each GPU rounds in its own way.
model.base = torch.nn.Parameter(torch.ones(9) + 1e-4 * paceline.rank(), requires_grad=False)
optimizer = torch.optim.SGD([model.weight], lr=8)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(3):
    for samples in loader:
        if eval(sys.argv[1]):
            raise RuntimeError("CUDA error: uncorrectable ECC error encountered")
        optimizer.zero_grad()
        (-model(samples).mean()).backward()
        optimizer.step()
"""
ENGINES = {"lockstep": ["--split-batches", "on", "--exact"], "servers": ["--sync", "bsp"]}
pytestmark = [pytest.mark.full, pytest.mark.parametrize("engine", ENGINES)]


def run(folder, engine, fails):
    (folder / "train.py").write_text(SCRIPT)
    return run_script(
        "train.py", fails, options=["-np", 2, "--set", "cluster.restarts=0", *ENGINES[engine]], cwd=folder
    )


def test_the_other_worker_ends_the_training_if_the_main_card_fails(tmp_path, engine):
    done = run(tmp_path, engine, "epoch >= 1 and paceline.rank() == 0")
    assert done.returncode == 0, done.stderr
    assert (
        "its device has failed: CUDA error: uncorrectable ECC" in done.stderr
        and "--split-batches off" not in done.stderr
    )
    assert "the frozen tensor base is not quite the same" in done.stderr
    if engine == "lockstep":
        weights = safetensors.torch.load_file(tmp_path / "runs/latest/checkpoints/final.safetensors")["weight"]
        torch.testing.assert_close(weights, torch.full((64, 1), 3.0))
    else:
        assert "24 batches trained once" in (tmp_path / "runs/latest/logs/coordinator-0.log").read_text()


def test_a_sample_that_fails_on_two_cards_is_the_fault_of_the_script(tmp_path, engine):
    done = run(tmp_path, engine, "epoch == 1 and 42 in samples")
    assert done.returncode == 4 and "got a device error on the same samples" in done.stderr, done.stderr
