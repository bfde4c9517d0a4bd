"""A loop of the user's own resumes only with consent, and then has its weights when `prepare` returns."""

import json
import re
import shlex

import pytest
import safetensors.torch
import torch
from conftest import run_script, start_script

SCRIPT = """
import os, pathlib, signal, torch, paceline

torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.BatchNorm1d(3))
optimizer = torch.optim.SGD(model.parameters(), 0.1)
loader = torch.utils.data.DataLoader(torch.randn(128, 2), 64)  # Batch norm needs large parts.
if os.environ.get("ACCELERATE"):
    import accelerate

    model, optimizer, loader = accelerate.Accelerator(cpu=True).prepare(model, optimizer, loader)
else:
    paceline.prepare(model, optimizer, loader, depends_on_iteration_count="DECLARES" not in os.environ)
prepared = {name: value.clone() for name, value in model.state_dict().items() if value.is_floating_point()}
for epoch in range(int(os.environ.get("EPOCHS", 10**6))):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).exp().mean().backward()
        optimizer.step()
        pathlib.Path("log").write_text(os.environ.get("EPOCHS", "first"))
        if paceline.steps() == 3 and "EPOCHS" not in os.environ:
            os.kill(os.getppid(), signal.SIGINT)
torch.save(prepared, "prepared.pt")
"""


def stop(folder, *options, **variables):
    """Returns the stopped run's advice, its weights and the epochs that leave some steps to train."""
    (folder / "train.py").write_text(SCRIPT)
    stopped = run_script("train.py", options=["-np", 1, *options], cwd=folder, **variables)
    assert stopped.returncode == 130, stopped.stderr
    advice = re.search(r"(--resume .*) goes on from there", stopped.stderr)[1]
    assert ("paceline.state() registers them; --resume" in stopped.stderr) == ("counter" in advice), stopped.stderr
    weights = safetensors.torch.load_file(folder / "runs/latest/checkpoints/last.safetensors")
    return shlex.split(advice), weights, batches(folder) // 2 + 2


def batches(folder):
    return json.loads((folder / "runs/latest/summary.json").read_text())["batches"]


def check_resumed(folder, weights, epochs):
    prepared = torch.load(folder / "prepared.pt")
    assert len(prepared) == 6 and batches(folder) == 2 * epochs
    torch.testing.assert_close(prepared, {name: weights[name] for name in prepared}, rtol=0, atol=0)


@pytest.mark.parametrize(
    "options, variables",
    [([], {}), pytest.param(["--sync", "bsp"], {"ACCELERATE": "1"}, marks=pytest.mark.full)],
    ids=["plain in lockstep", "Accelerate under a policy"],
)
def test_a_refused_resume_loses_nothing_and_the_printed_options_work(tmp_path, options, variables):
    advice, weights, epochs = stop(tmp_path, *options, **variables)
    variables = {**variables, "EPOCHS": str(epochs)}

    refused = run_script("train.py", options=["--resume", "latest"], cwd=tmp_path, **variables)
    assert refused.returncode != 0 and refused.stderr.count("--resume cannot restore") == 1, refused.stderr
    assert (tmp_path / "log").read_text() == "first"

    resumed = run_script("train.py", options=advice, cwd=tmp_path, **variables)
    assert resumed.returncode == 0, resumed.stderr
    check_resumed(tmp_path, weights, epochs)


@pytest.mark.full
def test_a_main_worker_that_has_joined_is_refused_too_until_its_script_declares(tmp_path):
    advice, weights, epochs = stop(tmp_path, DECLARES="1")
    assert advice == ["--resume", "latest"]

    def resume(**variables):
        first = start_script("train.py", options=[*advice, "-np", 0, "--open=127.0.0.1:0"], cwd=tmp_path)
        token = next(line.split()[2] for line in first.stderr if "paceline join" in line)
        variables["EPOCHS"] = str(epochs)
        joined = start_script("train.py", options=[token, "-np", 1], cwd=tmp_path, command="join", **variables)
        errors = joined.communicate(timeout=600)[1] + first.communicate(timeout=600)[1]
        return first.returncode, errors

    code, errors = resume()
    assert code != 0 and "--resume cannot restore" in errors and (tmp_path / "log").read_text() == "first", errors
    code, errors = resume(DECLARES="1")
    assert code == 0, errors
    check_resumed(tmp_path, weights, epochs)
