"""Shows the tables and the learning curves, as a page of its own and in the documentation."""

import shutil
from pathlib import Path
from typing import NamedTuple

import code_claims
import live
import plan
import tables
import thresholds
from claims import ACCURACY, SPEED
from matplotlib.figure import Figure
from tables import Table, Trials
from trainings import Results

STYLE = """
body { font: 15px/1.5 system-ui, sans-serif; color: #1f2328; max-width: 1100px; margin: 2em auto; padding: 0 1em }
table { border-collapse: collapse; width: 100%; margin-bottom: 2em }
th, td { text-align: left; vertical-align: top; padding: .4em 1em .4em 0; border-bottom: 1px solid #e4e7eb }
img { max-width: 100%; max-height: 420px }
"""
CORRECTED = plan.against_bsp(plan.ONE_SLOW, plan.DEFAULT)
UNCORRECTED = plan.against_bsp(plan.ONE_SLOW, plan.PUBLISHED)
LINES = [
    (CORRECTED.rival, "BSP", "#d97706"),
    (UNCORRECTED.ours, "ElasticBSP as published", "#9ca3af"),
    (CORRECTED.ours, "ElasticBSP in Paceline", "#2563eb"),
]


class Picture(NamedTuple):
    file: str
    description: str


CURVES = Picture("claims.webp", "Test accuracy of BSP and ElasticBSP over virtual time")
CODES = Picture("codes.webp", "Floats that a worker sends, over its work")
Block = str | Table | Picture


def draw(trials: Trials, file: Path) -> None:
    figure = Figure(figsize=(4 + 3.5 * len(trials), 4), dpi=160, layout="constrained")
    figure.suptitle("One of four workers is three times slower. Each line is one seed.")
    for axes, (task, results) in zip(figure.subplots(1, len(trials), squeeze=False)[0], trials.items()):
        for setup, name, colour in LINES:
            if setup not in results:
                continue
            for curve in results[setup].curves:
                (line,) = axes.plot(curve.seconds[1:], curve.accuracy[1:], color=colour, linewidth=1.3)
            line.set_label(f"{name}, learning rate {results[setup].rate:g}")
        axes.set(
            title=f"{task.title}, {task.epochs:g} epochs",
            xlabel="virtual seconds",
            ylabel="test accuracy in %",
            xlim=0,
        )
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(axis="y", color="#e4e7eb")
        axes.legend(frameon=False, loc="lower right", fontsize=9)
    figure.savefig(file, pil_kwargs={"lossless": True})


def sections(trials: Trials) -> dict[str, list[Block]]:
    """Returns the report by heading."""
    fashion = next(iter(trials.values()))
    return {
        "Verdicts": [CURVES, tables.verdicts(trials)],
        "DynamicSSP and ElasticBSP": [
            tables.policy_cases(trials),
            tables.same_count(fashion),
            tables.untuned(fashion),
        ],
        "Accuracy at equal time": [tables.equal_time(trials)],
        "ElasticBSP with less time": [tables.less_time(trials)],
        "Rivals": [*tables.rankings(trials)],
        "Low rank": [tables.code_cases(), *low_rank()],
    }


def low_rank() -> list[Block]:
    return [CODES, Table(code_claims.SETTING, *code_claims.table())]


def page_sections(trials: Trials) -> dict[str, list[Block]]:
    """Returns the documentation's blocks by marker. CIFAR-10 has its own marker, so the others do not need it."""
    (task, fashion), *others = trials.items()
    first = {task: fashion}
    blocks: dict[str, list[Block]] = {
        "Verdicts": [CURVES, tables.verdicts(first), spread(fashion)],
        "DynamicSSP and ElasticBSP": [
            tables.policy_cases(first),
            tables.untuned(fashion),
            tables.gains_at_equal_time(first),
        ],
        "Low rank": low_rank(),
    }
    return blocks | {other.title: [digest(other, results)] for other, results in others}


def spread(results: Results) -> str:
    return (
        f"**The seeds differ widely.** With one slow worker, ElasticBSP converges {SPEED.spread(results, CORRECTED)} "
        f"as fast as BSP in Paceline, and {SPEED.spread(results, UNCORRECTED)} as published."
    )


def digest(task: plan.Task, results: Results) -> str:
    speed, accuracy = (measure.case(results, CORRECTED, 0).measured for measure in (SPEED, ACCURACY))
    return (
        f"On {tables.setting(task)} with one slow worker, ElasticBSP in Paceline converges {speed} as fast as BSP, "
        f"and ends at {accuracy}. At equal time, it ends at {tables.gain_at_equal_time(results)}."
    )


def html(block: Block) -> str:
    match block:
        case Picture(file, description):
            return f'<img src="{file}" alt="{description}">'
        case Table(caption, head, rows):
            lines = ["<tr><th>" + "<th>".join(head), *("<tr><td>" + "<td>".join(row) for row in rows)]
            return "\n".join([html(caption), "<table>", *lines, "</table>"])
    return f"<p>{block}</p>"


def markdown(block: Block) -> str:
    match block:
        case Picture(file, description):
            return f"![{description}](../pictures/{file})"
        case Table():
            return block.markdown()
    return str(block)


def write(trials: Trials, folder: Path) -> None:
    draw(trials, folder / CURVES.file)
    code_claims.draw(folder / CODES.file)
    page = f"""<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>The claims of the two theses</title><style>{STYLE}</style>
<h1>The claims of the two theses</h1>
"""
    content = sections(trials)
    content[thresholds.HEADING] = [*thresholds.section(next(iter(trials)), folder)]
    content["Learning rates"] = [tables.grids(task, results) for task, results in trials.items()]
    for heading, blocks in content.items():
        page += "\n".join([f"<h2>{heading}</h2>", *map(html, blocks)])
    (folder / "report.html").write_text(page, encoding="utf-8")


def findings(trials: Trials) -> str:
    """Returns the README's finding for each thesis."""
    fashion = next(iter(trials.values()))
    steps = [step for (step,) in plan.ONE_SLOW.steps]
    return (
        "- **Elastic synchronization** (Xing Zhao, York University, 2020). In short simulated trainings with one "
        f"straggler (Fashion-MNIST, {plan.FASHION_WEIGHTS:,} weights, steps of {min(steps)} and {max(steps)} s), "
        f"ElasticBSP converges {SPEED.spread(fashion, CORRECTED)} as fast as tuned BSP, depending on the seed. "
        f"That needs our staleness correction and cooldown ({SPEED.spread(fashion, UNCORRECTED)} without).\n"
        "- **Fault-tolerant gradients** (Mohammad Zare Ahangarkolaei, Sharif University of Technology, 2020). "
        f"We have only its abstract, so we designed our own low-rank code. {code_claims.finding()}"
    )


def publish(trials: Trials, folder: Path) -> None:
    pictures = live.ROOT / "docs/pictures"
    task, fashion = next(iter(trials.items()))
    draw({task: fashion}, pictures / CURVES.file)
    shutil.copy(folder / CODES.file, pictures)
    for heading, blocks in page_sections(trials).items():
        live.publish("docs/explanation/reproduction.md", heading, "\n\n".join(map(markdown, blocks)) + "\n")
    live.publish("README.md", "findings", findings(trials))
    thresholds.publish()
