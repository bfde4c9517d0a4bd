"""A loop's own counter and its own micro-batches give the weights of plain Python."""

import json
import runpy

import pytest
import torch
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script

# Each table is a bucket, and weight i of both counts how often sample i is trained.
CUTTING = """
import os, torch, paceline

REDUCTION = os.environ["REDUCTION"]
model = torch.nn.ParameterList(torch.zeros(1 << 17) for _ in range(2))
optimizer = torch.optim.SGD(model.parameters(), lr=1 if REDUCTION == "sum" else 24)
loader = torch.utils.data.DataLoader(range(24 * 30), batch_size=24)
paceline.prepare(model, optimizer, loader, loss_reduction="sum" if REDUCTION == "sum" else "mean")
for rows in loader:
    for micro in rows.split(8 if REDUCTION == "constant" else 4):
        losses = -(model[0][micro] + model[1][micro])
        {"sum": losses.sum(), "mean": losses.sum() / len(rows), "constant": losses.mean() / 3}[REDUCTION].backward()
    assert "POLICY" in os.environ or model[0].grad.count_nonzero() == 24
    optimizer.step()
    optimizer.zero_grad()
torch.save([weights[: 24 * 30].detach().clone() for weights in model], "counts.pt")
"""


@pytest.mark.parametrize(
    "policy, reduction",
    [("", "constant"), *(pytest.param(*case, marks=pytest.mark.full) for case in [("", "sum"), ("dssp", "mean")])],
)
def test_unequal_numbers_of_backward_passes_train_each_sample_once(tmp_path, policy, reduction):
    (tmp_path / "train.py").write_text(CUTTING)
    engine = ["--sync", policy, "--set", "optimizer.momentum_scale=none"] if policy else FORCE_SHARING
    options = ["-np", 2, "--step-floor-ms", "40,80", *engine, *NO_TAKEOVER]
    variables = {"REDUCTION": reduction} | ({"POLICY": policy} if policy else {})
    done = run_script("train.py", options=options, cwd=tmp_path, **variables)
    assert done.returncode == 0, done.stderr
    torch.testing.assert_close(torch.load(tmp_path / "counts.pt"), [torch.ones(24 * 30)] * 2)
    assert policy or all(json.loads((tmp_path / "runs/latest/summary.json").read_text())["steps"])


COUNTING = """
import accelerate, torch

torch.manual_seed(0)
model, accelerator = torch.nn.Linear(4, 1), accelerate.Accelerator(cpu=True, gradient_accumulation_steps=3)
optimizer, loader = torch.optim.SGD(model.parameters(), 0.05), torch.utils.data.DataLoader(torch.randn(240, 4), 8)
model, optimizer, loader = accelerator.prepare(model, optimizer, loader)
saved = []
for count, batch in enumerate((batch for _ in range(3) for batch in loader), 1):
    with accelerator.accumulate(model):
        accelerator.backward(model(batch).square().mean())
        optimizer.step()
        optimizer.zero_grad()
    if count % 18 == 0:
        saved.append(model.weight.detach().clone())
    if count == 72:
        break
torch.save(saved, "saved.pt")
"""


@pytest.mark.full
def test_a_loop_that_counts_the_batches_which_accelerate_accumulates(tmp_path):
    (tmp_path / "train.py").write_text(COUNTING)
    (alone := tmp_path / "alone.py").write_text(COUNTING.replace('torch.save(saved, "saved.pt")', ""))
    done = run_script(
        "train.py", options=["-np", 2, "--step-floor-ms", "40,40", *FORCE_SHARING, *NO_TAKEOVER], cwd=tmp_path
    )
    assert done.returncode == 0, done.stderr
    torch.testing.assert_close(torch.load(tmp_path / "saved.pt"), runpy.run_path(str(alone))["saved"])
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == 24 and all(summary["steps"])


RESUMED = """
import os, signal, torch, paceline

model, is_first = torch.nn.ParameterList([torch.zeros(8)]), "EPOCHS" not in os.environ
optimizer, loader = torch.optim.SGD(model.parameters(), 4), torch.utils.data.DataLoader(range(8), 4)
declares = is_first == ("DECLARES_FIRST" in os.environ)
paceline.prepare(model, optimizer, loader, gradient_accumulation_steps=2, depends_on_iteration_count=not declares)
for epoch in paceline.epochs(int(os.environ.get("EPOCHS", 10**6))):
    for rows in loader:
        (-model[0][rows].mean()).backward()
        if paceline.should_step():
            optimizer.step()
            optimizer.zero_grad()
    if is_first and epoch == 2:
        os.kill(os.getppid(), signal.SIGINT)
print(*model[0].tolist())
"""


@pytest.mark.parametrize(
    "engine, variables", [([], {"DECLARES_FIRST": "1"}), pytest.param(["--sync", "bsp"], {}, marks=pytest.mark.full)]
)
def test_a_resume_divides_the_steps_as_its_checkpoint_does(tmp_path, engine, variables):
    (tmp_path / "train.py").write_text(RESUMED)
    stopped = run_script("train.py", options=["-np", 1, *engine], cwd=tmp_path, **variables)
    assert stopped.returncode == 130, stopped.stderr
    epochs = json.loads((tmp_path / "runs/latest/summary.json").read_text())["batches"] + 2
    options = ["--resume", "latest", "--accept-difference", "counter"]
    done = run_script("train.py", options=options, cwd=tmp_path, EPOCHS=str(epochs), **variables)
    assert done.returncode == 0 and list(map(float, done.stdout.split())) == [epochs] * 8, done.stderr
