"""Runs a training function on a Ray cluster.

Ray places the workers, and replaces lost machines. On each machine an actor starts the command that people type elsewhere:
`paceline run --open` on the first machine, and `paceline join` on the others.
"""

from __future__ import annotations

import base64
import collections
import contextlib
import dataclasses
import json
import os
import pathlib
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pandas
import ray
import ray.train
from ray import cloudpickle

import paceline
from paceline import _compat, environment
from paceline.errors import InvalidArgument

__all__ = ["Trainer", "report"]

_POLL_SECONDS = 0.5
_REPORTS_VARIABLE = "RAY_REPORTS_TO"  # It names the folder that `report` writes to.
_REPORTS_FILE = "reports.jsonl"
_TAIL = 2000  # An error quotes so many characters of the first worker's output.


def report(metrics: Mapping[str, Any], checkpoint: ray.train.Checkpoint | None = None) -> None:
    """Reports results from the training function. `ray.train.report` does the same there. Only the main worker's reports count.

    Parameters
    ----------
    metrics
        Values that JSON can hold, tensors and NumPy arrays.
    checkpoint
        Its files are copied to the `storage_path` of the `Trainer`.
    """
    if not paceline.is_main() or _REPORTS_VARIABLE not in os.environ:
        return
    folder = pathlib.Path(os.environ[_REPORTS_VARIABLE])
    path = None
    if checkpoint is not None:
        path = str(folder / f"checkpoint_{len(list(folder.glob('checkpoint_*'))):06d}")
        with checkpoint.as_directory() as source:
            shutil.copytree(source, path)
    line = json.dumps({"metrics": metrics, "checkpoint": path}, default=lambda value: value.tolist())
    with (folder / _REPORTS_FILE).open("a") as file:
        file.write(line + "\n")


def call(pickled: str) -> None:
    """Runs the training function. The script that each actor starts calls this."""
    _compat.serve_ray_train(report, paceline.rank(), paceline.size)
    function, arguments = cloudpickle.loads(base64.b64decode(pickled))
    function(*arguments)


class Trainer:
    """Trains one model on a Ray cluster, with as many workers as the cluster can give.

    Parameters
    ----------
    train_fn
        It does what your script does, with `paceline.prepare`. It may call `ray.train.report` and `ray.train.get_context`.
    workers
        The least and the most workers, or one number for both. Training begins when the least number has a place. The others
        join when the cluster has room.
    config
        The argument of `train_fn`. With None, `train_fn` gets no argument.
    resources
        What each worker needs, in Ray's terms: `{"CPU": 1, "GPU": 1}`. The default is one CPU.
    storage_path
        The run makes its folder there, on the first worker's machine. Choose a disk that all machines share.
    options
        More arguments for `paceline run`, such as `["--sync", "bsp"]`.
    max_failures
        A worker whose function fails or is killed starts again so many times. Lost machines do not count.

    Raises
    ------
    InvalidArgument
        `workers` is not a range that begins at 1 or more.

    Examples
    --------
    `result = paceline.ray.Trainer(train, workers=(2, 8)).fit()`
    """

    def __init__(
        self,
        train_fn: Callable[..., object],
        workers: int | tuple[int, int] = 1,
        *,
        config: Mapping[str, Any] | None = None,
        resources: Mapping[str, float] | None = None,
        storage_path: str | os.PathLike[str] = "~/ray_results",
        options: Sequence[str] = (),
        max_failures: int = 3,
    ) -> None:
        self._least, self._most = (workers, workers) if isinstance(workers, int) else workers
        if not 1 <= self._least <= self._most:
            raise InvalidArgument(f"workers = {workers} is not a range that begins at 1 or more", "write workers=(2, 8)")
        pickled = base64.b64encode(cloudpickle.dumps((train_fn, () if config is None else (config,)))).decode()
        self._script = f"import paceline.ray\n\npaceline.ray.call({pickled!r})\n"
        self._resources = dict(resources or {"CPU": 1})
        self._storage = str(pathlib.Path(storage_path).expanduser().resolve())
        self._options = list(options)
        self._max_failures = max_failures

    def fit(self) -> ray.train.Result:
        """Trains until the first worker's function returns.

        Returns
        -------
        Result
            The last report, and the run's folder as `path`. The trained model is in that folder's `checkpoints`.

        Raises
        ------
        ray.train.TrainingFailedError
            The training function failed on the first worker, or that worker's machine was lost.
        """
        custom = dict(self._resources)
        actor: Any = ray.remote(_Machine).options(
            num_cpus=custom.pop("CPU", 0), num_gpus=custom.pop("GPU", 0), resources=custom, max_restarts=-1, max_task_retries=-1
        )
        machines = [actor.remote(self._script) for _ in range(self._most)]
        try:
            return self._watch(machines)
        finally:
            for machine in machines:
                ray.kill(machine)

    def _watch(self, machines: list[Any]) -> ray.train.Result:
        placing = {machine.node.remote(): machine for machine in machines}
        placed, _ = ray.wait(list(placing), num_returns=self._least)
        first, node = placing[placed[0]], ray.get(placed[0])
        ray.get(first.run.remote(self._storage, self._options))
        reports: list[dict[str, Any]] = []
        failures: collections.Counter[Any] = collections.Counter()
        token = None
        questions = {first.poll.remote(0): first}
        # In a full cluster Ray cannot restart the first actor, so only the list of nodes shows its loss.
        while any(each["Alive"] and each["NodeID"] == node for each in ray.nodes()):
            answered, _ = ray.wait(list(questions), num_returns=len(questions), timeout=_POLL_SECONDS)
            for question in answered:
                machine = questions.pop(question)
                state: _State = ray.get(question)
                if machine is first:
                    reports += state.reports
                    if not state.has_begun:
                        raise ray.train.TrainingFailedError("the first worker's actor was lost")
                    if state.exit_code == 0:
                        return _result(reports, state.folder)
                    if state.exit_code is not None:
                        raise ray.train.TrainingFailedError(state.tail)
                    if token is None and state.token:
                        token = state.token
                        questions |= {each.poll.remote(0): each for each in machines if each is not first}
                elif not state.has_begun:  # The actor is new, or replaces a lost one.
                    machine.join.remote(token)
                elif state.exit_code and failures[machine] < self._max_failures:
                    failures[machine] += 1
                    machine.join.remote(token)
                questions[machine.poll.remote(len(reports))] = machine
            time.sleep(_POLL_SECONDS)
        raise ray.train.TrainingFailedError("the first worker's machine was lost")


