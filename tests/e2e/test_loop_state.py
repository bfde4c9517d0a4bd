"""A loop with `paceline.state()` ends as under plain Python, after lost workers and after a resume."""

import json
import os
import subprocess
import sys

import pytest
import torch
from conftest import BUILD, FORCE_SHARING, run_script

# FAULTS has entries such as "1:kill:batch:5": the rank, the fault, the place in the loop and the step.
SCRIPT = """
import json, math, os, pathlib, signal, torch, paceline

STEPS, LOOP = int(os.environ.get("STEPS", 24)), os.environ["LOOP"]
torch.manual_seed(0)
x = torch.randn(48, 4)
model = torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Tanh(), torch.nn.Linear(8, 1))
optimizer = torch.optim.AdamW(model.parameters())
state = paceline.state(step=0, best=math.inf, history=[], epochs=[])
first_step = state.step


def draw():
    generator = torch.Generator().manual_seed(1)
    while True:
        yield x[torch.randint(48, (12,), generator=generator)]


def loss_of(rows):
    return (model(rows) - rows.sum(1, keepdim=True)).square().mean()


def fault(place):
    for entry in os.environ.get("FAULTS", "").split():
        rank, kind, where, step = entry.split(":")
        if (int(rank), where) == (paceline.rank(), place) and state.step >= int(step) and not os.path.exists(entry):
            pathlib.Path(entry).touch()
            os.kill(*((os.getpid(), signal.SIGKILL) if kind == "kill" else (os.getppid(), signal.SIGINT)))


def train(take_rows, step):
    optimizer.param_groups[0]["lr"] = 0.3 / (1 + step / 8)
    rows = take_rows()
    fault("batch")
    optimizer.zero_grad()
    loss_of(rows).backward()
    optimizer.step()
    state.step += 1
    fault("validation")
    if state.step % 3 == 0 and paceline.is_main():
        with torch.no_grad():
            state.history.append(loss_of(x).item())
        if state.history[-1] < state.best:
            state.best = state.history[-1]
            torch.save(model.state_dict(), "best.pt")


if LOOP == "while":
    model, optimizer, batches = paceline.prepare(model, optimizer, draw())
    assert paceline.steps() in (first_step, first_step + 1)
    while (step := state.step) < STEPS:
        train(batches.__next__, step)
elif LOOP == "steps":
    model, optimizer, batches = paceline.prepare(model, optimizer, draw(), depends_on_iteration_count=False)
    while (step := paceline.steps()) < STEPS:
        train(batches.__next__, step)
elif LOOP == "own data":
    paceline.prepare(model, optimizer)
    while state.step < STEPS:
        train(lambda: x[: paceline.batch_size(12)], state.step)
else:
    source = list(x.split(12)) if LOOP == "list" else torch.utils.data.DataLoader(x, 12, LOOP == "shuffled")
    model, optimizer, batches = paceline.prepare(model, optimizer, source)
    for epoch in (range if LOOP == "range" else paceline.epochs)(STEPS // 4):
        with open(f"epochs-{paceline.rank()}", "a") as file:
            print(epoch, file=file)
        state.epochs.append(f"begin {epoch}")
        for rows in batches:
            train(lambda: rows, state.step)
        if LOOP == "shuffled":  # A validation's loader draws a seed, which decides the next shuffle.
            list(torch.utils.data.DataLoader(x, 48))
        state.epochs.append(f"end {epoch}")
if paceline.is_main():
    pathlib.Path("result.json").write_text(json.dumps(vars(state)))
"""
ENGINES = {"lockstep": FORCE_SHARING, "bsp": ["--sync", "bsp"]}
# A run that is stopped at some step must not reach its end first.
PACED = ["--step-floor-ms", "40"]


def result_in(folder):
    return json.loads((folder / "result.json").read_text()), torch.load(folder / "best.pt")


def check_like_plain_python(folder, done, doubts=(), **variables):
    assert done.returncode == 0, done.stderr
    (plain := folder / "plain").mkdir()
    environment = os.environ | variables | {"PYTHONPATH": str(BUILD / "python")}
    subprocess.run([sys.executable, folder / "train.py"], cwd=plain, env=environment, check=True)
    (result, best), (expected, expected_best) = result_in(folder), result_in(plain)
    assert result.pop("epochs") == expected.pop("epochs")
    torch.testing.assert_close((result, best), (expected, expected_best), rtol=1e-2, atol=1e-3)
    summary = json.loads((folder / "runs/latest/summary.json").read_text())
    # On a busy machine, the run may end before an audit has a result.
    assert {reason["kind"] for reason in summary["differences"] + summary["unchecked"]} <= {"slicing", *doubts}


def run(folder, options, **variables):
    (folder / "train.py").write_text(SCRIPT)
    return run_script("train.py", options=options, cwd=folder, **variables)


