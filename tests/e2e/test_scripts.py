"""PyTorch scripts under `paceline run`: how they start and end, and what they train under a policy.

test_split_batches.py tests what the lockstep engine trains.
"""

import collections
import json
import os
import re
import signal
import sys

import pytest
import safetensors.torch
import torch
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script, start_script, wait_for_file

POLICY = ["--sync", "elastic_bsp", *NO_TAKEOVER]  # These tests count the batches that the scripts see.

SCRIPT = """
import os, pathlib, signal, sys
import torch
import paceline

folder, readers, victim = pathlib.Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
os.chdir("/")  # Hydra does that too. No path of the run may depend on it.
torch.manual_seed(0)
x = torch.randn(960, 8)
y = (x @ torch.arange(-3.0, 5.0) > 0).long()
data = torch.utils.data.TensorDataset(x, y, torch.arange(len(x)))
loader = torch.utils.data.DataLoader(
    data, batch_size=8, shuffle=True, num_workers=max(readers, 0), persistent_workers=readers > 0)
next(iter(loader))

class Ahead:  # as timm's loader: it reads a batch ahead of its loop
    def __init__(self, loader):
        self.loader = loader
    def __len__(self):
        return len(self.loader)
    def __iter__(self):
        last = None
        for batch in self.loader:
            if last:
                yield last
            last = batch
        yield last

if readers < 0:
    loader = Ahead(loader)
model = torch.nn.Sequential(
    torch.nn.Linear(8, 16), torch.nn.BatchNorm1d(16), torch.nn.ReLU(), torch.nn.Linear(16, 2))
optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.02, total_steps=360)
model, optimizer, loader, scheduler = paceline.prepare(
    model, optimizer, loader, scheduler, depends_on_iteration_count=False)
assert len(loader) == 120

with open(folder / f"seen-{paceline.rank()}", "w", buffering=1) as seen:
    for epoch in range(3):
        model.train()
        for number, (inputs, labels, indices) in enumerate(loader):
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(inputs), labels).backward()
            optimizer.step()
            scheduler.step()
            print(epoch, *indices.tolist(), file=seen)
            if paceline.rank() == victim and epoch == 1 and number == 1:
                victim = -1
                os.kill(os.getpid(), signal.SIGKILL)
        model.eval()
        right = (model(x).argmax(1) == y).float().mean().item()
        if paceline.is_main():
            print(f"epoch {epoch}: {right:.3f}", flush=True)
paceline.save({"model": model.state_dict(), "scheduler": scheduler}, folder / "mine.pt")
"""


def run(folder, readers=0, victim=-1, workers=3, script=SCRIPT, exit_code=0, floor=0, options=POLICY):
    """Runs the script, and returns what each epoch has trained, sample by sample."""
    (folder / "train.py").write_text(script)
    options = ["-n", workers, "--step-floor-ms", floor, "--set", "cluster.restarts=0", *options]
    done = run_script(folder / "train.py", folder, readers, victim, options=options, cwd=folder)
    logs = "".join(path.read_text()[-2000:] for path in folder.glob("runs/*/logs/worker*"))
    assert done.returncode == exit_code, done.stderr + logs
    trained = [[], [], []]
    for path in folder.glob("seen-*"):
        for line in path.read_text().splitlines():
            epoch, *indices = map(int, line.split())
            trained[epoch] += indices
    return done, trained


