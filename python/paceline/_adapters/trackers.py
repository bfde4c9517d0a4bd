"""Makes W&B and MLflow see one run, and gives a script the run's metrics for them. This module imports neither."""

from __future__ import annotations

import contextlib
import functools
import importlib.abc
import importlib.machinery
import importlib.util
import inspect
import math
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable
from types import ModuleType
from typing import Any

from paceline._base import environment
from paceline._base.environment import Settings
from paceline.errors import Unavailable

__all__ = ["run_metrics", "share_one_run"]

_TAG = "paceline.run_id"  # MLflow's run has this tag.


def share_one_run(settings: Settings) -> None:
    """Only a script that starts as the main worker reports. When it starts again, it goes on with the same run of the tracker."""
    if not settings.is_main_now:
        if os.environ.get("WANDB_MODE") != "shared":  # In this mode W&B lets several processes write one run.
            os.environ["WANDB_MODE"] = "disabled"
        os.environ.pop("MLFLOW_RUN_ID", None)
        _after_import("mlflow", _silence_mlflow)
    elif settings.run_id:
        os.environ.setdefault("WANDB_RESUME", "allow")
        _after_import("mlflow", functools.partial(_resume_mlflow, settings.run_id))
    if settings.run_id:
        os.environ.setdefault("WANDB_RUN_ID", settings.run_id)


# ---- MLflow has no variable that turns it off, and cannot create a run with a given id ----


def _silence_mlflow(mlflow: Any) -> None:
    """New runs exist only in this process. The script can still read other runs and load models."""
    entities, client = mlflow.entities, mlflow.MlflowClient
    runs: dict[str, Any] = {}

    def create_run(_: object, experiment_id: str, *__: object, **___: object) -> Any:
        run_id = uuid.uuid4().hex
        values: dict[str, object] = {"run_id": run_id, "run_uuid": run_id, "experiment_id": experiment_id, "status": "RUNNING"}
        values |= {"start_time": 0, "lifecycle_stage": "active", "run_name": "", "user_id": "", "artifact_uri": ""}
        info = entities.RunInfo(**{name: values.get(name) for name in inspect.signature(entities.RunInfo).parameters})
        return runs.setdefault(run_id, entities.Run(info, entities.RunData([], [], [])))

    def skipping(usual: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(usual)
        def method(self: object, *args: Any, **kwargs: Any) -> Any:
            if run := runs.get(args[0] if args else kwargs.get("run_id", "")):
                return run if usual.__name__ == "get_run" else None
            return usual(self, *args, **kwargs)

        return method

    for name, usual in inspect.getmembers(client, inspect.isfunction):
        if not name.startswith("_") and list(inspect.signature(usual).parameters)[1:2] == ["run_id"]:
            setattr(client, name, skipping(usual))
    client.create_run = create_run
    with contextlib.suppress(ImportError):  # The `log_model` of each flavor ends here.
        importlib.import_module("mlflow.models").Model.log = classmethod(lambda kind, *_, **__: kind().get_model_info())


def _resume_mlflow(run_id: str, mlflow: Any) -> None:
    """The script's first new run gets a tag. If a run has that tag already, the script gets that run instead."""
    client = mlflow.MlflowClient
    create, log_param, log_batch = client.create_run, client.log_param, client.log_batch
    logged: set[tuple[str, str]] = set()  # MLflow refuses to change a parameter, and a script that starts again may have other values.

    def create_run(self: Any, experiment_id: str, start_time: int | None = None, tags: Any = None, *args: Any, **kwargs: Any) -> Any:
        client.create_run = create
        with contextlib.suppress(mlflow.exceptions.MlflowException):  # A server may forbid the search.
            for run in self.search_runs([experiment_id], f"tags.`{_TAG}` = '{run_id}'", max_results=1):
                logged.update((run.info.run_id, name) for name in run.data.params)
                self.update_run(run.info.run_id, status="RUNNING")
                return self.get_run(run.info.run_id)
        return create(self, experiment_id, start_time, {**(tags or {}), _TAG: run_id}, *args, **kwargs)

    def log_new_param(self: Any, run_id: str, key: str, value: Any, *args: Any, **kwargs: Any) -> Any:
        return value if (run_id, key) in logged else log_param(self, run_id, key, value, *args, **kwargs)

    def log_new_batch(self: Any, run_id: str, metrics: Any = (), params: Any = (), *args: Any, **kwargs: Any) -> Any:
        return log_batch(self, run_id, metrics, [each for each in params if (run_id, each.key) not in logged], *args, **kwargs)

    client.create_run, client.log_param, client.log_batch = create_run, log_new_param, log_new_batch


def _after_import(name: str, adapt: Callable[[ModuleType], None]) -> None:
    """Calls `adapt` now, or when the script has imported the package. Importing it here would cost every script seconds."""

    class Finder(importlib.abc.MetaPathFinder):
        is_looking = False

        def find_spec(self, fullname: str, *_: object) -> importlib.machinery.ModuleSpec | None:
            if fullname != name or self.is_looking:
                return None
            self.is_looking = True
            try:
                spec = importlib.util.find_spec(name)
            finally:
                self.is_looking = False
            if spec and spec.origin and isinstance(spec.loader, importlib.machinery.SourceFileLoader):
                spec.loader = Loader(name, spec.origin)
            return spec

    class Loader(importlib.machinery.SourceFileLoader):
        def exec_module(self, module: ModuleType) -> None:
            super().exec_module(module)
            adapt_if_known(module)

    def adapt_if_known(module: ModuleType) -> None:
        with contextlib.suppress(AttributeError):  # The package `mlflow-tracing` has the same name, and no runs.
            adapt(module)

    if name in sys.modules:
        adapt_if_known(sys.modules[name])
    else:
        sys.meta_path.insert(0, Finder())


# ---- the run's metrics ----


def flatten(status: dict[str, Any]) -> dict[str, float]:
    """Returns the finite numbers of a status that describe the run as a whole."""
    values = {name: status.get(name) for name in ("step", "progress", "seconds_left", "speedup", "samples_per_second")}
    values["workers"] = sum(each["state"] != "out" for each in status.get("workers") or ()) or None
    values |= status.get("metrics") or {}
    return {name: value for name, value in values.items() if isinstance(value, (int, float)) and math.isfinite(value)}


class _Poller:
    """Asks for the status on a thread, so that a slow answer does not hold up the script."""

    _INTERVAL, _PAUSE, _MAX_WAIT, _MAX_AGE = 1.0, 3.0, 0.5, 5.0  # seconds

    def __init__(self) -> None:
        self._thread: threading.Thread | None = None
        self._asked = -math.inf
        self._answer: tuple[float, dict[str, float]] = -math.inf, {}  # It has the time of the question.

    def __call__(self) -> dict[str, float]:
        now = time.monotonic()
        if now > self._asked + self._INTERVAL and not (self._thread and self._thread.is_alive()):
            follows_pause, self._asked = now > self._asked + self._PAUSE, now
            self._thread = threading.Thread(target=self._ask, args=[now], name="paceline-metrics")
            with contextlib.suppress(RuntimeError):  # Python starts no thread while it exits.
                self._thread.start()
                self._thread.join(self._MAX_WAIT if follows_pause else 0)
        asked, values = self._answer
        return dict(values) if now <= asked + self._MAX_AGE else {}

    def _ask(self, now: float) -> None:
        assert environment.settings
        with contextlib.suppress(Unavailable, ValueError):
            self._answer = now, flatten(environment.ask_for_status(environment.settings))


run_metrics = _Poller()
