#!/usr/bin/env python3
"""How much do workers learn if they merge their models with few bits?

One process emulates all workers, with real gradients in virtual time. Each worker makes every step on its
part, with its own optimizer state. It sends its compressed distance from the shared weights, and the
mean arrives one message later. The table has speed-ups, as docs/explanation/speedup.md defines them.

It takes about 4 minutes on one core, and caches the losses.
"""

from __future__ import annotations

import argparse
import copy
import dataclasses
import hashlib
import inspect
import pathlib
import statistics
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
from equal_loss import equivalent_steps
import tasks
import torch
from torch import Tensor

sys.path.insert(0, str(live.PACELINE.parents[1] / "python"))
from paceline._state import sparse

NAMES = ["lora_timid", "gpt", "cnn"]
MAX_BITS = 8.25


@dataclasses.dataclass(frozen=True)
class Setting:
    speeds: tuple[int, ...] = (1, 1)
    bits: float = 0.3  # For each parameter, message and direction.
    interval: int = 1  # Steps between two messages.
    power: float = 0.25  # Adam's learning rate is divided by the worker's share to this power.
    forwards: bool = False  # More than two workers get each other's messages, which share the bits.
    steps: int = 300


# Each setting with its name and its number of seeds.
SETTINGS = [
    ("0.3 bits at every step", Setting(), 3),
    ("Adam keeps its learning rate", Setting(power=0), 3),
    ("2.4 bits every 8 steps", Setting(bits=2.4, interval=8), 3),
    ("0.07 bits", Setting(bits=0.07), 1),
    ("speeds 1, 1, 1, 1/3 and 0.6 bits, summed", Setting((3, 3, 3, 1), 0.6), 3),
    ("the same, forwarded", Setting((3, 3, 3, 1), 0.6, forwards=True), 3),
]


def parts_of(batch: int, speeds: tuple[int, ...]) -> list[int]:
    """Gives each further sample to the worker that would end first with it."""
    parts = [1] * len(speeds)
    while sum(parts) < batch:
        parts[min(range(len(parts)), key=lambda worker: (parts[worker] + 1) / speeds[worker])] += 1
    return parts


def compress(values: Tensor, bits: float) -> Tensor:
    """Returns what arrives of the values."""
    depth = sparse.MAX_DEPTH
    message = sparse.encode(values, depth, max(1, round(depth * min(1, bits / MAX_BITS))))
    return torch.zeros_like(values).scatter_add_(0, *sparse.decode(message, depth, len(values)))


def flatten(model: torch.nn.Module) -> Tensor:
    """Returns a vector that shares its memory with the trained weights."""
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    vector = torch.nn.utils.parameters_to_vector(trained).detach()
    torch.nn.utils.vector_to_parameters(vector, trained)
    return vector


def train(task: tasks.Task, setting: Setting, seed: int) -> float:
    """Returns the held-out loss of the shared weights."""
    first = task.model(seed)
    models = [first] + [copy.deepcopy(first) for _ in setting.speeds[1:]]
    weights, optimizers = [flatten(replica) for replica in models], [task.optimizer(replica) for replica in models]
    parts = parts_of(task.batch, setting.speeds)
    shares = [size / sum(parts) for size in parts]
    batches = torch.tensor(task.order(seed, setting.steps)).view(-1, sum(parts))
    shared, error, mean, sent = weights[0].clone(), torch.zeros_like(weights[0]), 0, []
    for step, batch in enumerate(batches):
        for model, optimizer, part in zip(models, optimizers, batch.split(parts)):
            factor = min(2, (len(part) / len(batch)) ** -setting.power)
            optimizer.param_groups[0]["lr"] = task.rate * tasks.schedule(step, len(batches)) * factor
            optimizer.zero_grad()
            inputs, targets = task.train[part]
            torch.nn.functional.cross_entropy(model(inputs), targets).backward()
            optimizer.step()
        is_last = step + 1 == len(batches)
        if (step + 1) % setting.interval and not is_last:
            continue
        for own, message in zip(weights, sent):
            own.add_(mean).sub_(message)
        bits = setting.bits * (1 + 0.02 * step / setting.interval) if is_last else setting.bits
        sent = [compress(own - shared, bits / (len(parts) - 1) if setting.forwards else bits) for own in weights]
        for message, share in zip(sent, shares):
            error.add_(message, alpha=share)
        mean = error.clone() if setting.forwards or len(parts) == 2 else compress(error, bits)
        error -= mean
        shared += mean
    weights[0].copy_(shared)
    # Training does not read the statistics of batch norm, so one mean at the end equals a mean in each message.
    for copies in zip(*(replica.buffers() for replica in models)):
        if copies[0].is_floating_point():
            copies[0].copy_(sum(buffer * share for buffer, share in zip(copies, shares)))
    return task.loss(first)


def speedup(task: tasks.Task, setting: Setting, seed: int) -> float:
    if task.name == "cnn":  # It trains with SGD.
        setting = dataclasses.replace(setting, power=0)
    code = [inspect.getsource(function) for function in (parts_of, compress, flatten, train, sparse.encode)]
    key = hashlib.sha256(repr((code, setting)).encode()).hexdigest()[:16]
    loss = tasks.cached(f"{task.name}-merge-{key}-{seed}", lambda: train(task, setting, seed))
    steps = equivalent_steps(loss, setting.steps, lambda budget: task.loss_alone(seed, budget))
    return steps / setting.steps * sum(setting.speeds) / max(setting.speeds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.parse_args()
    torch.set_num_threads(1)
    every = [tasks.Task(name) for name in NAMES]
    rows = []
    for title, setting, seeds in SETTINGS:
        means = [statistics.mean(speedup(task, setting, seed + 1) for seed in range(seeds)) for task in every]
        rows.append([title, seeds, sum(setting.speeds) / max(setting.speeds), *means])
    print(live.table(["setting", "seeds", "possible", *(f"`{name}`" for name in NAMES)], rows))


if __name__ == "__main__":
    main()
