"""Saves the results, and turns them into the README's chart and the table of the benchmark's page."""

import json
import pathlib
from statistics import median

import live
import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from rows import ROUNDS, ROWS, Cell, Row, cells_of

Results = dict[str, list[dict]]  # The runs of each cell, by `Cell.key`.

RESULTS = pathlib.Path(__file__).with_name("results.json")
PAGE = "docs/explanation/speedup.md"
NOT_MEASURED = "not measured"
DDP_COLOUR = "#d4802a"
MAX_BARS = 4  # Bars in one panel.
PICTURE = """<picture>
  <source media="(prefers-color-scheme: dark)" srcset="docs/pictures/fleet-dark.svg">
  <img src="docs/pictures/fleet-light.svg" alt="Training time on one machine, under DDP and under Paceline">
</picture>"""


def load() -> Results:
    """Drops the results of cells that no longer exist."""
    keys = {cell.key for cell in cells_of(list(ROWS.values()))}
    return {key: runs for key, runs in json.loads(RESULTS.read_text()).items() if key in keys}


def save(results: Results) -> None:
    new = RESULTS.with_suffix(".new")
    new.write_text(json.dumps(results, indent=1, sort_keys=True) + "\n")
    new.replace(RESULTS)


def completed(results: Results, cell: Cell) -> list[dict]:
    return [run for run in results.get(cell.key, []) if "error" not in run]


def values(results: Results, cell: Cell, field: str) -> list[float]:
    return [run[field] for run in completed(results, cell)]


def distinct_ways(row: Row) -> dict[Cell, str]:
    """Returns the first name of each cell of a row."""
    names: dict[Cell, str] = {}
    for name, cell in row.ways.items():
        names.setdefault(cell, name)
    return names


def publish(results: Results) -> str:
    """Writes the chart and the table, and returns the table."""
    if results:
        for theme in live.THEMES:
            draw(results, theme, live.ROOT / f"docs/pictures/fleet-{theme}.svg")
    live.publish("README.md", "fleet chart", PICTURE if results else f"The benchmark is {NOT_MEASURED} yet.")
    text = tables(results)
    live.publish(PAGE, "fleet table", text)
    return text


def tables(results: Results) -> str:
    if not results:
        return f"The benchmark is {NOT_MEASURED} yet."
    return "\n".join(f"**{row.title}**\n\n{table(row, results)}\n" for row in ROWS.values())


def table(row: Row, results: Results) -> str:
    alone = next(iter(row.ways.values()))
    directions = ["pushed", "pulled"] if alone.tool == "paceline train" else []
    head = ["method", "time in s", "speed-up", "final loss", *directions, "runs"]
    first_names = distinct_ways(row)
    lines = []
    for name, cell in row.ways.items():
        if first_names[cell] != name:
            texts = [f'see "{first_names[cell]}"', *[""] * (len(head) - 2)]
        elif not completed(results, cell):
            texts = [NOT_MEASURED, *[""] * (len(head) - 3), count_of_runs(results, cell)]
        else:
            seconds, seconds_alone = values(results, cell, "seconds"), values(results, alone, "seconds")
            texts = [
                with_range(seconds, 1),
                f"{median(seconds_alone) / median(seconds):.2f}x" if seconds_alone else NOT_MEASURED,
                with_range(values(results, cell, "loss"), 3),
                *(f"{median(values(results, cell, direction)) / 1e6:.0f} MB" for direction in directions),
                count_of_runs(results, cell),
            ]
        lines.append([name, *texts])
    return live.table(head, lines)


def with_range(measured: list[float], digits: int) -> str:
    middle, low, high = (f"{value:.{digits}f}" for value in (median(measured), min(measured), max(measured)))
    return middle if low == high else f"{middle} ({low} to {high})"


def count_of_runs(results: Results, cell: Cell) -> str:
    count = len(completed(results, cell))
    failed = len(results.get(cell.key, [])) - count
    text = str(count) if count >= ROUNDS else f"only {count} of {ROUNDS}"
    return f"{text}, and {failed} failed" if failed else text


def draw(results: Results, theme: str, path: pathlib.Path) -> None:
    text = live.THEMES[theme][0]
    style = dict.fromkeys(["text.color", "ytick.color"], text)
    with matplotlib.rc_context(style | {"svg.hashsalt": "paceline", "font.size": 10}):
        figure = Figure(figsize=(9.5, 6), layout="constrained")
        figure.get_layout_engine().set(hspace=0.1)
        for axes, row in zip(figure.subplots(len(ROWS) // 2, 2).flat, ROWS.values(), strict=True):
            draw_row(axes, row, results, theme)
        counts = [len(completed(results, cell)) for cell in cells_of(list(ROWS.values()))]
        runs = str(min(counts)) if min(counts) == max(counts) else f"{min(counts)} to {max(counts)}"
        figure.supxlabel(
            f"Training time on CPUs (shorter is better), and held-out loss. Median and range; runs per bar: {runs}.",
            size=10,
        )
        figure.savefig(path, transparent=True, metadata={"Date": None})


def draw_row(axes: Axes, row: Row, results: Results, theme: str) -> None:
    text, _, grey, blue = live.THEMES[theme]
    ways = distinct_ways(row)
    longest = max((seconds for cell in ways for seconds in values(results, cell, "seconds")), default=1)
    for position, cell in enumerate(ways):
        seconds = values(results, cell, "seconds")
        label = NOT_MEASURED
        if seconds:
            colour = blue if cell.tool.startswith("paceline") else DDP_COLOUR
            axes.barh(position, median(seconds), 0.7, color=grey if len(cell.slowdowns) == 1 else colour)
            label = f"{median(seconds):.1f} s, loss {median(values(results, cell, 'loss')):.2f}"
        if len(seconds) > 1:
            axes.plot([min(seconds), max(seconds)], [position, position], "|-", color=text, linewidth=1)
        axes.text(max(seconds, default=0) + 0.04 * longest, position, label, va="center", size=9)
    axes.set_title(row.title, loc="left", size=10, weight="bold")
    axes.set_yticks(range(len(ways)), ways.values())
    # The right part of the axis holds the labels.
    axes.set(xlim=(0, 1.7 * longest), ylim=(MAX_BARS - 0.5, -0.5), xticks=[])
    axes.spines[:].set_visible(False)
    axes.tick_params(length=0)
