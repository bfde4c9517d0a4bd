"""The best model of a run, and runs that go on from it. best_model_test.cc tests the coordinator's decisions."""

import json
import pathlib
import subprocess

from conftest import DEADLINE, PACELINE
from safetensors.numpy import load_file

# With such a learning rate the test loss soon goes up and down. Under bsp each run makes the same steps.
CONFIG = """
[model]
name = "softmax"
[data]
name = "synthetic"
[train]
samples = 1_000_000
batch_size = 8
eval_every_samples = 160
patience = 3
[optimizer]
lr = 1.0
[sync]
policy = "bsp"
[cluster]
workers = 2
servers = 2
"""
FROZEN = "--set=optimizer.lr=1e-30"


def train(*words, code=0):
    done = subprocess.run([PACELINE, "train", *words], capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == code, done.stderr
    folder = pathlib.Path("runs/latest").resolve()
    return folder, json.loads((folder / "summary.json").read_text()), done.stdout + done.stderr


def weights(folder, name):
    tensors = load_file(folder / f"checkpoints/{name}.safetensors")
    return {key: values.tobytes() for key, values in tensors.items()}


def test_a_run_stops_early_and_other_runs_go_on_from_its_best_model(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pathlib.Path("run.toml").write_text(CONFIG)
    first, summary, text = train("run.toml")
    best = weights(first, "best")
    lowest = min(summary["accuracy"], key=lambda evaluation: evaluation["loss"])
    assert summary["stopped_early"] and summary["samples"] < 1_000_000
    assert (summary["test_loss"], summary["best"]["samples"]) == (lowest["loss"], lowest["samples"])
    assert "the run stopped early" in text and "checkpoints/best.safetensors\n" in text

    # The file has the weights that were evaluated, although training had moved on.
    shorter, _, _ = train("run.toml", "--set=train.patience=0", f"--set=train.samples={lowest['samples']}")
    assert weights(shorter, "final") == best

    resumed, again, _ = train("--resume", first, FROZEN)
    assert again["samples"] > again["samples_before"] == summary["samples"]
    assert weights(resumed, "best") == best and again["best"] == summary["best"]

    _, _, text = train("run.toml", "--init-from=latest", "--set=model.name=mlp", code=2)
    assert "has another model" in text and pathlib.Path("runs/latest").resolve() == resumed
    tuned, fresh, _ = train("run.toml", "--init-from=latest", FROZEN, "--set=train.samples=32")
    assert (fresh["samples_before"], fresh["versions"]) == (0, 2)
    assert weights(tuned, "final") == best

    resumed.rename("moved")
    train("--resume", tuned, "--set=train.samples=64")
