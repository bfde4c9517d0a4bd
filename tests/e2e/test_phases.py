"""A script that trains several times, or trains further parameters, gets the weights that it gets alone."""

import runpy

import pytest
from conftest import FORCE_SHARING, run_script
from test_split_batches import run

# Two trials share a loader. The first has a lazy layer, unfreezes a layer between two epochs, and adds one inside a
# step.
SCRIPT = """
import os
import torch
import paceline

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(120, 4), batch_size=12, shuffle=True, generator=torch.Generator())
teacher = torch.nn.Identity()
for trial in range(TRIALS):
    model = torch.nn.Sequential(
        torch.nn.Linear(4, 4), torch.nn.Linear(4, 4), torch.nn.Linear(4, 4) if trial else torch.nn.LazyLinear(4)
    )
    model[0].requires_grad_(trial > 0)
    model[1].requires_grad_(trial > 0)
    optimizer = torch.optim.SGD(model[1:].parameters(), 0.05, momentum=0.5)
    paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    for epoch in range(4):
        if epoch == 1:
            model[1].requires_grad_()
        for x in loader:
            if (paceline.steps() >= 16 or epoch == 2) and len(optimizer.param_groups) == 1:
                optimizer.add_param_group({"params": model[0].requires_grad_().parameters()})
            if paceline.steps() == 35 and os.path.exists("fail"):
                raise RuntimeError
            optimizer.zero_grad()
            (model(x) - teacher(x).detach()).square().mean().backward()
            optimizer.step()
    teacher = model
"""
OPTIONS = "-n", 2, *FORCE_SHARING


def is_as_alone(folder, weights):
    alone = runpy.run_path(str(folder / "train.py"))["model"].state_dict()
    return all((weights[name] - expected).norm() < 1e-5 * expected.norm() for name, expected in alone.items())


@pytest.mark.full
def test_both_workers_train_all_phases_and_a_later_training_cannot_be_resumed(tmp_path):
    # Without a floor, a step is shorter than a busy host's delays. A worker may then seem too slow for any part, and
    # sit out.
    _, summary, weights = run(
        tmp_path, "TRIALS = 2" + SCRIPT, *OPTIONS, "--step-floor-ms", 150, "--set", "sync.take_over=false"
    )
    assert is_as_alone(tmp_path, weights) and summary["verdict"] in ("same", "similar")
    assert summary["batches"] == 80 and min(summary["steps"]) > 40 and not summary["failures"]
    again = run_script("train.py", options=["-n", 1, "--resume", "latest"], cwd=tmp_path)
    assert again.returncode == 4 and "training number 2" in again.stderr


@pytest.mark.full
def test_a_resumed_script_passes_on_to_its_unfrozen_layers(tmp_path):
    (tmp_path / "fail").touch()
    (tmp_path / "train.py").write_text(script := "TRIALS = 1" + SCRIPT)
    assert run_script("train.py", options=["-n", 1], cwd=tmp_path).returncode == 4
    (tmp_path / "fail").unlink()
    _, summary, weights = run(tmp_path, script, "-n", 1, "--resume", "latest")
    assert is_as_alone(tmp_path, weights) and summary["steps"] == [5]
