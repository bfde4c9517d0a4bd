"""An unchanged script for Accelerate trains in a run what it trains alone."""

import json
import subprocess
import sys

import pytest
import torch
from conftest import run_script

pytestmark = pytest.mark.full

SCRIPT = """
import os, accelerate, torch
from torch.utils.data import DataLoader

torch.manual_seed(1)
accelerator = accelerate.Accelerator(cpu=True, gradient_accumulation_steps=3)
model = accelerator.prepare(torch.nn.Linear(4, 4))
optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.97)
loaders = DataLoader(torch.randn(10, 4), 4), DataLoader(torch.randn(125, 4), 4, shuffle=True)
validation, loader, optimizer, scheduler = accelerator.prepare(*loaders, optimizer, scheduler)
steps = 0
for epoch in range(4):
    assert sum(map(len, validation)) == 10
    for batch in loader:
        with accelerator.accumulate(model):
            accelerator.backward((model(batch) - batch).square().mean())
            if accelerator.sync_gradients:
                accelerator.clip_grad_norm_(model.parameters(), 0.5)
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
        if accelerator.sync_gradients:
            steps += 1
        if steps >= 40:
            break
if accelerator.is_main_process:
    with open("model.pt", "xb") as file:  # A second writer fails.
        torch.save(model.state_dict(), file)
accelerator.wait_for_everyone()
torch.save((steps, torch.load("model.pt")), f"loaded-{os.getpid()}.pt")
"""


def test_two_unequal_workers_end_with_the_weights_of_one_accelerator(tmp_path):
    (script := tmp_path / "train.py").write_text(SCRIPT)
    (alone := tmp_path / "alone").mkdir()
    subprocess.run([sys.executable, script], cwd=alone, check=True, timeout=300)
    done = run_script(script, options=["-np", 2, "--local-steps", 1, "--step-floor-ms", "100,150"], cwd=tmp_path)
    assert done.returncode == 0 and done.stderr.count("attached to Accelerate") == 1, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == 40 and all(summary["steps"]) and summary["exact"], done.stderr
    loaded = [torch.load(each) for each in tmp_path.glob("loaded-*.pt")]
    torch.testing.assert_close(loaded, [(40, torch.load(alone / "model.pt"))] * 2)
