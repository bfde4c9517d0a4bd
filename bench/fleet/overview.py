"""Writes the results into the README and the benchmark's page."""

import shlex
from statistics import mean, median

import chart
import live
import tune
from results import Results
from rival_settings import SEARCHES, Search, Setting, Trial
from rows import LOCKSTEP, ROWS, Cell, Row

PAGE = "docs/explanation/speedup.md"
NO_RESULTS = "The benchmark has not run yet."
PICTURE = """<picture>
  <source media="(prefers-color-scheme: dark)" srcset="docs/pictures/fleet-dark.svg">
  <img src="docs/pictures/fleet-light.svg" alt="Speed-ups of Paceline and its best rivals over one machine">
</picture>"""
# A table has these columns only if a run of its row has the field.
OPTIONAL_COLUMNS = {
    "dropped": lambda fraction: f"{fraction:.1%}",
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
        ("README.md", "fleet chart", f"{PICTURE}\n\n{caption(results)}" if results.runs else NO_RESULTS),
        (PAGE, "fleet summary", summary(results) if results.runs else NO_RESULTS),
        (PAGE, "fleet table", tables(results) if results.runs else NO_RESULTS),
        (PAGE, "tuning table", tuning_table()),
        (PAGE, "rival tuning table", rival_tuning_table()),
    ]


def runs_of(cells: list[Cell], results: Results) -> str:
    counts = [results.completed(cell) for cell in cells]
    if min(counts) < max(counts):
        return f"{min(counts)} to {max(counts)} runs"
    return "one run" if counts[0] == 1 else f"the median of {counts[0]} runs"


def default_to_rival(results: Results) -> list[float]:
    """Returns lockstep's speed-up relative to the best rival, for each row that has both."""
    pairs = [(row.methods.get(LOCKSTEP[0]), results.best_of("rival", row)) for row in ROWS.values()]
    return [
        results.speedup(ours) / results.speedup(rival)
        for ours, rival in pairs
        if ours and min(results.score(ours), results.score(rival)) > 0
    ]


def caption(results: Results) -> str:
    ratios = default_to_rival(results)
    return (
        f"Each bar shows {runs_of(results.chart_cells(), results)} of a short job, which flatters stale gradients. "
        f"In [the full benchmark]({PAGE}), the default is slower than the best rival "
        f"in {sum(ratio < 1 for ratio in ratios)} of {len(ratios)} situations."
    )


def summary(results: Results) -> str:
    head = ["situation", "Paceline's best command", "speed-up", "best rival", "its speed-up"]
    lines = [summary_line(job, results) for row in ROWS.values() for job in row.jobs]
    deficits = [1 - ratio for ratio in default_to_rival(results) if ratio < 1] or [0]
    bars = results.chart_cells()
    baselines = runs_of([cell.alone() for cell in bars], results)
    return (
        f"{live.table(head, lines)}\n\n"
        f"Where lockstep is slower than the best rival, it loses {min(deficits):.0%} to {max(deficits):.0%}.\n"
        f"Each bar of the README's chart shows {runs_of(bars, results)}, against {baselines} of one machine. "
        'The column "runs" below counts the runs behind every figure.'
    )


def summary_line(row: Row, results: Results) -> list[str]:
    ours, rival = results.best_of("Paceline", row), results.best_of("rival", row)
    gain = results.speedup_text(ours)
    if not results.missing_for(ours):
        for name, other in (("one machine", row.alone), ("the rival", rival)):
            if other and results.score(ours) < results.score(other):
                gain += f", **slower than {name}**"
                break
    theirs = [row.name_of(rival), results.speedup_text(rival)] if rival else ["not run", ""]
    return [row.title, f"`{shlex.join(ours.command.split())}`", gain, *theirs]


def tables(results: Results) -> str:
    parts = [
        f"**{row.title}** (`{name}`, {row.alone.steps} steps)\n\n{table(row, results)}" for name, row in ROWS.items()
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
            with_range(results.values(cell, "seconds"), 1),
            loss_text(row.reference if cell == row.alone else cell, results),
            "" if results.missing_for(cell) else f"{results.credit(cell):.0%}",
            results.speedup_text(cell),
            *(optional_column(field, results.values(cell, field)) for field in fields),
            runs_text(cell, results),
        ]
        for name, cell in cells.items()
    ]
    return live.table(["method", "time in s", "final loss", "credit", "speed-up", *fields, "runs"], lines)


def loss_text(cell: Cell, results: Results) -> str:
    if len(cell.seeds) == 1:
        return with_range(results.values(cell, "loss"), 3)
    return with_seeds(results.loss_by_seed(cell)) if results.completed(cell) else ""


def with_seeds(losses: list[float]) -> str:
    return f"{mean(losses):.3f} ({', '.join(f'{loss:.3f}' for loss in losses)})"


def runs_text(cell: Cell, results: Results) -> str:
    failures = f", and {results.failed(cell)} failed" if results.failed(cell) else ""
    return f"{len(results.values(cell, 'loss'))}{failures}"


def optional_column(field: str, measured: list[float]) -> str:
    return OPTIONAL_COLUMNS[field](median(measured)) if measured else ""


def with_range(measured: list[float], digits: int) -> str:
    if not measured:
        return ""
    middle, low, high = (f"{value:.{digits}f}" for value in (median(measured), min(measured), max(measured)))
    return middle if low == high else f"{middle} ({low} to {high})"


def tuning_table() -> str:
    best = tune.best_learning_rate()
    lines = [[f"**{lr}**" if lr == best else str(lr), with_seeds(runs)] for lr, runs in tune.saved_losses().items()]
    return live.table(["peak learning rate", "final loss of one machine"], lines) + "\n"


def rival_tuning_table() -> str:
    lines = [
        [f"`{name}`", search.name, trials_text(search, ROWS[name].methods[search.name])]
        for name, searches in SEARCHES.items()
        for search in searches
    ]
    return live.table(["row", "rival", "speed-up of each trial (period, peak learning rate)"], lines) + "\n"


def trials_text(search: Search, cell: Cell) -> str:
    best = search.best(cell.key_with)
    trials = search.saved_trials(cell.key_with)
    texts = [trial_text(setting, trial, setting == best) for setting, trial in trials.items()]
    return ", ".join(texts) or "not measured"


def trial_text(setting: Setting, trial: Trial, is_best: bool) -> str:
    speedup = "failed" if "error" in trial["run"] else f"{trial['speedup']:.2f}x"
    text = f"{speedup} ({setting.period}, {setting.lr}{', Nesterov' if setting.has_nesterov else ''})"
    return f"**{text}**" if is_best else text
