#!/usr/bin/env python3
"""How far below its bound lies the regret of a policy?

The simulator says which version of the model each gradient comes from, on four heterogeneous workers. With these
versions, subgradient descent solves a convex problem: the geometric median of given points (1-Lipschitz).
Prints the regret beside the bound of Ho et al. 2013, theorem 1 (docs/explanation/learning.md), and beside the regret
of a model that never moves. Where that lies under the bound too, the bound says nothing.

    PYTHONPATH=build/release/python .venv/bin/python bench/simulated/regret.py        half a minute
"""

import collections
import math

import numpy

from paceline import sim

DIAMETER = 2  # of a ball with all models in it
SPREAD = 0.25  # distance of the points from their centre, which lies 1 from the first model
FACTOR = DIAMETER / math.sqrt(2)  # F: half of the squared distance of two models is at most F^2
POLICIES = {"ssp:0": 0, "ssp:3": 3, "dssp:3-15": 15, "elastic_bsp:15": None, "asp": None}  # s; None: as measured


def geometric_median(points):
    """This is Weiszfeld's algorithm."""
    median = points.mean(axis=0)
    for _ in range(200):
        weights = 1 / numpy.maximum(numpy.linalg.norm(points - median, axis=1), 1e-12)
        median = weights @ points / weights.sum()
    return median


def longest_superstep(pushes):
    """Returns a worker's maximum of steps between two barriers. Only a barrier's update has several pushes."""
    max_steps, steps = 0, collections.Counter()
    for workers in numpy.split(
        pushes["worker"], numpy.flatnonzero(numpy.diff(pushes["version"] + pushes["staleness"])) + 1
    ):
        steps.update(workers.tolist())
        if len(workers) > 1:
            max_steps, steps = max(max_steps, *steps.values()), collections.Counter()
    return max_steps


def loss(versions, step, points):
    """Returns the sum over all steps.

    `versions` has each gradient's version, in the order in which they are applied.
    """
    models = [numpy.zeros(points.shape[1])]
    losses = []
    for t, (version, point) in enumerate(zip(versions, points), 1):
        away = models[version] - point
        losses.append(numpy.linalg.norm(away))
        models.append(models[-1] - step / math.sqrt(t) * away / max(losses[-1], 1e-12))
    middle = (numpy.min(models, axis=0) + numpy.max(models, axis=0)) / 2
    assert numpy.linalg.norm(models - middle, axis=1).max() <= DIAMETER / 2, (
        "the theorem wants models that stay near each other"
    )
    return sum(losses)


def main():
    workers = 4
    cluster = sim.cluster({"name": "uneven", "workers": [{"step": step, "jitter": 0.1} for step in (1, 1.1, 1.3, 2)]})
    print("| policy | s | gradients | regret | bound | a model that never moves |\n|---|---|---|---|---|---|")
    for policy, s in POLICIES.items():
        for steps in (2500, 25_000):
            outcome = sim.compare(cluster, [policy], steps=steps)
            pushes = outcome.pushes(policy)
            # An update may hold several pushes. Here they are applied one by one.
            _, first, update = numpy.unique(pushes["applied"], return_index=True, return_inverse=True)
            versions = numpy.append(first, len(update))[numpy.minimum(pushes["version"], len(first))]
            lead = s if s is not None else longest_superstep(pushes) or int(outcome[policy].clock_gap_max)
            points = numpy.random.default_rng(1).normal(size=(len(versions), 10))
            points *= SPREAD / numpy.linalg.norm(points, axis=1)[:, None]
            points[:, 0] += 1
            best = numpy.linalg.norm(points - geometric_median(points), axis=1).sum()
            unmoved = numpy.linalg.norm(points, axis=1).sum() - best
            size = 2 * (lead + 1) * workers
            found = loss(versions, FACTOR / math.sqrt(size), points) - best
            bound = 4 * FACTOR * math.sqrt(size * len(versions))
            print(f"| `{policy}` | {lead} | {len(versions):,} | {found:,.0f} | {bound:,.0f} | {unmoved:,.0f} |")


if __name__ == "__main__":
    main()
