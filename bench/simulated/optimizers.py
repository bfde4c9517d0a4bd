#!/usr/bin/env python3
"""Does each optimizer learn as much under DynamicSSP as on one machine?

Four unequal simulated workers train a small network on Fashion-MNIST for two epochs. BSP makes the steps of one
machine. Each learning rate is the best one under BSP, within a factor of about three, except for Adadelta's default
of 1, at which staleness does little harm. The last column has none of the servers' corrections.
The script takes two minutes, and fails if DynamicSSP ends more than 2% above one machine's test loss.
"""

import json
import statistics
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import live

OPTIMIZERS = [
    "name=adam lr=0.01",
    "name=adam lr=0.01 amsgrad=true",
    "name=radam lr=0.03",
    "name=adadelta lr=1",
    "name=rmsprop lr=0.003",
    "name=rmsprop lr=0.003 centered=true",
    "name=rmsprop lr=0.001 momentum=0.9",
    "name=rmsprop lr=0.001 momentum=0.9 centered=true",
]
TOO_FAST = ["name=adadelta lr=3"]  # Stale gradients need a lower rate than this best one of one machine.
UNCORRECTED = "lr_scale=per_update momentum_scale=none"
JOB = ["train.epochs=2", "train.batch_size=32", "train.eval_every_samples=0"]
SEEDS = 3
MAX_HARM = 0.02


def loss_of(policy: str, optimizer: str) -> float:
    options = dict(word.split("=") for word in f"momentum=0 weight_decay=0 {optimizer}".split())
    settings = [*JOB, *(f"optimizer.{key}={value}" for key, value in options.items())]
    command = [str(live.PACELINE), "sim", "--train=fashion_mnist", "--cluster=uneven4", "--json"]
    command += [f"--compare={policy}", f"--seeds={SEEDS}", *(f"--set={setting}" for setting in settings)]
    [outcome] = json.loads(subprocess.check_output(command))["policies"]
    return statistics.mean(float(seed["evaluations"][-1]["test_loss"]) for seed in outcome["by_seed"])


def main() -> None:
    rows, harmed = [], []
    for optimizer in OPTIMIZERS + TOO_FAST:
        alone = loss_of("bsp", optimizer)
        harm, uncorrected = (loss_of("dssp", f"{optimizer} {more}") / alone - 1 for more in ("", UNCORRECTED))
        rows.append((optimizer, f"{alone:.4f}", f"{harm:+.1%}", f"{uncorrected:+.1%}"))
        if harm > MAX_HARM and optimizer in OPTIMIZERS:
            harmed.append(optimizer)
    print(live.table(["optimizer", "one machine's test loss", "`dssp`", "`dssp`, uncorrected"], rows))
    if harmed:
        sys.exit(f"more than {MAX_HARM:.0%} above one machine: {', '.join(harmed)}")


if __name__ == "__main__":
    main()
