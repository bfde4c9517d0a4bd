#!/usr/bin/env python3
"""Do unequal machines together train as fast as the sum of what each can do alone?

Workers of different speeds train examples/fashion_mnist.py. First each of them trains alone for a while, then all
train together, with the settings that a PyTorch script gets by itself. Prints batches a second, their ratio, and the
final accuracy beside that of one process with the same number of samples.

    bench/sum_of_parts.py                           about 10 minutes
    bench/sum_of_parts.py --speeds 1,1,2,10 --seeds 1

A machine's speed is imitated by the least time that its batches take, so that two cores are enough.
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

ROOT = pathlib.Path(__file__).resolve().parents[1]
FAST = 20  # ms a batch of the fastest
ALONE = 12  # seconds


def run(folder, floors, *words, stop_after=None):
    """Returns the run's summary, the accuracies that it printed, and the CPU seconds that it took."""
    command = [ROOT / "build/release/bin/paceline", "run", "-np", str(len(floors))]
    command += ["--step-floor-ms", ",".join(map(str, floors)), "--set", f"run.dir={folder}/runs"]
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    before = os.times()
    errors = pathlib.Path(folder) / "errors"
    process = subprocess.Popen([*command, ROOT / "examples/fashion_mnist.py", *words], cwd=folder, text=True,
                               stdout=subprocess.PIPE, stderr=errors.open("w"), env=os.environ | {"PATH": path})
    if stop_after:
        while " a second: " not in errors.read_text():
            time.sleep(0.1)
        time.sleep(stop_after)  # what is measured
        process.send_signal(signal.SIGTERM)
    output, _ = process.communicate()
    if process.returncode != (143 if stop_after else 0):
        sys.exit(errors.read_text())
    after = os.times()
    cpu = after.children_user + after.children_system - before.children_user - before.children_system
    return json.loads((pathlib.Path(folder) / "runs/latest/summary.json").read_text()), output, cpu


def accuracy(output):
    return float(output.split(": ")[-1].split()[0])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--speeds", nargs="+", default=["1,1,1,3", "1,1,2,10"], help="times of a batch")
    parser.add_argument("--seeds", type=int, default=2)
    parser.add_argument("--epochs", type=int, default=5)
    args = parser.parse_args()
    alone, single = {}, []
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(1, args.seeds + 1):
            words = ["--epochs", str(args.epochs), "--seed", str(seed)]
            environment = os.environ | {"PYTHONPATH": str(ROOT / "build/release/python")}
            output = subprocess.run([sys.executable, ROOT / "examples/fashion_mnist.py", *words], cwd=folder, text=True,
                                    check=True, stdout=subprocess.PIPE, env=environment).stdout
            single.append(accuracy(output[output.rindex("epoch"):]))
        print(f"one process: {statistics.mean(single):.2f} % right", flush=True)
        print("batch times      alone, added up   together   ratio   cores   local steps   right", flush=True)
        for speeds in args.speeds:
            floors = [FAST * int(each) for each in speeds.split(",")]
            for floor in set(floors) - set(alone):
                summary, _, _ = run(folder, [floor], stop_after=ALONE)
                alone[floor] = summary["batches"] / summary["seconds"]
            parts = sum(alone[floor] for floor in floors)
            for seed in range(1, args.seeds + 1):
                summary, output, cpu = run(folder, floors, "--epochs", str(args.epochs), "--seed", str(seed))
                rate = summary["batches"] / summary["seconds"]
                print(f"{speeds:16}{parts:12.1f}/s{rate:13.1f}/s{rate / parts:8.3f}{cpu / summary['seconds']:8.2f}"
                      f"{summary['local_steps']:14}{accuracy(output[output.rindex('epoch'):]):8.2f} %", flush=True)


if __name__ == "__main__":
    main()