@pytest.mark.parametrize(
    "engine, faults",
    [
        ("lockstep", "1:kill:batch:5 0:kill:validation:12"),
        ("bsp", "1:kill:batch:5 0:kill:validation:12"),
        pytest.param("lockstep", "0:kill:batch:7", marks=pytest.mark.full),
        pytest.param("bsp", "0:kill:batch:7", marks=pytest.mark.full),
    ],
)
def test_the_loop_survives_a_lost_worker_and_a_lost_main_worker(tmp_path, engine, faults):
    done = run(tmp_path, ["-np", 3, *ENGINES[engine]], LOOP="while", FAULTS=faults)
    assert (tmp_path / faults.split()[-1]).exists()
    # A worker that comes back while the main one is away gets no variables from it, and the run says so.
    doubts = ["variables"] if engine == "bsp" and len(faults.split()) > 1 else []
    check_like_plain_python(tmp_path, done, doubts, LOOP="while")


@pytest.mark.parametrize(
    "engine, loop, workers",
    [
        ("lockstep", "while", 1),
        ("lockstep", "shuffled", 1),
        ("bsp", "list", 2),
        pytest.param("bsp", "steps", 2, marks=pytest.mark.full),
        pytest.param("lockstep", "list", 2, marks=pytest.mark.full),
        pytest.param("lockstep", "own data", 1, marks=pytest.mark.full),
        pytest.param("bsp", "loader", 2, marks=pytest.mark.full),
    ],
)
def test_a_resume_goes_on_with_the_values_and_begins_no_finished_epoch(tmp_path, engine, loop, workers):
    options = ["-np", workers, *ENGINES[engine], *PACED]
    stopped = run(tmp_path, options, LOOP=loop, STEPS="4000", FAULTS="0:stop:batch:9")
    assert stopped.returncode == 130 and "--accept-difference" not in stopped.stderr, stopped.stderr
    steps = json.loads((tmp_path / "runs/latest/summary.json").read_text())["batches"]
    for path in tmp_path.glob("epochs-*"):
        path.unlink()
    variables = {"LOOP": loop, "STEPS": str(steps // 4 * 4 + 12)}
    done = run(tmp_path, ["--resume", "latest"], **variables)
    begun = [int(epoch) for path in tmp_path.glob("epochs-*") for epoch in path.read_text().split()]
    assert all(epoch >= (steps - 1) // 4 for epoch in begun)
    check_like_plain_python(tmp_path, done, **variables)


def test_a_resume_that_would_replay_an_epoch_is_refused_and_a_longer_one_repeats_no_end(tmp_path):
    assert run(tmp_path, ["-np", 1], LOOP="loader", STEPS="8").returncode == 0
    refused = run(tmp_path, ["--resume", "latest"], LOOP="range", STEPS="16")
    assert refused.returncode != 0 and "paceline.epochs(N)" in refused.stderr, refused.stderr
    done = run(tmp_path, ["--resume", "latest"], LOOP="loader", STEPS="16")
    check_like_plain_python(tmp_path, done, LOOP="loader", STEPS="16")


@pytest.mark.parametrize("steps", ["4", pytest.param("8", marks=pytest.mark.full)])
def test_a_longer_resume_has_the_shuffle_that_follows_the_last_validation(tmp_path, steps):
    assert run(tmp_path, ["-np", 1], LOOP="shuffled", STEPS=steps).returncode == 0
    done = run(tmp_path, ["--resume", "latest"], LOOP="shuffled", STEPS="16")
    check_like_plain_python(tmp_path, done, LOOP="shuffled", STEPS="16")


@pytest.mark.parametrize("limit", [6, pytest.param(8, marks=pytest.mark.full)])
def test_a_resume_after_max_steps_counts_the_end_of_that_epoch_once(tmp_path, limit):
    assert run(tmp_path, ["-np", 1, *ENGINES["bsp"], "--max-steps", limit], LOOP="loader", STEPS="16").returncode == 0
    done = run(tmp_path, ["--resume", "latest", "--max-steps", 100], LOOP="loader", STEPS="16")
    check_like_plain_python(tmp_path, done, LOOP="loader", STEPS="16")


def test_a_resume_at_the_end_of_an_epoch_logs_each_later_epoch(tmp_path):
    assert run(tmp_path, ["-np", 1, "--sync", "bsp", "--max-steps", 8], LOOP="loader", STEPS="16").returncode == 0
    done = run(tmp_path, ["--resume", "latest", "--max-steps", 16], LOOP="loader", STEPS="16")
    check_like_plain_python(tmp_path, done, LOOP="loader", STEPS="16")
    assert (tmp_path / "epochs-0").read_text().split()[-2:] == ["2", "3"]
