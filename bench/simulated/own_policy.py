#!/usr/bin/env python3
"""How much longer does a simulation take with a policy in Python? 1,000 workers, processor time, in turns.

PYTHONPATH=build/release/python .venv/bin/python bench/simulated/own_policy.py       about half a minute
"""

import pathlib
import statistics
import sys
import time

from paceline import sim

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "tests/python"))
import own_policies  # noqa: E402  the same rules as the library's


def seconds(policy):
    began = time.process_time()
    sim.compare(sim.cluster(1000), [policy], steps=40)
    return time.process_time() - began


def main():
    print("| policy | built in, s | in Python, s | ratio |\n|---|---|---|---|")
    for name, own in {"bsp": own_policies.BSP, "asp": own_policies.ASP}.items():
        pairs = [(seconds(name), seconds(own)) for _ in range(7)]
        ours, python = (statistics.median(column) for column in zip(*pairs))
        print(f"| `{name}` | {ours:.2f} | {python:.2f} | {statistics.median(b / a for a, b in pairs):.2f} |")


if __name__ == "__main__":
    main()
