"""Tells the callbacks of a `Trainer` whether their worker is the main one.

That can change in the middle of a training.

A callback may open a file or a tracker in `on_train_begin`, on the main worker only. It would fail if its worker
became the main one later, and a second `on_train_begin` could reset its state. So such a callback keeps its first
role, and the new main worker names it.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Iterator

from transformers import (
    EarlyStoppingCallback,
    ProgressCallback,
    Trainer,
    TrainerCallback,
    TrainerControl,
    TrainerState,
    TrainingArguments,
)

from paceline._base.environment import Settings
from paceline._base.process import logger

_NEEDS_NO_SETUP = (TrainerCallback.on_train_begin, EarlyStoppingCallback.on_train_begin)


class Role:
    """Keeps `is_world_process_zero` and `is_local_process_zero` of the trainer's state up to date."""

    def __init__(self, trainer: Trainer, settings: Settings) -> None:
        self._trainer, self._settings = trainer, settings
        self._is_hidden = False
        # Callbacks that have begun a training while another worker was the main one.
        self._unprepared: list[TrainerCallback] = []
        self._is_main = settings.is_main_now
        self._show()

    @contextlib.contextmanager
    def hidden(self, hides: bool) -> Iterator[None]:
        """With `hides`, the callbacks see a worker that is not the main one, until the block ends."""
        before = self._is_hidden
        self._is_hidden |= hides
        self._show()
        try:
            yield
        finally:
            self._is_hidden = before
            self._show()

    def call_event(
        self,
        original: Callable[..., TrainerControl],
        name: str,
        args: TrainingArguments,
        state: TrainerState,
        control: TrainerControl,
        **values: object,
    ) -> TrainerControl:
        handler = self._trainer.callback_handler
        if self._settings.is_main_now and not (self._is_main or self._is_hidden):
            self._take_over()
        if name == "on_train_begin" and not self._is_main:
            self._unprepared = list(filter(_needs_setup, handler.callbacks))
        self._show()
        if not (self._is_main and self._unprepared):
            return original(name, args, state, control, **values)
        single = copy.copy(handler)
        for callback in handler.callbacks:
            single.callbacks = [callback]
            with self.hidden(callback in self._unprepared):
                control = type(handler).call_event(single, name, args, state, control, **values)
        return control

    def _take_over(self) -> None:
        """The progress bar prints the losses, and can begin at any step."""
        trainer, self._is_main = self._trainer, True
        self._show()
        bars = [callback for callback in self._unprepared if isinstance(callback, ProgressCallback)]
        self._unprepared = [callback for callback in self._unprepared if callback not in bars]
        if names := ", ".join(type(callback).__name__ for callback in self._unprepared):
            text = (
                "paceline: warning: state.is_world_process_zero stays false for %s, "
                "whose on_train_begin ran before this worker was the main one"
            )
            logger.warning(text, names)
        for bar in bars:
            ProgressCallback.on_train_begin(bar, trainer.args, trainer.state, trainer.control)

    def _show(self) -> None:
        state = self._trainer.state
        state.is_world_process_zero = self._is_main and not self._is_hidden
        state.is_local_process_zero = (self._is_main or self._settings.is_first_remote) and not self._is_hidden


def _needs_setup(callback: TrainerCallback) -> bool:
    kind = type(callback)
    return getattr(kind, "on_train_begin", None) not in _NEEDS_NO_SETUP and not kind.__module__.startswith("paceline.")


class OtherProcess:
    """Tells the `Trainer` that it is not the main process.

    Then it starts no trackers, shows no progress bar and writes no files.

    It writes files once this worker has become the main one. `Role` then tells the callbacks.
    """

    def __init__(self, state: object, settings: Settings) -> None:
        self._state, self._settings = state, settings

    @property
    def process_index(self) -> int:
        return 0 if self._settings.is_main_now else max(1, self._settings.rank)

    @property
    def local_process_index(self) -> int:
        return 0 if self._settings.is_first_remote else self.process_index

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):  # copy and pickle ask before `_state` exists.
            raise AttributeError(name)
        return getattr(self._state, name)
