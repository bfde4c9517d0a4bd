#!/usr/bin/env python3
"""How much of the workers' joint speed does a run use?

The joint speed is what the workers reach alone, added up. Each scheme trains a tiny model with `paceline run`.
A step only sleeps, so workers of any speed fit on two cores. Steps are steady, or vary by up to half, or the
first worker becomes twice as slow in the middle.

    bench/joint_speed.py                        about 4 minutes
    bench/joint_speed.py --speeds 1,1,1,3 --steps 16
"""

import argparse
import concurrent.futures
import itertools
import json
import os
import pathlib
import random
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[1]
FAST = 0.05  # seconds a step
KINDS = ("steady", "varying", "slower")


def train(times, kind, batches, out):
    """Runs one worker, and writes how many steps a second it would have made alone, on average."""
    import paceline
    import torch

    model = torch.nn.Linear(10, 10)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    data = torch.randn(batches, 10)
    loader = torch.utils.data.DataLoader(data, batch_size=1)
    model, optimizer, loader = paceline.prepare(model, optimizer, loader)
    rank = paceline.rank()
    chance = random.Random(rank)
    middle = batches / sum(1 / each for each in times) / 2
    took, began = [], time.monotonic()
    for inputs in loader:
        start = time.monotonic()
        seconds = times[rank]
        if kind == "varying":
            seconds *= chance.uniform(0.5, 1.5)
        if kind == "slower" and rank == 0 and start - began > middle:
            seconds *= 2
        model(inputs).square().mean().backward()
        optimizer.step()
        time.sleep(max(0.0, start + seconds - time.monotonic()))  # imitates a slow machine
        took.append(time.monotonic() - start)
    # Steps of the second half may take longer: so the speed alone is a mean over time.
    whole = time.monotonic() - began
    half = [t for t, at in zip(took, itertools.accumulate(took), strict=True) if at <= middle]
    rest = took[len(half):]
    share = min(1.0, middle / whole)
    speed = share * len(half) / sum(half) + (1 - share) * len(rest) / sum(rest) if half and rest \
        else len(took) / sum(took)
    (out / f"{rank}.json").write_text(json.dumps(speed))


def measure(scheme):
    speeds, steps, kind, seconds = scheme
    times = [FAST * each for each in speeds]
    batches = int(seconds * sum(1 / each for each in times))
    with tempfile.TemporaryDirectory() as folder:
        words = [ROOT / "build/release/bin/paceline", "run", "-n", len(speeds), "--local-steps", steps]
        words += ["--set", f"run.dir={folder}/runs", __file__, "--worker", json.dumps(times), kind]
        words += [batches, folder]
        path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
        subprocess.run([str(word) for word in words], check=True, capture_output=True,
                       env=os.environ | {"PATH": path})
        summary = json.loads((pathlib.Path(folder) / "runs/latest/summary.json").read_text())
        alone = sum(json.loads(path.read_text()) for path in pathlib.Path(folder).glob("?.json"))
    return summary["batches"] / summary["seconds"] / alone


def main():
    parser = argparse.ArgumentParser(description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--speeds", nargs="+", default=["1,1,1,3", "1,1,2,10"], help="step times")
    parser.add_argument("--steps", nargs="+", type=int, default=[16, 4], help="local steps")
    parser.add_argument("--seconds", type=float, default=40, help="of each run")
    parser.add_argument("--jobs", type=int, default=3, help="runs at once")
    args = parser.parse_args()
    schemes = [([float(each) for each in speeds.split(",")], steps, kind, args.seconds)
               for speeds in args.speeds for steps in args.steps for kind in KINDS]
    with concurrent.futures.ThreadPoolExecutor(args.jobs) as pool:
        shares = list(pool.map(measure, schemes))
    print(f"{'step times':14}{'local steps':>12}" + "".join(f"{kind:>10}" for kind in KINDS))
    for at in range(0, len(schemes), len(KINDS)):
        speeds, steps, _, _ = schemes[at]
        name = ", ".join(f"{each:g}" for each in speeds)
        print(f"{name:14}{steps:>12}" + "".join(f"{each:>10.3f}" for each in shares[at:at + len(KINDS)]))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--worker"]:
        train(json.loads(sys.argv[2]), sys.argv[3], int(sys.argv[4]), pathlib.Path(sys.argv[5]))
    else:
        main()
