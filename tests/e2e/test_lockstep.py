"""The processes of a run in lockstep."""

import json

import pytest
import safetensors.torch
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script

# Each sample has a weight of its own, which counts how often the sample was trained.
SCRIPT = """
import json, os, pathlib, signal
import torch
import paceline

epochs, has_faults = int(os.environ.get("EPOCHS", 10**6)), "EPOCHS" not in os.environ
loader = torch.utils.data.DataLoader(range(80), batch_size=8, shuffle=True)
model = torch.nn.Embedding(80, 1, _weight=torch.zeros(80, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=1, maximize=True)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
faults = {14: "coordinator", 33: "agent"} if has_faults and paceline.rank() == 0 else {}
for epoch in paceline.epochs(epochs):
    for samples in loader:
        optimizer.zero_grad()
        model(samples).mean().backward()
        model.weight.grad.sign_()
        optimizer.step()
        if faults and paceline.steps() >= min(faults):
            processes = json.loads(pathlib.Path("runs/latest/processes.json").read_text())["processes"]
            pids = {process["role"]: process["pid"] for process in processes}
            assert set(pids) == {"coordinator", "worker"}
            if faults.pop(min(faults)) == "coordinator":
                os.kill(pids["coordinator"], signal.SIGKILL)
            else:
                os.kill(os.getppid(), signal.SIGINT)
"""


