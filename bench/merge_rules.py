#!/usr/bin/env python3
"""Which rule should merge the local steps of workers that split each batch?

One process plays all workers, with real gradients in virtual time. Each worker makes every step on its
part, with its own optimizer state. Every H steps it sends its change and goes on. Some steps later it
replaces that change by the merged one. The table has speed-ups, as bench/speedup.py defines them.

    bench/merge_rules.py            about 15 minutes on one core; the losses are cached
    bench/merge_rules.py --write    also puts the table into docs/explanation/local-steps.md
"""

from __future__ import annotations

import argparse
import copy
import dataclasses
import hashlib
import pathlib

import live
import tasks
import torch
from torch import Tensor


@dataclasses.dataclass(frozen=True)
class Rule:
    """The defaults give the mean of the changes, weighted by samples."""

    rate: float = 1  # Outer learning rate: the factor on the merged change.
    momentum: float = 0  # Nesterov's outer momentum.
    keeps_length: bool = False  # Each tensor's change gets the mean length of the workers' changes.
    shares_moment: bool = False  # Adam's second moments are averaged at each merge.
    power: float = 0  # Adam's learning rate is divided by the worker's share to this power.


@dataclasses.dataclass(frozen=True)
class Setting:
    speeds: tuple[int, ...]
    local_steps: int = 8
    delay: int = 1  # Steps until the merged change arrives.
    steps: int = 300
    seed: int = 1


RULES = {
    "weighted mean": Rule(),
    "**rate / share^0.25**": Rule(power=0.25),
    "rate / share^0.5": Rule(power=0.5),
    "mean length": Rule(keeps_length=True),
    "outer rate 1.3": Rule(rate=1.3),
    "Nesterov 0.7, 0.5": Rule(rate=0.7, momentum=0.5),
    "shared second moment": Rule(shares_moment=True),
}
FOUR = (3, 3, 3, 1)
# Each setting with its name and the number of rules to try.
SETTINGS = [
    ("speeds 1, 1, 1, 1/3", Setting(FOUR), 7),
    ("another seed", Setting(FOUR, seed=2), 2),
    ("H = 32, 4 steps late", Setting(FOUR, local_steps=32, delay=4), 4),
    ("1,500 steps", Setting(FOUR, steps=1500), 4),
    ("speeds 1, 1/3", Setting((3, 1)), 4),
    ("eight equal workers", Setting((1,) * 8), 4),
]


def flat(tensors: list[Tensor]) -> Tensor:
    return torch.cat([each.detach().reshape(-1) for each in tensors])


def parts_of(batch: int, speeds: tuple[int, ...]) -> list[int]:
    """Gives each further sample to the worker that would end first with it."""
    parts = [1] * len(speeds)
    while sum(parts) < batch:
        parts[min(range(len(parts)), key=lambda worker: (parts[worker] + 1) / speeds[worker])] += 1
    return parts


def average(copies: list[Tensor], shares: Tensor) -> None:
    mean = sum(each * share for each, share in zip(copies, shares))
    for each in copies:
        each.copy_(mean)


def train(task: tasks.Task, setting: Setting, rule: Rule) -> float:
    """Returns the held-out loss of the merged model."""
    first = task.model(setting.seed)
    models = [first] + [copy.deepcopy(first) for _ in setting.speeds[1:]]
    optimizers = [task.optimizer(each) for each in models]
    weights = [each.param_groups[0]["params"] for each in optimizers]
    sizes = [each.numel() for each in weights[0]]
    parts = parts_of(task.batch, setting.speeds)
    shares = torch.tensor(parts) / task.batch
    base, velocity, corrections = flat(weights[0]), 0, {}

    def correct(due: int) -> None:
        for tensors, correction in zip(weights, corrections.pop(due, [])):
            for tensor, piece in zip(tensors, correction.split(sizes)):
                tensor.detach().add_(piece.view_as(tensor))

    for step, (inputs, targets) in enumerate(task.batches(setting.seed, setting.steps)):
        for model, optimizer, x, y in zip(models, optimizers, inputs.split(parts), targets.split(parts)):
            optimizer.param_groups[0]["lr"] = task.rate * tasks.schedule(step, setting.steps) * (len(x) / task.batch) ** -rule.power
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(x), y).backward()
            optimizer.step()
        is_last = step + 1 == setting.steps
        correct(min(corrections, default=step) if is_last else step)
        if (step + 1) % setting.local_steps and not is_last:
            continue
        changes = torch.stack([flat(each) - base for each in weights])
        merged = shares @ changes
        if rule.keeps_length:
            pairs = zip(merged.split(sizes), changes.split(sizes, 1))
            merged = torch.cat([mean * ((shares @ each.norm(dim=1)) / (mean.norm() + 1e-30)) for mean, each in pairs])
        velocity = rule.momentum * velocity + merged
        merged = rule.rate * (merged + rule.momentum * velocity)
        base = base + merged
        corrections[step + setting.delay] = merged - changes
        if rule.shares_moment:
            for copies in zip(*weights):
                average([optimizer.state[each]["exp_avg_sq"] for optimizer, each in zip(optimizers, copies)], shares)
    correct(min(corrections))
    for copies in zip(*(each.buffers() for each in models)):
        if copies[0].is_floating_point():
            average(copies, shares)
    return task.loss(first)


def key_of(name: str, setting: Setting, rule: Rule) -> str:
    return "merge-" + hashlib.sha256(f"{pathlib.Path(__file__).read_text()}{name}{setting}{rule}".encode()).hexdigest()[:16]


def speedup(task: tasks.Task, setting: Setting, rule: Rule) -> float | str:
    if task.name.startswith("lora") and setting.steps > 300:  # These tasks stand for short runs.
        return ""
    if task.name == "cnn":  # It trains with SGD.
        rule = dataclasses.replace(rule, power=0, shares_moment=False)
    loss = tasks.cached(key_of(task.name, setting, rule), lambda: train(task, setting, rule))
    steps = tasks.equivalent_steps(loss, setting.steps, lambda budget: task.loss_alone(setting.seed, budget))
    return steps / setting.steps * sum(setting.speeds) / max(setting.speeds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", action="store_true", help="put the table into docs/explanation/local-steps.md")
    args = parser.parse_args()
    torch.set_num_threads(1)
    every = [tasks.Task(name) for name in tasks.NAMES]
    rows = []
    for title, setting, count in SETTINGS:
        for number, (name, rule) in enumerate(list(RULES.items())[:count]):
            head = ["", ""] if number else [title, sum(setting.speeds) / max(setting.speeds)]
            rows.append([*head, name, *(speedup(task, setting, rule) for task in every)])
    text = live.table(["setting", "possible", "rule", *(f"`{name}`" for name in tasks.NAMES)], rows)
    print(text)
    if args.write:
        live.publish("docs/explanation/local-steps.md", "merge rules", text)


if __name__ == "__main__":
    main()
