#!/usr/bin/env python3
"""Do gradient codes pay? Six workers train `mlp` on Fashion-MNIST in virtual time, and some of them are late.

    PYTHONPATH=build/release/python .venv/bin/python bench/simulated/codes.py        a minute or two

Shown: the time to an accuracy one point below bsp's last one, of bsp's time (geometric mean of the seeds),
and the bytes pushed and pulled.
"""

import argparse
import math

from paceline import sim

STEP = 0.06
TAIL = {"step": {"distribution": "exponential", "min": STEP, "mean": 2 * STEP}, "count": 6}


def late(probability):
    """Each step takes ten times as long with that probability."""
    return {"step": STEP, "jitter": 0.05, "count": 6, "straggler": {"probability": probability, "factor": 10}}


ONE = ["bsp", "k_sync:5", "backup:1", "frc:s=1", "crc:s=1", "ye_abbe:s=1,d=3", "grouped:s=1,d=3"]
TWO = ["bsp", "k_sync:4", "backup:2", "frc:s=2", "crc:s=2", "ye_abbe:s=2,d=4", "grouped:s=2,d=6"]
CASES = {  # 1 - (1 - p)^6 is a half, or the mean number of stragglers is two
    "one late in half of the supersteps": (late(0.109), ONE),
    "two late on average": (late(1 / 3), TWO),
    "a small delay, one may be missing": (TAIL, ONE),
    "a small delay, two may be missing": (TAIL, TWO),
}


def seconds_to(run, target):
    return next(
        (evaluation["seconds"] for evaluation in run["evaluations"] if evaluation["test_accuracy"] >= target), math.inf
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--samples", type=int, default=60_000)
    args = parser.parse_args()
    settings = {
        "model.name": "mlp",
        "data.name": "fashion_mnist",
        "train.samples": args.samples,
        "train.eval_every_samples": args.samples // 60,
        "optimizer.lr": 0.2,
    }
    for name, (worker, policies) in CASES.items():
        result = sim.compare(sim.cluster({"workers": [worker]}), policies, train=settings, seeds=args.seeds)
        bsp = result["bsp"].by_seed
        print(f"\n{name}")
        for outcome in result.policies:
            ratios = []
            for run, other in zip(outcome.by_seed, bsp):
                target = other["evaluations"][-1]["test_accuracy"] - 0.01
                ratios.append(seconds_to(run, target) / seconds_to(other, target))
            mean = math.exp(sum(map(math.log, ratios)) / len(ratios))
            print(
                f"{outcome.policy:18}{mean:6.2f}{outcome.test_accuracy:8.4f}"
                f"{sum(outcome.bytes.values()) / 1e6:7.0f} MB",
                flush=True,
            )


if __name__ == "__main__":
    main()
