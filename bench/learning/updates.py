#!/usr/bin/env python3
"""Which reading of the ElasticBSP paper explains its result? The same pushes, made into updates in four ways.

The laboratory says when each worker pushes, and which version of the model it had. PyTorch trains with these pushes by the papers'
rule: the full learning rate for each update, momentum 0.9. They are applied *at once*, as Paceline does it, or all of a superstep
*at the barrier*. The momentum is kept by the *server*, or each *worker* has its own and pushes that. Prints the mean accuracy of the
seeds at the end.

    PYTHONPATH=build/release/python .venv/bin/python bench/learning/updates.py                  mlp, about 10 minutes on one core
    PYTHONPATH=build/release/python .venv/bin/python bench/learning/updates.py --model cnn      about 40 minutes
"""

import argparse
import collections
import gzip
import itertools
import math
import pathlib

import numpy
import torch
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from rates import cell

from paceline import sim

DATA = pathlib.Path("/usr/share/datasets/fashion-mnist")
BATCH, MOMENTUM, WARMUP = 32, 0.9, 0.05


def fashion_mnist(part):
    images = numpy.frombuffer(gzip.decompress((DATA / f"{part}-images-idx3-ubyte.gz").read_bytes()), numpy.uint8, offset=16)
    labels = numpy.frombuffer(gzip.decompress((DATA / f"{part}-labels-idx1-ubyte.gz").read_bytes()), numpy.uint8, offset=8)
    images = torch.from_numpy(images.astype(numpy.float32)).view(-1, 1, 28, 28)
    return (images / 255 - 0.286) / 0.353, torch.from_numpy(labels.astype(numpy.int64))


def network(name):
    """Builds Paceline's model of that name, with the same distribution of weights."""
    nn = torch.nn
    if name == "mlp":
        layers = [nn.Flatten(), nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 64), nn.ReLU(), nn.Linear(64, 10)]
    else:
        layers = [nn.Conv2d(1, 16, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2), nn.Conv2d(16, 32, 3, padding=1), nn.ReLU(),
                  nn.MaxPool2d(2), nn.Flatten(), nn.Linear(32 * 49, 64), nn.ReLU(), nn.Linear(64, 10)]
    for layer in layers:
        if hasattr(layer, "weight"):
            nn.init.xavier_uniform_(layer.weight)
            nn.init.zeros_(layer.bias)
    return nn.Sequential(*layers)


def updates_of(pushes, at_the_barrier):
    """Returns the workers of each update's pushes, and the update after which each worker fetched the model."""
    made = collections.defaultdict(list)
    for worker, version, late in zip(pushes["worker"], pushes["version"], pushes["staleness"]):
        made[int(version + late)].append((int(worker), int(version)))
    updates = [made[number] for number in sorted(made)]
    if not at_the_barrier:
        return updates
    ends = [len(update) > 1 for update in updates]  # elastic_bsp applies only a superstep's last pushes together
    passed = [0, *itertools.accumulate(ends)]
    held = [[] for _ in range(passed[-1] + 1)]
    for number, update in enumerate(updates):
        held[passed[number]] += [(worker, passed[version]) for worker, version in update]
    return [update for update in held if update]


def rate_at(share, rate):
    warm = min(1, 0.1 + 0.9 * share / WARMUP)
    return rate * warm * 0.5 * (1 + math.cos(math.pi * max(0, share - WARMUP) / (1 - WARMUP)))


def train(model, updates, on_the_workers, rate, data):
    """Returns the test accuracy after all updates, or None if the model is not finite any more."""
    (images, labels), (test_images, test_labels) = data
    net = network(model)
    parameters = parameters_to_vector(net.parameters()).detach()
    versions, oldest = collections.deque([parameters]), 0
    needed = list(itertools.accumulate(reversed([min(v for _, v in update) for update in updates]), min))[::-1]
    momenta = collections.defaultdict(lambda: torch.zeros_like(parameters))
    order = itertools.chain.from_iterable(torch.randperm(len(labels)).split(BATCH) for _ in itertools.count())
    total, done = sum(map(len, updates)), 0
    for number, update in enumerate(updates):
        while oldest < needed[number]:
            versions.popleft()
            oldest += 1
        mean = torch.zeros_like(parameters)
        for worker, version in update:
            vector_to_parameters(versions[version - oldest], net.parameters())
            batch = next(order)
            loss = torch.nn.functional.cross_entropy(net(images[batch]), labels[batch])
            gradient = parameters_to_vector(torch.autograd.grad(loss, list(net.parameters())))
            if on_the_workers:
                gradient = momenta[worker].mul_(MOMENTUM).add_(gradient)
            mean += gradient / len(update)
        step = mean if on_the_workers else momenta["server"].mul_(MOMENTUM).add_(mean)
        parameters = parameters - rate_at(done / total, rate) * step
        done += len(update)
        if not parameters.isfinite().all():
            return None
        versions.append(parameters)
    vector_to_parameters(parameters, net.parameters())
    with torch.no_grad():
        return (net(test_images).argmax(1) == test_labels).float().mean().item()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", choices=["mlp", "cnn"], default="mlp")
    parser.add_argument("--cluster", default="uneven4")
    parser.add_argument("--samples", type=int, default=120_000)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--rates", type=float, nargs="+", default=[0.1, 0.05, 0.025, 0.0125, 0.00625])
    args = parser.parse_args()
    torch.set_num_threads(1)
    cluster = sim.cluster(args.cluster)
    steps = args.samples // BATCH // cluster.workers
    data = fashion_mnist("train"), fashion_mnist("t10k")
    print(f"| `{args.model}` | momentum | " + " | ".join(f"{rate:g}" for rate in args.rates) + " |")
    print("|---" * (len(args.rates) + 2) + "|")
    ways = [("bsp", False, False), *(("elastic_bsp:15", late, own) for late in (False, True) for own in (False, True)),
            ("asp", False, False), ("asp", False, True)]
    seeds = range(1, args.seeds + 1)
    for policy, at_the_barrier, on_the_workers in ways:
        pushes = {seed: sim.compare(cluster, [policy], steps=steps, seed=seed).pushes(policy) for seed in seeds}
        cells = []
        for rate in args.rates:
            found = []
            for seed in seeds:
                torch.manual_seed(seed)
                found.append(train(args.model, updates_of(pushes[seed], at_the_barrier), on_the_workers, rate, data))
            cells.append(cell(found))
        name = f"`{policy}`" + (", at the barrier" if at_the_barrier else "")
        print(f"| {name} | {'workers' if on_the_workers else 'server'} | " + " | ".join(cells) + " |", flush=True)


if __name__ == "__main__":
    main()
