"""The schedule of a shared evaluation, in virtual time."""

import math
import random

import conftest  # noqa: F401, it finds the package
import pytest
from paceline._adapters.evaluation_schedule import Schedule


def evaluate(costs, guessed, true):
    """Returns the main worker's time.

    It needs one tick for a unit of cost. The other arguments have the slowness of each helper.
    """
    schedule, now, polled = Schedule(costs, dict(enumerate(guessed))), 0, 0
    tasks, working, sent, inbox, results = {}, {}, set(), [], set()

    def tick():
        nonlocal now
        now += 1
        for rank, slowness in enumerate(true):
            wanted = [batch for batch in tasks.get(rank, []) if (rank, batch) not in sent]
            batch, ticks = working.pop(rank, (None, 0))
            if wanted:
                working[rank] = batch, ticks = (batch, ticks + 1) if batch in wanted else (wanted[0], 1)
                if ticks >= costs[batch] * slowness:
                    sent.add((rank, batch))
                    inbox.append((rank, batch, ticks))

    def poll():
        nonlocal polled
        for rank, batch, ticks in inbox:
            schedule.add_result(rank, batch, ticks, polled, now)
            results.add(batch)
        inbox.clear()
        polled = now

    for batch, cost in enumerate(costs):
        poll()
        if batch not in results and schedule.plan(batch, now):
            tasks = schedule.tasks
        began = now
        while batch not in results and now < schedule.deadline(batch, began):
            tick()
            poll()
        assert now - began <= cost
        if batch not in results:
            for _ in range(cost):
                tick()
            schedule.add_own(batch, cost)
    return now


@pytest.mark.parametrize("count", [2, 5, 24, 100])
def test_all_workers_finish_together(count):
    for seed in range(30):
        draw = random.Random(seed)
        costs = [draw.randint(10, 30) for _ in range(count)]
        slowness = draw.choices([0.5, 1, 1, 2, 3, 30], k=draw.randint(1, 5))
        best = sum(costs) / (1 + sum(1 / factor for factor in slowness))
        assert evaluate(costs, slowness, slowness) <= min(sum(costs), 1.03 * best + max(costs)), seed


@pytest.mark.parametrize("true", [0.2, 5, math.inf])
def test_a_wrong_guess_or_a_dead_helper_costs_one_batch_at_most(true):
    assert evaluate([10] * 100, [1, 1], [1, true]) <= 1000 / (2 + 1 / true) + 10
