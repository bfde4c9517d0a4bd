"""Runs a training function on a Ray cluster.

Ray places the workers, and replaces lost machines. On each machine an actor starts the command that people type elsewhere:
`paceline run --open` on the first machine, and `paceline join` on the others. The run survives the loss of any machine.
"""

from __future__ import annotations

import base64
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
from paceline._base import environment
from paceline.errors import InvalidArgument

__all__ = ["Trainer", "report"]

_POLL_SECONDS = 0.5
_REPORTS_VARIABLE = "RAY_REPORTS_TO"  # Variable with the folder that `report` writes to.
_REPORTS_FILE = "reports.jsonl"
_TAIL = 2000  # Characters of a machine's output that an error quotes.
_MINORITY_SECONDS = 300  # Ray never brings a lost machine back, so the others wait only for a cut network.


def report(metrics: Mapping[str, Any], checkpoint: ray.train.Checkpoint | None = None) -> None:
    """Reports results from the training function, in place of `ray.train.report`. Only the main worker's reports count.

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
    function, arguments = cloudpickle.loads(base64.b64decode(pickled))
    function(*arguments)


class Trainer:
    """Trains one model on a Ray cluster, with as many workers as the cluster can give.

    Parameters
    ----------
    train_fn
        It does what your script does, with `paceline.prepare`. Use `report`, `paceline.rank` and `paceline.size` in it.
        `ray.train.report` and `ray.train.get_context` work only under Ray's own trainers.
    workers
        The least and the most workers, or one number for both. Training begins when the least number has a place. The others
        join when the cluster has room.
    config
        The argument of `train_fn`. With None, `train_fn` gets no argument.
    resources
        What each worker needs, in Ray's terms: `{"CPU": 1, "GPU": 1}`. The default is one CPU.
    storage_path
        Each machine makes its folder of the run there. Choose a disk that all machines share.
    options
        More arguments for `paceline run`, such as `["--sync", "bsp"]`.
    max_failures
        The number of restarts in a row for a worker whose function fails or is killed. Lost machines do not count.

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
        settings = [f"cluster.restarts={max_failures}", f"cluster.minority_timeout={_MINORITY_SECONDS}"]
        self._options = [*(f"--set={setting}" for setting in settings), *options]

    def fit(self) -> ray.train.Result:
        """Trains until the main worker's function returns.

        Returns
        -------
        Result
            The last report, and as `path` the folder of the machine that led last. The trained model is in its `checkpoints`.

        Raises
        ------
        ray.train.TrainingFailedError
            The training function failed on the main worker, or too many machines were lost at once.
        """
        custom = dict(self._resources)
        actor: Any = ray.remote(_Machine).options(
            num_cpus=custom.pop("CPU", 0), num_gpus=custom.pop("GPU", 0), resources=custom, max_restarts=-1, max_task_retries=-1
        )
        machines = [actor.remote(self._script, self._storage) for _ in range(self._most)]
        try:
            return self._watch(machines)
        finally:
            for machine in machines:
                ray.kill(machine)

    def _watch(self, machines: list[Any]) -> ray.train.Result:
        questions = {machine.poll.remote(): machine for machine in machines}
        placed, _ = ray.wait(list(questions), num_returns=self._least)
        first = questions[placed[0]]
        members: dict[Any, _State] = {first: ray.get(first.run.remote(self._options))}  # Actors that have begun.
        del questions[placed[0]]
        questions[first.poll.remote()] = first
        reports: list[dict[str, Any]] = []
        while True:
            # In a full cluster Ray cannot restart an actor, so only the list of nodes shows its loss.
            nodes = {node["NodeID"] for node in ray.nodes() if node["Alive"]}
            running = [member for member in members.values() if member.is_in_run and member.exit_code is None and member.node in nodes]
            if not running:
                return _outcome(list(members.values()), reports)
            token = next((member.token for member in running if member.token), None)
            answered, _ = ray.wait(list(questions), num_returns=len(questions), timeout=_POLL_SECONDS)
            for question in answered:
                machine = questions.pop(question)
                state: _State = ray.get(question)
                reports += state.reports
                members[machine] = state
                if token and not state.is_in_run and state.joins not in {member.token for member in running if member.token}:
                    machine.join.remote(token)  # The actor is new, replaces a lost one, or waits for a lost one.
                questions[machine.poll.remote()] = machine
            time.sleep(_POLL_SECONDS)


