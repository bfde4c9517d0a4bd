"""`paceline doctor` runs this module. It trains twenty steps on this machine's device, with and without Paceline, and compares."""

from __future__ import annotations

import json
import os
import pathlib
import subprocess
import sys
import tempfile

import safetensors.torch
import torch

import paceline

_STEPS, _BATCH = 20, 32
_TOLERANCE = 1e-4  # Limit for the norm of the difference, over the norm of the weights.
_SECONDS = 300


def device() -> torch.device:
    """Returns the accelerator that a script would use, or the CPU."""
    if hasattr(torch, "accelerator"):  # It is new in PyTorch 2.6.
        return (torch.accelerator.is_available() and torch.accelerator.current_accelerator()) or torch.device("cpu")
    return torch.device("cuda" if torch.cuda.is_available() else "mps" if torch.backends.mps.is_available() else "cpu")


def train() -> dict[str, torch.Tensor]:
    """Returns the trained weights. The model is large enough for its gradient to travel during the backward pass."""
    torch.manual_seed(0)
    inputs = torch.randn(_STEPS * _BATCH // 2, 16)
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(inputs, inputs[:, :4].argmax(1)), _BATCH, shuffle=True)
    layers = [torch.nn.Linear(16, 1024), torch.nn.Tanh(), torch.nn.Linear(1024, 1024), torch.nn.Tanh(), torch.nn.Linear(1024, 4)]
    model = torch.nn.Sequential(*layers).to(device())
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, _STEPS)
    paceline.prepare(model, optimizer, loader, scheduler, local_steps=1, split_batches=True)
    for _ in range(2):
        for batch, labels in loader:
            optimizer.zero_grad()
            torch.autograd.backward(torch.nn.functional.cross_entropy(model(batch.to(device())), labels.to(device())))
            torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            optimizer.step()
            scheduler.step()
    return {name: each.cpu() for name, each in model.state_dict().items()}


def examine(program: str) -> dict[str, object]:
    """Returns a finding, as `paceline doctor --json` prints it. `program` is the path of `paceline`."""
    what = f"{_STEPS} steps on {device().type} with two workers"
    with tempfile.TemporaryDirectory(prefix="paceline-doctor-") as folder:
        pathlib.Path(folder, "train.py").write_text("import paceline.doctor\n\npaceline.doctor.train()\n")
        environment = os.environ | {"PACELINE_PYTHON": sys.executable}
        command = [program, "run", "-n", "2", "--page", "off", "train.py"]
        with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as run:
            try:
                alone = train()
                errors = run.communicate(timeout=_SECONDS)[1]
            except subprocess.TimeoutExpired:
                errors = f"they take more than {_SECONDS} s"
            finally:
                run.kill()
        if run.returncode:
            return {"good": False, "what": f"{what} fail: {errors.strip()[-600:]}", "fix": "report this, with your versions"}
        shared = safetensors.torch.load_file(pathlib.Path(folder, "runs/latest/checkpoints/final.safetensors"))
    difference = torch.cat([(shared[name] - each).flatten() for name, each in alone.items()])
    distance = float(torch.linalg.norm(difference) / torch.linalg.norm(torch.cat([each.flatten() for each in alone.values()])))
    is_good = distance <= _TOLERANCE
    what += f" give {'the' if is_good else 'other'} weights {'of' if is_good else 'than'} one process (they differ by {distance:.0e})"
    return {"good": is_good, "what": what, "fix": "" if is_good else "report this, and use --split-batches off until it is fixed"}


if __name__ == "__main__":
    print(json.dumps(examine(sys.argv[1])))