@pytest.mark.full
@pytest.mark.parametrize("readers", [2, -1], ids=["with processes that read ahead", "with a loader inside another"])
def test_workers_share_the_epochs_of_a_script(tmp_path, readers):
    done, trained = run(tmp_path, readers)
    # Each once an epoch, as there are 360 batches. Who is late for an epoch sees one that is trained already.
    times = collections.Counter(sum(trained, []))
    assert len(times) == 960 and min(times.values()) >= 3
    assert all((tmp_path / f"seen-{rank}").read_text() for rank in range(3)), "everybody trained"
    *_, last = done.stdout.splitlines()
    assert last.startswith("epoch 2: ")
    assert float(last.split()[-1]) > 0.8
    assert "batches:  360 in " in done.stderr
    lines = map(json.loads, (tmp_path / "runs/latest/metrics.jsonl").read_text().splitlines())
    *_, metrics = (line for line in lines if "batches" in line)
    with safetensors.safe_open(tmp_path / "runs/latest/checkpoints/final.safetensors", "pt") as file:
        assert (metrics["batches"], metrics["samples"], file.metadata()["batches"]) == (360, None, "360")
    # At the end of an epoch the main worker has everybody's model, which is also the saved one.
    saved = safetensors.torch.load_file(next(tmp_path.glob("runs/2*/checkpoints/final.safetensors")))
    mine = torch.load(tmp_path / "mine.pt", weights_only=False)
    for name, tensor in saved.items():
        torch.testing.assert_close(tensor, mine["model"][name], rtol=0, atol=0)
    assert mine["scheduler"].last_epoch > 250, "it follows the steps of all workers"


@pytest.mark.full
def test_a_worker_that_dies_leaves_its_batches_to_the_others(tmp_path):
    done, trained = run(tmp_path, victim=2)
    assert "worker 2 is lost: killed by signal 9" in done.stderr
    for epoch in trained:
        assert set(epoch) == set(range(960)), "nothing is left out"
    assert len(trained[0]) == len(trained[2]) == 960


@pytest.mark.full
def test_a_worker_that_is_told_to_leave_pushes_its_steps_first(tmp_path):
    _, trained = run(tmp_path, victim=1, workers=2, floor=10, script=SCRIPT.replace("SIGKILL", "SIGTERM"))
    assert "it was told to leave, and has left" in (tmp_path / "runs/latest/logs/worker-1.log").read_text()
    # The worker may leave inside step(), after its push. Its script then does not note that batch.
    assert len(trained[1]) == len(set(trained[1])) >= 960 - 8, "no batch is trained again"
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert (summary["failures"], sum(summary["steps"]), summary["pushes"]["applied"]) == ([], 360, 360)


COUNTING = """
import json, os, pathlib, signal, sys, time, torch, paceline

samples = 600
loader = torch.utils.data.DataLoader(range(samples), num_workers=int(sys.argv[1]), shuffle=True)
model = torch.nn.Embedding(samples, 1, _weight=torch.zeros(samples, 1))  # parameter i counts sample i
optimizer = torch.optim.SGD(model.parameters(), lr=1)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for number, rows in enumerate(loader):
    def closure():
        optimizer.zero_grad()
        loss = model(rows).sum()
        loss.backward()
        return loss
    if loader.num_workers:
        optimizer.step(closure)  # as Lightning does it
    else:
        closure()
        optimizer.step()
    if paceline.is_main() and number == 20:
        processes = json.loads(pathlib.Path("runs/latest/processes.json").read_text())["processes"]
        os.kill(next(entry["pid"] for entry in processes if entry["role"] == "coordinator"), signal.SIGKILL)
    time.sleep(0.03)  # as if it had more to do: the coordinator dies before the next batch is read
"""


@pytest.mark.parametrize("readers, policy", [(2, "elastic_bsp"), pytest.param(0, "ssp:3", marks=pytest.mark.full)])
def test_each_batch_counts_when_the_coordinator_dies(tmp_path, readers, policy):
    """Also what the loader had read before."""
    (tmp_path / "train.py").write_text(COUNTING)
    options = ["-n", 3, "--sync", policy]
    done = run_script(tmp_path / "train.py", readers, options=options, cwd=tmp_path)
    assert done.returncode == 0 and "another one takes over" in done.stderr, done.stderr
    (counts,) = safetensors.torch.load_file(tmp_path / "runs/latest/checkpoints/final.safetensors").values()
    assert int((counts == 0).sum()) == 0
    assert "goes on with its step" in (tmp_path / "runs/latest/logs/coordinator-0.log").read_text()


