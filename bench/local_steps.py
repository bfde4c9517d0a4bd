#!/usr/bin/env python3
"""How long does training take on a slow network, with and without local steps?

Four workers (steps of 20, 20, 20 and 60 ms) train a small MLP on Fashion-MNIST over a network on which
the pushes and fetches of all four take as long as five steps. Each seed has a network namespace of
its own, so this needs root.

    bench/local_steps.py                    about 20 minutes
    bench/local_steps.py --seeds 1 --schemes bsp local
"""

import argparse
import concurrent.futures
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[1]
FLOORS = [20, 20, 20, 60]  # ms
PARAMETERS = 109_386
EXCHANGE = 0.1  # seconds
RATE = 8 * 2 * 4 * len(FLOORS) * PARAMETERS / EXCHANGE  # bits a second
STEPS = 16

# The schemes do not share an optimizer, and no search chose these rates.
SCHEMES = {
    "bsp": {"sync.policy": "bsp", "optimizer.lr": 0.05, "optimizer.momentum": 0.9},
    "accumulated": {"sync.policy": "bsp", "optimizer.lr": 0.1, "optimizer.momentum": 0.9,
                    "train.batch_size": 4 * 32, "cluster.step_floor_ms": [4 * ms for ms in FLOORS]},
    "elastic": {"sync.policy": "elastic_bsp", "optimizer.lr": 0.05, "optimizer.momentum": 0.9},
    "local": {"sync.policy": "elastic_bsp", "sync.local_steps": STEPS, "optimizer.lr": 0.1},
    "waiting": {"sync.policy": "elastic_bsp", "sync.local_steps": STEPS, "optimizer.lr": 0.1, "sync.background": "false"},
}


def train(scheme, seed, args, folder):
    """Returns the summary of a run behind a link of RATE."""
    settings = {
        "run.seed": seed, "run.dir": folder, "model.name": "mlp", "train.samples": args.samples,
        "train.eval_every_samples": 8192, "train.target_accuracy": args.target,
        "optimizer.schedule.name": "cosine", "optimizer.schedule.warmup": 0.05,
        "cluster.transport": "tcp", "cluster.workers": len(FLOORS), "cluster.step_floor_ms": FLOORS,
    } | SCHEMES[scheme]
    config = folder / f"{scheme}-{seed}.toml"
    config.write_text("")
    command = [args.paceline / "paceline", "train", config, "--json"]
    for key, value in settings.items():
        command += ["--set", f"{key}={value}"]
    space = f"paceline-{seed}-{scheme}"
    subprocess.run(["ip", "netns", "add", space], check=True)
    try:
        inside = ["ip", "netns", "exec", space]
        subprocess.run([*inside, "ip", "link", "set", "lo", "mtu", "1500", "up"], check=True)
        subprocess.run([*inside, "tc", "qdisc", "add", "dev", "lo", "root", "tbf", "rate",
                        f"{RATE:.0f}bit", "burst", "64kb", "latency", "5s"], check=True)
        run = subprocess.run([*inside, *command], capture_output=True, text=True, check=False)
    finally:
        subprocess.run(["ip", "netns", "delete", space], check=True)
    if run.returncode != 0:
        sys.exit(run.stderr)
    return json.loads(run.stdout)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--paceline", type=pathlib.Path, metavar="FOLDER",
                        default=ROOT / "build/release/bin", help="of the programs")
    parser.add_argument("--schemes", nargs="+", choices=SCHEMES, default=list(SCHEMES))
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--samples", type=int, default=330_000)
    parser.add_argument("--target", type=float, default=0.87)
    args = parser.parse_args()
    joint = sum(1000 / ms for ms in FLOORS) * 32  # samples a second
    print(f"{args.samples} samples, target {args.target}, median of {args.seeds} seeds", flush=True)
    print("scheme       to target     in all  accuracy  joint speed used  MB sent")
    with tempfile.TemporaryDirectory() as folder:
        for scheme in args.schemes:
            with concurrent.futures.ThreadPoolExecutor(args.seeds) as pool:
                runs = list(pool.map(
                    lambda seed: train(scheme, seed, args, pathlib.Path(folder)),
                    range(1, args.seeds + 1)))

            def median(metric):
                return statistics.median(metric(run) for run in runs)

            reached = median(lambda run: run["seconds_to_target"] or float("inf"))
            print(f"{scheme:11} {reached:8.1f} s {median(lambda run: run['seconds']):8.1f} s"
                  f"{median(lambda run: run['test_accuracy']):10.4f}"
                  f"{median(lambda run: run['samples'] / run['seconds'] / joint):18.2f}"
                  f"{median(lambda run: (run['bytes']['pushed'] + run['bytes']['pulled']) / 1e6):9.0f}", flush=True)


if __name__ == "__main__":
    main()
