"""`paceline doctor` runs this module. It checks the copies to and from this machine's device, and trains with and without Paceline."""

from __future__ import annotations

import dataclasses
import functools
import json
import os
import pathlib
import platform
import re
import subprocess
import sys
import tempfile
import timeit
from unittest import mock

import safetensors.torch
import torch

import paceline
from paceline._base import transfers
from paceline._run.group import Placement
from paceline._state.base import Base, MergeTask
from paceline._state.sparse import MAX_DEPTH
from paceline._state.tensors import FlatModel

_STEPS, _BATCH = 20, 32
_TOLERANCE = 1e-4  # Limit for the norm of the difference, over the norm of the weights.
_SECONDS = 300
_DELAY = 0.005  # Least seconds for which the device lags behind the host, so that a missing wait shows.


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
    paceline.prepare(model, optimizer, loader, scheduler, local_steps=1, split_batches=True, keeps_count=False)
    for _ in range(2):
        for batch, labels in loader:
            optimizer.zero_grad()
            torch.autograd.backward(torch.nn.functional.cross_entropy(model(batch.to(device())), labels.to(device())))
            torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            optimizer.step()
            scheduler.step()
    return {name: tensor.cpu() for name, tensor in model.state_dict().items()}


@functools.cache
def _slow_matrix(place: torch.device) -> torch.Tensor:
    """Returns a matrix that the device squares in `_DELAY` or more. It takes 256 MB at most."""
    for power in range(6, 14):
        matrix = torch.zeros(2**power, 2**power, device=place)
        if place.type == "cpu" or min(timeit.repeat(lambda: (matrix @ matrix)[0, 0].item(), number=1, repeat=2)) > _DELAY:
            break
    return matrix


@torch.no_grad()
def _cross(place: torch.device, traffic: str) -> torch.Tensor:
    """Copies tensors of mixed types as a run does, and returns all that has arrived. No device may round these numbers differently."""
    torch.manual_seed(0)
    kinds = [(1100, torch.float32), (300, torch.bfloat16), (1, torch.float32), (2, torch.float32), (100, torch.float16)]
    model = FlatModel([torch.nn.ParameterList(torch.zeros(1000, rows, dtype=dtype, device=place).t() for rows, dtype in kinds)])
    base, tensors = Base(model), model.parameters
    flat, everything, arrived = model.view(torch.randint(-99, 99, [model.size]).float()), range(len(tensors)), []
    matrix = _slow_matrix(place)

    def change_late() -> None:
        """Another stream that does not wait for this one misses the change."""
        one = (matrix @ matrix)[0, 0] + 1
        for tensor in tensors:
            tensor[:, ::100] += one

    model.write(flat)
    base.adopt()
    for scale in (1.0, 4.0, 1.0):
        change_late()
        if traffic == "merges":
            messages: list[torch.Tensor] = []
            task = MergeTask(MAX_DEPTH, [], 4, lambda _, room: room.copy_(messages[0]), messages.append)
            base.merge(task)
            base.merge(dataclasses.replace(task, terms=[(4, 0.3, -1)]))
            arrived += [values.reshape(-1).to(torch.float32, copy=True) for values in (*messages, *base.values())]
        else:
            model.copier.run(lambda: flat.load(everything, tensors, scale), tensors)
            arrived.append(flat.vector.neg_().clone())
            model.copier.start(lambda: flat.store(everything, tensors, scale), tensors)
            model.copier.run(change_late, tensors)
        arrived += [tensor.cpu().reshape(-1).to(torch.float32, copy=True) for tensor in tensors]
    return torch.cat(arrived)


def compare_copies(traffic: str, blocks: bool) -> str:
    """Returns "right" if the device gives the bits that the CPU gives. Otherwise it says what is wrong."""
    try:
        with mock.patch.dict(os.environ, {transfers.BLOCKING: str(int(blocks))}):
            wrong = int((_cross(device(), traffic) != _cross(torch.device("cpu"), traffic)).sum())
    except Exception as error:  # The report must show it, whatever it is.
        return f"fail with {error!r:.200}"
    return f"give {wrong} wrong values" if wrong else "right"


def examine(program: str) -> dict[str, object]:
    """Returns a finding, as `paceline doctor --json` prints it. `program` is the path of `paceline`."""
    finding = _compare_training(program, "tls")
    if device().type == "cpu":
        return finding
    name = getattr(getattr(torch, device().type), "get_device_name", lambda: device().type)()
    version = subprocess.check_output([program, "--version"], text=True).partition("\n")[0]
    toolkit = torch.version.cuda or torch.version.hip or "unknown"
    lines = [f"{finding['what']}", f"{version}, device {name}, toolkit {toolkit}, {platform.platform()}"]
    if Placement.of([device()]).backend:  # Two workers that share a GPU use Gloo, and the line says so.
        collective = _compare_training(program, "collective")
        lines.append(f"{collective['what']}")
        finding |= {} if collective["good"] else {"good": False, "fix": "report this, and use --exchange tls until it is fixed"}
    for traffic in ("gradients", "merges"):
        usual, blocking = compare_copies(traffic, False), compare_copies(traffic, True)
        lines.append(f"{traffic}, mixed dtypes: usual copies {usual}, blocking copies {blocking}")
        if (usual, blocking) != ("right", "right"):
            way_out = f", and set {transfers.BLOCKING}=1 on this machine" if blocking == "right" else ""
            finding |= {"good": False, "fix": f"paste this output into a bug report{way_out}"}
    return finding | {"what": "\n       ".join(lines)}


def _compare_training(program: str, exchange: str) -> dict[str, object]:
    what = f"{_STEPS} steps on {device().type} with two workers"
    with tempfile.TemporaryDirectory(prefix="paceline-doctor-") as folder:
        pathlib.Path(folder, "train.py").write_text("import paceline.doctor\n\npaceline.doctor.train()\n")
        environment = os.environ | {"PACELINE_PYTHON": sys.executable}
        command = [program, "run", "-n", "2", "--page", "off", "--exchange", exchange, "train.py"]
        with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as run:
            try:
                alone = train()
                errors = run.communicate(timeout=_SECONDS)[1]
            except subprocess.TimeoutExpired:
                errors = f"they take more than {_SECONDS} s"
            finally:
                run.kill()
        latest = pathlib.Path(folder, "runs/latest")
        summary = {} if run.returncode else json.loads((latest / "summary.json").read_text())
        if exchange == "collective":
            what += "".join(re.findall(r" over \w+", summary.get("reason", ""))) or " in a collective"
        # One worker alone would pass, and so would the run's own route.
        if not summary or summary["failures"] or (exchange == "collective" and not summary["collective_exchanges"]):
            return {"good": False, "what": f"{what} fail: {errors.strip()[-600:]}", "fix": "report this, with your versions"}
        shared = safetensors.torch.load_file(latest / "checkpoints/final.safetensors")
    difference = torch.cat([(shared[name] - weights).flatten() for name, weights in alone.items()])
    distance = float(torch.linalg.norm(difference) / torch.linalg.norm(torch.cat([weights.flatten() for weights in alone.values()])))
    is_good = distance <= _TOLERANCE
    what += f" give {'the' if is_good else 'other'} weights {'of' if is_good else 'than'} one process (they differ by {distance:.0e})"
    return {"good": is_good, "what": what, "fix": "" if is_good else "report this, and use --split-batches off until it is fixed"}


if __name__ == "__main__":
    print(json.dumps(examine(sys.argv[1])))