# Worker 1 is stuck on a pipe for whole epochs. Its process still answers, so it is never lost.
STUCK = """
import itertools, pathlib, sys, torch, paceline

loader = torch.utils.data.DataLoader(range(40), batch_size=2, num_workers=int(sys.argv[1]), shuffle=True)
model = torch.nn.Embedding(40, 1, _weight=torch.zeros(40, 1))  # parameter i counts sample i
optimizer = torch.optim.SGD(model.parameters(), lr=2)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)
stuck, pipe, back = map(pathlib.Path, ["stuck", "pipe", "back"])
own_steps = epochs_since_stuck = 0
for epoch in itertools.count(1):
    for rows in loader:
        optimizer.zero_grad()
        model(rows).mean().backward()
        own_steps += 1
        if paceline.rank() == 1 and own_steps == 5:
            stuck.touch()
            pipe.read_text()
        if paceline.rank() == 1 and own_steps == 10:
            back.touch()
        optimizer.step()
    if paceline.is_main():
        assert (model.weight == -epoch).all(), (epoch, model.weight)
        epochs_since_stuck += stuck.exists()
        if epochs_since_stuck == 3:
            pipe.write_text("")
        if back.exists():
            break
"""


@pytest.mark.parametrize("readers, policy", [(0, "dssp"), pytest.param(1, "elastic_bsp", marks=pytest.mark.full)])
def test_the_others_train_the_samples_of_a_stuck_worker_until_it_returns(tmp_path, readers, policy):
    (tmp_path / "train.py").write_text(STUCK)
    os.mkfifo(tmp_path / "pipe")
    options = ["-n", 2, "--sync", policy, "--set", "optimizer.momentum_scale=none"]
    done = run_script(tmp_path / "train.py", readers, options=options, cwd=tmp_path)
    assert done.returncode == 0 and "the others took over" in done.stderr, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["failures"] == [] and summary["lateness"][1]["stalls"] > 0


BY_STEPS = """
import sys, torch, paceline

loader = torch.utils.data.DataLoader(range(600))
model = torch.nn.Embedding(600, 1, _weight=torch.zeros(600, 1))  # parameter i counts sample i
optimizer = torch.optim.SGD(model.parameters(), lr=1)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
batches = iter(loader)
for _ in range(70):
    rows = next(batches)
    optimizer.zero_grad()
    model(rows).sum().backward()
    optimizer.step()
"""


