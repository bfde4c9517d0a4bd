#!/usr/bin/env python3
"""Is the advice good? Asks `advise` about eight odd clusters, then tries all its candidates with new seeds.

    PYTHONPATH=build/release/python .venv/bin/python bench/advice.py       about 7 minutes

*Lost* is how much longer the advised policy takes to the target than the best one, in the geometric mean over
the same seeds. The time is that of the samples it needed, at the mean speed of the whole run: until the target, a few
unusually long steps would decide.
"""

import argparse
import contextlib
import math

import paceline
from paceline import sim

RACK = {"factor": 5, "every": 60, "lasts": 20}
CLUSTERS = {
    "one ten times slower": [{"step": 1, "jitter": 0.05, "count": 3}, {"step": 10, "jitter": 0.05}],
    "all different": [{"step": step, "jitter": 0.1} for step in (1, 1.5, 2.3, 3.4, 5)],
    "two, one three times slower": [{"step": 1, "jitter": 0.05}, {"step": 3, "jitter": 0.05}],
    "a step in fifty takes 20 times as long": [
        {"step": 1, "jitter": 0.05, "straggler": {"probability": 0.02, "factor": 20}, "count": 8}],
    "wandering speeds": [{"step": 1, "drift": {"sigma": 0.6, "over": 120}, "count": 6}],
    "two racks, slow in turn": [
        {"step": 1, "jitter": 0.05, "together": {"group": "left", **RACK}, "count": 4},
        {"step": 1, "jitter": 0.05, "together": {"group": "right", **RACK}, "count": 4}],
    "taken away and given back": [
        {"step": 1, "jitter": 0.05},
        {"step": 1, "jitter": 0.05, "preempted": {"every": 120, "lasts": 40, "dies": 1}, "count": 5}],
    "one behind a slow line": [
        {"step": 1, "jitter": 0.05, "count": 4},
        {"step": 1, "jitter": 0.05, "network": {"latency": 0.05, "bandwidth": 4e6}}],
}


def score(run, longest):
    """Returns the seconds to the target. A run that misses it counts as twice the longest."""
    if run["seconds_to_target"] is None:
        return 2 * longest
    needed = next(each["samples"] for each in run["evaluations"] if each["seconds"] >= run["seconds_to_target"])
    return needed / run["samples_per_second"]


def lost(cluster, advised, candidates, seeds):
    """Returns how much longer the advised policy takes than the best one, and the best one."""
    outcomes = []
    for candidate in candidates:
        with contextlib.suppress(paceline.Unavailable):  # with some seed too many workers are away for it
            outcomes += sim.compare(cluster, [candidate], train={}, seeds=seeds, seed=1001).policies
    longest = [max(outcome.by_seed[i]["seconds"] for outcome in outcomes) for i in range(seeds)]
    means = {outcome.policy: math.exp(sum(map(math.log, map(score, outcome.by_seed, longest))) / seeds) for outcome in outcomes}
    best = min(means, key=means.get)
    return means[advised] / means[best] - 1, best


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=20)
    parser.add_argument("--clusters", nargs="+", type=int, default=range(len(CLUSTERS)), help="their places, from 0")
    args = parser.parse_args()
    print("| cluster | advice | it says | seeds | the best | lost |\n|---|---|---|---|---|---|")
    for index in args.clusters:
        name = list(CLUSTERS)[index]
        cluster = sim.cluster({"name": name, "workers": CLUSTERS[name]})
        advice = sim.advise(cluster)
        candidates = [each["policy"] for each in advice.ranking]
        share, best = lost(cluster, advice.policy, candidates, args.seeds)
        print(f"| {name} | `{advice.policy}` | {advice.certainty} | {advice.ranking[0]['seeds']} | `{best}` "
              f"| {share:.1%} |", flush=True)


if __name__ == "__main__":
    main()
