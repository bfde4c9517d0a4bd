"""Draws the README's chart: one panel of speed-ups for each charted row, all on the same scale."""

import pathlib

import live
import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from results import Results
from rows import ROWS, Cell, Row, cells_of, family_of

BAR_HEIGHT = 0.72
LABEL_ROOM = 1.22  # Length of the axis, relative to the longest bar.


def colours_of(theme: str) -> dict[str, str]:
    _, _, grey, blue = live.THEMES[theme]
    return {"Paceline": blue, "DDP": "#d4802a", "baseline policy": grey}


def charted(row: Row, results: Results) -> dict[str, Cell]:
    """Returns the methods that get a bar."""
    return {
        name: cell
        for name, cell in row.methods.items()
        if not row.is_brief or cell == results.best_of(family_of(name), row)
    }


def draw(results: Results, theme: str, path: pathlib.Path) -> None:
    text = live.THEMES[theme][0]
    rows = [row._replace(methods=charted(row, results)) for row in ROWS.values() if row.is_charted]
    longest = max((results.time_ratio(cell) for cell in cells_of(rows) if not results.missing_for(cell)), default=1)
    heights = [max(len(row.methods) for row in rows[first : first + 2]) for first in range(0, len(rows), 2)]
    with matplotlib.rc_context({"text.color": text, "ytick.color": text, "svg.hashsalt": "paceline", "font.size": 10}):
        figure = Figure(figsize=(9.5, 8.5), layout="constrained")
        figure.get_layout_engine().set(h_pad=0.08)
        grid = figure.add_gridspec(len(heights), 2, height_ratios=heights)
        for index, row in enumerate(rows):
            axes = figure.add_subplot(grid[index])
            draw_row(axes, row, results, theme)
            axes.set(xlim=(0, LABEL_ROOM * longest), ylim=(heights[index // 2] - 0.5, -0.5), xticks=[])
        figure.suptitle("Speed-up over one machine at equal loss, on paced devices (longer is better)")
        legend = [
            *(Patch(color=colour, label=family) for family, colour in colours_of(theme).items()),
            Patch(fill=False, edgecolor=text, label="deducted for a higher loss"),
            Line2D([], [], color=text, linestyle=":", label="one machine"),
        ]
        figure.legend(handles=legend, loc="outside lower center", ncols=len(legend), frameon=False)
        figure.savefig(path, transparent=True, metadata={"Date": None})


def draw_row(axes: Axes, row: Row, results: Results, theme: str) -> None:
    for position, (name, cell) in enumerate(row.methods.items()):
        end = 1  # A label stays to the right of the line of one machine.
        if not results.missing_for(cell):
            colour = colours_of(theme)[family_of(name)]
            axes.barh(position, results.speedup(cell), BAR_HEIGHT, color=colour)
            axes.barh(position, results.time_ratio(cell), BAR_HEIGHT, fill=False, edgecolor=colour)
            end = max(end, results.time_ratio(cell))
        axes.annotate(results.speedup_text(cell), (end, position), (5, 0), textcoords="offset points", va="center")
    axes.vlines(1, -0.5, len(row.methods) - 0.5, color=live.THEMES[theme][0], linestyle=":")
    axes.set_title(row.title, loc="left", x=-0.15, size=10, weight="bold")
    axes.set_yticks(range(len(row.methods)), row.methods)
    axes.spines[:].set_visible(False)
    axes.tick_params(length=0)
