"""Decides the claims about the low-rank code, and compares that code with its rivals.

`paceline code` computes all figures.
"""

import functools
import json
import subprocess
from pathlib import Path

import live
from claims import Case, Claim
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator

WORKERS = 6
SIDE = 1024  # Inputs and outputs of the layer.
SAMPLES = 16  # Samples in one partition of the batch.
LOADS = (2, 3, 4, 5, 6)  # Values of the work d.
FIELDS = {
    "our code": "floats_sent",
    "best general-purpose code": "floats_rank_agnostic",
    "sufficient factors (always d = 2)": "floats_sufficient_factors",
    "lower bound": "lower_bound",
}
STYLES = [("#2563eb", "o-"), ("#6b7280", "s-"), ("#d97706", "-"), ("#1f2328", ":")]  # In the order of FIELDS.
HEAD = ["work d", *FIELDS, "our code / sufficient factors"]
SETTING = f"""Floats that one worker sends for a dense layer of {SIDE} × {SIDE} weights.
Any one worker may be missing.
A group of d workers computes the same d partitions of {SAMPLES} samples each, so the group's sum has rank {SAMPLES} d.
Our code sends an interpolative decomposition at d = 2, and a sketch with more work."""


@functools.cache
def try_code(scheme: str, workers: int, rank: int) -> dict:
    options = ["--scheme", scheme, "-n", str(workers), "--rank", str(rank), "--shape", f"{SIDE},{SIDE}"]
    return json.loads(subprocess.check_output([live.PACELINE, "code", *options, "--json"]))


def try_group(load: int) -> dict:
    """One group is enough, because further groups do not change what a worker sends."""
    return try_code(f"grouped:s=1,d={load}", load, load * SAMPLES)


def error_of(trial: dict) -> float:
    error = trial["worst_relative_error"]["float32"]
    return float("inf") if error is None else error


def ratio(load: int, rival: str) -> float:
    trial = try_group(load)
    return trial["floats_sent"] / trial[rival]


def tolerates(stragglers: int) -> Case:
    trial = try_code(f"grouped:s={stragglers},d=3", WORKERS, 3 * SAMPLES)
    holds = trial["exhaustive"] and trial["exact"]
    return Case(f"without any {stragglers} of {WORKERS} workers", f"error {error_of(trial):.0e}", [holds])


def sends_less(name: str, load: int, rival: str) -> Case:
    if not try_group(load)["exact"]:
        return Case(name, "no exact result", [False])
    return Case(name, f"{ratio(load, rival):.2f} times the floats", [ratio(load, rival) < 1])


def reaches_bound() -> Case:
    """The bound counts floats. A decomposition also needs a few integers, which name its rows."""
    trial = try_group(2)
    indices, bound = trial["indices_sent"], trial["lower_bound"]
    sent = trial["floats_sent"] - indices
    figures = (
        f"{sent:,} floats and {indices} indices with error {error_of(trial):.0e}, "
        f"and the lower bound is {bound:,} floats"
    )
    return Case(
        f"at d = s + 1 and rank {trial['rank']}, as on the parameter server",
        figures,
        [sent == bound and trial["exact"]],
    )


def of_codes() -> list[Claim]:
    """Tests Paceline's code. We have only the abstract of the thesis, so we cannot test its code as published."""
    rivals = [
        sends_less("against the best general-purpose code, at equal work", 2, "floats_rank_agnostic"),
        sends_less("against sufficient factors, at equal work", 2, "floats_sufficient_factors"),
        sends_less("against sufficient factors, at three times their work", 6, "floats_sufficient_factors"),
    ]
    return [
        Claim("The code gives the gradient without some stragglers", [tolerates(1), tolerates(2)]),
        Claim("The code sends less than the state of the art", rivals),
        Claim("In some regimes no code can send less", [reaches_bound()]),
    ]


def table() -> tuple[list[str], list[list[str]]]:
    """Returns the head and the rows. SETTING explains them."""
    rows = []
    for load in LOADS:
        counts = [f"{try_group(load)[field]:,}" for field in FIELDS.values()]
        rows.append([str(load), *counts, f"{ratio(load, 'floats_sufficient_factors'):.2f}"])
    return HEAD, rows


def draw(file: Path) -> None:
    figure = Figure(figsize=(7, 4), dpi=160, layout="constrained")
    axes = figure.subplots()
    for (name, field), (colour, style) in zip(FIELDS.items(), STYLES):
        axes.semilogy(LOADS, [try_group(load)[field] for load in LOADS], style, color=colour, label=name)
    axes.set_title(f"A {SIDE} × {SIDE} layer, if any one worker may be missing")
    axes.set(xlabel=f"work d: partitions of {SAMPLES} samples that a worker computes", xticks=LOADS)
    axes.set_ylabel("floats that a worker sends (log scale)")
    axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.yaxis.set_major_formatter("{x:,.0f}")
    axes.minorticks_off()
    axes.spines[["top", "right"]].set_visible(False)
    axes.grid(axis="y", color="#e4e7eb")
    axes.legend(framealpha=1, edgecolor="none")
    figure.savefig(file, pil_kwargs={"lossless": True})


def finding() -> str:
    return (
        f"For a {SIDE}×{SIDE} layer, it uploads {1 - ratio(2, 'floats_rank_agnostic'):.0%} less than the best "
        "general-purpose gradient code, "
        f"but only {1 - ratio(2, 'floats_sufficient_factors'):.1%} less than sufficient factors."
    )