@pytest.mark.full
def test_one_worker_under_a_policy_trains_the_model_that_the_script_trains_alone(tmp_path):
    (tmp_path / "train.py").write_text(BY_STEPS)
    done = run_script(tmp_path / "train.py", options=["-n", 1, *POLICY], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    (counts,) = safetensors.torch.load_file(tmp_path / "runs/latest/checkpoints/final.safetensors").values()
    assert counts.flatten().tolist() == [-1] * 70 + [0] * 530


@pytest.mark.full
def test_a_lost_server_costs_what_was_trained_since_the_cached_model(tmp_path):
    """The first worker has the newest model. The next checkpoint would come after a minute."""
    server = (
        "next(entry['pid'] for entry in json.load(open(folder / 'runs/latest/processes.json'))['processes'] if "
        "entry['role'] == 'server')"
    )
    done, _ = run(
        tmp_path,
        workers=2,
        victim=0,
        floor=20,
        script="import json" + SCRIPT.replace("os.getpid()", server),
        options=[*POLICY, "--set", "cluster.restarts=3"],
    )
    assert "the run goes on from the newest model" in done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == 360 and summary["ledger"]["again"]["server"] < 90, summary["ledger"]


LATE = """
import os, pathlib, signal, sys, torch, paceline

lived = pathlib.Path(sys.argv[1]) / f"lived-{paceline.rank()}"
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.1)
loader = torch.utils.data.DataLoader(torch.randn(80, 4), num_workers=paceline.rank())
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in range(1000):
    before, losses = model.weight.clone(), []
    for batch in loader:
        optimizer.zero_grad()
        loss = model(batch).square().mean()
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
    print(f"{epoch}: {sum(losses) / len(losses)}", len(losses) == 1 and torch.equal(before, model.weight), flush=True)
    if paceline.rank() == 1 and epoch == 3 and not lived.exists():
        lived.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    if paceline.rank() == 1 and lived.exists() and len(losses) > 1:
        (lived.parent / "enough").touch()
    if paceline.is_main() and (lived.parent / "enough").exists():
        break
"""


@pytest.mark.full
def test_a_worker_that_is_late_meets_no_empty_epoch(tmp_path):
    run(tmp_path, workers=2, script=LATE, floor=5, options=[*POLICY, "--set", "cluster.restarts=3"])
    lines = next(tmp_path.glob("runs/2*/logs/worker-1.log")).read_text().splitlines()
    again = [line for line in lines if line.startswith("1: ")][1]
    assert again.endswith("True"), "it saw a batch, which changed nothing"


@pytest.mark.full
def test_backup_workers_need_others_to_wait_for(tmp_path):
    """An open run starts, because other machines may bring more workers."""
    (tmp_path / "empty.py").write_text("")
    options = ["-np", 2, "--sync", "backup:2"]
    closed = run_script(tmp_path / "empty.py", options=options, cwd=tmp_path)
    assert closed.returncode == 2 and "none of 2 workers; write 'backup:1' or less" in closed.stderr
    assert (
        "did not train"
        in run_script(tmp_path / "empty.py", options=[*options, "--open=127.0.0.1:0"], cwd=tmp_path).stderr
    )


@pytest.mark.full
def test_a_script_without_paceline_is_told_so(tmp_path):
    done, _ = run(tmp_path, workers=2, script="print('alone')", exit_code=4, options=[])
    assert done.stdout == "alone\n", "the others print into their logs"
    assert "paceline.prepare(" in done.stderr


BEFORE_PREPARE = """
import os, random, numpy, torch, paceline
draws = torch.rand(1).item(), numpy.random.rand(), random.random(), hash("a label")
print(os.environ["CUDA_VISIBLE_DEVICES"], *draws, flush=True)
open("meeting", "w" if paceline.rank() else "r")  # The run ends with the first script, which waits here for the other.
"""


@pytest.mark.full
@pytest.mark.cold  # All forks have the same hash seed.
def test_workers_begin_alike_but_for_their_gpu(tmp_path, monkeypatch):
    """Else each would split its data in another way, and train on the samples that the first one tests with."""
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "2,5")
    os.mkfifo(tmp_path / "meeting")
    done, _ = run(tmp_path, workers=2, script=BEFORE_PREPARE, exit_code=4, options=[])
    log = next(tmp_path.glob("runs/2*/logs/worker-1.log")).read_text()
    (gpu, *draws), (other_gpu, *other_draws) = done.stdout.split(), log.splitlines()[0].split()
    assert (gpu, other_gpu) == ("2", "5")
    assert draws == other_draws and len(draws) == 4


@pytest.mark.cold
def test_a_script_that_fails_ends_the_run(tmp_path):
    script = SCRIPT.replace("        model.eval()", "        assert not paceline.is_main(), 'a bug'")
    done, _ = run(tmp_path, workers=2, script=script, exit_code=4, options=FORCE_SHARING)
    assert "AssertionError: a bug" in done.stderr
    assert ".safetensors" in done.stderr, "what was trained is kept"


AT_EXIT = """
import atexit, sys, time

def upload():
    time.sleep(4)
    print("uploaded", flush=True)

atexit.register(upload)
import torch, paceline
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
model, optimizer, loader = paceline.prepare(model, optimizer, torch.utils.data.DataLoader(torch.randn(80, 4)))
for batch in loader:
    model(batch).sum().backward()
    optimizer.step()
raise SystemExit(3)
"""


@pytest.mark.full
@pytest.mark.cold  # The script registers its handler before any import.
def test_a_script_has_its_time_after_the_training(tmp_path):
    done, _ = run(tmp_path, workers=2, script=AT_EXIT, exit_code=4, options=[])
    assert done.stdout == "uploaded\n"
    assert next(tmp_path.glob("runs/2*/checkpoints/last.safetensors")) and not list(
        tmp_path.glob("runs/2*/checkpoints/final.*")
    )
    assert "failed with exit code 3" in done.stderr


INTERRUPTED = """
import pathlib, torch, paceline
model = torch.nn.Linear(4, 1)
optimizer = paceline.Optimizer(torch.optim.SGD(model.parameters(), lr=0.1), model)
try:
    while True:
        model(torch.randn(paceline.batch_size(8), 4)).mean().backward()
        optimizer.step()
        if paceline.steps() >= 1000:
            pathlib.Path("trains").touch()
except KeyboardInterrupt:
    print("saves", flush=True)
"""


