#!/usr/bin/env python3
"""What do checkpoints cost?

Two workers train a network of 25 million parameters with momentum, in turns with and without checkpoints. Prints the
seconds that a checkpoint adds, and their share if one is written every minute.

    bench/system/checkpoint.py                 about 7 minutes; needs the target large_worker
"""

import argparse
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]


def train(programs, steps, every):
    """Returns the seconds of training, and how many checkpoints were written meanwhile."""
    with tempfile.TemporaryDirectory() as folder:
        settings = {
            "run.dir": folder,
            "run.seed": 1,
            "run.checkpoint_every": every,
            "train.samples": steps * 64,
            "train.batch_size": 32,
            "train.evaluate": "false",
            "optimizer.lr": 0.01,
            "optimizer.momentum": 0.9,
            "cluster.workers": 2,
            "model.program": programs / "large_worker",
        }
        config = pathlib.Path(folder) / "run.toml"
        config.write_text("")
        command = [programs / "paceline", "train", config, "--sync", "bsp", "--json"]
        for key, value in settings.items():
            command += ["--set", f"{key}={value}"]
        run = subprocess.run(command, capture_output=True, text=True, check=False)
    if run.returncode != 0:
        sys.exit(run.stderr)
    summary = json.loads(run.stdout)
    return summary["seconds"], summary["checkpoints"]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--paceline", type=pathlib.Path, default=ROOT / "build/release/bin", help="folder of the programs"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--steps", type=int, default=200)
    args = parser.parse_args()
    costs = []
    for _ in range(args.rounds):
        without, _ = train(args.paceline, args.steps, 0)
        seconds, written = train(args.paceline, args.steps, 5)
        if written == 0:
            sys.exit("no checkpoint was written: give more --steps")
        costs.append((seconds - without) / written)
        print(f"without {without:.1f} s, with {written} checkpoints {seconds:.1f} s")
    cost = statistics.median(costs)
    print(f"a checkpoint adds {cost:.2f} s; one a minute takes {cost / 60:.1%} of the time")


if __name__ == "__main__":
    main()
