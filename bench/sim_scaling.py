#!/usr/bin/env python3
"""Measures how much more an event of the simulator costs with 10,000 workers than with 100.

The goal is a ratio of at most 4 under each policy. Both sizes simulate the same number of pushes.
Each cost is the least processor time of the repeats, which filters out other load on the machine.

    bench/sim_scaling.py        takes about a minute
"""

import argparse
import json
import pathlib
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[1]
POLICIES = ["bsp", "asp", "ssp:3", "elastic_bsp"]
SMALL, LARGE = 100, 10_000


def microseconds_per_event(program: str, policy: str, workers: int, pushes: int) -> float:
    command = [program, "sim", "--workers", str(workers), "--steps", str(pushes // workers), "--compare", policy]
    done = subprocess.run([*command, "--json"], check=True, capture_output=True, text=True)
    return 1e6 / float(json.loads(done.stdout)["policies"][0]["events_per_second"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", default=str(ROOT / "build/release/bin/paceline-lab"))
    parser.add_argument("--pushes", type=int, default=200_000, help="of each run (default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=2)
    args = parser.parse_args()
    print(f"{'policy':12} {f'us at {SMALL}':>12} {f'us at {LARGE}':>12} {'ratio':>6}")
    for policy in POLICIES:
        small, large = (
            min(microseconds_per_event(args.program, policy, workers, args.pushes) for _ in range(args.repeats))
            for workers in (SMALL, LARGE)
        )
        print(f"{policy:12} {small:12.2f} {large:12.2f} {large / small:6.1f}", flush=True)


if __name__ == "__main__":
    main()
