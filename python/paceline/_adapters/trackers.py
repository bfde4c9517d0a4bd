"""Makes W&B see one run, and gives a script the run's metrics for any tracker."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from typing import Any

from paceline._base import environment
from paceline._base.environment import Settings
from paceline.errors import Unavailable


def share_one_run(settings: Settings) -> None:
    """Only a script that starts as the main worker reports. When it starts again, it goes on with the same run of the tracker."""
    if not settings.is_main_now:
        if os.environ.get("WANDB_MODE") != "shared":  # In this mode W&B lets several processes write one run.
            os.environ["WANDB_MODE"] = "disabled"
    elif settings.run_id:
        os.environ.setdefault("WANDB_RESUME", "allow")
    if settings.run_id:
        os.environ.setdefault("WANDB_RUN_ID", settings.run_id)


def flatten(status: dict[str, Any]) -> dict[str, float]:
    """Returns the finite numbers of a status that describe the run as a whole."""
    values = {name: status.get(name) for name in ("step", "progress", "seconds_left", "speedup", "samples_per_second")}
    values["workers"] = sum(worker["state"] != "out" for worker in status.get("workers") or ()) or None
    values |= status.get("metrics") or {}
    return {name: value for name, value in values.items() if isinstance(value, (int, float)) and math.isfinite(value)}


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