def _outcome(states: list[_State], reports: list[dict[str, Any]]) -> ray.train.Result:
    """No machine trains any more. The one that led last has the final model."""
    ended = [state for state in states if state.is_in_run and state.exit_code is not None]
    if leader := next((state for state in ended if state.exit_code == 0 and state.has_model), None):
        return _result(reports, leader.folder)
    if failed := next((state for state in ended if state.exit_code), None):
        raise ray.train.TrainingFailedError(failed.tail)
    if not ended:
        raise ray.train.TrainingFailedError("all machines of the run were lost")
    return _result(reports, ended[0].folder)


def _result(reports: list[dict[str, Any]], folder: str) -> ray.train.Result:
    checkpoints = [record["checkpoint"] for record in reports if record["checkpoint"]]
    return ray.train.Result(
        metrics=reports[-1]["metrics"] if reports else None,
        checkpoint=ray.train.Checkpoint(checkpoints[-1]) if checkpoints else None,
        error=None,
        path=folder,
        metrics_dataframe=pandas.DataFrame([record["metrics"] for record in reports]),
    )


@dataclasses.dataclass(frozen=True)
class _State:
    """An actor answers `poll` with this."""

    node: str
    is_in_run: bool  # Whether it has begun the run, or the run has admitted it.
    joins: str | None  # Token that it was told to join with.
    token: str | None  # Token for joining through this machine.
    exit_code: int | None
    tail: str
    folder: str
    has_model: bool
    reports: list[dict[str, Any]]  # Reports since the last poll.


class _Machine:
    """This actor runs one worker. If its machine is lost, Ray makes a new actor, which has not begun."""

    _process: subprocess.Popen[bytes] | None = None  # Ray also finalises an object that it has never initialised.

    def __init__(self, script: str, storage: str) -> None:
        self._home = pathlib.Path(tempfile.mkdtemp(prefix="paceline-ray-"))
        (self._home / "train_fn.py").write_text(script)
        self._output = (self._home / "output").open("w+", errors="replace")
        self._tail = ""
        pathlib.Path(storage).mkdir(parents=True, exist_ok=True)
        self._own = pathlib.Path(tempfile.mkdtemp(prefix="machine-", dir=storage))  # It holds the run's folder and the reports.
        self._known_reports = 0
        self._joins: str | None = None

    def run(self, options: list[str]) -> _State:
        address = ray.util.get_node_ip_address()
        self._start(["run", f"--open={address}:0", *options], f"{address}:0/{secrets.token_hex(16)}")
        return self.poll()

    def join(self, token: str) -> None:
        if not (self._own / "latest").exists():
            self._stop()
            self._joins = token
            self._start(["join"], token)

    def poll(self) -> _State:
        exit_code = self._process.poll() if self._process else None  # It comes first, so that no last report is missed.
        text = self._output.read()
        print(text, end="", flush=True)  # Ray shows an actor's output to the user.
        self._tail = (self._tail + text)[-_TAIL:]
        path = self._own / _REPORTS_FILE
        lines = path.read_text().split("\n")[self._known_reports : -1] if path.exists() else []  # The last line may be incomplete.
        self._known_reports += len(lines)
        folder = self._own / "latest"
        return _State(
            node=str(ray.get_runtime_context().get_node_id()),
            is_in_run=self._process is not None and (self._joins is None or folder.exists()),
            joins=self._joins,
            token=self._token(),
            exit_code=exit_code,
            tail=self._tail,
            folder=str(folder.resolve()),
            has_model=(folder / "checkpoints/final.safetensors").exists(),
            reports=[json.loads(line) for line in lines],
        )

    def _start(self, words: list[str], token: str) -> None:
        """Starts `paceline`. The token goes into the environment, because other users can read a command line."""
        with (self._home / "output").open("ab") as output:
            self._process = subprocess.Popen(
                [environment.program(), *words, "-np", "1", f"--set=run.dir={self._own}", str(self._home / "train_fn.py")],
                cwd=self._home,
                env=environment.variables(PACELINE_JOIN=token, **{_REPORTS_VARIABLE: str(self._own)}),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def _token(self) -> str | None:
        """A machine keeps its address and the token in this file while it is in the run."""
        try:
            port_and_token = (self._own / "latest/join-token").read_text().partition("\n")[0].rpartition(":")[2]
        except OSError:
            return None
        host = ray.util.get_node_ip_address()
        return f"[{host}]:{port_and_token}" if ":" in host else f"{host}:{port_and_token}"

    def _stop(self) -> None:
        if self._process and self._process.poll() is None:
            self._process.terminate()

    def __del__(self) -> None:
        self._stop()
