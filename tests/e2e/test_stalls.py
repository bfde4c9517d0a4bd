"""A worker that stalls or dies does not hold up the others, and does not shift the main loop's counter."""

import runpy

from conftest import FORCE_SHARING, NO_TAKEOVER
from test_split_batches import run

# Each sample has a weight of its own. It depends on the steps that have had the sample, so no later step hides a
# mistake. Worker 1 is frozen until the others have made two more epochs. Worker 2 dies once worker 1 trains again.
SCRIPT = """
import os, pathlib, signal
import torch
import paceline

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(range(120), batch_size=12, shuffle=True)
model = torch.nn.Embedding(120, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=1, momentum=0.5)
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 + step % 7)
paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
frozen, back, killed = map(pathlib.Path, ["frozen", "back", "killed"])
parts = epochs_without = 0
for epoch in paceline.epochs(globals().get("EPOCHS", 10**6)):
    for samples in loader:
        if paceline.rank() == 1 and paceline.Session.current().window.weight:
            parts += 1
            if parts == 15:
                frozen.symlink_to(str(os.getpid()))
                os.kill(os.getpid(), signal.SIGSTOP)
            if parts == 20:
                back.touch()
        if paceline.rank() == 2 and back.exists():
            killed.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        optimizer.zero_grad()
        model(samples).mean().backward()
        optimizer.step()
        scheduler.step()
    if paceline.is_main() and frozen.is_symlink():
        epochs_without += 1
        if epochs_without > 2:
            os.kill(int(os.readlink(frozen)), signal.SIGCONT)
        if killed.exists() and paceline.status()["workers"][2]["state"] == "out":
            print(epoch + 1)
            break
"""


def test_a_frozen_and_a_killed_worker_leave_the_weights_of_one_process(tmp_path):
    printed, summary, weights = run(
        tmp_path, SCRIPT, "-n", 3, *FORCE_SHARING, "--step-floor-ms", 60, "--set", "cluster.restarts=0"
    )
    alone = runpy.run_path(str(tmp_path / "train.py"), {"EPOCHS": int(printed[0])})["model"].weight
    assert (weights["weight"] - alone).norm() < 1e-5 * alone.norm() and summary["exact"]
    assert ([failure["rank"] for failure in summary["failures"]], summary["alerts"]) == ([2], [])


# Worker 1 dies in the middle of a shared step.
COUNTS = """
import os, signal, torch, paceline

model, loader = torch.nn.Linear(4, 1), torch.utils.data.DataLoader(torch.ones(240, 4), batch_size=12)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
paceline.prepare(model, optimizer, loader)
step = 0
for epoch in range(2):
    for batch in loader:
        if paceline.rank() == 1 and paceline.steps() > 5 and paceline.Session.current().window.trains:
            os.kill(os.getpid(), signal.SIGKILL)
        optimizer.zero_grad()
        model(batch).mean().backward()
        optimizer.step()
        step += 1
        assert step == paceline.steps() or not paceline.is_main()
print(step)
"""


def test_a_loop_that_counts_runs_each_step_once_although_a_worker_dies(tmp_path):
    options = ["-n", 2, *FORCE_SHARING, *NO_TAKEOVER, "--step-floor-ms", 30, "--set", "cluster.restarts=0"]
    printed, summary, _ = run(tmp_path, COUNTS, *options)
    assert printed == ["40"] and [difference["kind"] for difference in summary["differences"]] == ["incomplete_step"]
    assert summary["samples_missing"] > 0 and not summary["repeated_steps"]
