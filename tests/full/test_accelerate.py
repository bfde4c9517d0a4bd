"""An unchanged script for Accelerate trains in a run what it trains alone."""

import json
import os
import shutil
import subprocess
import sys

import paceline
import pytest
import torch
from conftest import FORCE_SHARING, run_script

pytestmark = pytest.mark.full

SCRIPT = """
import accelerate, os, paceline, torch
from torch.utils.data import DataLoader

class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(data)

torch.manual_seed(1)
project = accelerate.utils.ProjectConfiguration("out", automatic_checkpoint_naming=True)
accelerator = accelerate.Accelerator(cpu=True, gradient_accumulation_steps=2, project_config=project)
model, data = torch.nn.Linear(4, 4), torch.randn(78, 4)
optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.97)
model, optimizer, scheduler, loader = accelerator.prepare(
    model, optimizer, scheduler, DataLoader(data, 4, shuffle=True)
)
stream, validation = accelerator.prepare(DataLoader(Stream(), 4), DataLoader(data, 4))
if not os.path.exists("first"):  # Plain Python saves this state, after three steps.
    for _ in range(3):
        optimizer.step()
        scheduler.step()
    os.rename(accelerator.save_state(), "first")
accelerator.load_state("first")
for batches in accelerator.skip_first_batches(loader, 5), loader, validation, accelerate.skip_first_batches(stream, 4):
    model.train(batches is not validation)
    samples = 0
    for batch in batches:
        samples += len(batch)
        if model.training:
            with accelerator.accumulate(model):
                accelerator.backward((model(batch) - batch).square().mean())
                optimizer.step()
                scheduler.step()
                optimizer.zero_grad()
    assert model.training or samples == 78
    accelerator.print(paceline.steps())
    assert (accelerator.save_state() / "optimizer.bin").exists()
torch.save(model.state_dict(), "model.pt")
"""


@pytest.mark.cold
def test_a_loop_resumes_inside_an_epoch_changes_its_loader_and_saves_its_state(tmp_path):
    (script := tmp_path / "train.py").write_text(SCRIPT)
    (alone := tmp_path / "alone").mkdir()
    environment = os.environ | {"PYTHONPATH": os.path.dirname(paceline.__path__[0])}
    counted = subprocess.check_output([sys.executable, script], cwd=alone, env=environment, text=True, timeout=300)
    shutil.copytree(alone / "first", tmp_path / "first")
    done = run_script(
        script, options=["-np", 2, *FORCE_SHARING, "--step-floor-ms", "100,150", "--exact"], cwd=tmp_path
    )
    assert done.returncode == 0 and "paceline: steps:" in done.stderr, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == 8 + 10 + 8 and all(summary["steps"]) and not summary["failures"], done.stderr
    assert summary["verdict"] == "same"
    assert "prepare" not in done.stderr, "the script has no such call to change"
    torch.testing.assert_close(torch.load(tmp_path / "model.pt"), torch.load(alone / "model.pt"))
    assert done.stdout.split() == counted.split() == ["11", "21", "21", "29"], (
        "the steps count on from the state, and across loaders"
    )


# It does not declare its loop. The second worker makes every second step.
UNDECLARED = """
import accelerate, torch

accelerator, model = accelerate.Accelerator(cpu=True), torch.nn.Linear(1, 1)
optimizer = torch.optim.AdamW(model.parameters())
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda _: 1)
model, optimizer, scheduler, loader = accelerator.prepare(
    model, optimizer, scheduler, torch.utils.data.DataLoader(torch.ones(6, 1))
)
for epoch in range(5):
    for batch in loader:
        with accelerator.accumulate(model):
            accelerator.backward(model(batch).sum())
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
accelerator.print(scheduler.scheduler.last_epoch, optimizer.state_dict()["state"][1]["step"].item())
"""
WHOLE_BATCHES = ["-np", 2, "--sync", "ssp:0", "--accept-difference", "counter"]


def test_with_whole_batches_an_undeclared_loop_is_refused_or_unchecked(tmp_path):
    (script := tmp_path / "train.py").write_text(UNDECLARED)
    refused = run_script(script, options=WHOLE_BATCHES[:-2], cwd=tmp_path)
    assert refused.returncode == 4 and "add --accept-difference counter" in refused.stderr, refused.stderr
    done = run_script(script, options=WHOLE_BATCHES, cwd=tmp_path)
    assert "which shifts any count that the loop keeps" in done.stderr
    # The fetched moments may have a step more than the weights.
    assert list(map(float, done.stdout.split())) == [30, pytest.approx(30, abs=2)], done.stderr


# It stops by its own count, which falls behind because the second worker makes every second step.
COUNTING = """
import accelerate, torch

accelerator, model = accelerate.Accelerator(cpu=True), torch.nn.Linear(1, 1)
optimizer = torch.optim.AdamW(model.parameters())
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 20)
model, optimizer, scheduler, loader = accelerator.prepare(
    model, optimizer, scheduler, torch.utils.data.DataLoader(torch.ones(50, 1))
)
count = 0
while count < 20:
    for batch in loader:
        with accelerator.accumulate(model):
            accelerator.backward(model(batch).sum())
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
        count += accelerator.sync_gradients
        if count >= 20:
            break
accelerator.print(scheduler.scheduler.last_epoch, optimizer.state_dict()["state"][1]["step"].item())
"""


def test_under_a_policy_a_loop_with_its_own_count_ends_with_its_schedule(tmp_path):
    (script := tmp_path / "train.py").write_text(COUNTING)
    done = run_script(script, options=WHOLE_BATCHES, cwd=tmp_path)
    assert "the learning-rate schedule has ended at step 20" in done.stderr
    assert list(map(float, done.stdout.split())) == [20, pytest.approx(20)], done.stderr