@pytest.mark.full
def test_ctrl_c_reaches_the_first_script(tmp_path):
    (tmp_path / "train.py").write_text(INTERRUPTED)
    done = start_script(tmp_path / "train.py", options=["-np", 2], cwd=tmp_path)
    wait_for_file(done, tmp_path, "trains")
    done.send_signal(signal.SIGINT)
    output, errors = done.communicate(timeout=300)
    assert (done.returncode, output) == (130, "saves\n"), errors
    assert ".safetensors" in errors and "Traceback" not in errors and "may be missing" not in errors


@pytest.mark.full
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["Ctrl+C", "SIGTERM"])
def test_the_run_says_that_a_stop_has_cut_the_main_script_short(tmp_path, number):
    (tmp_path / "train.py").write_text(INTERRUPTED.replace("1000", "10").replace("KeyboardInterrupt", "ValueError"))
    run = start_script("train.py", options=["-np", 1], cwd=tmp_path)
    wait_for_file(run, tmp_path, "trains")
    run.send_signal(number)
    errors = run.communicate(timeout=300)[1]
    assert run.returncode == 128 + number and "its files may be missing" in errors, errors
    assert "has failed" not in errors and "Traceback" not in errors


@pytest.mark.full
@pytest.mark.cold  # The agent names only its descendants.
def test_the_run_waits_for_the_handler_and_names_what_a_second_ctrl_c_kills(tmp_path):
    (tmp_path / "train.py").write_text(
        INTERRUPTED.replace("1000", "10") + "    __import__('threading').Event().wait()"
    )
    run = start_script("train.py", options=["-np", 1], cwd=tmp_path)
    wait_for_file(run, tmp_path, "trains")
    run.send_signal(signal.SIGINT)
    assert any("waiting for the main script" in line for line in run.stderr)
    run.send_signal(signal.SIGINT)
    errors = run.stderr.read()
    assert run.wait() == 130 and "killing what still runs: the main script\n" in errors, errors
    assert re.search("last.safetensors;.* --resume latest", errors) and "its files may be missing" in errors


OWN_DATA = """
import pathlib, sys
import torch
import paceline

torch.manual_seed(0)
model = torch.nn.Linear(8, 2)
optimizer = paceline.Optimizer(torch.optim.AdamW(model.parameters(), lr=0.05), model, depends_on_iteration_count=False)
drawn = open(pathlib.Path(sys.argv[1]) / f"drawn-{paceline.rank()}", "w", buffering=1)
while paceline.steps() < 400:
    inputs = torch.randn(64, 8)
    print(inputs[0, 0].item(), file=drawn)
    loss = torch.nn.functional.cross_entropy(model(inputs), (inputs.sum(1) > 0).long())
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
if paceline.is_main():
    assert paceline.status()["phase"] == "training"
    print(f"loss {loss.item()}")
"""


@pytest.mark.full
def test_a_script_without_a_loader_draws_other_data_on_each_worker(tmp_path):
    done, _ = run(tmp_path, workers=2, script=OWN_DATA, floor=10)
    assert float(done.stdout.split()[-1]) < 0.4
    one = set((tmp_path / "drawn-0").read_text().split())
    other = set((tmp_path / "drawn-1").read_text().split())
    assert one and other and not one & other
    assert 200 < len(one) + len(other) < 600, "the steps of both count, as far as they are known"


