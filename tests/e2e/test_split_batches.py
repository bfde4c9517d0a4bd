"""Scripts under `paceline run` with split batches: real processes that train what the script would train alone."""

import json
import runpy
import sys

import pytest
import safetensors.torch
import torch
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script

SCRIPT = """
import torch
import paceline

torch.manual_seed(0)
x = torch.randn(1590, 8)
data = torch.utils.data.TensorDataset(x, (x @ torch.arange(-3.0, 5.0) > 0).long())
loader = torch.utils.data.DataLoader(data, batch_size=32, shuffle=True)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 2))
optimizer = torch.optim.NAdam(model.parameters(), eps=1e-6)
scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.02, total_steps=150)
model, optimizer, loader, scheduler = paceline.prepare(
    model, optimizer, loader, scheduler, depends_on_iteration_count=False
)
for epoch in range(3):
    for inputs, labels in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs), labels).backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 0.2)
        optimizer.step()
        scheduler.step()
    if paceline.is_main():
        for inputs, labels in torch.utils.data.DataLoader(data, batch_size=len(data)):
            loss = torch.nn.functional.cross_entropy(model(inputs), labels).item()
if paceline.is_main():
    print(paceline.steps(), scheduler.last_epoch, loss)
"""


def run(folder, script, *options, engine=("--split-batches", "on")):
    """Returns the words that the main script has printed, the summary and the saved weights."""
    (folder / "train.py").write_text(script)
    done = run_script("train.py", options=[*engine, *options], cwd=folder)
    assert done.returncode == 0, done.stderr + "".join(
        path.read_text()[-2000:] for path in folder.glob("runs/2*/logs/*")
    )
    latest = folder / "runs/latest"
    weights = safetensors.torch.load_file(latest / "checkpoints/final.safetensors")
    return done.stdout.split(), json.loads((latest / "summary.json").read_text()), weights


@pytest.mark.full
def test_merges_keep_the_steps_and_the_schedule(tmp_path):
    printed, summary, _ = run(tmp_path, SCRIPT, "-n", 2, "--merge", "--step-floor-ms", "30,60")
    assert printed[:2] == ["150", "150"] and all(summary["steps"])
    assert float(printed[2]) < 2 * runpy.run_path(str(tmp_path / "train.py"))["loss"]


# A mean over the known labels of each micro-batch. A slice of one has another share of them.
MASKED = """
import torch, paceline

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(950, 4), batch_size=8)
model = torch.nn.Linear(4, 4)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
paceline.prepare(model, optimizer, loader, gradient_accumulation_steps=4, depends_on_iteration_count=False)
for x in loader:
    (model(x) - x.square())[x > 0.5].square().mean().div(4).backward()
    if paceline.should_step():
        optimizer.step()
        optimizer.zero_grad()
"""


@pytest.mark.full
def test_a_loss_whose_parts_do_not_add_up_gets_whole_micro_batches(tmp_path):
    _, summary, weights = run(tmp_path, MASKED, "-n", 2, "--step-floor-ms", "40,60", engine=FORCE_SHARING)
    torch.testing.assert_close(weights, dict(runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()))
    assert summary["exact"] and all(summary["steps"])


CACHED = """
import torch, paceline

torch.manual_seed(0)
cache, loader, model = torch.randn(120, 4), torch.utils.data.DataLoader(range(120)), torch.nn.Linear(4, 4)
optimizer = torch.optim.SGD(model.parameters(), lr=0.02)
paceline.prepare(model, optimizer, loader, gradient_accumulation_steps=4)
for position, _ in enumerate(loader):
    (model(cache[position]) - cache[position].sin()).square().mean().backward()
    if paceline.should_step():
        optimizer.step()
        optimizer.zero_grad()
"""


