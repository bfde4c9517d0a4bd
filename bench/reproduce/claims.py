"""Decides the claims of both abstracts."""

import itertools
import json
import math
import subprocess
from collections.abc import Callable
from typing import NamedTuple

import live
import numpy
from paceline.codes import Code
from paceline.errors import InvalidArgument
from trainings import EQUAL, GUESSING, ONE_SLOW, PAPER_RATE, STEADY_GPUS, TWO_GPUS, Curve, Results, best_rate

FASTER = 1.1  # Least speed-up that counts.
HIGHER = 0.5  # Least gain that counts, in points.
EXACT = 1e-3  # Largest relative error that counts as rounding.
WORKERS, SAMPLES, ROWS, COLUMNS = 6, 16, 1024, 1024  # SAMPLES is the size of one partition of the batch.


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
        return "refuted" if answers == {"no"} else "open"


class Contest(NamedTuple):
    name: str
    ours: list[Curve]  # by seed
    rival: list[Curve]

    def case(self, measure: Callable[[Curve, Curve], float], least: float, show: Callable[[float], str], unit: str) -> Case:
        values = list(map(measure, self.ours, self.rival))
        return Case(self.name, ", ".join(map(show, values)) + unit, [value >= least for value in values])

    def speed(self, least: float) -> Case:
        return self.case(speedup, least, lambda value: "diverged" if math.isnan(value) else f"{value:.2f}×", "")

    def accuracy(self, least: float) -> Case:
        return self.case(gain, least, "{:+.1f}".format, " points")


def seconds_to(curve: Curve, target: float) -> float:
    """Interpolates between two evaluations."""
    for (begin, low), (end, high) in itertools.pairwise(zip(*curve)):
        if low < target <= high:
            return begin + (end - begin) * (target - low) / (high - low)
    return math.inf


def speedup(ours: Curve, rival: Curve) -> float:
    """Compares the times to an accuracy that both reach, as both papers do. Returns NaN if one of them has learned nothing."""
    target = min(ours.accuracy[-1], rival.accuracy[-1])
    return seconds_to(rival, target) / seconds_to(ours, target) if target > GUESSING else math.nan


def gain(ours: Curve, rival: Curve) -> float:
    return ours.accuracy[-1] - rival.accuracy[-1]


def of_policies(results: Results) -> list[Claim]:
    ssp, printed, bounded = (results[TWO_GPUS, policy][PAPER_RATE] for policy in TWO_GPUS.policies)
    dynamic = [Contest("as printed", printed, ssp), Contest("bounded", bounded, ssp)]
    if (STEADY_GPUS, "ssp:15") in results:
        ssp, printed = (results[STEADY_GPUS, policy][PAPER_RATE] for policy in STEADY_GPUS.policies)
        dynamic.append(Contest("as printed, steady workers", printed, ssp))
    elastic = []
    for cluster in (EQUAL, ONE_SLOW):
        bsp, ours = (results[cluster, policy] for policy in cluster.policies)
        elastic.append(Contest(f"{cluster.name}, paper's rate", ours[PAPER_RATE], bsp[PAPER_RATE]))
        elastic.append(Contest(f"{cluster.name}, best rates", ours[best_rate(ours)], bsp[best_rate(bsp)]))
    return [
        Claim("DynamicSSP converges faster than SSP on unequal machines", [contest.speed(FASTER) for contest in dynamic]),
        Claim("It reaches a higher accuracy there", [contest.accuracy(HIGHER) for contest in dynamic]),
        Claim("ElasticBSP converges 1.77 times as fast as BSP", [contest.speed(1.77) for contest in elastic]),
        Claim("Its accuracy is 12.6 points higher", [contest.accuracy(12.6) for contest in elastic]),
    ]


def try_code(stragglers: int, load: int, gradients: numpy.ndarray) -> tuple[int, float]:
    """Returns the numbers that a worker sends, and the worst error of all sets of survivors."""
    code = Code(f"grouped:s={stragglers},d={load}", WORKERS)
    exact = gradients.sum(axis=0)
    survivor_sets = list(itertools.combinations(range(WORKERS), WORKERS - stragglers))
    # This begins at the rank of one group's sum. As in a run, the rank grows if the decoder refuses its result.
    for rank in range(load * SAMPLES, 2 * WORKERS * SAMPLES, 8):
        sketch = code.sketch((ROWS, COLUMNS), rank)
        payloads = [sketch.encode(worker, gradients) for worker in range(WORKERS)]
        try:
            errors = [numpy.linalg.norm(sketch.decode({w: payloads[w] for w in survivors}) - exact) for survivors in survivor_sets]
        except InvalidArgument:
            continue
        return max(map(len, payloads)), float(numpy.max(errors) / numpy.linalg.norm(exact))
    return max(map(len, payloads)), math.inf


def smallest_sketch() -> Case:
    scheme = "lowrank(ye_abbe:s=1,d=3),rank=8,sketch=square"
    command = [str(live.PACELINE), "code", "--scheme", scheme, "-n", str(WORKERS), "--shape", f"{ROWS},{COLUMNS}", "--json"]
    trial = json.loads(subprocess.check_output(command))
    sent, bound, error = trial["numbers_sent"], trial["lower_bound"], trial["worst_relative_error"]["float32"]
    holds = sent == bound and error is not None and error <= EXACT
    return Case("smallest sketch at rank 8", f"{sent:,} numbers, and the proven bound is {bound:,}", [holds])


def of_codes() -> list[Claim]:
    # A dense layer's gradient is the product of its inputs and its output gradients.
    random = numpy.random.default_rng(1)
    gradients = random.normal(size=(WORKERS, ROWS, SAMPLES)) @ random.normal(size=(WORKERS, SAMPLES, COLUMNS))
    tolerated = []
    for stragglers in (1, 2):
        _, error = try_code(stragglers, 3, gradients)
        tolerated.append(Case(f"without any {stragglers} of {WORKERS} workers", f"error {error:.0e}", [error <= EXACT]))

    whole = len(Code("ye_abbe:s=1,d=3", WORKERS).encode(0, gradients.reshape(WORKERS, -1)))
    factors = Code("frc:s=1", WORKERS).load * SAMPLES * (ROWS + COLUMNS)
    rivals = [
        ("Ye and Abbe's code, at equal work", whole, 3),
        ("plain factors under frc, at equal work", factors, 2),
        ("these factors, at three times their work", factors, 6),
    ]
    shorter = []
    for name, theirs, load in rivals:
        sent, error = try_code(1, load, gradients)
        measured = f"{sent / theirs:.2f} times the numbers" if error <= EXACT else "no exact result"
        shorter.append(Case(f"against {name}", measured, [sent < theirs and error <= EXACT]))
    return [
        Claim("The code gives the gradient without some stragglers", tolerated),
        Claim("It sends less than the state of the art", shorter),
        Claim("In some regimes nothing can send less", [smallest_sketch()]),
    ]
