"""Hugging Face's Trainer with LoRA adapters, and Lightning's, under `paceline run`."""

import json
import math
import os
import pathlib
import re
import signal

import pytest
import safetensors.torch
import torch
from conftest import ROOT, run_script, start_script, wait_for

pytestmark = pytest.mark.full


def fine_tune(folder, *words):
    done = run_script(ROOT / "examples/lora.py", "--samples", 1600, *words, options=["-np", 2], cwd=folder)
    assert done.returncode == 0, done.stderr
    return done


def test_a_trainer_resumes_where_all_workers_were(tmp_path):
    fine_tune(tmp_path, "--epochs", "1")
    checkpoint = next(tmp_path.glob("lora/checkpoint-*"))
    assert json.loads((checkpoint / "trainer_state.json").read_text())["global_step"] == 100
    done = fine_tune(tmp_path, "--epochs", "3", "--resume")
    assert "trained 200 batches" in done.stderr, "the second epoch and the third"


def test_a_trainer_that_is_started_again_ends_with_the_run(tmp_path):
    options = ["-np", 2, "--step-floor-ms", "60,60"]
    run = start_script(ROOT / "examples/lora.py", "--samples", 1600, "--epochs", 3, options=options, cwd=tmp_path)
    metrics = tmp_path / "runs/latest/metrics.jsonl"
    wait_for("the second epoch", lambda: metrics.exists() and re.search(r'"batches":1\d\d', metrics.read_text()))
    processes = json.loads((tmp_path / "runs/latest/processes.json").read_text())["processes"]
    os.kill(next(each["pid"] for each in processes if each["role"] == "worker" and each["rank"] == 0), signal.SIGKILL)
    _, errors = run.communicate(timeout=300)
    assert run.returncode == 0, errors
    assert "trained 300 batches" in errors


@pytest.mark.parametrize("accumulation", [3])
def test_lora_adapters_alone_travel(tmp_path, accumulation):
    done = fine_tune(tmp_path, "--epochs", "2", "--accumulation", str(accumulation))
    assert done.stdout.count("the adapters are in lora/") == 1, "one worker saves"
    steps = 2 * math.ceil(100 / accumulation)
    assert f"trained {steps} batches" in done.stderr, "each of two epochs once, by steps of the optimizer"

    adapters = safetensors.torch.load_file(tmp_path / "lora/adapter_model.safetensors")
    numbers = sum(tensor.numel() for tensor in adapters.values())
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["bytes"]["pushed"] % (4 * numbers) == 0, "a push has the adapters' bytes"
    assert summary["bytes"]["pushed"] > 0
    merged = safetensors.torch.load_file(next(pathlib.Path(tmp_path).glob("runs/2*/checkpoints/final.safetensors")))
    assert sum(tensor.numel() for tensor in merged.values()) == numbers
    losses = [float(line.split("'loss': '")[1].split("'")[0]) for line in done.stdout.splitlines() if "'loss'" in line]
    assert losses[-1] < losses[0]


def train_changed(folder, example, changes, batches, *words):
    """Runs an example in which some words are replaced. Returns the merged model."""
    text = (ROOT / "examples" / example).read_text()
    for old, new in changes.items():
        text = text.replace(old, new)
    (folder / "train.py").write_text(text)
    done = run_script(folder / "train.py", *words, options=["-np", 2, "--step-floor-ms", "20,40"], cwd=folder)
    assert done.returncode == 0 and f"trained {batches} batches" in done.stderr, done.stderr
    return safetensors.torch.load_file(folder / "runs/latest/checkpoints/final.safetensors")


def test_max_steps_counts_all_workers_and_the_script_saves_the_merged_model(tmp_path):
    merged = train_changed(tmp_path, "lora.py", {"num_train_epochs=args.epochs": "max_steps=61"}, 61)
    own = safetensors.torch.load_file(tmp_path / "lora/adapter_model.safetensors")
    assert all(torch.equal(each, own[name.replace(".default", "")]) for name, each in merged.items())
    train_changed(tmp_path, "lora.py", {"num_train_epochs=args.epochs": "max_steps=80"}, 19, "--resume")


def test_max_steps_of_lightning_counts_all_workers(tmp_path):
    merged = train_changed(tmp_path, "with_lightning.py", {"max_epochs=args.epochs": "max_steps=61, min_steps=60"}, 61)
    own = torch.load(tmp_path / "with_lightning.ckpt")["state_dict"]
    assert all(torch.equal(each, own[name]) for name, each in merged.items())
    resumes = {"max_epochs=args.epochs": "max_steps=80", "train, test)": "train, test, ckpt_path='with_lightning.ckpt')"}
    train_changed(tmp_path, "with_lightning.py", resumes, 19)
