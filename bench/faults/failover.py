#!/usr/bin/env python3
"""How long does a run stand still when a process dies?

Trains a small MLP under bsp with `paceline train`: four workers, steps of 50 ms, a checkpoint every second. Kills
(SIGKILL) a worker, a server and the coordinator in turn, each several times. Prints for each role the median and the
longest time from the kill to the next update, and whether the model has the same bits as one that was trained in
peace.

    bench/faults/failover.py --kills 10
"""

import argparse
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
_STEP = 0.05  # seconds
_EVERY = 5  # seconds between two kills: all are back, and have trained for a while
# seconds, the median; a coordinator is started again after 1 s
_LIMITS = {"worker": 0.25, "server": 3, "coordinator": 3}


def updates(folder):
    """Returns when updates were decided, in seconds of the run. Each coordinator writes a file of its own."""
    times = []
    for path in folder.glob("decisions*.jsonl"):
        for line in path.read_text().split("\n")[:-1]:
            decision = json.loads(line)
            if decision["apply"]:
                times.append(decision["now"] * 1e-9)
    return sorted(times)


def start(args, settings, folder):
    command = [args.paceline / "paceline", "train", ROOT / "examples/demo.toml", "--sync", "bsp"]
    for key, value in (settings | {"run.dir": folder}).items():
        command += ["--set", f"{key}={value}"]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def model_of(run, folder):
    """Returns the model's SHA-256, once the run has ended."""
    if run.wait(600):
        sys.exit(f"the run ended with {run.returncode}")
    return json.loads((folder / "latest/summary.json").read_text())["param_sha256"]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--paceline", type=pathlib.Path, default=ROOT / "build/release/bin", help="folder of the programs"
    )
    parser.add_argument("--kills", type=int, default=10, help="of each role")
    args = parser.parse_args()

    steps = round((len(_LIMITS) * args.kills + 2) * _EVERY / _STEP)
    settings = {
        "cluster.workers": 4,
        "train.batch_size": 32,
        "train.samples": steps * 4 * 32,
        "model.name": "mlp",
        "optimizer.lr": 0.01,
    }
    kills = {role: [] for role in _LIMITS}
    with tempfile.TemporaryDirectory() as base:
        base = pathlib.Path(base)
        run = start(
            args,
            settings
            | {"run.checkpoint_every": 1, "cluster.restarts": 100_000, "cluster.step_floor_ms": [1000 * _STEP] * 4},
            base / "disturbed",
        )
        folder = base / "disturbed/latest"
        while not (folder / "metrics.jsonl").exists() or len(updates(folder)) < 20:
            if run.poll() is not None:
                raise SystemExit("the run ended before it trained")
            time.sleep(0.1)  # Only the run's files show that it trains.
        for _ in range(args.kills):
            for role, times in kills.items():
                time.sleep(_EVERY)  # the run trains on
                listing = json.loads((folder / "processes.json").read_text())
                process = next(entry for entry in listing["processes"] if entry["role"] == role)
                times.append((time.monotonic_ns() - listing["epoch_nanoseconds"]) * 1e-9)
                os.kill(process["pid"], signal.SIGKILL)
        disturbed = model_of(run, base / "disturbed")
        when = updates(folder)
        is_same = (
            model_of(start(args, settings | {"cluster.step_floor_ms": [0] * 4}, base / "calm"), base / "calm")
            == disturbed
        )
    interval = statistics.median(b - a for a, b in zip(when, when[1:]))
    print(f"seconds from a kill to the next update; undisturbed there is one each {interval:.3f} s")
    is_wrong = not is_same
    for role, times in kills.items():
        gaps = [next(moment for moment in when if moment > at) - at for at in times]
        # An update that was decided already may still come, so the next two are looked at.
        gaps = [max(gap, next(b - a for a, b in zip(when, when[1:]) if a > at)) for gap, at in zip(gaps, times)]
        print(
            f"{role:<12} median {statistics.median(gaps):.2f}  longest {max(gaps):.2f}  of {len(gaps)}, "
            f"at most {_LIMITS[role]} allowed"
        )
        is_wrong |= statistics.median(gaps) > _LIMITS[role]
    print(
        f"after {sum(map(len, kills.values()))} kills and {steps} updates the model has "
        f"{'the same' if is_same else 'OTHER'} bits"
    )
    sys.exit(is_wrong)


if __name__ == "__main__":
    main()
