#!/usr/bin/env python3
"""The tables of the DSSP and ElasticBSP papers, simulated (docs/explanation/reproduction.md).

    PYTHONPATH=build/release/python .venv/bin/python bench/published.py              speed: less than a minute
    PYTHONPATH=build/release/python .venv/bin/python bench/published.py --train      learning too: about half an hour
"""

import argparse
import random
import statistics

from paceline import sim
from paceline.sync import zipline

TWO = "two workers of 1 and 1.9 s", [1, 1.9], 0.03
FOUR = "1, 1.1, 1.3, 2; 5 %", [1, 1.1, 1.3, 2], 0.05
CLUSTERS = [FOUR, ("seven of 1, one of 3; 5 %", [1] * 7 + [3], 0.05), ("four of 1; 5 %", [1] * 4, 0.05), ("four of 1; 30 %", [1] * 4, 0.3)]
DSSP = ["bsp", "asp", "ssp:3", "ssp:6", "ssp:15", "dssp_literal:3-15", "dssp:3-15"]
ELASTIC = ["bsp", "ssp:3", "dssp:3-15", "asp", *(f"elastic_bsp:{r},predictor={p}" for p in ("last", "mean") for r in (4, 15, 60))]
TASK = {"model.name": "mlp", "data.name": "fashion_mnist", "train.samples": 150_000, "train.eval_every_samples": 4_000,
        "optimizer.lr": 0.4, "train.target_accuracy": 0.86}


def cluster(name, steps, jitter):
    return sim.cluster({"name": name, "workers": [{"step": step, "jitter": jitter} for step in steps]})


def table(title, *rows):
    print(f"\n{title}\n")
    for i, row in enumerate(rows):
        print("| " + " | ".join(map(str, row)) + " |")
        if i == 0:
            print("|---" * len(row) + "|")


def speed():
    told = sim.compare(cluster(*TWO), DSSP, seconds=4000, seeds=5)
    bsp = told["bsp"]
    table(TWO[0], ["policy", "fast worker's steps over BSP's", "all steps over BSP's", "largest gap"], *(
        [f"`{one.policy}`", f"{one.steps[0] / bsp.steps[0]:.2f}", f"{one.pushes / bsp.pushes:.2f}", round(one.clock_gap_max)]
        for one in told.policies))
    rows = [[setup[0], *(f"{one.pushes:,.0f}" for one in sim.compare(cluster(*setup), ELASTIC, seconds=3000, seeds=3).policies)]
            for setup in CLUSTERS]
    table("Pushes in 3,000 s", ["workers", *ELASTIC], *rows)


def look_ahead():
    rows = []
    for r in (1, 4, 8, 15, 30, 60, 240):
        rng = random.Random(1)
        draws = [zipline([[i * step for i in range(1, r + 1)] for step in (rng.uniform(1, 1.5) for _ in range(4))]) for _ in range(200)]
        wait, length = statistics.mean(draw.wait for draw in draws), statistics.mean(draw.barrier for draw in draws)
        rows.append([r, f"{wait:.3f}", f"{length:.3g}", f"{100 * wait / length:.1f}"])
    table("What R does", ["R", "d*", "superstep", "waiting %"], *rows)


def learning():
    ahead = [f"elastic_bsp:{r}{predictor}" for predictor in (",predictor=last", "") for r in (15, 30, 60, 120, 240)]
    for setup, policies in ((TWO, DSSP), (FOUR, ["bsp", "asp", "ssp:3", "dssp:3-15", *ahead])):
        rows = []
        for one in sim.compare(cluster(*setup), policies, train=TASK, seeds=5).policies:
            times = [run["seconds_to_target"] or float("inf") for run in one.by_seed]
            final = statistics.median(run["test_accuracy"] for run in one.by_seed)
            rows.append([f"`{one.policy}`", f"{statistics.median(times):,.0f}", f"{min(times):,.0f} .. {max(times):,.0f}", f"{final:.4f}"])
        table(f"Learning, {setup[0]}", ["policy", "s to 0.86", "range", "final accuracy"], *rows)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--train", action="store_true")
    args = parser.parse_args()
    speed()
    look_ahead()
    if args.train:
        learning()


if __name__ == "__main__":
    main()
