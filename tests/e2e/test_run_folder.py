"""Whatever happens to the run's folder, the model is written, and the last line says where."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal

import pytest
import safetensors.torch
from conftest import ENDLESS, run_script, wait_for

# The script changes its working directory first, as Hydra does.
SCRIPT = """
import os, pathlib, shutil, sys
import torch
import paceline

runs = pathlib.Path("runs").resolve()
os.chdir("/")
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
model, optimizer, loader = paceline.prepare(
    model, optimizer, torch.utils.data.DataLoader(torch.randn(64, 4), batch_size=8)
)
for step, batch in enumerate(loader):
    optimizer.zero_grad()
    model(batch).square().mean().backward()
    optimizer.step()
    if step == 2:
        runs.rename(runs.with_name("moved"))
        assert paceline.status()["phase"] == "training"
    while step == 5 and sys.argv[1] == "delete" and runs.with_name("moved").exists():  # The run may be writing there.
        shutil.rmtree(runs.with_name("moved"), ignore_errors=True)
"""


def named_model(errors):
    return pathlib.Path(re.findall(r"paceline: (?:the model is in|model:) +([^;\n]+)", errors)[-1])


@pytest.mark.full
@pytest.mark.parametrize("options, then, place", [([], "delete", "runs"), (["--sync", "bsp"], "keep", "moved")])
def test_a_script_trains_on_when_its_folder_goes_away(tmp_path, options, then, place):
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script("train.py", then, options=["-np", 1, *options], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    folder = (tmp_path / place / "latest").resolve()
    summary = json.loads((folder / "summary.json").read_text())
    assert tmp_path / named_model(done.stderr) == folder / summary["model_file"]
    assert set(safetensors.torch.load_file(folder / "checkpoints/final.safetensors")) == {"weight", "bias"}
    assert (summary["batches"], summary["evaluation_problem"]) == (8, None)


def test_a_new_coordinator_starts_in_a_folder_that_was_deleted_and_moved(train, paceline):
    run = train(**ENDLESS, run__checkpoint_every=0)
    run.wait_for_pushes(10)
    folder, coordinator = run.folder(), run.pid("coordinator")
    while True:
        with contextlib.suppress(OSError):  # The run may be writing there.
            shutil.rmtree(folder)
            break
    wait_for("a new checkpoint", lambda: list(folder.glob("checkpoints/*.json")))
    moved = folder.rename(folder.with_name("moved"))
    wait_for("the run to follow", lambda: f"is now {moved}" in run.errors())
    os.kill(coordinator, signal.SIGKILL)
    wait_for("the next coordinator", lambda: "listening at" in run.log("coordinator"))
    wait_for("training", lambda: paceline("status", moved, "--json").json.get("phase") == "training")
    run.process.terminate()
    assert run.end() == 143 and run.saved() == "last.safetensors"


@pytest.mark.full
def test_the_model_goes_elsewhere_if_its_folder_cannot_take_it(train, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run = train(**ENDLESS, run__checkpoint_every=0)
    run.wait_for_pushes(10)
    (run.folder() / "checkpoints").rmdir()
    (run.folder() / "checkpoints").touch()
    run.process.terminate()
    assert run.end() == 143 and run.saved() == "last.safetensors"
    other = named_model(run.errors()).parents[1]
    assert other.parent == tmp_path and f"--resume {other} " in run.last_line()
    assert {path.name for path in other.iterdir()} >= {"config.toml", "summary.json"}
    stopped = run.summary()["samples"]
    resumed = train(resume=run, train__samples=stopped + 24).finish()
    assert resumed["samples_before"] == stopped > 0
