#!/usr/bin/env python3
"""Is each sample applied exactly once, whoever is killed?

A PyTorch script trains a model that counts: sample i lowers parameter i by 1, and an update of k pushes lowers it by
1/k. So the servers' parameters say how often each one was applied. Meanwhile processes of all roles are killed in turn
(SIGKILL).

    bench/faults/applied_once.py
    bench/faults/applied_once.py --sync asp ssp:3 --kills 100
"""

import argparse
import collections
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

import safetensors.numpy
from soak import words_of

ROOT = pathlib.Path(__file__).resolve().parents[2]
_ROLES = ["worker", "coordinator", "server"]
_EVERY = 2  # seconds between two kills
_FLOOR = 0.02  # seconds of a step
_WORKERS = 4


def count(samples):
    """Each worker runs this function as its script."""
    import torch

    import paceline

    model = torch.nn.Embedding(samples, 1, _weight=torch.zeros(samples, 1))
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    loader = torch.utils.data.DataLoader(range(samples), shuffle=True)
    model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    for rows in loader:
        optimizer.zero_grad()
        model(rows).sum().backward()
        optimizer.step()


def run_under_fire(args, policy, base):
    """Returns how far each sample has moved its parameter (float32 [samples]), and the kills."""
    samples = int((args.kills + 2) * _EVERY / _FLOOR * _WORKERS)
    settings = {"run.dir": base, "cluster.restarts": 100_000, "optimizer.lr_scale": "per_update"}
    command = [
        args.paceline.resolve() / "paceline",
        "run",
        "-np",
        _WORKERS,
        "--sync",
        policy,
        "--step-floor-ms",
        1000 * _FLOOR,
        *words_of(settings),
        __file__,
        "--count",
        samples,
    ]
    errors = base / "errors"
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    run = subprocess.Popen(
        list(map(str, command)),
        stdout=subprocess.DEVNULL,
        stderr=errors.open("w"),
        cwd=base,
        env=os.environ | {"PATH": path, "OMP_NUM_THREADS": "1"},
    )
    folder = base / "latest"
    kills = collections.Counter()
    while run.poll() is None and kills.total() < args.kills:
        time.sleep(_EVERY)  # the run trains on
        if not (folder / "metrics.jsonl").exists() or not (folder / "metrics.jsonl").stat().st_size:
            continue  # it has not begun
        processes = json.loads((folder / "processes.json").read_text())["processes"]
        role = _ROLES[kills.total() % len(_ROLES)]
        victims = [process for process in processes if process["role"] == role]
        if victims:
            os.kill(victims[kills.total() // len(_ROLES) % len(victims)]["pid"], 9)
            kills[role] += 1
    if run.wait(600):
        sys.exit(f"{policy}: the run failed: {errors.read_text()}")
    summary = json.loads((folder / "summary.json").read_text())
    (parameters,) = safetensors.numpy.load_file(folder / summary["model_file"]).values()
    return -parameters.reshape(-1), kills


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--paceline", type=pathlib.Path, default=ROOT / "build/release/bin", help="folder of the programs"
    )
    parser.add_argument("--sync", nargs="+", default=["asp", "ssp:3", "dssp:3-15", "elastic_bsp:15"], metavar="POLICY")
    parser.add_argument("--kills", type=int, default=30)
    parser.add_argument("--count", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.count:
        count(args.count)
        return
    is_wrong = False
    for policy in args.sync:
        with tempfile.TemporaryDirectory() as base:
            moved, kills = run_under_fire(args, policy, pathlib.Path(base))
        sizes = collections.Counter()  # Samples, by the number of pushes in their update.
        strange = 0
        for by, samples in collections.Counter(moved.round(4).tolist()).items():
            size = round(1 / by) if by > 0 else 0
            is_once = size > 0 and abs(by - 1 / size) < 1e-3
            # A sample in two updates of four pushes looks like a sample in one update of two. But then the count does
            # not fit.
            is_once &= samples % size == 0 if size else False
            sizes[size] += samples * is_once
            strange += samples * (not is_once)
        print(
            f"{policy:<18} {kills.total()} kills {dict(kills)}: "
            f"{sizes.total()} samples applied once {dict(sorted(sizes.items()))}, "
            f"{strange} otherwise",
            flush=True,
        )
        is_wrong |= strange > 0 or kills.total() < args.kills
    sys.exit(is_wrong)


if __name__ == "__main__":
    main()