def _result(reports: list[dict[str, Any]], folder: str) -> ray.train.Result:
    checkpoints = [each["checkpoint"] for each in reports if each["checkpoint"]]
    return ray.train.Result(
        metrics=reports[-1]["metrics"] if reports else None,
        checkpoint=ray.train.Checkpoint(checkpoints[-1]) if checkpoints else None,
        error=None,
        path=folder,
        metrics_dataframe=pandas.DataFrame([each["metrics"] for each in reports]),
    )


@dataclasses.dataclass(frozen=True)
class _State:
    """An actor answers `poll` with this. Only the first actor has a token, a folder and reports."""

    has_begun: bool
    exit_code: int | None
    tail: str
    token: str | None
    folder: str
    reports: list[dict[str, Any]]


class _Machine:
    """This actor runs one worker. If its machine is lost, Ray makes a new actor, which has not begun."""

    _process: subprocess.Popen[bytes] | None = None  # Ray also finalises an object that it has never initialised.

    def __init__(self, script: str) -> None:
        self._home = pathlib.Path(tempfile.mkdtemp(prefix="paceline-ray-"))
        (self._home / "train_fn.py").write_text(script)
        self._output = (self._home / "output").open("w+", errors="replace")
        self._tail = ""
        self._storage = self._reports = self._home
        self._secret = secrets.token_hex(16)
        self._token: str | None = None
        self._folder: pathlib.Path | None = None

    def node(self) -> str:
        return str(ray.get_runtime_context().get_node_id())

    def run(self, storage: str, options: list[str]) -> None:
        address = ray.util.get_node_ip_address()
        self._storage = pathlib.Path(storage)
        self._storage.mkdir(parents=True, exist_ok=True)
        self._reports = pathlib.Path(tempfile.mkdtemp(prefix="reports-", dir=storage))
        # No other machine leads a run on Ray, so the first machine need not wait for a majority.
        settings = ["--set", f"run.dir={storage}", "--set", "cluster.minority_timeout=0"]
        self._start(["run", "-np", "1", f"--open={address}:0", *settings, *options], f"{address}:0/{self._secret}")

    def join(self, token: str) -> None:
        self._start(["join", "-np", "1", "--set", "cluster.restarts=0"], token)  # The Trainer counts failures, and restarts.

    def poll(self, known_reports: int) -> _State:
        exit_code = self._process.poll() if self._process else None  # It comes first, so that no last report is missed.
        text = self._output.read()
        print(text, end="", flush=True)  # Ray shows an actor's output to the user.
        self._tail = (self._tail + text)[-_TAIL:]
        path = self._reports / _REPORTS_FILE
        lines = path.read_text().split("\n")[known_reports:-1] if path.exists() else []  # The last line may be incomplete.
        if self._token is None:
            self._find_run()
        folder = self._folder or (self._storage / "latest").resolve()
        return _State(self._process is not None, exit_code, self._tail, self._token, str(folder), [json.loads(each) for each in lines])

    def _start(self, words: list[str], token: str) -> None:
        """Starts `paceline`. The token goes into the environment, because other users can read a command line."""
        with (self._home / "output").open("ab") as output:
            self._process = subprocess.Popen(
                [environment.program(), *words, str(self._home / "train_fn.py")],
                cwd=self._home,
                env=environment.variables(PACELINE_JOIN=token, **{_REPORTS_VARIABLE: str(self._reports)}),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def _find_run(self) -> None:
        """The run writes its join token once it has a port. The secret tells this run from others in the same folder."""
        for path in self._storage.glob("*/join-token"):
            with contextlib.suppress(OSError):  # Another run may end meanwhile, or belong to another user.
                token = path.read_text().partition("\n")[0]
                if token.endswith(f"/{self._secret}"):
                    self._token, self._folder = token, path.parent.resolve()

    def __del__(self) -> None:
        if self._process and self._process.poll() is None:
            self._process.terminate()
