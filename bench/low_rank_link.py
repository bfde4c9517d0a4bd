#!/usr/bin/env python3
"""Does the low-rank code shorten a script's step if the link is the limit?

Four hosts train dense layers with two million weights on batches of 16, under a code with and without sketches. The hosts are network
namespaces with links of 200 Mbit/s, so this needs root. --write puts the table into docs/explanation/low-rank.md.
"""

import argparse
import itertools
import os
import pathlib
import statistics
import time

import live
import torch
from torch import nn
from torch.nn.utils import parameters_to_vector

HOSTS, MEGABITS, STEPS, BATCH = 4, 200, 30, 16
CODES = ["grouped:s=1,d=2", "lowrank(grouped:s=1,d=2)", "lowrank"]


def train(prepare=lambda *objects: objects) -> tuple[torch.Tensor, float]:
    """Returns the trained weights, and the median seconds of a step."""
    torch.manual_seed(1)
    model = nn.Sequential(nn.Linear(1000, 1000), nn.Tanh(), nn.Linear(1000, 1000), nn.Tanh(), nn.Linear(1000, 10))
    loader = torch.utils.data.DataLoader(torch.randn(STEPS * BATCH, 1000), BATCH)
    model, optimizer, loader = prepare(model, torch.optim.SGD(model.parameters(), 0.05, momentum=0.9), loader)
    ends = {}
    for inputs in loader:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(inputs), inputs[:, :10].argmax(1)).backward()
        optimizer.step()
        ends[model[-1].bias.sum().item()] = time.perf_counter()  # A code runs the loop's body several times for one update.
    steps = [after - before for before, after in itertools.pairwise(ends.values())]
    return parameters_to_vector(model.parameters()).detach(), statistics.median(steps)


def work() -> None:
    import paceline

    alone, _ = train()
    live.wait_for_all()
    weights, step = train(paceline.prepare)
    if paceline.is_main():
        live.report(step=step, error=float((weights - alone).norm() / alone.norm()))


def row_of(code: str) -> list[object]:
    with live.hosts(HOSTS, MEGABITS) as hosts:
        first = live.Machine(hosts[0], ["--code", code, "--min-machines", HOSTS])
        [result] = live.train([live.Run([pathlib.Path(__file__).resolve()], [first, *map(live.Machine, hosts[1:])])])
    traffic = [result["summary"]["bytes"][way] / 1e6 / HOSTS / STEPS for way in ("pushed", "pulled")]
    return [f"`{code}`", *traffic, result["step"], f"{result['error']:.0e}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", action="store_true")
    args = parser.parse_args()
    table = live.table(["code", "MB up", "MB down", "seconds", "error of the weights"], list(map(row_of, CODES)))
    print(table)
    if args.write:
        live.publish("docs/explanation/low-rank.md", "link", table)


if __name__ == "__main__":
    work() if "BENCH_FOLDER" in os.environ else main()
