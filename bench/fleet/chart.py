"""Draws the README's chart: one panel of speed-ups for each situation, all on the same scale."""

import pathlib

import live
import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from results import Results
from rows import CHART, CHART_WEIGHTS, Panel, family_of

BAR_HEIGHT = 0.72
LABEL_ROOM = 1.22  # Length of the axis, relative to the longest bar.


def colours_of(theme: str) -> dict[str, str]:
    _, _, grey, blue = live.THEMES[theme]
    return {"Paceline": blue, "rival": "#d4802a", "baseline policy": grey}


def draw(results: Results, theme: str, path: pathlib.Path) -> None:
    text = live.THEMES[theme][0]
    measured = [cell for cell in results.chart_cells() if not results.missing_for(cell)]
    longest = max(map(results.time_ratio, measured), default=1)
    sizes = [len(results.bars_of(panel)) for panel in CHART]
    heights = [max(sizes[first : first + 2]) for first in range(0, len(CHART), 2)]
    with matplotlib.rc_context({"text.color": text, "ytick.color": text, "svg.hashsalt": "paceline", "font.size": 10}):
        figure = Figure(figsize=(9.5, 1.6 * len(heights) + 0.25 * sum(heights)), layout="constrained")
        figure.get_layout_engine().set(h_pad=0.12)
        grid = figure.add_gridspec(len(heights), 2, height_ratios=heights)
        for index, panel in enumerate(CHART):
            axes = figure.add_subplot(grid[index])
            draw_panel(axes, panel, results, theme)
            axes.set(xlim=(0, LABEL_ROOM * longest), ylim=(heights[index // 2] - 0.5, -0.5), xticks=[])
        figure.suptitle("Speed-up over one machine at equal loss, on emulated hosts (longer is better)")
        legend = [
            *(Patch(color=colour, label=family) for family, colour in colours_of(theme).items()),
            Patch(fill=False, edgecolor=text, label="deducted for a higher loss"),
            Line2D([], [], color=text, linestyle=":", label="one machine"),
        ]
        figure.legend(handles=legend, loc="outside lower center", ncols=len(legend), frameon=False)
        figure.savefig(path, transparent=True, metadata={"Date": None})


def draw_panel(axes: Axes, panel: Panel, results: Results, theme: str) -> None:
    bars = results.bars_of(panel)
    for position, (name, cell) in enumerate(bars.items()):
        end = 1  # A label stays to the right of the line of one machine.
        if not results.missing_for(cell):
            colour = colours_of(theme)[family_of(name)]
            axes.barh(position, results.speedup(cell), BAR_HEIGHT, color=colour)
            axes.barh(position, results.time_ratio(cell), BAR_HEIGHT, fill=False, edgecolor=colour)
            end = max(end, results.time_ratio(cell))
        axes.annotate(results.speedup_text(cell), (end, position), (5, 0), textcoords="offset points", va="center")
    axes.vlines(1, -0.5, len(bars) - 0.5, color=live.THEMES[theme][0], linestyle=":")
    axes.set_title(panel.title, loc="left", pad=33, size=11, weight="bold")
    grey = live.THEMES[theme][2]
    setting = f"{panel.row.title}\n{CHART_WEIGHTS}, steps of {panel.row.alone.batch_ms / 1000:g} s"
    axes.annotate(setting, (0, 1), (0, 6), "axes fraction", "offset points", color=grey, size=9.5)
    axes.set_yticks(range(len(bars)), bars)
    axes.spines[:].set_visible(False)
    axes.tick_params(length=0)
