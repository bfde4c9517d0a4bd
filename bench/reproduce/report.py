"""Shows the claims and the learning curves, as a page of its own and in the documentation."""

import shutil
from pathlib import Path

import live
from claims import COLUMNS, FASTER, HIGHER, ROWS, SAMPLES, WORKERS, Claim
from matplotlib.figure import Figure
from trainings import PAPER_RATE, Results, Task, best_rate

COLOURS = ["#d97706", "#2563eb", "#0d9488"]  # The rival comes first.
HEAD = ["claim", "verdict", "measured, by seed"]
CURVES = "Test accuracy over virtual time, by cluster"
METHOD = f"""Speed compares the times to the lower of the two final accuracies.
Accuracy is compared after the same epochs. "Faster" needs {FASTER}×, and "higher" needs {HIGHER} points.
The paper's learning rate is {PAPER_RATE}. The first seed raises it until the accuracy falls, and so finds each policy's best rate.
The codes carry a dense layer of {ROWS} × {COLUMNS} weights, for {WORKERS} workers and {WORKERS * SAMPLES} random samples."""
STYLE = """
body { font: 15px/1.5 system-ui, sans-serif; color: #1f2328; max-width: 1100px; margin: 2em auto; padding: 0 1em }
table { border-collapse: collapse; width: 100% }
th, td { text-align: left; vertical-align: top; padding: .5em 1em .5em 0; border-bottom: 1px solid #e4e7eb }
td:first-child { width: 25% }
img { width: 100% }
"""


def setting(task: Task) -> str:
    return f"{task.title}, {task.model}, {task.epochs:g} epochs, {task.seeds} seeds"


def rows_of(claims: list[Claim]) -> list[list[str]]:
    rows = []
    for number, claim in enumerate(claims, 1):
        cases = "<br>".join(f"{case.name}: {case.measured} (<b>{case.answer()}</b>)" for case in claim.cases)
        rows.append([f"{number}. {claim.text}", f"<b>{claim.verdict()}</b>", cases])
    return rows


def draw(task: Task, results: Results, file: Path) -> None:
    clusters = task.clusters()
    figure = Figure(figsize=(11, 3.8), dpi=160, layout="constrained")
    for axes, cluster in zip(figure.subplots(1, len(clusters), sharey=True), clusters):
        for policy, colour in zip(cluster.policies, COLOURS):
            series = results[cluster, policy]
            for rate in sorted({PAPER_RATE, best_rate(series)}):
                style = "--" if rate == PAPER_RATE else "-"
                for curve in series[rate]:
                    (line,) = axes.plot(curve.seconds[1:], curve.accuracy[1:], style, color=colour, linewidth=1.2)
                line.set_label(f"{policy}, rate {rate:g}")
        steps = f"{', '.join(map(str, cluster.steps))} s ± {100 * cluster.jitter:g} %"
        axes.set(title=f"{cluster.name}\nsteps of {steps}", xlabel="virtual seconds", xlim=0)
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(axis="y", color="#e4e7eb")
        axes.legend(frameon=False, loc="lower right", fontsize=8)
    figure.axes[0].set_ylabel("test accuracy in %, a line for each seed")
    starts = [curve.accuracy[1] for series in results.values() for curve in series[PAPER_RATE]]
    figure.axes[0].set_ylim(bottom=min(starts) - 2)
    figure.savefig(file, pil_kwargs={"lossless": True})


def html_table(head: list[str], rows: list[list[str]]) -> str:
    lines = ["<tr><th>" + "<th>".join(head), *("<tr><td>" + "<td>".join(row) for row in rows)]
    return "\n".join(["<table>", *lines, "</table>"])


def rates_table(results: Results) -> str:
    rates = sorted({rate for series in results.values() for rate in series})
    rows = []
    for (cluster, policy), series in results.items():
        cells = [", ".join(f"{curve.accuracy[-1]:.1f}" for curve in series.get(rate, [])) for rate in rates]
        rows.append([cluster.name, policy, *cells])
    return html_table(["cluster", "policy", *(f"{rate:g}" for rate in rates)], rows)


def write(task: Task, claims: list[Claim], results: Results, folder: Path) -> None:
    draw(task, results, folder / "curves.webp")
    page = f"""<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>The claims of the two theses</title><style>{STYLE}</style>
<h1>The claims of the two theses</h1>
<p>{setting(task)}. The verdicts hold for this setting. The papers train for longer, and also larger networks.</p>
{html_table(HEAD, rows_of(claims))}
<p>{METHOD}</p>
<h2>Learning curves</h2>
<img src="curves.webp" alt="{CURVES}">
<h2>Final accuracy in %, by learning rate and seed</h2>
{rates_table(results)}
"""
    (folder / "report.html").write_text(page, encoding="utf-8")


def findings(task: Task, claims: list[Claim]) -> str:
    dynamic, _, elastic, _, _, shorter, _ = claims
    printed, common, best = (case.measured.replace(", ", " and ") for case in (dynamic.cases[0], *elastic.cases[2:]))
    return f"""- With one slow worker, ElasticBSP converges {common} as fast as BSP at the paper's learning rate,
  and {best} at each policy's best rate ({task.title}, only {task.epochs:g} epochs, {task.seeds} seeds).
- DynamicSSP as printed converges {printed} as fast as SSP.
- Our low-rank code sends {shorter.cases[0].measured} of a code that ignores the rank, but {shorter.cases[1].measured} of plain factors."""


def publish(task: Task, claims: list[Claim], folder: Path) -> None:
    """CIFAR-10 opens the page and the README. Fashion-MNIST adds only the claims that depend on the data."""
    page = "docs/explanation/reproduction.md"
    if task.data == "fashion_mnist":
        live.publish(page, folder.name, f"**{setting(task)}.**\n\n{live.table(HEAD, rows_of(claims[:4]))}")
        return
    shutil.copy(folder / "curves.webp", live.ROOT / "docs/pictures/claims.webp")
    parts = [f"**{setting(task)}.**", live.table(HEAD, rows_of(claims)), f"![{CURVES}](../pictures/claims.webp)", METHOD]
    live.publish(page, folder.name, "\n\n".join(parts))
    live.publish("README.md", "findings", findings(task, claims))
