"""The parts of a `Trainer` that decide when to stop and which model is the best. `decisions.py` shares their state."""

from __future__ import annotations

import os
from typing import Any

from transformers import TrainerState
from transformers.trainer_callback import ExportableState

from paceline._adapters.decisions import Decider, inside


class BestModel(Decider):
    """The fields of the `TrainerState` that choose the best checkpoint, and protect it from `save_total_limit`."""

    path_keys = ("best_model_checkpoint",)

    def __init__(self, state: TrainerState, folder: str) -> None:
        self._state, self.folder = state, folder
        self._hidden: dict[str, object] = {}  # A later main worker may have that checkpoint.

    def state_dict(self) -> dict[str, object]:
        if self._hidden and self._hidden["best_metric"] == self._state.best_metric:
            return self._hidden
        return {name: getattr(self._state, name) for name in ("best_metric", "best_global_step", *self.path_keys)}

    def load_state_dict(self, values: dict[str, Any]) -> None:
        state = self._state
        metric, step, path = values["best_metric"], values["best_global_step"], values["best_model_checkpoint"]
        inside(self.folder, f"checkpoint-{step}")  # The Trainer makes this path.
        state.best_metric, state.best_global_step = metric and float(metric), step and int(step)
        state.best_model_checkpoint, self._hidden = path and os.fspath(path), {}

    def best(self) -> tuple[float | None, str | None]:
        return self._state.best_metric, self._state.best_model_checkpoint

    def hide_best(self) -> None:
        self._hidden = self.state_dict()
        self._state.best_global_step = self._state.best_model_checkpoint = None


class CallbackState(Decider):
    """The attributes that a callback exports, such as the patience of early stopping."""

    def __init__(self, callback: ExportableState, folder: str) -> None:
        self._callback, self.folder = callback, folder

    def state_dict(self) -> dict[str, object]:
        return dict(self._callback.state().get("attributes", {}))

    def load_state_dict(self, values: dict[str, Any]) -> None:
        for name in self.state_dict():
            setattr(self._callback, name, values[name])
