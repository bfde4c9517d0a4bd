#!/usr/bin/env python3
"""Do policies lose accuracy, or collapse, under the learning rule of the ElasticBSP and DSSP papers?

In the papers each update moves the model with the full learning rate, the momentum is 0.9, and late gradients are
not corrected. Each policy trains in virtual time with several learning rates, so that it is shown at its best and at a
common rate. Prints a table in Markdown: the mean accuracy of the seeds at the end, and the range if it is wide. A run
whose numbers are not finite any more counts as guessing. With --target the table has the virtual seconds to that accuracy,
the median of the seeds.

    bench/learning/rates.py                                                            mlp, 5 processor minutes
    bench/learning/rates.py --schedule step                                            the same with step decay
    bench/learning/rates.py --cluster equal --samples 240000 --target 0.84 --schedule constant --rates 0.05 0.0016
    bench/learning/rates.py --model alexnet_small --samples 60000 --rates 0.05 0.0125 0.003125      30 processor minutes
    bench/learning/rates.py --model resnet20 --samples 100000 --rates 0.1 0.025 0.00625               4 processor hours
"""

import argparse
import concurrent.futures
import itertools
import json
import math
import os
import pathlib
import statistics
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
GUESSING = 0.1  # one of ten classes
POLICIES = ["bsp", "asp", "ssp:3", "dssp:3-15", "elastic_bsp:15"]
STEP_DECAY = [0.667, 0.833]  # the DSSP paper divides the rate by ten at epochs 200 and 250 of 300


def simulate(args, rate, policy, seed):
    """Returns the final accuracy, or the seconds to the target. It returns None if a gradient was not finite any more."""
    settings = {
        "model.name": args.model, "train.samples": args.samples, "train.eval_every_samples": 4000 if args.target else 0,
        "optimizer.lr": rate, "optimizer.momentum": 0.9, "optimizer.momentum_scale": "none",
        "optimizer.lr_scale": "per_update", "optimizer.schedule.name": args.schedule,
    }
    if args.schedule == "step":
        settings["optimizer.schedule.at"] = STEP_DECAY
    if args.target:
        settings["train.target_accuracy"] = args.target
    command = [ROOT / "build/release/bin/paceline", "sim", "--train", ROOT / "examples/demo.toml", "--json",
               "--cluster", args.cluster, "--compare", policy, "--seed", seed, "--jobs", 1]
    for key, value in settings.items():
        command += ["--set", f"{key}={value}"]
    run = subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, check=False)
    told = json.loads(run.stdout)
    if run.returncode and "not finite" not in told["error"]["what"]:
        raise SystemExit(told["error"]["what"])
    metric = told["policies"][0]["seconds_to_target" if args.target else "test_accuracy"] if run.returncode == 0 else None
    print(policy, rate, seed, metric, file=sys.stderr, flush=True)
    return metric


def cell(accuracies):
    accuracies = [GUESSING if accuracy is None else accuracy for accuracy in accuracies]
    low, high = min(accuracies), max(accuracies)
    spread = f" ({100 * low:.0f} to {100 * high:.0f} %)" if high - low > 0.02 else ""
    return f"{100 * sum(accuracies) / len(accuracies):.1f} %{spread}"


def seconds_cell(seconds):
    median = statistics.median(math.inf if duration is None else duration for duration in seconds)
    return "never" if median == math.inf else f"{median:,.0f} s"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", default="mlp")
    parser.add_argument("--cluster", default="uneven4")
    parser.add_argument("--samples", type=int, default=120_000)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--schedule", default="cosine", choices=["cosine", "constant", "step"])
    parser.add_argument("--rates", type=float, nargs="+", default=[0.2, 0.1, 0.05, 0.025, 0.0125, 0.00625, 0.003125])
    parser.add_argument("--target", type=float, help="an accuracy, 0 to 1")
    parser.add_argument("--policies", nargs="+", default=POLICIES)
    args = parser.parse_args()
    runs = list(itertools.product(args.rates, args.policies, range(1, args.seeds + 1)))
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        found = dict(zip(runs, pool.map(lambda run: simulate(args, *run), runs)))
    print(f"| `{args.model}`, learning rate | " + " | ".join(f"{rate:g}" for rate in args.rates) + " |")
    print("|---" * (len(args.rates) + 1) + "|")
    show = seconds_cell if args.target else cell
    for policy in args.policies:
        cells = [show([found[rate, policy, seed] for seed in range(1, args.seeds + 1)]) for rate in args.rates]
        print(f"| `{policy}` | " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()
