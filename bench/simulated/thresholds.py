#!/usr/bin/env python3
"""What does DynamicSSP's dynamic threshold give against fixed thresholds?

`dssp:S-S` has the fixed threshold S, and counts a worker's lead as `dssp:3-15` does. So only the threshold differs.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import live
from policies import CLUSTERS, SEEDS, STEPS

DYNAMIC = "dssp:3-15"
FIXED = (3, 4, 6, 9, 15)
# A steady straggler that needs a high threshold. No built-in cluster in the table has one.
VERY_SLOW = {"workers": [{"step": 1, "jitter": 0.05, "count": 3}, {"step": 10, "jitter": 0.05}]}


def column(cluster: str) -> list[str]:
    policies = ",".join([DYNAMIC, *(f"dssp:{threshold}-{threshold}" for threshold in FIXED)])
    options = ["--cluster", cluster, "--compare", policies, "--seeds", str(SEEDS), "--steps", str(STEPS)]
    outcomes = json.loads(subprocess.check_output([live.PACELINE, "sim", *options, "--json"]))["policies"]
    return [
        f"{outcome['batches_per_second'] / outcomes[0]['batches_per_second']:.2f}x "
        f"({outcome['staleness']['p95']:.0f}, {outcome['staleness']['max']:.0f})"
        for outcome in outcomes
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="also put the table into the documentation")
    args = parser.parse_args()
    names = ["dynamic, 3 to 15", *(f"fixed, {threshold}" for threshold in FIXED)]
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(VERY_SLOW, file)
        file.flush()
        rows = list(zip(names, *map(column, [*CLUSTERS, file.name]), strict=True))
    head = ["threshold", *(f"`{cluster}`" for cluster in CLUSTERS), "one of four is 10x slower"]
    text = f"""Each cell shows the throughput relative to `{DYNAMIC}`.
The parentheses hold the 95th percentile and the maximum of the staleness.
All values are means of {SEEDS} simulations with {STEPS:,} steps per worker.

{live.table(head, rows)}
"""
    print(text)
    if args.write:
        live.publish("docs/explanation/synchronisation.md", "thresholds", text)


if __name__ == "__main__":
    main()