@pytest.mark.full
def test_steps_stay_whole_if_the_loop_picks_its_data_by_its_position(tmp_path):
    """The other worker is faster, but the main script's position is right only if it makes each step."""
    _, summary, weights = run(
        tmp_path,
        CACHED,
        "-n",
        2,
        "--step-floor-ms",
        "60,40",
        engine=[*FORCE_SHARING, "--accept-difference", "counter"],
    )
    torch.testing.assert_close(weights, dict(runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()))
    assert summary["audits"] == {"passed": 0, "failed": 1} and summary["exact"]


TOKENS = """
import torch, paceline

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(640, 4), batch_size=8)
model, tokens = torch.nn.Linear(4, 4), 0
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
paceline.prepare(model, optimizer, loader, gradient_accumulation_steps=2, depends_on_iteration_count=False)
for x in loader:
    (model(x) - x.square())[x > 0].square().sum().backward()
    tokens += (x > 0).sum()
    if paceline.should_step():
        for parameter in model.parameters():
            parameter.grad /= tokens if paceline.steps() >= FIRST else 32
        optimizer.step()
        optimizer.zero_grad()
        tokens = 0
"""


@pytest.mark.full
@pytest.mark.parametrize("first", [0, 18])
def test_steps_stay_whole_if_the_script_divides_by_its_own_tokens(tmp_path, first):
    script = TOKENS.replace("FIRST", str(first))
    _, summary, weights = run(tmp_path, script, "-n", 2, "--step-floor-ms", "40,60", engine=FORCE_SHARING)
    if first:  # The first audit has passed, so only the norms show it.
        assert (
            "own_gradients" in [difference["kind"] for difference in summary["differences"]]
            and sum(summary["steps"]) < 76
        )
    else:
        torch.testing.assert_close(weights, dict(runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()))


CONTRASTIVE = """
import os, signal, torch, paceline

ACCUMULATION = 1
torch.manual_seed(0)
model, loader = torch.nn.Linear(4, 4), torch.utils.data.DataLoader(torch.randn(960, 4), batch_size=8)
optimizer = torch.optim.SGD(model.parameters(), lr=0.02)
paceline.prepare(model, optimizer, loader, gradient_accumulation_steps=ACCUMULATION, depends_on_iteration_count=False)
for x in loader:
    assert len(x) == 8 or ACCUMULATION == 1
    if paceline.rank() == 2 and paceline.steps() > 5:
        os.kill(os.getpid(), signal.SIGKILL)
    torch.nn.functional.cross_entropy(model(x) @ x.T, torch.arange(len(x))).backward()
    if paceline.should_step():
        optimizer.step()
        optimizer.zero_grad()
"""


@pytest.mark.full
def test_workers_share_the_whole_batches_of_a_step_also_after_a_death(tmp_path):
    options = ["-n", 3, "--step-floor-ms", 200, *FORCE_SHARING, "--set", "cluster.restarts=0", *NO_TAKEOVER]
    script = CONTRASTIVE.replace("ACCUMULATION = 1", "ACCUMULATION = 6")
    _, summary, weights = run(tmp_path, script, *options, engine=["--split-batches", "off"])
    assert all(summary["share"]) and [failure["rank"] for failure in summary["failures"]] == [2]
    torch.testing.assert_close(weights, dict(runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()))


@pytest.mark.full
def test_a_batch_that_must_stay_whole_trains_alone_and_the_hint_works(tmp_path):
    (tmp_path / "train.py").write_text(CONTRASTIVE)
    done = run_script("train.py", options=["-n", 2, "--merge", "--step-floor-ms", 30, *NO_TAKEOVER], cwd=tmp_path)
    assert done.returncode == 0 and "trains alone, because its batch cannot be divided" in done.stderr, done.stderr
    hint = "--sync elastic_bsp --split-batches off"
    assert 0 < done.stderr.find("With --split-batches on") < done.stderr.find(hint), done.stderr
    assert "its own log lines are stale" in done.stderr
    _, summary, _ = run(tmp_path, CONTRASTIVE, "-n", 2, "--step-floor-ms", 30, *NO_TAKEOVER, engine=hint.split())
    assert summary["policy"] == "elastic_bsp" and summary["workers"] == 2


