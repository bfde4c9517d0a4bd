"""Trains in virtual time, and keeps the result of each training in a file."""

import hashlib
import json
import subprocess
import threading
from dataclasses import dataclass
from multiprocessing.pool import ThreadPool
from pathlib import Path
from typing import Any, NamedTuple

import live

HERE = Path(__file__).resolve().parent
PAPER_RATE = 0.001
GUESSING = 10.0  # percent


class Cluster(NamedTuple):
    name: str
    steps: tuple[float, ...]  # seconds
    policies: tuple[str, ...]
    searches_rates: bool
    jitter: float = 0.05


TWO_GPUS = Cluster("two unequal workers", (1, 1.9), ("ssp:15", "dssp_literal:3-15", "dssp:3-15"), False)
# With more jitter, the printed DSSP sooner or later stops its fast worker until the whole lead is gone. Long trainings show this.
STEADY_GPUS = Cluster("two unequal, steady workers", (1, 1.9), ("ssp:15", "dssp_literal:3-15"), False, jitter=0.01)
EQUAL = Cluster("four equal workers", (1, 1, 1, 1), ("bsp", "elastic_bsp:15"), True)
ONE_SLOW = Cluster("one slow worker of four", (1, 1, 1, 3), ("bsp", "elastic_bsp:15"), True)


class Curve(NamedTuple):
    seconds: list[float]
    accuracy: list[float]  # percent


# One policy's curves on one cluster, by rate and then by seed.
Series = dict[float, list[Curve]]
Results = dict[tuple[Cluster, str], Series]


def best_rate(series: Series) -> float:
    return max(series, key=lambda rate: series[rate][0].accuracy[-1])


@dataclass(frozen=True)
class Task:
    title: str
    model: str
    data: str
    images: int
    epochs: float
    seeds: int
    evaluations: int
    rate_factor: int  # between two rates of the search
    path: str = ""

    def clusters(self) -> list[Cluster]:
        return [TWO_GPUS, *([STEADY_GPUS] if self.epochs >= 2 else []), EQUAL, ONE_SLOW]


class Laboratory:
    def __init__(self, task: Task, folder: Path) -> None:
        self.task = task
        self.folder = folder
        self.locks: dict[Path, threading.Lock] = {}
        folder.mkdir(parents=True, exist_ok=True)
        for cluster in self.task.clusters():
            workers = [{"step": step, "jitter": cluster.jitter} for step in cluster.steps]
            (folder / f"{cluster.name}.json").write_text(json.dumps({"workers": workers}))

    def simulate(self, cluster: Cluster, policy: str, seed: int, settings: dict[str, Any]) -> Any:
        """Returns the simulator's result, or None if the training has diverged."""
        samples = round(self.task.epochs * self.task.images)
        budget = {"train.samples": samples, "train.eval_every_samples": samples // self.task.evaluations}
        command = [live.PACELINE, "sim", "--train", HERE / "papers.toml", "--cluster", self.folder / f"{cluster.name}.json"]
        options = ["--compare", policy, "--seed", str(seed), "--jobs", "1", "--json"]
        for key, value in (budget | settings).items():
            options += ["--set", f"{key}={value}"]
        run = subprocess.run([*map(str, command), *options], capture_output=True, text=True, check=False)
        if run.returncode == 0:
            return json.loads(run.stdout)["policies"][0]["by_seed"][0]
        if "not finite" in run.stdout:
            return None
        raise ChildProcessError(f"{policy} has failed with status {run.returncode}: {run.stderr or run.stdout}")

    def train(self, cluster: Cluster, policy: str, rate: float, seed: int) -> Curve:
        # Virtual time does not depend on the model, so a tiny model gives the times. Its final weights also identify the sequence
        # of updates. So BSP trains once for both clusters, and a changed policy or optimizer trains again.
        task = self.task
        probe = self.simulate(cluster, policy, seed, {"model.name": "softmax", "data.name": "synthetic"})
        seconds = [point["seconds"] for point in probe["evaluations"]]
        key = repr((probe["param_sha256"], task.model, task.data, Path(task.path).name, rate, len(seconds)))
        file = self.folder / f"{hashlib.sha256(key.encode()).hexdigest()[:16]}.json"
        with self.locks.setdefault(file, threading.Lock()):
            note = " (trained before)" if file.exists() else ""
            if not file.exists():
                settings = {"model.name": task.model, "data.name": task.data, "data.path": json.dumps(task.path), "optimizer.lr": rate}
                file.with_suffix(".part").write_text(json.dumps(self.simulate(cluster, policy, seed, settings)))
                file.with_suffix(".part").rename(file)
        run = json.loads(file.read_text())
        accuracy = [100 * point["test_accuracy"] for point in run["evaluations"]] if run else [GUESSING] * len(seconds)
        assert len(accuracy) == len(seconds)
        print(f"  {cluster.name}, {policy}, rate {rate:g}, seed {seed}: {accuracy[-1]:.1f} %{note}", flush=True)
        return Curve([0, *seconds], [GUESSING, *accuracy])

    def series(self, cluster: Cluster, policy: str) -> Series:
        """The first seed raises the rate until the accuracy falls. The other seeds repeat the paper's rate and the best one."""
        rate = PAPER_RATE
        series = {rate: [self.train(cluster, policy, rate, 1)]}
        while cluster.searches_rates and best_rate(series) == rate:
            rate *= self.task.rate_factor
            series[rate] = [self.train(cluster, policy, rate, 1)]
        for rate in sorted({PAPER_RATE, best_rate(series)}):
            series[rate] += [self.train(cluster, policy, rate, seed) for seed in range(2, self.task.seeds + 1)]
        return series

    def run(self, jobs: int) -> Results:
        pairs = [(cluster, policy) for cluster in self.task.clusters() for policy in cluster.policies]
        results = {}
        with ThreadPool(jobs) as pool:  # Unlike an executor, it does not wait for its threads after Ctrl+C.
            for pair, series in zip(pairs, pool.imap(lambda pair: self.series(*pair), pairs)):
                results[pair] = series
                print(f"{len(results)} of {len(pairs)} series are done.", flush=True)
        return results
