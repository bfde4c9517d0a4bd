"""`paceline doctor` runs this module.

It checks the copies to and from this machine's device, and trains with and without Paceline.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import os
import platform
import subprocess
import sys
import timeit
from unittest import mock

import torch

from paceline import _trial, _worker
from paceline._base import gpu, transfers
from paceline._engines.group import Placement
from paceline._state.base import Base, MergeTask
from paceline._state.sparse import MAX_DEPTH
from paceline._state.tensors import FlatModel
from paceline._trial import device
from paceline.errors import InvalidArgument

_DELAY = 0.005  # Minimum seconds for which the device lags behind the host, so that a missing wait shows.


@functools.cache
def _slow_matrix(place: torch.device) -> torch.Tensor:
    """Returns a matrix that the device squares in `_DELAY` or more. It takes 256 MB at most."""
    for power in range(6, 14):
        matrix = torch.zeros(2**power, 2**power, device=place)
        if (
            place.type == "cpu"
            or min(timeit.repeat(lambda: (matrix @ matrix)[0, 0].item(), number=1, repeat=2)) > _DELAY
        ):
            break
    return matrix


@torch.no_grad()
def _cross(place: torch.device, traffic: str) -> torch.Tensor:
    """Copies tensors of mixed types as a run does, and returns all that has arrived.

    No device may round these values differently.
    """
    torch.manual_seed(0)
    kinds = [
        (1100, torch.float32),
        (300, torch.bfloat16),
        (1, torch.float32),
        (2, torch.float32),
        (100, torch.float16),
    ]
    model = FlatModel(
        [torch.nn.ParameterList(torch.zeros(1000, rows, dtype=dtype, device=place).t() for rows, dtype in kinds)]
    )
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


def _gpu_software() -> list[str]:
    """Returns the versions of the toolkit, NCCL and NVIDIA's driver, as far as this machine has them."""
    if device().type != "cuda":
        return []
    found = [f"ROCm {torch.version.hip}" if torch.version.hip else f"CUDA {torch.version.cuda}"]
    with contextlib.suppress(AttributeError):  # PyTorch may be built without NCCL.
        found.append("NCCL " + ".".join(map(str, torch.cuda.nccl.version())))
    with contextlib.suppress(OSError, subprocess.SubprocessError):
        drivers = subprocess.check_output(
            ["nvidia-smi", "--query-gpu=driver_version", "--format=csv,noheader"], text=True, timeout=30
        )
        found.append("driver " + drivers.partition("\n")[0])
    return found


def describe_processor() -> list[str]:
    """Says where the servers compute, and why. The later copies of this process use that processor."""
    if device().type == "cpu":
        return ["The servers compute on the CPU: PyTorch finds no GPU"]
    weights = torch.zeros(1, device=device())
    try:
        name = _worker.open_gpu(**gpu.describe([weights]))
    except InvalidArgument as error:
        return [f"The servers compute on the CPU: {error}"]
    return [
        f"GPU kernels on {name}: same bits as the CPU",
        *_worker.describe_gpu().splitlines(),
        f"The servers compute on the GPU if the model has {_worker.MIN_GPU_WEIGHTS:,} weights or more, and they fit",
    ]


def examine(program: str, has_all_cases: bool) -> dict[str, object]:
    """Returns a finding, as `paceline doctor --json` prints it. `program` is the path of `paceline`."""
    default_cases = [_trial.OVER_TLS, _trial.IN_COLLECTIVE] if Placement.of([device()]).backend else [_trial.OVER_TLS]
    rows = [
        row
        for case in (_trial.CASES if has_all_cases else default_cases)
        for row in _trial.compare(case, program, has_all_cases)
    ]
    is_good = all(row.good for row in rows)
    finding: dict[str, object] = {"good": is_good, "trainings": list(map(dataclasses.asdict, rows))}
    finding["fix"] = (
        "" if is_good else "paste this output into a bug report. If only NCCL or Gloo fails, use --exchange tls"
    )
    version = subprocess.check_output([program, "--version"], text=True).partition("\n")[0]
    lines = [
        f"The trainings on {device().type} {'pass' if is_good else 'go wrong'}",
        ", ".join([version, *_gpu_software(), platform.platform(), f"{len(os.sched_getaffinity(0))} cores"]),
        *(f"GPU {index}: {text}" for index, text in enumerate(_trial.gpus())),
        *describe_processor(),
        *_trial.gain(rows),
        *_trial.table(rows),
        "The error is the distance from one worker's weights, over the distance that they have moved.",
    ]
    copied = () if device().type == "cpu" else ("gradients", "merges")
    for traffic in copied:
        default, blocking = compare_copies(traffic, False), compare_copies(traffic, True)
        lines.append(f"{traffic}, mixed dtypes: default copies {default}, blocking copies {blocking}")
        if (default, blocking) != ("right", "right"):
            way_out = f", and set {transfers.BLOCKING}=1 on this machine" if blocking == "right" else ""
            finding |= {"good": False, "fix": f"paste this output into a bug report{way_out}"}
    return finding | {"what": "\n       ".join(lines)}


if __name__ == "__main__":
    print(json.dumps(examine(sys.argv[1], "--train" in sys.argv)))
