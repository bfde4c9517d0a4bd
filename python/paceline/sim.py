"""Compares policies on a simulated cluster. The simulator runs the code of a live run in virtual time.

Examples
--------
>>> result = compare(cluster("one_slow_of_eight"), ["bsp", "asp"], steps=20)
>>> result["asp"].batches_per_second > result["bsp"].batches_per_second
True
"""

from __future__ import annotations

import json
import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from paceline import _paceline
from paceline.errors import InvalidArgument, NotFound
from paceline.sync import SyncPolicy, _count, _factory

if TYPE_CHECKING:
    import matplotlib.axes
    import numpy
    import pandas
    from numpy.typing import NDArray

__all__ = ["Cluster", "Comparison", "PolicyOutcome", "cluster", "compare", "profiles"]

Cluster = _paceline.Cluster
Candidate = str | Callable[[], SyncPolicy]


def profiles() -> list[Cluster]:
    """Returns the built-in clusters."""
    return list(_paceline.profiles())


def cluster(source: str | os.PathLike[str] | Mapping[str, object] | int) -> Cluster:
    """Returns a cluster for `compare`.

    Parameters
    ----------
    source
        The name of a built-in cluster, a cluster file, a dict with the content of such a file, or a number of equal
        workers. A run's folder or its `decisions.jsonl` gives the cluster that this run had.

    Raises
    ------
    InvalidArgument
        The description is wrong. The message names the field, and the line in a file.
    NotFound
        There is no such built-in cluster or file.
    """
    if not isinstance(source, (str, os.PathLike, Mapping)):
        if isinstance(source, Sequence) or getattr(source, "ndim", 0) > 0:
            raise TypeError(f"source is {source!r}; give a dict: {{'workers': [{{'step': 1.0}}, ...]}}")
        return _paceline.equal_cluster(_count("source", source, 1, 1_000_000))
    if isinstance(source, Mapping):
        try:
            text = json.dumps(source, default=_plain, allow_nan=False)
        except ValueError:
            raise InvalidArgument("a number in it is NaN or infinite", "give finite numbers", "source") from None
        try:
            return _paceline.parse_cluster(text, "cluster")
        except InvalidArgument as error:  # It names a line of JSON that the caller has never seen.
            raise InvalidArgument(error.what, error.fix, "source") from None
    for profile in profiles():
        if profile.name == source:
            return profile
    return _cluster_of_file(Path(source))


def _plain(value: Any) -> object:
    """Converts NumPy's scalars and arrays to Python's numbers and lists."""
    if hasattr(value, "tolist"):
        plain = value.tolist()
        return float(plain) if type(plain) is type(value) else plain  # Python has no longdouble
    raise TypeError(f"source: {value!r} is not a number, a string, a list or a dict")


def _cluster_of_file(path: Path) -> Cluster:
    if not path.exists():
        names = ", ".join(profile.name for profile in profiles())
        raise NotFound(f"there is no cluster and no file '{path}'", f"the profiles are {names}")
    if path.is_dir():
        path = path / "decisions.jsonl"
        if not path.exists():
            raise NotFound(f"{path.parent} has no decisions.jsonl", "give the folder of a run")
    text = path.read_text("utf-8", errors="replace")
    if path.suffix == ".jsonl":
        return _paceline.cluster_of_run(text, str(path))
    return _paceline.parse_cluster(text, str(path))


@dataclass(frozen=True)
class PolicyOutcome:
    """The metrics of one policy, as means over the seeds.

    The names and units are those of `paceline sim --json`. For some metrics, `spread` has the lowest and the highest
    value, and `by_seed` has the value of each seed.
    """

    policy: str
    seconds: float
    pushes: float
    batches_per_second: float
    samples_per_second: float | None
    wait_share_mean: float
    clock_gap_max: float
    barriers: float
    failures: float
    test_accuracy: float | None
    seconds_to_target: float | None
    steps: list[float]
    wait_share: list[float]
    staleness: dict[str, float]
    bytes: dict[str, float]
    server_queue: dict[str, float]
    events: float
    events_per_second: float
    compute_seconds: float
    spread: dict[str, Any]
    by_seed: list[dict[str, Any]]
    decisions_sha256: str | None


_PUSH = {  # The dtype of each column of pushes, as the extension returns it.
    "worker": "<u4",
    "step": "<u8",
    "start": "<f8",
    "end": "<f8",
    "applied": "<f8",
    "version": "<u8",
    "staleness": "<u8",
}


