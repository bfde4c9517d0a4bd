"""The parameter server trains the loss function of the script alone, or refuses the script."""

import json

import pytest
from conftest import run_script
from test_policy_steps import error_of
from test_split_batches import run

# The learning rate and the loss follow the loop's own counter.
SCRIPT = """
import torch, paceline
from torch.nn import functional as F

torch.manual_seed(0)
model = torch.nn.Linear(8, 8)
start = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
optimizer = torch.optim.SGD(model.parameters())
loader = torch.utils.data.DataLoader(torch.randn(16 * 40, 8), batch_size=16, shuffle=True)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count={counts})
for step, x in enumerate(loader):
    optimizer.param_groups[0]["lr"] = 0.005 / (1 + step * {counts})
    optimizer.zero_grad()
    ({loss}).backward()
    optimizer.step()
"""
SUM = "(model(x) - x).square().sum()"
CONTRASTIVE = "F.cross_entropy(model(x) @ x.T, torch.arange(len(x)))"


@pytest.mark.parametrize(
    "engine, counts, loss",
    [
        (["--sync", "bsp"], True, f"{SUM} + step / 80 * model(x).square().sum()"),
        pytest.param(["--code", "frc:s=1"], False, SUM, marks=pytest.mark.full),
    ],
    ids=["bsp", "code"],
)
def test_a_summed_loss_has_the_weights_of_one_machine(tmp_path, engine, counts, loss):
    workers = 3 if counts else 4
    _, summary, weights = run(tmp_path, SCRIPT.format(counts=counts, loss=loss), "-n", workers, engine=engine)
    assert error_of(weights, tmp_path) < 1e-4
    assert (summary["verdict"], summary["audits"]["failed"]) == ("same", 0)
    # Each other worker audits at the start, and one of them near the end. A code does not wait for that one.
    assert summary["audits"]["passed"] in ({workers} if counts else {workers - 1, workers})


@pytest.mark.full
def test_a_summed_loss_over_a_list_resumes_with_the_weights_of_one_machine(tmp_path):
    script = SCRIPT.format(counts=False, loss=f"0.1 * {SUM}").replace(
        "paceline.prepare(model, optimizer, loader,", "*_, loader = paceline.prepare(model, optimizer, list(loader),"
    )
    (tmp_path / "train.py").write_text(script)
    stopped = run_script("train.py", options=["-n", 2, "--sync", "bsp", "--max-steps", 5], cwd=tmp_path)
    assert stopped.returncode == 0, stopped.stderr
    *_, weights = run(tmp_path, script, "--resume", "latest", "--max-steps", 40, engine=())
    assert error_of(weights, tmp_path) < 1e-4


def test_a_contrastive_loss_is_refused_before_the_first_step(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT.format(counts=True, loss=CONTRASTIVE))
    done = run_script("train.py", options=["-n", 2, "--sync", "dssp"], cwd=tmp_path)
    assert done.returncode == 4 and "The samples of a batch affect each other" in done.stderr, done.stderr
    assert json.loads((tmp_path / "runs/latest/summary.json").read_text())["batches"] == 0
