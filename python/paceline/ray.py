"""A run on a Ray cluster.

Ray decides which machine a worker gets, and brings new ones for those that are lost. On each machine an actor starts
what people type elsewhere: `paceline run --open` on the first one, and `paceline join` on the others.
"""

from __future__ import annotations

import base64
import collections
import contextlib
import json
import os
import pathlib
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from typing import TYPE_CHECKING, Any

import pandas
import ray
import ray.train
from ray import cloudpickle

from paceline import script
from paceline.errors import InvalidArgument

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["Trainer", "report"]

_POLL = 0.5  # seconds
_REPORTS = "RAY_REPORTS_TO"  # environment variable: a folder
# Ray may run in a job of Slurm or Open MPI, which then seems to have started Paceline.
_SCHEDULER_VARIABLES = {"SLURM_STEP_NUM_TASKS", "SLURM_PROCID", "SLURM_JOB_NUM_NODES", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE"}
_FIRST_IS_LOST = "the machine of the first worker was lost"


def report(metrics: dict[str, Any], checkpoint: Any = None, **_: Any) -> None:
    """In the training function: `ray.train.report`, which does the same there. Only the main worker's counts.

    Parameters
    ----------
    metrics
        Whatever JSON can hold.
    checkpoint
        A `ray.train.Checkpoint`. Its files are copied.
    """
    if not script.is_main() or _REPORTS not in os.environ:
        return
    folder = pathlib.Path(os.environ[_REPORTS])
    lines = folder / "reports.jsonl"
    number = len(lines.read_text().splitlines()) if lines.exists() else 0
    path = None
    if checkpoint is not None:
        path = str(folder / f"checkpoint_{number:06d}")
        with checkpoint.as_directory() as source:
            shutil.copytree(source, path)
    with lines.open("a") as file:
        file.write(json.dumps({"metrics": metrics, "checkpoint": path}) + "\n")


class _Context:
    """Stands in for the result of `ray.train.get_context()`."""

    def get_world_rank(self) -> int:
        return script.rank()

    def get_world_size(self) -> int:
        return script.size()

    def get_local_rank(self) -> int:
        return 0  # each worker has a machine, or a part of one, for itself

    def get_local_world_size(self) -> int:
        return 1


def call(function: str) -> None:
    """Runs the training function, in the script that each machine starts."""
    ray.train.report = report
    ray.train.get_context = _Context
    ray.train.get_checkpoint = lambda: None  # the run itself goes on from its checkpoints
    train, config = cloudpickle.loads(base64.b64decode(function))
    train(config) if config is not None else train()


class Trainer:
    """Trains one model on a Ray cluster, with as many workers as it can give.

    Parameters
    ----------
    train_fn
        What your script does, with `paceline.prepare`. It may call `ray.train.report(metrics, checkpoint=...)`.
    workers
        The least and the most workers, or one number for both. Training begins with the least, and the others join
        when the cluster has room.
    config
        Given to `train_fn`, if it is not None.
    resources
        Of each worker, as Ray has them: `{"CPU": 1, "GPU": 1}`.
    storage_path
        Folder of the run, on the machine of the first worker. Put it on a disk that all machines share.
    options
        More arguments for `paceline run`: `["--local-steps", "16"]`.
    max_failures
        How often a worker is started again whose function has failed or was killed. Lost machines do not count.

    Examples
    --------
    `result = paceline.ray.Trainer(train, workers=(2, 8)).fit()`
    """

    def __init__(
        self,
        train_fn: Callable[..., None],
        workers: int | tuple[int, int] = 1,
        *,
        config: dict[str, Any] | None = None,
        resources: dict[str, float] | None = None,
        storage_path: str | os.PathLike[str] = "~/ray_results",
        options: Sequence[str] = (),
        max_failures: int = 3,
    ) -> None:
        self._least, self._most = (workers, workers) if isinstance(workers, int) else workers
        if not 1 <= self._least <= self._most:
            raise InvalidArgument(f"workers = {workers} is no range from 1 on", "write workers=(2, 8)")
        function = base64.b64encode(cloudpickle.dumps((train_fn, config))).decode()
        self._script = f"import paceline.ray\n\npaceline.ray.call({function!r})\n"
        wanted = dict(resources or {"CPU": 1})
        self._machine = ray.remote(_Machine).options(
            num_cpus=wanted.pop("CPU", 0),
            num_gpus=wanted.pop("GPU", 0),
            resources=wanted,
            max_restarts=-1,
            max_task_retries=-1,
        )
        self._folder = str(pathlib.Path(storage_path).expanduser().resolve())
        self._options = list(options)
        self._max_failures = max_failures

    def fit(self) -> ray.train.Result:
        """Trains until the function of the first worker returns.

        Returns
        -------
        What was reported last, and the folder of the run. The merged model is in its `checkpoints`.

        Raises
        ------
        ray.train.TrainingFailedError
            The training function failed, or the machine of the first worker was lost.
        """
        machines = [self._machine.remote(self._script) for _ in range(self._most)]
        try:
            return self._watch(machines)
        finally:
            for machine in machines:
                ray.kill(machine)

    def _watch(self, machines: list[Any]) -> ray.train.Result:
        placed = {machine.node.remote(): machine for machine in machines}
        there, _ = ray.wait(list(placed), num_returns=self._least)
        first, node = placed[there[0]], ray.get(there[0])
        ray.get(first.run.remote(self._folder, self._options))
        reports: list[dict[str, Any]] = []
        failures: collections.Counter[Any] = collections.Counter()
        key = None
        questions = {first.state.remote(0): first}
        while True:
            # In a full cluster Ray cannot start the first actor again, so no answer would tell us.
            if not any(each["Alive"] and each["NodeID"] == node for each in ray.nodes()):
                raise ray.train.TrainingFailedError(_FIRST_IS_LOST)
            answered, _ = ray.wait(list(questions), num_returns=len(questions), timeout=_POLL)
            for question in answered:
                machine = questions.pop(question)
                state = ray.get(question)
                if machine is first:
                    reports += state["reports"]
                    if not state["has_begun"]:
                        raise ray.train.TrainingFailedError(_FIRST_IS_LOST)
                    if state["exit_code"] == 0:
                        return _result(reports, state["folder"])
                    if state["exit_code"] is not None:
                        raise ray.train.TrainingFailedError(state["words"])
                    if key is None and state["key"]:
                        key = state["key"]
                        questions |= {each.state.remote(0): each for each in machines if each is not first}
                elif not state["has_begun"]:  # it is new, or in place of one that was lost
                    machine.join.remote(key)
                elif state["exit_code"] and failures[machine] < self._max_failures:
                    failures[machine] += 1
                    machine.join.remote(key)
                questions[machine.state.remote(len(reports))] = machine
            time.sleep(_POLL)  # machines answer at once: ask them twice a second


def _result(reports: list[dict[str, Any]], folder: str) -> ray.train.Result:
    checkpoints = [each["checkpoint"] for each in reports if each["checkpoint"]]
    return ray.train.Result(
        metrics=reports[-1]["metrics"] if reports else None,
        checkpoint=ray.train.Checkpoint(checkpoints[-1]) if checkpoints else None,
        error=None,
        path=folder,
        metrics_dataframe=pandas.DataFrame([each["metrics"] for each in reports]),
    )


class _Machine:
    """An actor: one worker of the run. If its machine is lost, Ray makes another one, which has not begun."""

    def __init__(self, script: str) -> None:
        self._folder = pathlib.Path(tempfile.mkdtemp(prefix="paceline-ray-"))
        self._script = self._folder / "train_fn.py"
        self._script.write_text(script)
        self._output = self._folder / "output"
        self._storage = self._reports = self._folder
        self._shown = 0
        self._secret = secrets.token_hex(16)
        self._process: subprocess.Popen[bytes] | None = None

    def node(self) -> str:
        return str(ray.get_runtime_context().get_node_id())

    def run(self, folder: str, options: list[str]) -> None:
        address = ray.util.get_node_ip_address()
        self._storage = pathlib.Path(folder)
        self._storage.mkdir(parents=True, exist_ok=True)
        self._reports = pathlib.Path(tempfile.mkdtemp(prefix="reports-", dir=folder))
        # No other machine leads a run on Ray, so the first one need not wait for a majority.
        self._start("run", "-np", "1", f"--open={address}:0", "--set", f"run.dir={folder}",
                    "--set", "cluster.minority_timeout=0", *options, PACELINE_JOIN=f"{address}:0/{self._secret}")

    def join(self, key: str) -> None:
        # The Trainer counts failures, and restarts. The key is not on the command line, where others see it.
        self._start("join", "-np", "1", "--set", "cluster.restarts=0", PACELINE_JOIN=key)

    def _start(self, *words: str, **variables: str) -> None:
        program = shutil.which("paceline")
        command = [program] if program else [sys.executable, "-m", "paceline"]
        environment = {name: value for name, value in os.environ.items() if name not in _SCHEDULER_VARIABLES}
        environment |= {"PACELINE_PYTHON": sys.executable, _REPORTS: str(self._reports)} | variables
        with self._output.open("wb") as output:
            self._process = subprocess.Popen(
                [*command, *words, str(self._script)],
                cwd=self._folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def _join_token(self) -> str | None:
        """The run writes its join token once it has a port. The secret tells it from other runs in the same folder."""
        for path in self._storage.glob("*/join-token"):
            with contextlib.suppress(OSError):  # another run may end meanwhile, or belong to another user
                token = path.read_text().partition("\n")[0]
                if token.endswith(f"/{self._secret}"):
                    return token
        return None

    def state(self, seen: int) -> dict[str, Any]:
        """seen: reports that the caller has."""
        words = self._output.read_text(errors="replace") if self._process else ""
        lines = self._reports / "reports.jsonl"
        reports = lines.read_text().splitlines()[seen:] if lines.exists() else []
        print(words[self._shown :], end="", flush=True)  # Ray shows it to the user.
        self._shown = len(words)
        return {
            "has_begun": self._process is not None,
            "exit_code": self._process.poll() if self._process else None,
            "words": words[-2000:],
            "key": self._join_token(),
            "reports": [json.loads(line) for line in reports],
            "folder": str((self._storage / "latest").resolve()),
        }

    def __del__(self) -> None:
        if getattr(self, "_process", None) and self._process.poll() is None:
            self._process.terminate()
