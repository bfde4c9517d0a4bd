"""A script for jobs that start again. It trains until the test lets it end."""

import subprocess
import sys

import safetensors.torch
import torch
from conftest import BUILD, ROOT, wait_for
from hosts import ENVIRONMENT

SCRIPT = """
import pathlib, sys, torch, paceline
folder = pathlib.Path(__file__).parent
torch.manual_seed(0)
x = torch.randn(96, 8)
loader = torch.utils.data.DataLoader(x, batch_size=12)
model = torch.nn.Linear(8, 1, bias=False)
optimizer = torch.optim.SGD(model.parameters(), lr=0.0001, momentum=0.9)
is_alone = len(sys.argv) > 1
if not is_alone:
    model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in range(int(sys.argv[1])) if is_alone else paceline.epochs(100_000):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).mean().backward()  # This loss has no minimum, so the weights never forget a wrong step.
        optimizer.step()
    if not is_alone and paceline.is_main():
        with open(folder / "epochs", "a") as file:
            print(epoch, file=file)
        if (folder / "enough").exists():
            break
if is_alone:
    torch.save(model.state_dict(), folder / "alone.pt")
"""
OPTIONS = ["--exact", "--accept-difference=counter", "--step-floor-ms", "100"]
PATH = f"{BUILD}/python:{ROOT}/tests/e2e/quick_start"


def epochs(folder):
    return list(map(int, (folder / "epochs").read_text().split())) if (folder / "epochs").exists() else []


def wait_for_epochs(folder):
    before = len(epochs(folder))
    wait_for("three more epochs", lambda: len(epochs(folder)) >= before + 3)


def check_weights(folder):
    """The job has never begun anew, and has the weights of one machine."""
    assert epochs(folder).count(0) == 1
    subprocess.run(
        [sys.executable, folder / "train.py", str(epochs(folder)[-1] + 1)],
        check=True,
        env=ENVIRONMENT | {"PYTHONPATH": PATH},
    )
    final = safetensors.torch.load_file(folder / "runs/latest/checkpoints/final.safetensors")
    torch.testing.assert_close(final, torch.load(folder / "alone.pt"), rtol=0, atol=1e-5)