CURVE = """
import sys, torch, paceline
from torch import nn

torch.manual_seed(0)
x = torch.randn(3200, 20)
y = (x.sum(1) > 0).long()
model = nn.Sequential(nn.Linear(20, 64), nn.ReLU(), nn.Linear(64, 2))
parameters = list(model.parameters())
groups = [
    {"params": [p for p in parameters if p.dim() == 2], "weight_decay": 0.1},
    {"params": [p for p in parameters if p.dim() == 1]},
]
optimizer = getattr(torch.optim, sys.argv[1])(groups, lr=0.01, **eval(sys.argv[2]))
for _ in range(5):  # as if the optimizer's state came from a checkpoint of the script
    optimizer.zero_grad()
    nn.functional.cross_entropy(model(x[:32]), y[:32]).backward()
    optimizer.step()
model, optimizer = paceline.prepare(model, optimizer)
for step in range(50):
    optimizer.param_groups[1]["lr"] = 0.02 * 0.5 ** (step // 20)
    rows = torch.arange(64 * step, 64 * step + 64).chunk(int(sys.argv[3]))[paceline.rank()]
    optimizer.zero_grad()
    nn.functional.cross_entropy(model(x[rows]), y[rows]).backward()
    optimizer.step()
    print(nn.functional.cross_entropy(model(x), y).item())
for state in optimizer.state_dict()["state"].values():  # The servers send it.
    print(*(state[key].flatten()[-1].item() for key in sorted(state)))
"""


