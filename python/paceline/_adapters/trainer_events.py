"""Gives the callbacks of each worker's `Trainer` the logs and evaluations that other workers have made.

Each worker logs the steps that it takes part in, so a log needs no message. Evaluations come with the main worker's
record. A worker that has missed steps gets their events with the replica, before the replica overwrites what the
callbacks change.
"""

from __future__ import annotations

import collections
import contextlib
import json
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import torch
from transformers import Trainer, TrainerCallback, TrainerControl

from paceline import _compat_huggingface, _patches
from paceline._adapters import hub
from paceline._adapters.trainer_role import Role
from paceline._base.backend import Effect
from paceline._step.session import Session

# For each event that is sent to other workers, the keyword of its values.
ARGUMENTS = {"on_log": "logs", "on_evaluate": "metrics"}
_MAX_BYTES = 1 << 16  # For the events of one name. Older ones are dropped.


class Event(NamedTuple):
    name: str
    step: int
    epoch: float
    values: dict[str, object]

    @property
    def key(self) -> tuple[str, int, str]:
        """Identifies the event.

        One step may have several logs, so the name of the first metric is a part of the key.
        """
        return self.name, self.step, next(iter(self.values), "")

    @property
    def is_training_log(self) -> bool:
        return self.name == "on_log" and "learning_rate" in self.values


class Events:
    """The newest events that this worker's callbacks have had in one training. Events are sent as JSON."""

    def __init__(self, trainer: Trainer, session: Session, role: Role) -> None:
        self._trainer, self._session, self._role = trainer, session, role
        self._texts: dict[tuple[str, int, str], str] = {}
        self._bytes: collections.Counter[str] = collections.Counter()
        # Last step whose events are too old.
        self._forgotten = dict.fromkeys(ARGUMENTS, trainer.state.global_step or -1)
        self.logged = self.evaluated = -1  # Steps of the last training log and of the last evaluation.
        # The last texts from a peer, and their events that are still new.
        self._offered: tuple[object, list[Event]] = None, []

    @property
    def texts(self) -> list[str]:
        return list(self._texts.values())

    @property
    def own_callbacks(self) -> list[TrainerCallback]:
        callbacks = self._trainer.callback_handler.callbacks
        return [
            callback
            for callback in callbacks
            if not type(callback).__module__.startswith(("transformers.", "paceline."))
        ]

    def add(self, name: str, values: dict[str, object]) -> None:
        """The callbacks get this event now. Each worker makes the log that ends the training by itself."""
        event = Event(name, self._trainer.state.global_step, self._trainer.state.epoch or 0, values)
        if event.is_training_log:
            self.logged = event.step
        elif name == "on_evaluate":
            self.evaluated = event.step
        if event.key in self._texts or "total_flos" in values:
            return
        text = json.dumps(
            event, skipkeys=True, default=lambda value: value.tolist() if hasattr(value, "tolist") else None
        )
        self._texts[event.key] = text
        self._bytes[name] += len(text)
        while self._bytes[name] > _MAX_BYTES:
            oldest = next(key for key in self._texts if key[0] == name)
            self._bytes[name] -= len(self._texts.pop(oldest))
            self._forgotten[name] = oldest[1]

    def new_in(self, texts: Iterable[str], step: int) -> list[Event]:
        """Returns a peer's events up to this step that the callbacks have not had."""
        known_texts, known_events = self._offered
        events = known_events if texts is known_texts else _parse(texts)
        self._offered = texts, list(filter(self._is_new, events))
        return [event for event in self._offered[1] if event.step <= step]

    def replay(self, events: list[Event]) -> None:
        trainer, state, handler = self._trainer, self._trainer.state, self._trainer.callback_handler
        position = state.global_step, state.epoch
        # A callback may cause the next event itself.
        for name, state.global_step, state.epoch, values in filter(self._is_new, events):
            if name == "on_log":
                state.log_history.append(values | {"step": state.global_step})
            elif handler.eval_dataloader is None and trainer.eval_dataset is not None and self.own_callbacks:
                data = trainer.eval_dataset
                last_name = list(data)[-1] if isinstance(data, dict) else None
                handler.eval_dataloader = trainer.get_eval_dataloader(last_name)
            trainer.control = getattr(handler, name)(trainer.args, state, trainer.control, values)
            if name == "on_evaluate":
                _compat_huggingface.note_best_metric(trainer, values)
        state.global_step, state.epoch = position

    def replay_past(self, events: list[Event], reports: bool = False) -> None:
        """Delivers events of earlier steps.

        The model has changed since, so the callbacks can neither save it nor stop the training.

        With `reports`, no main worker has printed these events or given them to the trackers yet.
        """
        trainer = self._trainer
        before, trainer.control = trainer.control, TrainerControl()
        with (
            contextlib.ExitStack() as stack,
            self._role.hidden(not reports),
            hub.muted(),
            torch.set_grad_enabled(True),
        ):
            stack.callback(_patches.SAVE.replace(torch, "save", lambda *_, **__: None))
            stack.callback(_patches.TRAINER.replace(trainer, "save_model", lambda *_, **__: None))
            self.replay(events)
        trainer.control = before

    def report_delay(self, events: list[Event]) -> None:
        listeners = [
            type(own) for own in self.own_callbacks if type(own).on_evaluate is not TrainerCallback.on_evaluate
        ]
        if listeners and any(event.name == "on_evaluate" for event in events):
            text = f"on one worker, {listeners[0].__name__}.on_evaluate has run at a later step than alone"
            self._session.backend.report(Effect.UNCHECKED, "late_callback", text)

    def _is_new(self, event: Event) -> bool:
        is_old = event.step <= self._forgotten[event.name] or (event.is_training_log and event.step <= self.logged)
        return not is_old and event.key not in self._texts


def _parse(texts: Iterable[str]) -> Iterator[Event]:
    for text in texts:
        try:
            name, step, epoch, values = json.loads(text)
            event = Event(str(name), int(step), float(epoch), {**values})
        except (TypeError, ValueError, OverflowError, RecursionError):
            continue
        if event.name in ARGUMENTS:
            yield event
