"""A worker that stalls or dies does not hold up the others, and does not change the result."""

import runpy

from conftest import FORCE_SHARING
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