@pytest.mark.parametrize(
    "optimizer, servers",
    [(["AdamW", "{}"], 1), pytest.param(["SGD", "{'momentum': 0.9, 'nesterov': True}"], 3, marks=pytest.mark.full)],
    ids=["AdamW", "SGD"],
)
def test_pushed_gradients_give_the_loss_curve_of_one_process(tmp_path, monkeypatch, capsys, optimizer, servers):
    """One process trains the batches of both workers together."""
    monkeypatch.setattr(sys, "argv", ["train.py", *optimizer, "1"])
    exec(CURVE, {})
    expected = list(map(float, capsys.readouterr().out.split()))
    (tmp_path / "train.py").write_text(CURVE)
    options = ["-np", 2, "--sync", "bsp", "--accept-difference", "counter", "--set", f"cluster.servers={servers}"]
    done = run_script(tmp_path / "train.py", *optimizer, 2, options=options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert list(map(float, done.stdout.split())) == pytest.approx(expected, abs=1e-4)
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert (summary["policy"], summary["verdict"]) == (
        "bsp",
        "different",
    ) and "fewer steps than one machine" in done.stderr


SCALED = """
import torch, paceline

model = torch.nn.Embedding(40, 1, _weight=torch.zeros(40, 1))  # parameter i counts sample i
model.register_buffer("mask", torch.tensor([0, -torch.inf]))
optimizer = torch.optim.SGD(model.parameters(), lr=1, fused=True)
scaler = torch.amp.GradScaler("cpu")
loader = torch.utils.data.DataLoader(range(40))
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
with open(f"seen-{paceline.rank()}", "w", buffering=1) as seen:
    for epoch in range(2):
        for rows in loader:
            print(epoch, rows.item(), file=seen)
            is_skipped = rows.item() in (10, 11, 25, 39)
            optimizer.zero_grad()
            loss = model(rows).sum()
            scaler.scale(loss * (torch.inf if is_skipped else 1)).backward()
            scaler.step(optimizer)
            scaler.update()
"""


@pytest.mark.full
def test_a_script_may_scale_its_loss(tmp_path):
    """GradScaler skips four steps of each epoch, also the last one. The model has a mask with -inf."""
    (tmp_path / "train.py").write_text(SCALED)
    options = ["-np", 2, "--sync", "bsp"]
    done = run_script(tmp_path / "train.py", options=options, cwd=tmp_path)
    assert done.returncode == 0 and "not finite" not in done.stderr, done.stderr
    seen = [line.split() for path in tmp_path.glob("seen-*") for line in path.read_text().splitlines()]
    assert sorted((int(epoch), int(row)) for epoch, row in seen) == [
        (epoch, row) for epoch in (0, 1) for row in range(40)
    ]
    saved = safetensors.torch.load_file(tmp_path / "runs/latest/checkpoints/final.safetensors")
    counts = saved["weight"].flatten()
    assert (counts == 0).nonzero().flatten().tolist() == [10, 11, 25, 39]
    assert counts.min() >= -2, "the gradients are unscaled"
    assert saved["mask"].tolist() == [0, -torch.inf]


OTHER_MODEL = """
import itertools, sys, torch, paceline

model = torch.nn.Sequential(torch.nn.Linear(4, 4).requires_grad_(False), torch.nn.Linear(4, int(sys.argv[1])))
model[0].bias[0] = float(sys.argv[2])
optimizer = paceline.Optimizer(torch.optim.SGD(model[1].parameters(), lr=0.1), model)
for number in itertools.count():
    optimizer.step()
    if number == 0:
        print("trains", flush=True)
"""


@pytest.mark.full
def test_a_machine_with_another_model_is_refused_and_both_sides_say_why(tmp_path):
    (tmp_path / "train.py").write_text(OTHER_MODEL)
    run = start_script(
        tmp_path / "train.py", 1, 0, options=["-np", 1, "--open=127.0.0.1:0", "--step-floor-ms", 20], cwd=tmp_path
    )
    cases = {
        "'1.weight' of 8 values where the run's has '1.weight' of 4": (2, 0),
        "frozen tensor 0.bias is not the same": (1, 1),
    }
    try:
        key = next(found[1] for line in run.stderr if (found := re.search(r"paceline join (\S+)", line)))
        assert run.stdout.readline() == "trains\n"
        others = [
            start_script(tmp_path / "train.py", *words, command="join", options=[key, "-np", 1], cwd=tmp_path)
            for words in cases.values()
        ]
        for sentence, other in zip(cases, others):
            assert sentence in other.communicate(timeout=300)[1] and other.returncode != 0
        assert run.poll() is None, "the run goes on"
    finally:
        run.terminate()
        errors = run.communicate(timeout=300)[1]
    assert all(sentence in errors for sentence in cases), errors


LARGE = """
import contextlib, json, os, pathlib, signal, torch, paceline

model = torch.nn.Embedding(300, 4000, _weight=torch.zeros(300, 4000))  # row i counts sample i
optimizer = torch.optim.SGD(model.parameters(), lr=1)
loader = torch.utils.data.DataLoader(range(300))
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
victims = [("server", 0), ("coordinator", 0), ("worker", 1)] * paceline.is_main()
for number, rows in enumerate(loader):
    optimizer.zero_grad()
    model(rows).sum().backward()
    optimizer.step()
    if victims and number % 10 == 9:
        processes = json.loads(pathlib.Path("runs/latest/processes.json").read_text())["processes"]
        victim = next(entry for entry in processes if (entry["role"], entry["rank"]) == victims[0])
        with contextlib.suppress(ProcessLookupError):
            os.kill(victim["pid"], signal.SIGKILL)
            del victims[0]
print(victims, "memfd:paceline" in pathlib.Path("/proc/self/maps").read_text())
"""


@pytest.mark.full
def test_gradients_in_shared_memory_are_applied_once_whoever_dies(tmp_path):
    (tmp_path / "train.py").write_text(LARGE)
    options = ["-n", 2, "--sync", "ssp:1", "--set", "optimizer.lr_scale=per_update"]
    done = run_script(tmp_path / "train.py", options=options, cwd=tmp_path)
    assert done.returncode == 0 and done.stdout == "[] True\n", done.stderr
    (counts,) = safetensors.torch.load_file(tmp_path / "runs/latest/checkpoints/final.safetensors").values()
    assert counts.unique().tolist() == [-1]


GARBAGE_ONCE = """
import torch, paceline

torch.manual_seed(0)
x = torch.randn(960, 8)
y = (x @ torch.randn(8, 4)).argmax(1)
model = torch.nn.Linear(8, 4)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
loader = torch.utils.data.DataLoader(range(len(x)), batch_size=16, shuffle=True)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)
steps = 0
for epoch in range(3):
    for ids in loader:
        optimizer.zero_grad()
        steps += 1
        damage = 1e9 if paceline.rank() == 1 and steps == 6 else 1
        (damage * torch.nn.functional.cross_entropy(model(x[ids]), y[ids])).backward()
        optimizer.step()
print(torch.nn.functional.cross_entropy(model(x), y).item())
"""


@pytest.mark.full
def test_a_worker_goes_on_after_its_garbage_is_left_out(tmp_path):
    (tmp_path / "train.py").write_text(GARBAGE_ONCE)
    done = run_script(tmp_path / "train.py", options=["-n", 2, "--sync", "bsp"], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    (alert,) = summary["alerts"]
    assert "worker 1" in alert["text"] and summary["failures"] == []
    assert float(done.stdout) < 0.5
