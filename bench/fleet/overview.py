"""Writes the results into the README and the benchmark's page."""

from statistics import mean, median

import chart
import live
from results import Results
from rows import CHART_WEIGHTS, LOCKSTEP, REAL_SIZE_ROWS, TRAINING_ROWS, Cell, Row

PAGE = "docs/explanation/speedup.md"
NO_RESULTS = "The benchmark has not run yet."
PICTURE = """<picture>
  <source media="(prefers-color-scheme: dark)" srcset="docs/pictures/fleet-dark.svg">
  <img src="docs/pictures/fleet-light.svg" alt="Speed-ups over one machine">
</picture>"""
HEADLINE_METHODS = "DDP", "Streaming DiLoCo", LOCKSTEP[0], "DynamicSSP"
# A table has these columns only if a run of its row has the field.
OPTIONAL_COLUMNS = {
    "max staleness": lambda updates: f"{updates:.0f}",
    "pushed": lambda size: f"{size / 1e6:.0f} MB",
    "pulled": lambda size: f"{size / 1e6:.0f} MB",
    "sent per step": lambda size: f"{size / 1e6:.2f} MB",
    "sent in total": lambda size: f"{size / 1e6:.0f} MB",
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
        ("README.md", "real size headlines", headline_table(results)),
        ("README.md", "fleet chart", f"{PICTURE}\n\n{caption(results)}" if results.runs else NO_RESULTS),
        (PAGE, "fleet summary", summary(results) if results.runs else NO_RESULTS),
        (PAGE, "fleet table", tables(results) if results.runs else NO_RESULTS),
        (PAGE, "real size table", real_size_table(results)),
    ]


def runs_of(cells: list[Cell], results: Results) -> str:
    counts = [results.completed(cell) for cell in cells]
    if min(counts) < max(counts):
        return f"{min(counts)} to {max(counts)} runs"
    return "one run" if counts[0] == 1 else f"the median of {counts[0]} runs"


def default_to_rival(results: Results) -> list[float]:
    """Returns lockstep's speed-up relative to the best rival, for each row that has both."""
    pairs = [(row.methods.get(LOCKSTEP[0]), results.best_of("rival", row)) for row in TRAINING_ROWS.values()]
    return [
        results.speedup(ours) / results.speedup(rival)
        for ours, rival in pairs
        if ours and min(results.score(ours), results.score(rival)) > 0
    ]


def caption(results: Results) -> str:
    ratios = default_to_rival(results)
    step_times = sorted({cell.batch_ms / 1000 for cell in results.chart_cells()})
    return (
        f"Each bar shows {runs_of(results.chart_cells(), results)} of a short job "
        f"({CHART_WEIGHTS}, steps of {step_times[0]:g} to {step_times[-1]:g} s), which flatters stale gradients. "
        f"Lockstep is slower than the best rival "
        f"in [{sum(ratio < 1 for ratio in ratios)} of {len(ratios)} trainings]({PAGE})."
    )


def headline_table(results: Results) -> str:
    """Has a line for each row of real size under autocast, with the best form of each method."""

    def best_text(row: Row, method: str) -> str:
        forms = [cell for name, cell in row.methods.items() if name.startswith(method)]
        return results.speedup_text(max(forms, key=results.score))

    rows = [row for row in REAL_SIZE_ROWS.values() if not row.methods[LOCKSTEP[0]].lacks_autocast]
    lines = [[row.title, *(best_text(row, method) for method in HEADLINE_METHODS)] for row in rows]
    return live.table(["best speed-up", *HEADLINE_METHODS], lines)


def summary(results: Results) -> str:
    rows = [name for name, row in TRAINING_ROWS.items() if is_beaten(row, results)]
    deficits = [1 - ratio for ratio in default_to_rival(results) if ratio < 1] or [0]
    return (
        "Paceline's best method is slower than one machine or the best rival in "
        f"{len(rows)} of {len(TRAINING_ROWS)} rows: {', '.join(f'`{name}`' for name in rows) or 'none'}.\n"
        "Where lockstep, the default, is slower than the best rival, "
        f"it loses {min(deficits):.0%} to {max(deficits):.0%}."
    )


