"""The saved runs, and the speed-ups that follow from them."""

import json
import pathlib
from statistics import median

from equal_loss import equivalent_steps
from rows import Cell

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

    def completed(self, cell: Cell) -> int:
        return len(self.values(cell, "seconds"))

    def failed(self, cell: Cell) -> int:
        return len(self.values(cell, "error"))

    def values(self, cell: Cell, field: str) -> list:
        return [run[field] for run in self.runs.get(cell.key, []) if field in run]

    def median(self, cell: Cell, field: str) -> float:
        if not self.completed(cell):
            raise NotMeasuredError(cell)
        return median(self.values(cell, field))

    def time_ratio(self, cell: Cell) -> float:
        return self.median(cell.alone(), "seconds") / self.median(cell, "seconds")

    def credit(self, cell: Cell) -> float:
        """Returns the fraction of the steps with which one machine reaches the cell's loss. It is at most 1."""
        loss = self.median(cell, "loss")
        return (
            equivalent_steps(loss, cell.steps, lambda steps: self.median(cell.reference(steps), "loss")) / cell.steps
        )

    def missing_for(self, cell: Cell) -> Cell | None:
        """Returns the next cell that must run before `cell` has a speed-up."""
        try:
            self.credit(cell)
        except NotMeasuredError as error:
            return error.cell
        return None

    def speedup(self, cell: Cell) -> float:
        return self.credit(cell) * self.time_ratio(cell)

    def speedup_text(self, cell: Cell) -> str:
        if not self.missing_for(cell):
            return f"{self.speedup(cell):.2f}x"
        return "failed" if self.failed(cell) and not self.completed(cell) else "not measured"
