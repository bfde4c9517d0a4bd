"""Trains in virtual time, and keeps the result of each training in a file."""

import hashlib
import json
import subprocess
import tempfile
import threading
from collections.abc import Callable
from multiprocessing.pool import ThreadPool
from pathlib import Path
from typing import Any, NamedTuple

import live
from plan import BATCH, Setup, Task

RECIPE = Path(__file__).resolve().parent / "recipe.toml"
GUESSING = 10.0  # percent
MAX_RATES = 12


class Curve(NamedTuple):
    seconds: list[float]
    accuracy: list[float]  # Test accuracy in percent.
    validation: float  # Final validation accuracy in percent.


class Series(NamedTuple):
    grid: dict[float, Curve]  # The first seed's curves, by rate.
    rate: float
    curves: list[Curve]  # The curves at `rate`, by seed.


Results = dict[Setup, Series]


def best_rate(grid: dict[float, Curve]) -> float:
    """The lowest rate wins a tie, so a search among diverged trainings moves down."""
    return max(sorted(grid), key=lambda rate: grid[rate].validation)


def search(train: Callable[[float], Curve], first_rate: float) -> dict[float, Curve]:
    """Halves and doubles the learning rate until the best one has both neighbours."""
    grid = {first_rate: train(first_rate)}
    while len(grid) <= MAX_RATES:
        best = best_rate(grid)
        missing = [rate for rate in (best / 2, best * 2) if rate not in grid]
        if not missing:
            return grid
        grid[missing[0]] = train(missing[0])
    raise ChildProcessError(
        f"No learning rate from {min(grid):g} to {max(grid):g} is the best. Train for more epochs."
    )


class Simulator:
    def __init__(self, task: Task, folder: Path) -> None:
        self.task = task
        self.folder = folder
        self.seeds = range(1, task.seeds + 1)
        self.locks: dict[Path, threading.Lock] = {}
        self.probes: dict[tuple[Setup, int, int], Any] = {}
        folder.mkdir(parents=True, exist_ok=True)

    def simulate(self, setup: Setup, samples: int, seed: int, settings: list[str]) -> Any:
        """Returns the simulator's result, or None if the training has diverged."""
        command = [str(live.PACELINE), "sim", "--train", str(RECIPE), "--validate", "--json"]
        command += ["--compare", setup.policy, "--seed", str(seed), "--jobs", "1"]
        budget = [f"train.samples={samples}", f"train.eval_every_samples={samples // self.task.evaluations}"]
        for setting in (*budget, *setup.recipe.settings, *settings):
            command += ["--set", setting]
        with tempfile.NamedTemporaryFile("w", suffix=".json") as cluster:
            json.dump(setup.cluster.spec(), cluster)
            cluster.flush()
            run = subprocess.run([*command, "--cluster", cluster.name], capture_output=True, text=True, check=False)
        if run.returncode == 0:
            return json.loads(run.stdout)["policies"][0]["by_seed"][0]
        if "not finite" in run.stdout:
            return None
        raise ChildProcessError(f"{setup.policy} has failed with status {run.returncode}: {run.stderr or run.stdout}")

    def probe(self, setup: Setup, samples: int, seed: int) -> Any:
        """Trains a tiny model. If transfers are free, its virtual times are those of any model."""
        key = (setup, samples, seed)
        if key not in self.probes:
            self.probes[key] = self.simulate(*key, ["model.name=softmax", "data.name=synthetic"])
        return self.probes[key]

    def budget(self, setup: Setup) -> int:
        """Returns the samples to train. No seed needs more than the setup's time limit for them."""
        samples = round(self.task.epochs * self.task.images)
        if setup.limit is None:
            return samples
        reference = Setup(setup.cluster, setup.limit.policy)
        limits = {seed: setup.limit.share * self.probe(reference, samples, seed)["seconds"] for seed in self.seeds}
        batches = int(samples / BATCH * limits[1] / self.probe(setup, samples, 1)["seconds"])
        while any(self.probe(setup, batches * BATCH, seed)["seconds"] > limit for seed, limit in limits.items()):
            batches -= 1
        return batches * BATCH

    def train(self, setup: Setup, rate: float, seed: int) -> Curve:
        task = self.task
        samples = self.budget(setup)
        probe = self.probe(setup, samples, seed)
        # The probe's losses identify the sequence of updates. So BSP trains once for several clusters, and a changed
        # policy or optimizer trains again.
        losses = [point["test_loss"] for point in probe["evaluations"]]
        key = repr((losses, setup.cluster.bandwidth, task.model, task.data, Path(task.path).name, rate))
        file = self.folder / f"{hashlib.sha256(key.encode()).hexdigest()[:16]}.json"
        settings = [
            f"model.name={task.model}",
            f"data.name={task.data}",
            f"data.path={json.dumps(task.path)}",
            f"optimizer.lr={rate}",
        ]
        with self.locks.setdefault(file, threading.Lock()):
            note = " (trained before)" if file.exists() else ""
            if not file.exists():
                file.with_suffix(".part").write_text(json.dumps(self.simulate(setup, samples, seed, settings)))
                file.with_suffix(".part").rename(file)
        run = json.loads(file.read_text())
        if run is None:
            curve = Curve([0, probe["seconds"]], [GUESSING, GUESSING], GUESSING)
        else:
            timed = run if setup.cluster.bandwidth else probe
            seconds = [point["seconds"] for point in timed["evaluations"]]
            accuracy = [100 * point["test_accuracy"] for point in run["evaluations"]]
            assert len(accuracy) == len(seconds)
            curve = Curve([0, *seconds], [GUESSING, *accuracy], 100 * run["validation_accuracy"])
        print(
            f"  {setup.cluster.name}, {setup.name()}, lr {rate:g}, seed {seed}: {curve.validation:.1f}%{note}",
            flush=True,
        )
        return curve

    def series(self, setup: Setup) -> Series:
        """The first seed finds the best learning rate, and the other seeds use it."""
        if setup.rate:
            grid = {setup.rate: self.train(setup, setup.rate, 1)}
        else:
            grid = search(
                lambda rate: self.train(setup, rate, 1), self.task.first_rate * setup.recipe.first_rate_factor
            )
        rate = best_rate(grid)
        others = [self.train(setup, rate, seed) for seed in self.seeds[1:]]
        return Series(grid, rate, [grid[rate], *others])

    def run(self, jobs: int) -> Results:
        setups = self.task.setups
        results = {}
        with ThreadPool(jobs) as pool:  # Unlike an executor, it does not wait for its threads after Ctrl+C.
            for setup, series in zip(setups, pool.imap(self.series, setups)):
                results[setup] = series
                print(f"{len(results)} of {len(setups)} series are done.", flush=True)
        return results
