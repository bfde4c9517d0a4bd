"""Runs that go on from a checkpoint, after a stop or a crash."""

import hashlib
import json
import random
import signal

import pytest
from conftest import HELD, NO_TAKEOVER, run_script, send, wait_for

MOMENTUM = {"optimizer__momentum": 0.9, "optimizer__schedule__name": "cosine"}


def checkpoints(run):
    return sorted(path.stem for path in run.folder().glob("checkpoints/*.json"))


def test_a_run_that_was_killed_ends_with_the_same_bits(train):
    settings = {**HELD, **MOMENTUM}
    whole = train("bsp", **settings).finish()
    killed = train("bsp", **settings, run__checkpoint_every_samples=480)
    wait_for("a checkpoint", lambda: len(checkpoints(killed)) > 0)
    killed.process.kill()
    killed.process.wait()
    wait_for("all processes to be gone", lambda: not killed.left_over())
    resumed = train("bsp", resume=killed)
    summary = resumed.finish()
    assert 0 < summary["samples_before"] < 1920 == summary["samples"]
    assert f"goes on after {summary['samples_before']} samples" in resumed.log("coordinator")
    assert summary["versions"] == whole["versions"]
    assert summary["param_sha256"] == whole["param_sha256"]
    assert resumed.saved() == "final.safetensors"


@pytest.mark.full
def test_stopped_and_resumed_three_times_with_other_numbers_of_processes(train):
    chance = random.Random(1)
    run = train("elastic_bsp", **HELD, **MOMENTUM, train__samples=12000)
    for turn in range(3):
        run.wait_for_pushes(chance.randrange(1, 40))
        send(run, chance.choice([signal.SIGINT, signal.SIGTERM]))
        assert run.end() in (130, 143)
        assert run.saved() == "last.safetensors"
        done = run.summary()["samples"]
        workers = chance.randrange(1, 5)
        run = train(
            "elastic_bsp",
            resume=run,
            hold=65,
            cluster__workers=workers,
            cluster__step_floor_ms="[]" if turn == 2 else str([20] * workers),
            cluster__servers=chance.randrange(1, 4),
        )
        wait_for("it to go on", lambda: run.decisions() or run.process.poll() is not None)
        assert f"goes on after {done} samples" in run.log("coordinator")
    summary = run.finish()
    assert summary["samples"] == 12000
    lines = [json.loads(line) for line in (run.folder() / "metrics.jsonl").read_text().splitlines()]
    assert [line["lr"] for line in lines if "lr" in line][-1] < 1e-4, "the schedule has come to its end"


@pytest.mark.full
def test_what_cannot_be_resumed_is_said(train):
    run = train("bsp", train__samples=400)
    run.finish()
    again = train("bsp", resume=run)
    assert again.end() == 2
    assert "has trained all its 400 samples" in again.errors()
    longer = train("bsp", resume=run, train__samples=800).finish()
    assert (longer["samples_before"], longer["samples"]) == (400, 800)
    for path in run.folder().glob("checkpoints/*.state.safetensors"):
        path.write_bytes(path.read_bytes()[:-1])
    damaged = train("bsp", resume=run, train__samples=800)
    assert damaged.end() == 3
    assert "final.state.safetensors" in damaged.errors()


SCRIPT = """
import os, pathlib, signal, sys
import torch
import paceline

folder, dies = pathlib.Path(sys.argv[1]), len(sys.argv) > 2
torch.manual_seed(0)
x = torch.randn(640, 8)
data = torch.utils.data.TensorDataset(x, (x.sum(1) > 0).long(), torch.arange(640))
loader = torch.utils.data.DataLoader(data, batch_size=8, shuffle=True)
model = torch.nn.Linear(8, 2)
optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)
with open(folder / f"seen-{dies}-{paceline.rank()}", "w", buffering=1) as seen:
    for epoch in paceline.epochs(6):
        for number, (inputs, labels, indices) in enumerate(loader):
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(inputs), labels).backward()
            optimizer.step()
            print(epoch, *indices.tolist(), file=seen)
            assert epoch < 4 or scheduler.get_last_lr() == [0.01 * 0.5**epoch]
            if dies and epoch == 3:
                os.kill(os.getppid(), signal.SIGKILL)
                signal.pause()
        scheduler.step()
"""


@pytest.mark.full
def test_a_script_under_a_policy_goes_on_in_its_epoch(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    options = [
        "--sync",
        "elastic_bsp",
        *NO_TAKEOVER,
        "--step-floor-ms",
        5,
        "--set",
        f"run.dir={tmp_path / 'runs'}",
        "--set",
        "run.checkpoint_every_samples=40",
        "--set",
        "cluster.restarts=0",
    ]

    def run(dies):
        resumes = ["-np", 2] if dies else ["-np", 3, "--resume", "latest", "--accept-difference=counter"]
        done = run_script(tmp_path / "train.py", tmp_path, *["dies"] * dies, options=[*options, *resumes])
        return done, [
            list(map(int, line.split()))
            for path in tmp_path.glob(f"seen-{dies}-*")
            for line in path.read_text().splitlines()
        ]

    done, _ = run(True)
    assert done.returncode == 4, done.stderr
    done, lines = run(False)
    assert done.returncode == 0, done.stderr
    epochs = [epoch for epoch, *_ in lines]
    assert epochs.count(1) <= 1, "the run goes on in epoch 2 or 3, perhaps after a dummy batch"
    assert 0 not in epochs, "also an audit runs in no finished epoch"
    for epoch in (4, 5):
        assert sorted(i for e, *indices in lines if e == epoch for i in indices) == list(range(640))


ONE_STEP = """
import paceline, torch

model = torch.nn.Linear(1, 1)
model, optimizer = paceline.prepare(model, torch.optim.SGD(model.parameters(), 0.1))
model(torch.ones(1)).backward()
optimizer.step()
"""


@pytest.mark.parametrize("engine", [[], ["--sync", "bsp"]], ids=["lockstep", "policy"])
def test_a_checkpoint_without_a_format_number_is_refused_before_a_run_begins(tmp_path, engine):
    (tmp_path / "train.py").write_text(ONE_STEP)
    first = run_script("train.py", options=["-np", 1, "--accept-difference=counter", *engine], cwd=tmp_path)
    assert first.returncode == 0, first.stderr
    path = tmp_path / "runs/latest/checkpoints/final.json"
    manifest = {key: value for key, value in json.loads(path.read_text()).items() if key not in ("format", "sha256")}
    manifest["sha256"] = hashlib.sha256(json.dumps(manifest, separators=(",", ":")).encode()).hexdigest()
    path.write_text(json.dumps(manifest))
    files = set(tmp_path.glob("runs/**/*"))

    resumed = run_script("train.py", options=["--resume", "latest"], cwd=tmp_path)
    assert resumed.returncode == 2, resumed.stderr
    assert "final.json" in resumed.stderr and "has no format number" in resumed.stderr
    assert set(tmp_path.glob("runs/**/*")) == files