class Comparison:
    """The result of `compare`. `result["bsp"]` is the `PolicyOutcome` of that policy.

    Attributes
    ----------
    cluster : str
        The cluster's name. `workers`, `servers`, `seed` and `seeds` describe the simulation too.
    policies : list of PolicyOutcome
        The policies' results, in the order in which you named them.
    failed : dict
        The reason for each policy whose run failed.
    """

    def __init__(self, result: Any, asked: Sequence[str]) -> None:
        self._result = result
        self.failed: dict[str, str] = {asked[index]: why for index, why in result.failed}
        # The specs of `policies` as they were given.
        self._asked = [name for name in asked if name not in self.failed]
        values = self.to_dict()
        names = {field.name for field in fields(PolicyOutcome)}
        self.policies = [
            PolicyOutcome(**{key: value for key, value in policy.items() if key in names})
            for policy in values["policies"]
        ]
        self.cluster: str = values["cluster"]
        self.workers: int = values["workers"]
        self.servers: int = values["servers"]
        self.seed: int = values["seed"]
        self.seeds: int = values["seeds"]

    def to_dict(self) -> dict[str, Any]:
        """Returns what `paceline sim --json` prints."""
        return dict(json.loads(self._result.json))

    def _index(self, policy: str) -> int:
        for i, (outcome, asked) in enumerate(zip(self.policies, self._asked)):
            if policy in (outcome.policy, asked):
                return i
        why = self.failed.get(policy, f"there are {', '.join(o.policy for o in self.policies)}")
        raise KeyError(f"{policy}: {why}")

    def __getitem__(self, policy: str) -> PolicyOutcome:
        """Returns the outcome of a policy, by its full spec or by the name that `compare` has got."""
        return self.policies[self._index(policy)]

    def __iter__(self) -> Iterator[str]:
        """Yields the full specs of the policies that have metrics."""
        return (outcome.policy for outcome in self.policies)

    def __contains__(self, policy: object) -> bool:
        return policy in (*self, *self._asked)

    def pushes(self, policy: str) -> dict[str, NDArray[numpy.int64 | numpy.float64]]:
        """Returns all pushes of the first seed in the order of their updates, as arrays of equal length.

        - `worker` and `step` name the push.
        - `start`, `end` and `applied` are virtual seconds. They say when the worker was released, when all servers
          had the push, and when the push was in the model.
        - `version` is that of the parameters which the worker used. `staleness` counts the updates since then.

        Pushes that were never applied come last, and their `applied` is NaN. `lockstep` makes no pushes.
        """
        import numpy

        if _is_lockstep(policy):
            raise InvalidArgument("lockstep makes no pushes", "`paceline sim --report` shows its steps", "policy")

        columns = self._result.pushes(self._index(policy))
        return {
            # Signed, because differences of unsigned integers wrap around.
            name: numpy.frombuffer(columns[name], kind).astype(float if kind == "<f8" else numpy.int64)
            for name, kind in _PUSH.items()
        }

    def frame(self) -> pandas.DataFrame:
        """Returns the `pushes` of all policies as one pandas table, with a column `policy`."""
        pandas = _pandas()
        names = [outcome.policy for outcome in self.policies if not _is_lockstep(outcome.policy)]
        frames = [pandas.DataFrame(self.pushes(name)) for name in names]
        joined = pandas.concat(frames, keys=names, names=["policy", None])
        return joined.reset_index("policy").reset_index(drop=True)

    def accuracy(self) -> pandas.DataFrame:
        """Returns a row for each evaluation: policy, seed, virtual seconds, samples, test_accuracy and test_loss."""
        return _pandas().DataFrame(
            [
                {"policy": outcome.policy, "seed": run["seed"], **evaluation}
                for outcome in self.policies
                for run in outcome.by_seed
                for evaluation in run["evaluations"]
            ],
            columns=["policy", "seed", "seconds", "samples", "test_accuracy", "test_loss"],
        )

    def plot_steps(
        self, policy: str, seconds: float | None = None, ax: matplotlib.axes.Axes | None = None
    ) -> matplotlib.axes.Axes:
        """Draws a timeline of each worker's steps. Pale steps were never applied.

        In a gap the worker waits, or the policy has cancelled its step. The chart shows the first `seconds`, by
        default twenty mean steps.
        """
        pushes = self.pushes(policy)
        length = pushes["end"] - pushes["start"]
        default = 20 * float(length.mean()) if len(length) else 1.0
        until = default if seconds is None else _seconds(seconds)
        ax = _axes(ax)
        for worker in range(self.workers):
            mine = (pushes["worker"] == worker) & (pushes["start"] < until)
            colors = ["C0" if applied < math.inf else "lightgrey" for applied in pushes["applied"][mine]]
            steps = list(zip(pushes["start"][mine], length[mine]))
            ax.broken_barh(steps, (worker - 0.4, 0.8), facecolor=colors, edgecolor="white")
        ax.set(title=policy, xlabel="virtual seconds", ylabel="worker", xlim=(0, until))
        ax.set_ylim(-0.5, self.workers - 0.5)
        ax.locator_params(axis="y", integer=True, min_n_ticks=1)
        return ax

    def plot_accuracy(self, ax: matplotlib.axes.Axes | None = None) -> matplotlib.axes.Axes:
        """Draws the test accuracy over virtual seconds. Each policy gets one line, the mean of its seeds."""
        frame = self.accuracy()
        if frame.empty:
            raise InvalidArgument("nothing was trained", "give compare() a configuration: train=...")
        ax = _axes(ax)
        place = frame.groupby(["policy", "seed"]).cumcount().rename("place")
        curves = frame.groupby(["policy", place], sort=False)[["seconds", "test_accuracy"]].mean()
        for policy, curve in curves.groupby("policy", sort=False):
            ax.plot(curve["seconds"], curve["test_accuracy"], label=policy)
        ax.set(xlabel="virtual seconds", ylabel="test accuracy")
        ax.legend()
        return ax

    def __str__(self) -> str:
        """Returns a line for each policy: batches/s, the share of waiting time, and staleness."""
        width = max(len("policy"), *(len(outcome.policy) for outcome in self.policies))
        lines = [f"{'policy':{width}}  batches/s  waiting  staleness p50/p95/max"]
        for outcome in self.policies:
            staleness = "/".join(f"{outcome.staleness[q]:.0f}" for q in ("p50", "p95", "max"))
            accuracy = "" if outcome.test_accuracy is None else f"  accuracy {outcome.test_accuracy:.4f}"
            lines.append(
                f"{outcome.policy:{width}}  {outcome.batches_per_second:9.2f}  {outcome.wait_share_mean:7.1%}  "
                f"{staleness}{accuracy}"
            )
        return "\n".join([*lines, *(f"{policy}: {why}" for policy, why in self.failed.items())])

    def __repr__(self) -> str:
        names = ", ".join(outcome.policy for outcome in self.policies)
        return f"<comparison of {names} on {self.cluster}>"


