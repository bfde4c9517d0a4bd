"""Makes W&B see the runs of one script, and gives a script the run's metrics for any tracker."""

from __future__ import annotations

import contextlib
import inspect
import itertools
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, TypeGuard

from paceline import _patches
from paceline._base import environment
from paceline._base.environment import Settings
from paceline.errors import Unavailable


def share_runs(settings: Settings) -> None:
    """Only a script that starts as the main worker reports to W&B. When it starts again, it goes on with the same runs
    there.
    """
    runs = _WandbRuns(settings)
    # The script's child processes must not report either.
    if not settings.is_main_now and os.environ.get("WANDB_MODE") != "shared":
        os.environ["WANDB_MODE"] = "disabled"
    if "wandb" in sys.modules:
        runs.attach(sys.modules["wandb"])
    else:
        sys.meta_path.insert(0, runs)


class _WandbRuns:
    """Numbers the calls of `wandb.init`.

    So each call has its own id, which is the same on all workers and after a resume.
    """

    def __init__(self, settings: Settings) -> None:
        self._reports, self._process = settings.is_main_now, os.getpid()
        self._run_id, self._calls = settings.run_id, itertools.count(1)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Attaches when the script imports W&B. An import here would cost each script a second."""
        if name != "wandb":
            return None
        for finder in sys.meta_path:
            if finder is self or not hasattr(finder, "find_spec"):
                continue
            if spec := finder.find_spec(name, path, target):
                if spec.loader:
                    _patches.IMPORTS.wrap(spec.loader, "exec_module", self._load)
                return spec
        return None

    def attach(self, module: ModuleType) -> None:
        if module.__name__ == "wandb" and hasattr(module, "init"):  # W&B's folder of logs has the same name.
            _patches.WANDB.wrap(module, "init", self._init)

    def _load(self, original: Callable[[ModuleType], None], module: ModuleType) -> None:
        original(module)
        self.attach(module)

    def _init(self, original: Callable[..., object], *args: object, **kwargs: object) -> object:
        call = inspect.signature(original).bind(*args, **kwargs)
        arguments, more = call.arguments, call.arguments.get("settings") or {}

        def chosen(argument: str, setting: str) -> object:
            value = more.get(setting) if isinstance(more, dict) else getattr(more, setting, None)
            return arguments.get(argument) or value or os.environ.get(f"WANDB_{setting.upper()}")

        # Then several processes may write one run.
        is_shared = "shared" in (chosen("mode", "mode"), os.environ.get("WANDB_MODE"))
        if not (self._reports or is_shared):
            arguments["mode"] = "disabled"
        branches = chosen("fork_from", "fork_from") or chosen("resume_from", "resume_from")
        number = next(self._calls)
        if self._run_id and os.getpid() == self._process and not branches:  # Forked processes would all count alike.
            if not chosen("id", "run_id"):
                arguments["id"] = self._run_id if number == 1 else f"{self._run_id}-{number}"
            if self._reports and not chosen("resume", "resume"):
                arguments["resume"] = "allow"
        return original(*call.args, **call.kwargs)


def flatten(status: dict[str, Any]) -> dict[str, float]:
    """Returns the finite numbers of a status that describe the run as a whole."""
    values = {name: status.get(name) for name in ("step", "progress", "seconds_left", "speedup", "samples_per_second")}
    present = [worker for worker in status.get("workers") or () if worker["state"] != "out"]
    values["workers"] = len(present) or None  # The status counts no worker before training begins.
    values |= status.get("metrics") or {}
    return {name: value for name, value in values.items() if _is_finite(value)}


def _is_finite(value: object) -> TypeGuard[float]:
    return isinstance(value, (int, float)) and math.isfinite(value)


class _Poller:
    """Asks for the status on a thread, so that a slow answer does not hold up the script."""

    _INTERVAL, _PAUSE, _MAX_WAIT, _MAX_AGE = 1.0, 3.0, 0.5, 5.0  # seconds

    def __init__(self) -> None:
        self._thread: threading.Thread | None = None
        self._asked = -math.inf
        self._answer: tuple[float, dict[str, float]] = -math.inf, {}  # Time of the question, and its answer.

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
