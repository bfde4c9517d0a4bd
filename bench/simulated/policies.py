#!/usr/bin/env python3
"""How much throughput does each policy give up for fresher gradients?

This simulates built-in clusters for half a minute.
"""

import argparse
import json
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import live

CLUSTERS = ["gpu_generations", "one_slow_of_eight", "shared_gpus", "heavy_tail", "stalls"]
POLICIES = [
    "ssp:15",
    "dssp_literal:3-15",
    "dssp:3-15",
    "elastic_bsp:15",
    "ringmaster",
    "asp",
]
SEEDS = 3
STEPS = 1000


def column(cluster: str) -> list[str]:
    options = ["--cluster", cluster, "--compare", ",".join(POLICIES), "--seeds", str(SEEDS), "--steps", str(STEPS)]
    outcomes = json.loads(subprocess.check_output([live.PACELINE, "sim", *options, "--json"]))["policies"]
    return [f"{outcome['batches_per_second']:.2f} ({outcome['staleness']['max']:.0f})" for outcome in outcomes]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="also put the table into the documentation")
    args = parser.parse_args()
    rows = list(zip((f"`{policy}`" for policy in POLICIES), *map(column, CLUSTERS), strict=True))
    table = live.table(["policy", *(f"`{cluster}`" for cluster in CLUSTERS)], rows)
    text = f"""The table shows the applied batches per second, and the largest staleness in parentheses.
Both are means of {SEEDS} simulations with {STEPS:,} steps per worker.

{table}
"""
    print(text)
    if args.write:
        live.publish("docs/explanation/synchronisation.md", "throughput", text)


if __name__ == "__main__":
    main()