def _is_lockstep(policy: str) -> bool:
    return policy == "lockstep" or policy.startswith(("lockstep:", "lockstep,"))


def _pandas() -> Any:
    try:
        import pandas
    except ImportError:
        raise ImportError("this table needs pandas: pip install pandas") from None
    return pandas


def _axes(ax: matplotlib.axes.Axes | None) -> matplotlib.axes.Axes:
    try:
        from matplotlib import pyplot
    except ImportError:
        raise ImportError("this picture needs matplotlib: pip install matplotlib") from None
    if ax is None:
        return cast("matplotlib.axes.Axes", pyplot.subplots()[1])
    if not isinstance(ax, pyplot.Axes):
        raise TypeError(f"ax is {ax!r}; it must be one Axes of matplotlib")
    return cast("matplotlib.axes.Axes", ax)


def _seconds(value: float) -> float:
    try:
        if isinstance(value, (bool, str)):
            raise TypeError
        number = float(value)
    except (TypeError, ValueError):
        raise TypeError(f"seconds is {value!r}; it must be a number") from None
    if not 0 < number <= 1e8:  # also for NaN
        raise InvalidArgument(f"seconds is {number:g}", "above 0, at most 1e+08")
    return number


def _toml(value: object) -> str:
    if hasattr(value, "tolist"):  # NumPy's
        value = _plain(value)
    if isinstance(value, float) and not math.isfinite(value):
        raise InvalidArgument(f"train: {value} is among its values", "give finite numbers")
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{key} = {_toml(entry)}" for key, entry in value.items()) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(map(_toml, value)) + "]"
    if not isinstance(value, (str, int, float)):
        raise TypeError(f"train: {value!r} is among its values; give numbers, strings, lists or dicts")
    return json.dumps(value)


