"""The job of partitioned.toml as a PyTorch script. Each host reads only its private folder.

measure.py starts it on each host. Every tool trains the same model on the same global batches.
"""

import json
import math
import os
import pathlib
import time

import numpy as np
import torch
from device import PacedDevice
from job import keep_freed_memory, parse_arguments, wait_for_start, with_ddp
from rows import PARTITIONED_BATCH, PARTITIONS
from torch import distributed, nn
from torch.utils.data import DataLoader, TensorDataset

import paceline
from paceline._worker import PartitionedStream

RUN_SEED = 1  # The default of `run.seed`.
WARMUP, WARMUP_FROM = 0.1, 0.1  # Fractions of the steps, and of the learning rate.


def read(folder: pathlib.Path, name: str) -> TensorDataset:
    inputs, targets = (torch.from_numpy(np.load(folder / f"{name}-{kind}.npy")) for kind in ("inputs", "targets"))
    return TensorDataset(inputs, targets.long())


def batches_of_run(partition_size: int, steps: int) -> list[list[int]]:
    """Returns the batches that `paceline run` trains. Another order would change the loss of so short a job."""
    stream = PartitionedStream(RUN_SEED, [partition_size] * PARTITIONS)
    return [stream.samples(step * PARTITIONED_BATCH, (step + 1) * PARTITIONED_BATCH) for step in range(steps)]


def batches_of_rank(partition_size: int, steps: int, rank: int) -> list[list[int]]:
    """Returns each batch's samples in the partition `rank`, as indices of that partition."""
    batches = batches_of_run(partition_size, steps)
    return [[index % partition_size for index in batch if index // partition_size == rank] for batch in batches]


def lr_factor(progress: float) -> float:
    if progress < WARMUP:
        return WARMUP_FROM + (1 - WARMUP_FROM) * progress / WARMUP
    return (1 + math.cos(math.pi * min(1, (progress - WARMUP) / (1 - WARMUP)))) / 2


def main() -> None:
    args = parse_arguments()
    cell, folder = args.cell, args.folder / f"data-{args.host}"
    keep_freed_memory()
    torch.manual_seed(args.seed)
    model = network = nn.Sequential(nn.Linear(784, 640), nn.ReLU(), nn.Linear(640, 512), nn.ReLU(), nn.Linear(512, 10))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: lr_factor(step / cell.steps))

    names = sorted(file.name.removesuffix("-inputs.npy") for file in folder.glob("partition-*-inputs.npy"))
    own = {name: read(folder, name) for name in names}
    size = len(own[names[0]])
    if cell.tool == "paceline run":
        loader = DataLoader(paceline.partitioned(own), PARTITIONED_BATCH, shuffle=True)
    elif cell.tool == "ddp":
        distributed.init_process_group("gloo")
        loader = DataLoader(own[f"partition-{args.host}"], batch_sampler=batches_of_rank(size, cell.steps, args.host))
    else:
        loader = DataLoader(paceline.partitioned(own), batch_sampler=batches_of_run(size, cell.steps))

    start = wait_for_start(args)
    device = PacedDevice(cell, args.host, start, PARTITIONED_BATCH)
    if cell.batch_ms:
        device.attach(network[::2])
    if cell.tool == "ddp":
        model = with_ddp(model, args.power_sgd_rank, args.fp16)
    else:
        model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    first_step = None
    for inputs, targets in loader:
        if first_step is None:
            first_step = time.monotonic()
            (args.folder / "training").touch()  # The freezes begin.
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(inputs.requires_grad_()), targets).backward()  # The device hooks the inputs.
        optimizer.step()
        scheduler.step()
    end = time.monotonic()
    device.detach()

    if args.host == 0:
        inputs, targets = read(folder, "validation").tensors
        with torch.no_grad():
            loss = nn.functional.cross_entropy(network(inputs), targets).item()
        result = {"seconds": end - first_step, "seconds before": first_step - start, "loss": loss}
        (args.folder / "result.json").write_text(json.dumps(result))
    if cell.tool == "ddp":
        distributed.barrier()
        os._exit(0)  # Destroying Gloo's process group sometimes hangs.


if __name__ == "__main__":
    main()
