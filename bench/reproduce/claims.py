"""Decides the claims about DynamicSSP and ElasticBSP."""

import itertools
import math
from collections.abc import Callable
from statistics import fmean
from typing import NamedTuple

import plan
from trainings import GUESSING, Curve, Results

FASTER = 1.1  # Minimum speed-up that counts.
HIGHER = 0.5  # Minimum gain that counts, in points.


class Case(NamedTuple):
    name: str
    measured: str
    holds: list[bool]  # by seed

    def answer(self) -> str:
        return "yes" if all(self.holds) else "seeds disagree" if any(self.holds) else "no"


class Claim(NamedTuple):
    text: str
    cases: list[Case]

    def verdict(self) -> str:
        answers = {case.answer() for case in self.cases}
        if "yes" in answers:
            return "reproduced" if len(answers) == 1 else "in part"
        # Our trials are smaller than those of the theses, so they cannot refute a claim.
        return "not reproduced" if answers == {"no"} else "open"


def seconds_to(curve: Curve, target: float) -> float:
    """Interpolates between two evaluations. Returns infinity if the curve never reaches `target` percent."""
    for (begin, low), (end, high) in itertools.pairwise(zip(curve.seconds, curve.accuracy)):
        if low < target <= high:
            return begin + (end - begin) * (target - low) / (high - low)
    return math.inf


def speedup(ours: Curve, rival: Curve) -> float:
    """Compares the times to an accuracy that both reach, as both papers do.

    Returns NaN if one of them has learned nothing.
    """
    target = min(ours.accuracy[-1], rival.accuracy[-1])
    return seconds_to(rival, target) / seconds_to(ours, target) if target > GUESSING else math.nan


def gain(ours: Curve, rival: Curve) -> float:
    return ours.accuracy[-1] - rival.accuracy[-1]


class Measure(NamedTuple):
    compare: Callable[[Curve, Curve], float]
    tie: float  # Value for two equal curves.
    number_format: str
    unit: str

    def by_seed(self, results: Results, contest: plan.Contest) -> list[float]:
        return list(map(self.compare, results[contest.ours].curves, results[contest.rival].curves))

    def mean(self, results: Results, contest: plan.Contest) -> str:
        mean = fmean(self.by_seed(results, contest))
        return "diverged" if math.isnan(mean) else f"{mean:{self.number_format}}{self.unit}"

    def spread(self, results: Results, contest: plan.Contest) -> str:
        values = self.by_seed(results, contest)
        low, high = (f"{value:{self.number_format}}{self.unit}" for value in (min(values), max(values)))
        return f"{low} to {high}"

    def case(self, results: Results, contest: plan.Contest, minimum: float) -> Case:
        """A case holds if the mean reaches `minimum`, and no seed loses to the rival."""
        values = self.by_seed(results, contest)
        seeds = ", ".join(f"{value:{self.number_format}}" for value in values)
        holds = [fmean(values) >= minimum and value >= self.tie for value in values]
        return Case(contest.name, f"{self.mean(results, contest)} ({seeds})", holds)


SPEED = Measure(speedup, 1, ".2f", "x")
ACCURACY = Measure(gain, 0, "+.1f", " points")


class Question(NamedTuple):
    """A claim, with the contests that test it as published and in Paceline."""

    text: str
    measure: Measure
    minimum: float
    published: list[plan.Contest]
    default: list[plan.Contest]

    def cases(self, results: Results, contests: list[plan.Contest]) -> list[Case]:
        return [self.measure.case(results, contest, self.minimum) for contest in contests if contest.ours in results]


DYNAMIC = (plan.DYNAMIC_PUBLISHED, plan.DYNAMIC_DEFAULT)
ELASTIC = (plan.ELASTIC_PUBLISHED, plan.ELASTIC_DEFAULT)
QUESTIONS = [
    Question("DynamicSSP converges faster than SSP", SPEED, FASTER, *DYNAMIC),
    Question("DynamicSSP reaches a higher accuracy", ACCURACY, HIGHER, *DYNAMIC),
    Question(f"ElasticBSP converges {plan.CLAIMED_SPEEDUP}x as fast as BSP", SPEED, plan.CLAIMED_SPEEDUP, *ELASTIC),
    Question(f"ElasticBSP ends {plan.CLAIMED_GAIN} points higher", ACCURACY, plan.CLAIMED_GAIN, *ELASTIC),
]
