"""Writes the results into the README and the benchmark's page."""

import json
import pathlib
import shlex
from statistics import median

import chart
import live
from results import Results
from rows import ROWS, Cell, Row, cells_of, family_of

PAGE = "docs/explanation/speedup.md"
NO_RESULTS = "The benchmark has not run yet."
PICTURE = """<picture>
  <source media="(prefers-color-scheme: dark)" srcset="docs/pictures/fleet-dark.svg">
  <img src="docs/pictures/fleet-light.svg" alt="Speed-ups of Paceline and DDP over one machine, on paced devices">
</picture>"""
# A table has these columns only if a run of its row has the field.
OPTIONAL_COLUMNS = {
    "dropped": lambda fraction: f"{fraction:.1%}",
    "pushed": lambda size: f"{size / 1e6:.0f} MB",
    "pulled": lambda size: f"{size / 1e6:.0f} MB",
    "data per host": lambda size: f"{size / 1e6:.0f} MB",
}


def publish(results: Results) -> None:
    if results.runs:
        for theme in live.THEMES:
            chart.draw(results, theme, live.ROOT / f"docs/pictures/fleet-{theme}.svg")
    for page, marker, text in sections(results):
        live.publish(page, marker, text)


def sections(results: Results) -> list[tuple[str, str, str]]:
    """Returns the page, the marker and the text of each generated section."""
    return [
        ("README.md", "fleet chart", PICTURE if results.runs else NO_RESULTS),
        ("README.md", "fleet summary", summary(results) if results.runs else NO_RESULTS),
        (PAGE, "fleet table", tables(results) if results.runs else NO_RESULTS),
        (PAGE, "throttled table", throttled_table()),
    ]


def repetitions(results: Results) -> str:
    counts = {results.completed(cell) for cell in cells_of(list(ROWS.values()))} - {0}
    if counts <= {1}:
        return "Each figure comes from one run."
    runs = min(counts) if len(counts) == 1 else f"{min(counts)} to {max(counts)}"
    return f"Each figure is the median of {runs} runs."


def summary(results: Results) -> str:
    head = ["situation", "Paceline's best command", "speed-up", "DDP's best speed-up"]
    lines = [summary_line(row, results) for row in ROWS.values()]
    return f"{live.table(head, lines)}\n\n{repetitions(results)}"


def summary_line(row: Row, results: Results) -> list[str]:
    ours, ddp = best_of("Paceline", row, results), best_of("DDP", row, results)
    gain = results.speedup_text(ours)
    if not results.missing_for(ours):
        for name, rival in (("one machine", row.alone), ("DDP", ddp)):
            if rival and score(ours, results) < score(rival, results):
                gain += f", **slower than {name}**"
                break
    return [row.title, f"`{shlex.join(ours.command.split())}`", gain, results.speedup_text(ddp) if ddp else "not run"]


def best_of(family: str, row: Row, results: Results) -> Cell | None:
    cells = [cell for name, cell in row.methods.items() if family_of(name) == family]
    return max(cells, key=lambda cell: score(cell, results), default=None)


def score(cell: Cell, results: Results) -> float:
    """Returns the speed-up as the tables print it. A cell without one ranks last."""
    return -1 if results.missing_for(cell) else round(results.speedup(cell), 2)


def tables(results: Results) -> str:
    parts = [
        f"**{row.title}** (`{name}`, {row.alone.steps} steps)\n\n{table(row, results)}" for name, row in ROWS.items()
    ]
    return "\n\n".join([repetitions(results), *parts]) + "\n"


def table(row: Row, results: Results) -> str:
    cells = {"one machine": row.alone} | row.methods
    fields = [field for field in OPTIONAL_COLUMNS if any(results.values(cell, field) for cell in cells.values())]
    lines = [
        [
            name,
            with_range(results.values(cell, "seconds"), 1),
            with_range(results.values(cell, "loss"), 3),
            "" if results.missing_for(cell) else f"{results.credit(cell):.0%}",
            results.speedup_text(cell),
            *(optional_column(field, results.values(cell, field)) for field in fields),
            str(results.completed(cell)) + (f", and {results.failed(cell)} failed" if results.failed(cell) else ""),
        ]
        for name, cell in cells.items()
    ]
    return live.table(["method", "time in s", "final loss", "credit", "speed-up", *fields, "runs"], lines)


def optional_column(field: str, measured: list[float]) -> str:
    return OPTIONAL_COLUMNS[field](median(measured)) if measured else ""


def with_range(measured: list[float], digits: int) -> str:
    if not measured:
        return ""
    middle, low, high = (f"{value:.{digits}f}" for value in (median(measured), min(measured), max(measured)))
    return middle if low == high else f"{middle} ({low} to {high})"


def throttled_table() -> str:
    """throttled.json has the seconds of each run on the benchmark's earlier hosts."""
    lines = []
    for title, seconds in json.loads(pathlib.Path(__file__).with_name("throttled.json").read_text()).items():
        alone = median(seconds.pop("one machine"))
        lines.append([title, "; ".join(f"{name}: {alone / median(runs):.2f}x" for name, runs in seconds.items())])
    return live.table(["cluster", "speed-ups on the throttled hosts"], lines) + "\n"
