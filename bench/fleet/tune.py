"""Finds the best learning rate of the benchmark's long job for one machine.

    python bench/fleet/tune.py

Each run has the job's complete schedule. A loss needs no pacing and no idle machine. Like the benchmark, this needs
root. The script writes tuning.json. Copy the best learning rate into rows.py, and measure the row `long` again.
"""

import json
import pathlib
import sys
from statistics import mean

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from measure import measure
from rows import LONG_JOB, Cell

PATH = pathlib.Path(__file__).with_name("tuning.json")
LEARNING_RATES = (0.008, 0.012, 0.016, 0.024, 0.032)


def trial(lr: float) -> Cell:
    return LONG_JOB.reference(LONG_JOB.steps)._replace(lr=lr)


def saved_losses() -> dict[float, list[float]]:
    """Returns each seed's held-out loss, by learning rate. It has no entries if the job has changed since."""
    saved = json.loads(PATH.read_text())
    return {lr: saved[trial(lr).key] for lr in LEARNING_RATES if trial(lr).key in saved}


def best_learning_rate() -> float | None:
    losses = saved_losses()
    return min(losses, key=lambda lr: mean(losses[lr]), default=None)


def loss_of(cell: Cell, seed: int) -> float:
    entry = measure(cell, seed)
    if "error" in entry:
        sys.exit(f"The run with the learning rate {cell.lr} failed: {entry['error']}")
    print(json.dumps(entry), flush=True)
    return entry["loss"]


def main() -> None:
    losses = {cell.key: [loss_of(cell, seed) for seed in cell.seeds] for cell in map(trial, LEARNING_RATES)}
    PATH.write_text(json.dumps(losses, indent=1) + "\n")
    print(f"The best learning rate is {best_learning_rate()}. rows.py has {LONG_JOB.lr}.")


if __name__ == "__main__":
    main()
