"""Keeps the results, and makes the README's table and chart of them."""

import json
import pathlib
import statistics
from collections.abc import Sequence
from fractions import Fraction

import front_page
import live
import matplotlib
from matplotlib.figure import Figure
from matplotlib.patches import Patch
from rows import JOBS, ROWS, WAYS, Row

Results = dict[str, list[dict]]  # The runs of each cell, by `Row.key`.

RESULTS = pathlib.Path(__file__).with_name("results.json")
DDP_COLOUR = "#d4802a"
BAR_HEIGHT = 0.27  # Share of a row.
PICTURE = """<picture>
  <source media="(prefers-color-scheme: dark)" srcset="docs/pictures/fleet-dark.svg">
  <img src="docs/pictures/fleet-light.svg" alt="Bars of each job's training time on one machine, under DDP and under Paceline">
</picture>"""


def load() -> Results:
    """Leaves out the results of rows that have changed."""
    keys = {row.key(way) for row in ROWS.values() for way in row.ways}
    return {key: runs for key, runs in json.loads(RESULTS.read_text()).items() if key in keys}


def save(results: Results) -> None:
    RESULTS.write_text(json.dumps(results, indent=1, sort_keys=True) + "\n")


def publish(results: Results) -> str:
    """Writes the README's table and chart, and returns the table."""
    rows = shown_rows(results)
    comparable = [row for row in rows if row.key("alone") in results]
    if comparable:
        for theme in live.THEMES:
            draw(comparable, results, theme, live.ROOT / f"docs/pictures/fleet-{theme}.svg")
    live.publish("README.md", "fleet chart", PICTURE if comparable else "")
    text = table(rows, results)
    live.publish("README.md", "fleet table", text)
    front_page.publish()
    return text


def shown_rows(results: Results) -> list[Row]:
    return [row for row in ROWS.values() if row.key("paceline") in results]


def table(rows: Sequence[Row], results: Results) -> str:
    lines = []
    for row in rows:
        runs = {way: results.get(row.key(way), []) for way in WAYS}
        cells = [cell(runs[way]) if way in row.ways else "omitted" for way in WAYS]
        lines.append([JOBS[row.job].title, row.steps, speeds(row), *cells, promise(runs["alone"], runs["paceline"])])
    return live.table(["job", "steps", "speeds of the machines", *WAYS.values(), "promise"], lines)


def promise(alone: list[dict], paceline: list[dict]) -> str:
    """From its first step to its last, a run may take 2 %, two steps and one second longer than its main worker alone."""
    if not alone or not paceline:
        return "not run"
    seconds_alone = median(alone, "first_to_last_seconds")
    two_steps = 2 * median(alone, "median_step_seconds")
    excess = median(paceline, "first_to_last_seconds") - (1.02 * seconds_alone + two_steps + 1)
    if excess > 0:
        return f"missed by {excess:.1f} s"
    return "too few steps to tell" if two_steps > seconds_alone / 10 else "held"


def cell(runs: list[dict]) -> str:
    if not runs:
        return "not run"
    modes = "/".join(sorted({run["mode"] for run in runs if run.get("mode")}))
    return f"{median(runs, 'seconds'):.0f} s, loss {median(runs, 'loss'):.2f}" + (f" ({modes})" if modes else "")


def speeds(row: Row) -> str:
    texts = [str(Fraction(row.slowdowns[0], slowdown)) for slowdown in row.slowdowns]
    for change in row.changes:
        texts[change.host] += f" → {Fraction(row.slowdowns[0], change.slowdown)}"
    return ", ".join(texts)


def label(row: Row) -> str:
    return f"{JOBS[row.job].title.replace('`', '')}\n{len(row.slowdowns)} machines, speeds {speeds(row)}"


def median(runs: list[dict], field: str) -> float:
    return statistics.median(run[field] for run in runs)


def draw(rows: Sequence[Row], results: Results, theme: str, path: pathlib.Path) -> None:
    text, grid, alone, paceline = live.THEMES[theme]
    colours = {"alone": alone, "ddp": DDP_COLOUR, "paceline": paceline}
    style = dict.fromkeys(["text.color", "axes.labelcolor", "xtick.color", "ytick.color"], text)
    with matplotlib.rc_context(style | {"svg.hashsalt": "paceline"}):
        figure = Figure(figsize=(9, 1 + 0.7 * len(rows)), layout="constrained")
        axes = figure.subplots()
        for position, row in enumerate(rows):
            seconds_alone = median(results[row.key("alone")], "seconds")
            for offset, way in enumerate(WAYS, -1):
                if runs := results.get(row.key(way)):
                    seconds = median(runs, "seconds")
                    bar = axes.barh(
                        position + offset * BAR_HEIGHT, seconds / seconds_alone, BAR_HEIGHT, color=colours[way]
                    )
                    axes.bar_label(bar, [f"{seconds:.0f} s, loss {median(runs, 'loss'):.2f}"], padding=4, size=9)
        axes.set_yticks(range(len(rows)), [label(row) for row in rows])
        axes.set(
            xlabel="training time, relative to the fastest machine alone (shorter is better)",
            xmargin=0.2,
            axisbelow=True,
        )
        axes.invert_yaxis()
        axes.spines[:].set_visible(False)
        axes.tick_params(length=0)
        axes.grid(axis="x", color=grid)
        handles = [Patch(color=colours[way], label=name) for way, name in WAYS.items()]
        figure.legend(handles=handles, loc="outside upper center", ncols=len(WAYS), frameon=False)
        figure.savefig(path, transparent=True, metadata={"Date": None})