_ELSEWHERE = {
    "sync.policy": "policies",
    "code.scheme": "policies",
    "run.seed": "seed",
    "cluster.workers": "cluster",
    "cluster.servers": "cluster",
    "cluster.step_floor_ms": "cluster",
}


def _dotted(settings: Mapping[str, object], table: str = "") -> Iterator[tuple[str, object]]:
    """Yields {"train": {"samples": 1}} as {"train.samples": 1}."""
    for key, value in settings.items():
        if isinstance(value, Mapping) and not table and "." not in str(key):
            yield from _dotted(value, f"{key}.")
        else:
            yield f"{table}{key}", os.fspath(value) if isinstance(value, os.PathLike) else value


def _training(train: object) -> tuple[str, list[str]] | None:
    if train is None:
        return None
    if isinstance(train, Mapping):
        train = dict(_dotted(train))
        for key in train:
            if key in _ELSEWHERE:
                raise InvalidArgument(f"train: {key} sets nothing here", f"use the argument {_ELSEWHERE[key]}")
            if key == "run.dir" or key.startswith("cluster."):
                raise InvalidArgument(f"train: {key} sets nothing here", "leave it out")
        return "", [f"{key}={value if isinstance(value, str) else _toml(value)}" for key, value in train.items()]
    if isinstance(train, (str, os.PathLike)):
        return os.fspath(train), []
    raise TypeError(f"train is {train!r}; it must be a configuration file or a dict of settings")


def _candidates(policies: Sequence[Candidate]) -> list[tuple[str, Callable[[], object] | None]]:
    if isinstance(policies, str) or callable(policies) or not isinstance(policies, Iterable):
        raise TypeError(f"policies is {policies!r}; it must be a list: ['bsp', MyPolicy]")
    candidates: list[tuple[str, Callable[[], object] | None]] = []
    for policy in policies:
        make = _factory(policy)
        made = make()
        candidates.append((made, None) if isinstance(made, str) else (made.spec, make))
    return candidates


def compare(
    cluster: Cluster,
    policies: Sequence[Candidate],
    *,
    train: str | os.PathLike[str] | Mapping[str, object] | None = None,
    steps: int | None = None,
    seconds: float | None = None,
    seeds: int = 1,
    seed: int = 1,
) -> Comparison:
    """Simulates the same cluster under several policies.

    Parameters
    ----------
    cluster
        A result of `paceline.sim.cluster`.
    policies
        Spec strings, classes, or functions that make a policy: `["bsp", "ssp:3", MyPolicy, lambda: MyPolicy(2)]`.
    train
        Computes real gradients, so that each policy gets an accuracy. Give a configuration file of `paceline train`,
        or settings such as `{"train.samples": 60_000}` for a small network on generated data. The model must be
        `softmax`, `mlp_small` or `mlp`.
    steps
        The length of the run in applied pushes for each worker, on average. The default is 1000, if nothing else ends
        the run.
    seconds
        The length of the run in virtual seconds, instead of `steps`.
    seeds
        The number of runs for each policy.
    seed
        The seed of the first run.

    Raises
    ------
    InvalidArgument
        A policy is unknown or named twice, or a number is out of range.
    Unavailable
        All policies have failed, for example because too many workers leave. If only some fail, `Comparison.failed`
        says why.
    ContractError
        Your policy has made a forbidden decision. `paceline.sync.check_contract` shows the shortest example.

    Notes
    -----
    Exceptions of your policy reach the caller unchanged. Built-in policies run in parallel, and then Python policies
    run one by one. Ctrl+C ends the runs. A long comparison shows its progress on standard error.
    """
    candidates = _candidates(policies)
    if not isinstance(cluster, Cluster):
        raise TypeError(f"cluster is {cluster!r}; it must be a result of paceline.sim.cluster()")
    if not candidates:
        raise InvalidArgument("policies is empty", "name one: ['bsp']")
    if steps is not None and seconds is not None:
        raise InvalidArgument("steps and seconds exclude each other", "leave one of them out")
    if steps is None and seconds is None and train is None:
        steps = 1000
    seeds = _count("seeds", seeds, 1, 1000)
    result = _paceline.compare(
        cluster,
        candidates,
        _training(train),
        None if steps is None else _count("steps", steps, 1, 2**32),
        None if seconds is None else _seconds(seconds),
        seeds,
        _count("seed", seed, 0, 2**64 - 1 - seeds),
    )
    return Comparison(result, [name for name, _ in candidates])
