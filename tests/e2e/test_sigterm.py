"""A script's own handler for SIGTERM runs once, and the script can save."""

import os
import signal

import pytest
import safetensors.torch
import torch
from conftest import FORCE_SHARING, start_script, wait_for, wait_for_file

SCRIPT = """
import os, pathlib, signal, sys, torch, paceline

calls = []
def handle(*_):
    calls.append(1)
    pathlib.Path("handled").touch()

if sys.argv[1] == "early":
    signal.signal(signal.SIGTERM, handle)
model, loader = torch.nn.Linear(8, 1), torch.utils.data.DataLoader(torch.randn(64, 8), 8)
model, optimizer, loader = paceline.prepare(model, torch.optim.SGD(model.parameters(), lr=0.01), loader)
try:
    while True:
        for x in loader:
            optimizer.zero_grad()
            model(x).mean().backward()
            optimizer.step()
            if calls and sys.argv[1] == "late":
                paceline.save(model.state_dict(), "preempted.pt")
                sys.exit(0)
        signal.signal(signal.SIGTERM, handle)
        if paceline.is_main():
            pathlib.Path(f"{os.getpid()}.pid").touch()
finally:
    if paceline.is_main():
        print(len(calls))
"""


def start(folder, when, workers):
    (folder / "train.py").write_text(SCRIPT)
    run = start_script("train.py", when, options=["-np", workers, *FORCE_SHARING], cwd=folder)
    return run, int(wait_for_file(run, folder, "*.pid").stem)


def stop(run):
    run.terminate()
    output, errors = run.communicate(timeout=600)
    assert (run.returncode, output) == (143, "1\n"), errors


def test_the_loop_sees_the_flag_of_its_handler_and_saves_the_model_of_the_run(tmp_path):
    stop(start(tmp_path, "late", 2)[0])
    saved = safetensors.torch.load_file(tmp_path / "runs/latest/checkpoints/last.safetensors")
    assert torch.equal(torch.load(tmp_path / "preempted.pt")["bias"], saved["bias"])


@pytest.mark.full
def test_a_script_that_has_had_the_signal_gets_no_second_one_and_cannot_train_on(tmp_path):
    run, worker = start(tmp_path, "early", 1)
    os.kill(worker, signal.SIGTERM)
    wait_for("the handler", (tmp_path / "handled").exists)
    stop(run)