@pytest.mark.nightly
def test_doctor_trains_with_and_without_paceline(paceline):
    done = paceline("doctor", "--json", env={"PACELINE_PYTHON": sys.executable})
    assert done.code == 0, done
    assert "The trainings on cpu pass" in done.json["findings"][1]["what"]
    assert any(patch["names"] == "save" and patch["reason"] and patch["tested"] for patch in done.json["patches"])


def with_check(line):
    return SCRIPT.replace("        optimizer.zero_grad()\n", f"        {line}\n        optimizer.zero_grad()\n")


@pytest.mark.full
def test_the_main_script_decides_about_skips_on_the_whole_batch(tmp_path):
    script = with_check("if inputs.max() > 3.5 or (paceline.rank() == 1 and paceline.steps() == 30): continue")
    printed, summary, weights = run(tmp_path, script, "-n", 2, "--step-floor-ms", 20, *FORCE_SHARING)
    alone = runpy.run_path(str(tmp_path / "train.py"))
    torch.testing.assert_close(weights, dict(alone["model"].state_dict()), rtol=1e-3, atol=1e-4)
    assert int(printed[0]) == int(printed[1]) == alone["scheduler"].last_epoch < 150 and summary["exact"]


@pytest.mark.full
def test_a_load_peak_does_not_drive_the_main_worker_out_of_a_forced_split(tmp_path):
    """Only the main script validates.

    If it sat out the start of an epoch, the other worker would have to guess the shuffle.
    """
    script = "import time" + with_check("time.sleep(0.25 * (paceline.is_main() and epoch == 0))")
    _, summary, _ = run(tmp_path, script, "-n", 2, "--step-floor-ms", 20)
    assert summary["exact"]


@pytest.mark.full
def test_a_script_that_fails_on_a_part_hears_of_whole_batches(tmp_path):
    (tmp_path / "train.py").write_text(with_check("assert paceline.steps() < 20 or len(inputs) in (32, 22)"))
    options = ["-n", 2, "--split-batches", "on", "--step-floor-ms", 20, *FORCE_SHARING, "--set", "cluster.restarts=0"]
    done = run_script("train.py", options=options, cwd=tmp_path)
    assert "--split-batches off" in done.stderr + (tmp_path / "runs/latest/logs/worker-1.log").read_text(), done.stderr


# Steps of three and two micro-batches alternate, so any three steps in a row include a short one.
FIVE_SAMPLES = """
import torch, paceline

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(5, 4), batch_size=1)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
paceline.prepare(model, optimizer, loader, gradient_accumulation_steps=3, depends_on_iteration_count=False)
for epoch in paceline.epochs(15):
    for x in loader:
        (model(x) - x.sum()).square().mean().div(3).backward()
        if paceline.should_step():
            optimizer.step()
            optimizer.zero_grad()
"""


@pytest.mark.full
def test_an_audit_passes_if_every_second_step_is_short(tmp_path):
    _, summary, _ = run(tmp_path, FIVE_SAMPLES, "-n", 2, "--step-floor-ms", "90,90", engine=())
    assert summary["audits"]["passed"] > 0 and summary["audits"]["failed"] == 0


HABITS = """
import torch, paceline

torch.manual_seed(0)
model, loader = torch.nn.Linear(4, 4), torch.utils.data.DataLoader(torch.randn(160, 4), batch_size=16)
optimizer = torch.optim.SGD(model.parameters(), lr=0.02)
paceline.prepare(model, optimizer, loader)
seen = 0
for x in loader:
    optimizer.zero_grad()
    ((model(x) - x).square().mean() * (1 + seen / 16)).backward()
    optimizer.step()
    seen += len(x)
    if seen >= 96:
        break
"""


def test_no_other_worker_trains_a_step_of_a_loop_that_compares_its_count_of_samples(tmp_path):
    _, summary, weights = run(tmp_path, HABITS, "-n", 2, engine=FORCE_SHARING)
    torch.testing.assert_close(weights, dict(runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()))
    assert (summary["batches"], summary["verdict"], summary["share"]) == (6, "same", [1, 0])
