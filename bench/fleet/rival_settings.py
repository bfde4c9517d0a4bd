"""The settings of the rivals for slow links, and the search that tune_rivals.py makes among them."""

import itertools
import json
import pathlib
from collections.abc import Callable
from typing import Any, NamedTuple

PATH = pathlib.Path(__file__).with_name("rival_tuning.json")
DILOCO, LOCAL_SGD = "diloco", "local-sgd"  # Values of `Cell.tool`.
NAMES = {DILOCO: "Streaming DiLoCo", LOCAL_SGD: "PyTorch's local SGD"}
FRAGMENTS = 2  # Parts of the model that DiLoCo synchronizes in turn.

Trial = dict[str, Any]  # The "run" as in results.json, and its "speedup", which is 0 for a failed run.


class Setting(NamedTuple):
    period: int  # Steps between two synchronizations of a weight. It divides the job's steps.
    lr: float  # Peak learning rate of each host's optimizer.
    has_nesterov: bool = False  # DiLoCo's outer optimizer has Nesterov momentum. Otherwise it only averages.


class Axis(NamedTuple):
    field: str  # A field of `Setting`.
    values: tuple[Any, ...]  # The search first moves towards the last value.
    trials: int


class Search(NamedTuple):
    tool: str
    start: Setting
    axes: tuple[Axis, ...]
    max_delay: int = 0  # Steps that the all-reduce of one of DiLoCo's fragments roughly takes.

    @property
    def name(self) -> str:
        return NAMES[self.tool]

    def options(self, setting: Setting) -> str:
        """Returns the options of job.py."""
        options = f"--period {setting.period} --lr {setting.lr}"
        if self.tool == LOCAL_SGD:
            return options
        delay = min(self.max_delay, setting.period // FRAGMENTS - 1)  # torchft has one fragment in flight at most.
        outer_lr, momentum = (0.7, 0.9) if setting.has_nesterov else (1, 0)
        return f"{options} --delay {delay} --outer-lr {outer_lr} --outer-momentum {momentum}"

    def run(self, speedup_of: Callable[[Setting], float]) -> Setting:
        """Returns the best setting of a coordinate search. The search turns around when a trial is no better."""
        best = self.start
        speedups = {best: speedup_of(best)}
        for axis in self.axes:
            for _ in range(axis.trials):
                position = axis.values.index(getattr(best, axis.field))
                nearest = (
                    axis.values[index] for index in (position + 1, position - 1) if 0 <= index < len(axis.values)
                )
                neighbours = (best._replace(**{axis.field: value}) for value in nearest)
                if untried := next((setting for setting in neighbours if setting not in speedups), None):
                    speedups[untried] = speedup_of(untried)
                    best = max(speedups, key=speedups.__getitem__)
        return best

    def saved_trials(self, key_of: Callable[[str], str]) -> dict[Setting, Trial]:
        """Returns the trials in their order. `key_of` turns options into a `Cell.key`, so a changed job has none."""
        fields = [axis.field for axis in self.axes]
        grid = itertools.product(*(axis.values for axis in self.axes))
        settings = (self.start._replace(**dict(zip(fields, values))) for values in grid)
        by_key = {key_of(self.options(setting)): setting for setting in settings}
        return {by_key[key]: trial for key, trial in load_trials().items() if key in by_key}

    def best(self, key_of: Callable[[str], str]) -> Setting:
        """Returns the best saved setting, or the start if the search has not run."""
        trials = self.saved_trials(key_of)
        return max(trials, key=lambda setting: trials[setting]["speedup"], default=self.start)


def load_trials() -> dict[str, Trial]:
    trials: dict[str, Trial] = json.loads(PATH.read_text())
    return trials


def save_trial(key: str, trial: Trial) -> None:
    new = PATH.with_suffix(".new")
    new.write_text(json.dumps(load_trials() | {key: trial}, indent=1) + "\n")
    new.replace(PATH)


SHORT_JOB_LR = Axis("lr", (0.0015, 0.003, 0.006, 0.012), trials=2)
LONG_JOB_LR = Axis("lr", (0.048, 0.024, 0.012, 0.006), trials=2)
NESTEROV = Axis("has_nesterov", (False, True), trials=1)

# By the name of the row.
SEARCHES = {
    "link": [
        Search(DILOCO, Setting(10, 0.003), (Axis("period", (10, 6), 1), SHORT_JOB_LR, NESTEROV), max_delay=2),
        Search(LOCAL_SGD, Setting(20, 0.003), (Axis("period", (20, 10), 1), SHORT_JOB_LR)),
    ],
    "sites": [
        Search(DILOCO, Setting(20, 0.003), (Axis("period", (12, 20, 30, 40), 2), SHORT_JOB_LR, NESTEROV), max_delay=9),
        Search(LOCAL_SGD, Setting(20, 0.003), (Axis("period", (20, 40), 1), SHORT_JOB_LR)),
    ],
    "long_sites": [
        Search(DILOCO, Setting(50, 0.024), (Axis("period", (100, 50, 20, 10), 2), LONG_JOB_LR, NESTEROV), max_delay=12)
    ],
}
