#!/usr/bin/env python3
"""Local steps under `asp`: what should the servers do with a change that comes late?

Each worker makes 16 steps on its own and pushes what has changed. The laboratory says which version of the model it began with,
and PyTorch trains `mlp`. Compared are Paceline's rule (`momentum_scale = "backdated"`, paceline/algo/optim/momentum.h) and delayed
Nesterov (Liu et al. 2024, arXiv 2401.09135). Prints the mean accuracy of the seeds.

    PYTHONPATH=build/release/python .venv/bin/python bench/learning/late_changes.py       about two minutes
"""

import concurrent.futures
import itertools

import torch
from rates import cell
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from updates import BATCH, fashion_mnist, network, rate_at

from paceline import sim

SAMPLES, STEPS, WORKERS, SEEDS = 240_000, 16, 4, range(1, 4)
LR, MOMENTUM, BACKDATING = 0.7, 0.9, 3  # of the servers


class Backdated:
    """Each change is a quarter of a round. A late one enters as if it had come on time."""

    def __init__(self, size):
        self.velocity = torch.zeros(size)

    def step(self, change, behind):
        share = 1 / WORKERS
        kept, late = MOMENTUM**share, MOMENTUM ** (BACKDATING * behind)
        entered = late * kept / MOMENTUM * share
        carried = (1 - kept) * MOMENTUM / (1 - MOMENTUM) - MOMENTUM * (1 - kept)
        displaced = (1 - late * kept) / (1 - MOMENTUM) * share + MOMENTUM * entered
        moved = LR * (carried * self.velocity + displaced * change)
        self.velocity = kept * self.velocity + entered * change
        return moved


class DelayedNesterov:
    """This is algorithm 2 of the paper with c = 0. It applies momentum once in as many changes as there are workers."""

    def __init__(self, size):
        self.momentum, self.gathered, self.count = torch.zeros(size), torch.zeros(size), 0

    def step(self, change, _):
        self.gathered += change
        self.count += 1
        if self.count % WORKERS:
            return LR * change / WORKERS
        self.momentum = MOMENTUM * self.momentum + self.gathered / WORKERS
        self.gathered.zero_()
        return LR * (MOMENTUM * self.momentum + change / WORKERS)


def accuracy(speeds, rate, rule, seed):
    torch.set_num_threads(1)
    torch.manual_seed(seed)
    (images, labels), (test_images, test_labels) = fashion_mnist("train"), fashion_mnist("t10k")
    cluster = sim.cluster({"name": "four", "workers": [{"step": speed, "jitter": 0.05} for speed in speeds]})
    rounds = sim.compare(cluster, ["asp"], steps=SAMPLES // BATCH // STEPS // WORKERS, seed=seed).pushes("asp")
    net = network("mlp")
    models = [parameters_to_vector(net.parameters()).detach()]
    outer, behind = rule(len(models[0])), 0.0
    order = itertools.chain.from_iterable(torch.randperm(len(labels)).split(BATCH) for _ in itertools.count())
    for done, (version, late) in enumerate(zip(rounds["version"], rounds["staleness"])):
        vector_to_parameters(models[version].clone(), net.parameters())
        optimizer = torch.optim.SGD(net.parameters(), lr=rate_at(done / len(rounds["version"]), rate))
        for batch in itertools.islice(order, STEPS):
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(net(images[batch]), labels[batch]).backward()
            optimizer.step()
        behind += (late / WORKERS - behind) / min(done + 1, 100)
        change = models[version] - parameters_to_vector(net.parameters()).detach()
        models.append(models[-1] - outer.step(change, behind))
    vector_to_parameters(models[-1], net.parameters())
    with torch.no_grad():
        return (net(test_images).argmax(1) == test_labels).float().mean().item()


def main():
    cases = list(itertools.product([(1, 1, 1, 3), (1, 1, 2, 10)], [0.05, 0.1]))
    runs = [(*case, rule, seed) for case in cases for rule in (Backdated, DelayedNesterov) for seed in SEEDS]
    with concurrent.futures.ProcessPoolExecutor() as pool:
        found = dict(zip(runs, pool.map(accuracy, *zip(*runs))))
    print("| step times | learning rate | our rule | delayed Nesterov |\n|---|---|---|---|")
    for speeds, rate in cases:
        cells = [cell([found[speeds, rate, rule, seed] for seed in SEEDS]) for rule in (Backdated, DelayedNesterov)]
        print(f"| {', '.join(map(str, speeds))} | {rate} | " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()
