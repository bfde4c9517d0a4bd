"""The saved runs, and the speed-ups that follow from them."""

import json
import pathlib
from statistics import mean, median

from equal_loss import equivalent_steps
from rows import CHART, Cell, Panel, Row, family_of

PATH = pathlib.Path(__file__).with_name("results.json")


class NotMeasuredError(Exception):
    def __init__(self, cell: Cell) -> None:
        super().__init__(f"no completed run of {cell.key}")
        self.cell = cell


class Results:
    def __init__(self, runs: dict[str, list[dict]]) -> None:
        self.runs = runs  # By `Cell.key`.

    @classmethod
    def load(cls) -> "Results":
        return cls(json.loads(PATH.read_text()))

    def save(self) -> None:
        new = PATH.with_suffix(".new")
        new.write_text(json.dumps(self.runs, indent=1, sort_keys=True) + "\n")
        new.replace(PATH)

    def add(self, cell: Cell, run: dict) -> None:
        self.runs.setdefault(cell.key, []).append(run)
        self.save()

    def completed(self, cell: Cell) -> int:
        """Returns the number of rounds in which all seeds have a result."""
        return min(len(self.finished(cell, seed)) for seed in cell.seeds)

    def finished(self, cell: Cell, seed: int) -> list[dict]:
        return [run for run in self.runs.get(cell.key, []) if "error" not in run and run["seed"] == seed]

    def failed(self, cell: Cell) -> int:
        return len(self.values(cell, "error"))

    def values(self, cell: Cell, field: str) -> list:
        return [run[field] for run in self.runs.get(cell.key, []) if field in run]

    def losses(self, cell: Cell, seed: int) -> list[float]:
        return [run["loss"] for run in self.finished(cell, seed)]

    def loss_by_seed(self, cell: Cell) -> list[float]:
        self._require(cell)
        return [median(self.losses(cell, seed)) for seed in cell.seeds]

    def loss(self, cell: Cell) -> float:
        return mean(self.loss_by_seed(cell))

    def seconds(self, cell: Cell) -> float:
        self._require(cell)
        return median(self.values(cell, "seconds"))

    def time_ratio(self, cell: Cell) -> float:
        return self.seconds(cell.alone()) / self.seconds(cell)

    def credit(self, cell: Cell) -> float:
        """Returns the fraction of the steps with which one machine reaches the cell's loss. It is at most 1."""
        steps = equivalent_steps(self.loss(cell), cell.steps, lambda steps: self.loss(cell.reference(steps)))
        return steps / cell.steps

    def missing_for(self, cell: Cell) -> Cell | None:
        """Returns the next cell that must run before `cell` has a speed-up."""
        try:
            self.speedup(cell)
        except NotMeasuredError as error:
            return error.cell
        return None

    def speedup(self, cell: Cell) -> float:
        return (self.credit(cell) if cell.has_loss else 1) * self.time_ratio(cell)

    def speedup_text(self, cell: Cell) -> str:
        if not self.missing_for(cell):
            return f"{self.speedup(cell):.2f}x"
        return "failed" if self.failed(cell) and not self.completed(cell) else "not measured"

    def best_of(self, family: str, row: Row) -> Cell | None:
        cells = [cell for name, cell in row.methods.items() if family_of(name) == family]
        return max(cells, key=self.score, default=None)

    def bars_of(self, panel: Panel) -> dict[str, Cell]:
        """Returns the panel's cells by label. The first one is the row's best rival."""
        rival = self.best_of("rival", panel.row)
        return {panel.row.name_of(rival): rival} | panel.methods

    def chart_cells(self) -> list[Cell]:
        return [cell for panel in CHART for cell in self.bars_of(panel).values()]

    def score(self, cell: Cell) -> float:
        """Returns the speed-up as the tables print it. A cell without one ranks last."""
        return -1 if self.missing_for(cell) else round(self.speedup(cell), 2)

    def _require(self, cell: Cell) -> None:
        if not self.completed(cell):
            raise NotMeasuredError(cell)
