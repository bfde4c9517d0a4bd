"""People's optimizers in live runs. tests/optim compares the servers' arithmetic with PyTorch's."""

import json

import pytest
import torch
from conftest import run_script

# Each layer has its own optimizer. After the run, new optimizers load the checkpoint, and make one more step.
SCRIPT = """
import json, sys, torch, paceline
from torch import nn, optim

torch.manual_seed(0)
inputs = torch.randn(256, 8)
targets = (inputs[:, 0] * inputs[:, 1] + inputs[:, 2] > 0).long()
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(inputs, targets), 32)
layers = [nn.Linear(8, 8) for _ in range(5)]
for layer in layers:
    nn.init.orthogonal_(layer.weight, 1.3)
model = nn.Sequential(*(part for layer in layers for part in (layer, nn.Tanh())), nn.Linear(8, 2))


class Tuned(optim.AdamW):
    def __init__(self, parameters):
        super().__init__(parameters, 0.01, betas=(0.9, 0.9), eps=1e-4, amsgrad=True)


def make_optimizers():
    if "muon" in sys.argv:
        others = [weight for weight in model.parameters() if all(weight is not layer.weight for layer in layers)]
        return [optim.Muon([layer.weight for layer in layers], 0.04), optim.AdamW(others, 0.02)]
    return [
        optim.RMSprop(layers[0].parameters(), 0.003, eps=1e-4),
        optim.RMSprop(layers[1].parameters(), 0.001, eps=1e-4, momentum=0.9, centered=True),
        optim.Adadelta(layers[2].parameters()),
        optim.RAdam(layers[3].parameters(), 0.05, eps=1e-4, weight_decay=0.1, decoupled_weight_decay=True),
        optim.Adam(layers[4].parameters(), 0.01, eps=1e-4, amsgrad=True),
        Tuned(model[-1].parameters()),
    ]


def step(optimizers, inputs, targets):
    model.zero_grad()
    nn.functional.cross_entropy(model(inputs), targets).backward()
    for optimizer in optimizers:
        optimizer.step()


optimizers = make_optimizers()
schedulers = [optim.lr_scheduler.StepLR(optimizer, 1, gamma=0.7) for optimizer in optimizers]
paceline.prepare(model, *optimizers, loader)
for epoch in range(4):
    for batch in loader:
        step(optimizers, *batch)
    for scheduler in schedulers:
        scheduler.step()
if paceline.is_main():
    torch.save([model.state_dict(), *(optimizer.state_dict() for optimizer in optimizers)], "checkpoint.pt")
"""


def losses_after(folder, names):
    """Returns the loss of the checkpoint, and the losses after further steps of PyTorch's own optimizers."""
    weights, *states = torch.load(folder / "checkpoint.pt")
    names["model"].load_state_dict(weights)
    optimizers = names["make_optimizers"]()
    for optimizer, state in zip(optimizers, states):
        optimizer.load_state_dict(state)
    losses = []
    for _ in range(4):
        losses.append(torch.nn.functional.cross_entropy(names["model"](names["inputs"]), names["targets"]).item())
        names["step"](optimizers, names["inputs"], names["targets"])
    return losses


def compare(tmp_path, monkeypatch, argument, options):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.argv", ["train.py", argument])
    exec(SCRIPT, names := {})
    alone = losses_after(tmp_path, names)
    (tmp_path / "checkpoint.pt").unlink()
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script("train.py", argument, options=["-np", 2, *options], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert all(json.loads((tmp_path / "runs/latest/summary.json").read_text())["steps"])
    return losses_after(tmp_path, names), alone


@pytest.mark.parametrize("options", ["--sync bsp", pytest.param("--code frc:s=1", marks=pytest.mark.full)])
def test_each_rule_equals_pytorch_which_goes_on_from_its_checkpoint(tmp_path, monkeypatch, options):
    options = [*options.split(), "--accept-difference", "counter"]
    losses, alone = compare(tmp_path, monkeypatch, "rules", options)
    assert losses == pytest.approx(alone, rel=1e-4)


@pytest.mark.full
@pytest.mark.parametrize("options, tolerance", [("--split-batches on", 0.02), ("--merge", 0.25)])
def test_muon_with_adamw_trains_where_the_refusal_sends_it(tmp_path, monkeypatch, options, tolerance):
    """Muon orthogonalizes in bfloat16, which magnifies the rounding of a mean."""
    losses, alone = compare(tmp_path, monkeypatch, "muon", [*options.split(), "--step-floor-ms", "20,20"])
    assert losses == pytest.approx(alone, rel=tolerance) and losses[0] < 0.55
