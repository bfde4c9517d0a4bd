"""Finds the best settings of Streaming DiLoCo and PyTorch's local SGD in each row that has them.

    python bench/fleet/tune_rivals.py          searches in all these rows
    python bench/fleet/tune_rivals.py sites    searches in one row

Like the benchmark, this needs `tools/setup bench`, root and two idle cores. Each trial is one run with the row's first
seed, and updates rival_tuning.json. A second call makes only the trials that are missing or have failed. To search
anew, replace the content of that file by {}.

rows.py reads the best settings from there. Their runs also go into results.json, as do new runs of one machine.
Afterwards, `python bench/fleet --resume` adds the other seeds, and publishes the tables.
"""

import argparse
import json
import pathlib
import signal
import sys
from statistics import median

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from equal_loss import equivalent_steps
from measure import measure
from results import Results
from rival_settings import SEARCHES, Search, Setting, Trial, load_trials, save_trial
from rows import ROWS, Cell


def ensure_measured(cell: Cell, seed: int, results: Results) -> None:
    if results.losses(cell, seed):
        return
    run = measure(cell, seed)
    if "error" in run:
        sys.exit(f"A run of one machine failed: {run['error']}")
    results.add(cell, run | {"seed": seed})


def make_trial(cell: Cell, results: Results) -> Trial:
    """The speed-up follows the rule of `Results.speedup`, but compares only the first seed."""
    seed = cell.seeds[0]

    def loss_alone(steps: int) -> float:
        ensure_measured(cell.reference(steps), seed, results)
        return median(results.losses(cell.reference(steps), seed))

    run = measure(cell, seed) | {"seed": seed}
    if "error" in run:
        return {"run": run, "speedup": 0}
    ensure_measured(cell.alone(), cell.alone().seeds[0], results)
    credit = equivalent_steps(run["loss"], cell.steps, loss_alone) / cell.steps
    return {"run": run, "speedup": credit * results.seconds(cell.alone()) / run["seconds"]}


def tune(search: Search, rival: Cell, results: Results) -> int:
    """Returns the number of failed trials."""
    failures = []

    def cell_of(setting: Setting) -> Cell:
        return rival._replace(options=search.options(setting))

    def speedup_of(setting: Setting) -> float:
        cell = cell_of(setting)
        trial = load_trials().get(cell.key)
        if not trial or "error" in trial["run"]:
            trial = make_trial(cell, results)
            print(json.dumps(trial), flush=True)
            save_trial(cell.key, trial)
        if "error" in trial["run"]:
            failures.append(setting)
        return float(trial["speedup"])

    search.run(speedup_of)
    best = cell_of(search.best(rival.key_with))
    run = load_trials()[best.key]["run"]
    if "error" not in run and not results.losses(best, run["seed"]):
        results.add(best, run)
    print(f"The best setting is: {best.command}", flush=True)
    return len(failures)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("row", nargs="?", choices=SEARCHES)
    row = parser.parse_args().row
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The hosts must end too.
    results = Results.load()
    failures = 0
    for name in [row] if row else SEARCHES:
        for search in SEARCHES[name]:
            failures += tune(search, ROWS[name].methods[search.name], results)
    if failures:
        sys.exit("Some trials failed. Their logs are in build/fleet, and a second call repeats them.")


if __name__ == "__main__":
    main()
