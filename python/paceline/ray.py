"""Runs a training function on a Ray cluster."""

from __future__ import annotations

import base64
import json
import os
import pathlib
import tempfile
from collections.abc import Callable, Mapping, Sequence

import pandas
import pyarrow.fs
import ray.train
from ray import cloudpickle

import paceline
from paceline._launch.ray_cluster import REPORTS_FILE, REPORTS_VARIABLE, Command, Job
from paceline.errors import InvalidArgument, Unavailable

__all__ = ["Trainer", "report"]

_SCRIPT = "paceline_train_fn.py"


def report(metrics: Mapping[str, object], checkpoint: ray.train.Checkpoint | None = None) -> None:
    """Reports results from the training function, in place of `ray.train.report`.

    Only the main worker's reports count.

    Parameters
    ----------
    metrics
        Values that JSON can hold, tensors and NumPy arrays.
    checkpoint
        Its files are copied to the `storage_path` of the `Trainer`.
    """
    if not paceline.is_main() or REPORTS_VARIABLE not in os.environ:
        return
    folder = pathlib.Path(os.environ[REPORTS_VARIABLE])
    # The driver takes it from there.
    path = checkpoint and checkpoint.to_directory(tempfile.mkdtemp(prefix="checkpoint-", dir=folder))
    line = json.dumps({"metrics": metrics, "checkpoint": path}, default=lambda value: value.tolist())
    with (folder / REPORTS_FILE).open("a") as file:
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
        It does what your script does, with `paceline.prepare`. Use `report`, `paceline.rank` and `paceline.size` in
        it. `ray.train.report` and `ray.train.get_context` work only under Ray's own trainers.
    workers
        The minimum and maximum number of workers, or one number for both. Training begins when Ray has placed the
        minimum. The others join when the cluster has room.
    config
        The argument of `train_fn`. With None, `train_fn` gets no argument.
    resources
        What each worker needs, in Ray's terms: `{"CPU": 1, "GPU": 1}`. The default is one CPU.
    storage_path
        A folder, or a URI such as `s3://bucket/folder`. Each `fit()` makes a folder there. Only the driver needs
        access.
    storage_filesystem
        A file system of pyarrow. `storage_path` is then a path in it.
    options
        More arguments for `paceline run`, such as `["--sync", "bsp"]`.
    max_failures
        The number of restarts in a row for a worker whose function fails or is killed. Lost machines do not count.

    Raises
    ------
    InvalidArgument
        `workers` is not a range that begins at 1 or more, or pyarrow does not know the URI.

    Examples
    --------
    `result = paceline.ray.Trainer(train, workers=(2, 8)).fit()`
    """

    def __init__(
        self,
        train_fn: Callable[..., object],
        workers: int | tuple[int, int] = 1,
        *,
        config: Mapping[str, object] | None = None,
        resources: Mapping[str, float] | None = None,
        storage_path: str | os.PathLike[str] = "~/ray_results",
        storage_filesystem: pyarrow.fs.FileSystem | None = None,
        options: Sequence[str] = (),
        max_failures: int = 3,
    ) -> None:
        min_workers, max_workers = self._workers = (workers, workers) if isinstance(workers, int) else workers
        if not 1 <= min_workers <= max_workers:
            raise InvalidArgument(
                f"workers = {workers} is not a range that begins at 1 or more", "write workers=(2, 8)"
            )
        pickled = base64.b64encode(cloudpickle.dumps((train_fn, () if config is None else (config,)))).decode()
        self._script = f"import paceline.ray\n\npaceline.ray.call({pickled!r})\n"
        self._resources = dict(resources or {"CPU": 1})
        self._options = [f"--set=cluster.restarts={max_failures}", *options]
        self._filesystem, self._storage = storage_filesystem, os.fspath(storage_path)
        if storage_filesystem is None:
            is_uri = ":" in self._storage.partition("/")[0]
            uri = self._storage if is_uri else pathlib.Path(storage_path).expanduser().resolve().as_uri()
            try:
                self._filesystem, self._storage = pyarrow.fs.FileSystem.from_uri(uri)
            except ValueError as error:
                raise InvalidArgument(
                    str(error), "name a folder, or a URI such as s3://bucket/folder", "storage_path"
                ) from error

    def fit(self) -> ray.train.Result:
        """Trains until the main worker's function returns.

        Returns
        -------
        Result
            The last report, and as `path` the run's folder in the storage. The trained model is in its `checkpoints`.
            Its `files` has what the main worker has written in its working directory.

        Raises
        ------
        ray.train.TrainingFailedError
            The training function failed on the main worker, too many machines were lost at once, or Ray found no room
            in time.
        OSError
            The driver cannot write to the storage.
        """
        job = Job(self._filesystem, self._storage)
        command = Command("run", [_SCRIPT], {_SCRIPT: self._script})
        try:
            leader = job.run(command, self._options, self._workers, self._resources, f"{job.path}/files")
        except Unavailable as error:
            raise ray.train.TrainingFailedError(str(error)) from error
        if leader.exit_code:
            raise ray.train.TrainingFailedError(leader.tail)
        checkpoints = [record["checkpoint"] for record in job.reports if record.get("checkpoint")]
        return ray.train.Result(
            metrics=job.reports[-1]["metrics"] if job.reports else None,
            checkpoint=ray.train.Checkpoint(checkpoints[-1], self._filesystem) if checkpoints else None,
            error=None,
            path=job.path,
            metrics_dataframe=pandas.DataFrame([record["metrics"] for record in job.reports]),
            _storage_filesystem=self._filesystem,
        )