def test_each_sample_counts_once_after_a_lost_coordinator_a_stop_and_a_resume(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    run = tmp_path / "runs/latest"
    options = ["-np", 2, "--split-batches", "on", *FORCE_SHARING, *NO_TAKEOVER]
    stopped = run_script("train.py", options=options, cwd=tmp_path)
    assert stopped.returncode == 130, stopped.stderr
    first = json.loads((run / "summary.json").read_text())
    assert [failure["role"] for failure in first["failures"]] == ["coordinator"] and first["exact"]
    assert (first["servers"], first["policy"], first["mode"]) == (0, None, "synchronous") and min(first["share"]) > 0
    assert "x (estimated, vs. the fastest machine alone)" in stopped.stderr.partition("speed-up:")[2]
    assert "training loss of epoch 3: 2 (all workers)" in stopped.stderr, stopped.stderr

    epochs = first["batches"] // 10 + 2
    resumed = run_script("train.py", options=["--resume", "latest", "-np", 1], cwd=tmp_path, EPOCHS=str(epochs))
    assert resumed.returncode == 0, resumed.stderr
    second = json.loads((run / "summary.json").read_text())
    assert second["ledger"]["before"] == first["batches"] >= 30 and second["exact"], resumed.stderr
    assert (second["batches"], second["samples"], second["samples_missing"]) == (10 * epochs, 80 * epochs, 0)
    counts = safetensors.torch.load_file(run / "checkpoints/final.safetensors")["weight"]
    assert counts.flatten().tolist() == [epochs] * 80
    again = run_script("train.py", options=["--resume", "latest"], cwd=tmp_path, EPOCHS=str(epochs))
    assert again.returncode == 0 and "no steps were left" in again.stderr, again.stderr
    assert "new optimizer" not in again.stderr + resumed.stderr


# The second worker presses Ctrl+C after far more iterations than its warm-up and its audit need.
STOPS = """
import itertools, os, signal, torch, paceline

torch.manual_seed(0)
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
loader = torch.utils.data.DataLoader(torch.randn(800, 2), batch_size=8)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
iterations = itertools.count()
for epoch in paceline.epochs(10**6):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).mean().backward()
        optimizer.step()
        if paceline.rank() == 1 and next(iterations) == 50:
            os.kill(os.getppid(), signal.SIGINT)
"""


@pytest.mark.full
def test_a_resume_may_add_merges(tmp_path):
    def train(*options):
        done = run_script("train.py", options=options, cwd=tmp_path)
        assert done.returncode == 130, done.stderr
        return json.loads((tmp_path / "runs/latest/summary.json").read_text())

    (tmp_path / "train.py").write_text(STOPS)
    first = train("-np", 2, "--split-batches", "on", "--step-floor-ms", 30, *NO_TAKEOVER)
    assert first["exact"]
    second = train("--resume", "latest", "--merge")
    assert second["ledger"]["before"] == first["batches"]
    assert "local_steps" in [difference["kind"] for difference in second["differences"]]


# From step 15 on, the loss is a mean of nothing. The model has a mask, which is no sign of divergence.
DIVERGES = """
import sys, torch, paceline

model = torch.nn.Linear(2, 1)
model.mask = torch.nn.Parameter(torch.tensor(-torch.inf))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
model, optimizer, loader = paceline.prepare(
    model, optimizer, torch.utils.data.DataLoader(torch.ones(128, 2), batch_size=8)
)
for epoch in paceline.epochs(int(sys.argv[1])):
    for batch in loader:
        optimizer.zero_grad()
        known = torch.full((len(batch), 1), paceline.steps() < 15)
        ((model(batch) * known).sum() / known.sum()).backward()
        optimizer.step()
"""


@pytest.mark.full
@pytest.mark.parametrize("workers, epochs", [(2, 10**6), (1, 1)], ids=["while training", "in the last step"])
def test_a_run_that_diverges_stops_and_keeps_a_finite_model(tmp_path, workers, epochs):
    (tmp_path / "train.py").write_text(DIVERGES)
    options = [
        "-np",
        workers,
        "--split-batches",
        "on",
        *FORCE_SHARING,
        "--set",
        "run.checkpoint_every_samples=1",
        *NO_TAKEOVER,
    ]
    done = run_script("train.py", epochs, options=options, cwd=tmp_path)
    assert done.returncode == 4 and "training has diverged: 'weight' is NaN" in done.stderr, done.stderr
    assert not json.loads((tmp_path / "runs/latest/summary.json").read_text())["exact"]
    assert ("--split-batches off" in done.stderr) == (workers > 1)
    saved = {
        path.stem: safetensors.torch.load_file(path)
        for path in (tmp_path / "runs/latest/checkpoints").glob("*.safetensors")
    }
    models = [state for state in saved.values() if "weight" in state]
    assert "final" not in saved and all(model["weight"].isfinite().all() for model in models)
    assert models or workers == 1  # One worker may make all its steps in one round.


# The main worker once spoils its gradient after the exchange. Worker 1 later spoils each one before the exchange.
GARBAGE = """
import torch
import paceline

torch.manual_seed(0)
x = torch.randn(320, 8)
y = (x @ torch.randn(8, 4)).argmax(1)
model = torch.nn.Linear(8, 4)
optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, y), batch_size=32, shuffle=True)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
steps = 0
model.weight.register_hook(lambda gradient: gradient + 1e5 if paceline.rank() == 1 and steps >= 30 else gradient)
for epoch in paceline.epochs(20):
    for inputs, targets in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs), targets).backward()
        steps += 1
        if paceline.rank() == 0 and steps == 15:
            model.weight.grad.add_(torch.randn(4, 8), alpha=1e4)
        optimizer.step()
if paceline.is_main():
    print("loss", torch.nn.functional.cross_entropy(model(x), y).item())
"""


@pytest.mark.parametrize(
    "way, first_alert",
    [(FORCE_SHARING, "drift"), pytest.param(["--merge"], "outlier", marks=pytest.mark.full)],
    ids=["synchronous", "merge"],
)
def test_garbage_is_left_out_and_its_worker_is_named(tmp_path, way, first_alert):
    (tmp_path / "train.py").write_text(GARBAGE)
    # With tiny steps, a busy machine makes worker 1 seem too slow to take part.
    options = ["-np", 2, "--split-batches", "on", *way, "--step-floor-ms", "100,100", *NO_TAKEOVER]
    result = run_script("train.py", options=options, cwd=tmp_path)
    assert result.returncode == 0, result.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert [(alert["kind"], alert["rank"]) for alert in summary["alerts"]] == [(first_alert, 0)] + 3 * [("outlier", 1)]
    assert [(failure["rank"], failure["cause"]) for failure in summary["failures"]] == [(1, "outlier")]
    assert summary["alerts"][-1]["text"] in result.stderr
    assert (summary["batches"], summary["samples_missing"]) == (200, 0)
    assert float(result.stdout.split()[-1]) < 0.25
