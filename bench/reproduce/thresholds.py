#!/usr/bin/env python3
"""What does DynamicSSP's dynamic threshold give against fixed thresholds?

`dssp:S-S` has the fixed threshold S, and counts a worker's lead as `dssp:L-U` does. So only the threshold differs.
`make reproduce` includes this experiment. It also runs alone.
"""

# ruff: noqa: E402
import argparse
import functools
import itertools
import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[1]))
import live
import numpy
import plan
import tables
from tables import Table
from trainings import Simulator

POLICY_SUFFIX = ",take_over=false"  # The tables of waiting and throughput compare only the thresholds.
SEEDS = 3
STEPS = 1000
HEADING = "Equal staleness"
FROM_ZERO = "dssp:0-15"
FIXED = {threshold: f"dssp:{threshold}-{threshold}" for threshold in range(16)}
TIE = 1  # Largest difference of two waiting times that is a tie, in points.
BUILT_IN = ("gpu_generations", "one_slow_of_eight", "shared_gpus", "heavy_tail", "stalls")
# A steady straggler that needs a high threshold. No built-in cluster in the tables has one.
VERY_SLOW = plan.constant("one of four is 10x slower", 1, 1, 1, 10)
CLUSTERS = (*BUILT_IN, VERY_SLOW)
GENERATIONS = plan.constant("two GPU generations", 1, 1, 1.9, 1.9)
TRAINED = (FROM_ZERO, FIXED[0], FIXED[1], plan.DYNAMIC)


class Outcome(NamedTuple):
    waiting: float  # percent
    throughput: float
    staleness: dict[str, float]


def title(cluster: str | plan.Cluster) -> str:
    return cluster if isinstance(cluster, str) else cluster.name


@functools.cache
def simulate(cluster: str | plan.Cluster) -> dict[str, Outcome]:
    policies = ",".join(policy + POLICY_SUFFIX for policy in (FROM_ZERO, plan.DYNAMIC, *FIXED.values()))
    command = [live.PACELINE, "sim", "--compare", policies, "--seeds", str(SEEDS), "--steps", str(STEPS), "--json"]
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        if isinstance(cluster, plan.Cluster):
            json.dump(cluster.spec(), file)
            file.flush()
            cluster = file.name
        runs = json.loads(subprocess.check_output([*command, "--cluster", cluster]))["policies"]
    return {
        run["policy"].removesuffix(POLICY_SUFFIX): Outcome(
            100 * run["wait_share_mean"], run["batches_per_second"], run["staleness"]
        )
        for run in runs
    }


def least_waiting(fixed: Sequence[Outcome], statistic: str, limit: float) -> float:
    """Returns the least waiting of the fixed thresholds whose staleness is at most `limit`.

    A mixture of two thresholds can have any mean between theirs. Its maximum is that of the higher threshold.
    """
    points = sorted((outcome.staleness[statistic], outcome.waiting) for outcome in fixed)
    waits = [waiting for staleness, waiting in points if staleness <= limit]
    if statistic == "mean":
        for low, high in itertools.combinations(points, 2):
            if low[0] < limit < high[0]:
                waits.append(float(numpy.interp(limit, *zip(low, high))))
    return min(waits)


class Duel(NamedTuple):
    """The waiting of both kinds of threshold at equal staleness, in percent."""

    dynamic: float
    fixed: float

    def result(self) -> str:
        if abs(self.dynamic - self.fixed) <= TIE:
            return "ties"
        return "wins" if self.dynamic < self.fixed else "loses"


def duel(cluster: str | plan.Cluster, statistic: str) -> Duel:
    outcomes = simulate(cluster)
    own = outcomes[FROM_ZERO]
    fixed = [outcomes[policy] for policy in FIXED.values()]
    return Duel(own.waiting, least_waiting(fixed, statistic, own.staleness[statistic]))


def equal_staleness() -> Table:
    def describe(outcome: Outcome) -> str:
        return f"{outcome.waiting:.1f}% ({outcome.staleness['mean']:.2f}, {outcome.staleness['max']:.0f})"

    rows = []
    for cluster in CLUSTERS:
        outcomes = simulate(cluster)
        duels = (duel(cluster, statistic) for statistic in ("mean", "max"))
        rivals = (f"{rival.fixed:.1f}%, <b>dynamic {rival.result()}</b>" for rival in duels)
        rows.append([title(cluster), describe(outcomes[FROM_ZERO]), *rivals, describe(outcomes[plan.DYNAMIC])])
    caption = f"""Each cell shows the share of the time in which workers wait.
The parentheses hold the mean and the maximum of the staleness.
The rival of {FROM_ZERO} is the best fixed threshold from 0 to {max(FIXED)} whose staleness is no higher.
For the mean, we also interpolate between two thresholds. A difference of up to {TIE} point is a tie.
All policies wait for late workers here, so only the thresholds differ.
All values are means of {SEEDS} simulations with {STEPS:,} steps per worker."""
    head = ["cluster", FROM_ZERO, "fixed, at equal mean", "fixed, at equal maximum", f"{plan.DYNAMIC} (the default)"]
    return Table(caption, head, rows)


def default_range() -> Table:
    def cell(outcomes: dict[str, Outcome], policy: str) -> str:
        ratio = outcomes[policy].throughput / outcomes[plan.DYNAMIC].throughput
        staleness = outcomes[policy].staleness
        return f"{ratio:.2f}x ({staleness['p95']:.0f}, {staleness['max']:.0f})"

    policies = {"dynamic, 3 to 15": plan.DYNAMIC} | {f"fixed, {lead}": FIXED[lead] for lead in (3, 4, 6, 9, 15)}
    rows = [[name, *(cell(simulate(cluster), policy) for cluster in CLUSTERS)] for name, policy in policies.items()]
    caption = f"""Each cell shows the throughput relative to `{plan.DYNAMIC}`.
The parentheses hold the 95th percentile and the maximum of the staleness.
All values are means of {SEEDS} simulations with {STEPS:,} steps per worker."""
    return Table(caption, ["threshold", *map(title, CLUSTERS)], rows)


@functools.cache
def learning(task: plan.Task, folder: Path) -> Table:
    setups = tuple(plan.Setup(GENERATIONS, policy) for policy in TRAINED)
    results = Simulator(task._replace(setups=setups), folder / "trainings").run(jobs=1)
    return tables.ranking(task, results, GENERATIONS)


def section(task: plan.Task, folder: Path) -> list[Table]:
    return [equal_staleness(), learning(task, folder)]


def markdown(*shown: Table) -> str:
    return "\n\n".join(table.markdown() for table in shown) + "\n"


def publish() -> None:
    live.publish("docs/explanation/reproduction.md", HEADING, markdown(equal_staleness()))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="also put the results into the documentation")
    args = parser.parse_args()
    folder = live.ROOT / "build/reproduce"
    print(markdown(default_range(), *section(plan.FASHION, folder)))
    if args.write:
        publish()


if __name__ == "__main__":
    main()