def is_beaten(row: Row, results: Results) -> bool:
    """Returns whether Paceline's best method loses to one machine or a rival, in any job of the row."""
    return any(
        results.score(results.best_of("Paceline", job)) < results.score(other)
        for job in row.jobs
        for other in (job.alone, results.best_of("rival", job))
        if other
    )


def tables(results: Results) -> str:
    parts = [
        f"**{row.title}** (`{name}`, {row.alone.steps} steps)\n\n{table(row, results)}"
        for name, row in TRAINING_ROWS.items()
    ]
    return "\n\n".join(parts) + "\n"


def table(row: Row, results: Results) -> str:
    cells: dict[str, Cell] = {}
    for job in row.jobs:
        cells |= {"script, one machine" if cells else "one machine": job.alone} | job.methods
    fields = [field for field in OPTIONAL_COLUMNS if any(results.values(cell, field) for cell in cells.values())]
    lines = [
        [
            name,
            time_text(cell, results),
            loss_text(row.reference if cell == row.alone else cell, results),
            speedup_with_credit(cell, results),
            *(optional_column(field, results.values(cell, field)) for field in fields),
        ]
        for name, cell in cells.items()
    ]
    return live.table(["method", "time in s", "final loss", "speed-up", *fields], lines)


def time_text(cell: Cell, results: Results) -> str:
    seconds = results.values(cell, "seconds")
    parts = [f"{median(seconds):.1f}"] if seconds else []
    if len(seconds) > 1:
        low, high = f"{min(seconds):.1f}", f"{max(seconds):.1f}"
        parts.append(f"({len(seconds)} runs)" if low == high else f"({len(seconds)} runs, {low} to {high})")
    if results.failed(cell):
        parts.append(f"({results.failed(cell)} failed)")
    return " ".join(parts)


def speedup_with_credit(cell: Cell, results: Results) -> str:
    credit = "100%" if results.missing_for(cell) else f"{results.credit(cell):.0%}"
    return results.speedup_text(cell) + ("" if credit == "100%" else f" ({credit})")


def loss_text(cell: Cell, results: Results) -> str:
    if not results.completed(cell):
        return ""
    losses = results.loss_by_seed(cell)
    seeds = f" ({', '.join(f'{loss:.3f}' for loss in losses)})" if len(losses) > 1 else ""
    return f"{mean(losses):.3f}{seeds}"


def optional_column(field: str, measured: list[float]) -> str:
    return OPTIONAL_COLUMNS[field](median(measured)) if measured else ""


def real_size_table(results: Results) -> str:
    """Has a column for each row of real size, because these rows have most methods in common."""
    columns = [{"one machine": row.alone} | row.methods for row in REAL_SIZE_ROWS.values()]
    cells = [cell for column in columns for cell in column.values()]
    if not any(cell.key in results.runs for cell in cells):
        return "These rows have not run yet."
    head = ["method", *(f"{row.title} (`{name}`)" for name, row in REAL_SIZE_ROWS.items())]
    names = dict.fromkeys(name for column in columns for name in column)
    lines = [[name, *(step_text(one[name], results) if name in one else "" for one in columns)] for name in names]
    completed = [cell for cell in cells if results.completed(cell)] or cells
    return (
        f"{live.table(head, lines)}\n\n"
        f"Each entry has the speed-up in time only, and the time of a step, from {runs_of(completed, results)}."
    )


def step_text(cell: Cell, results: Results) -> str:
    if results.missing_for(cell):
        return results.speedup_text(cell)
    is_alone = len(cell.slowdowns) > 1 and median(results.values(cell, "first host's share")) >= 1
    return f"{results.speedup_text(cell)}, {results.seconds(cell):.2f} s{', alone' if is_alone else ''}"
