"""Gives each script on partitioned data the weights of the main script's best checkpoint.

Only the main script's host has that file. But all scripts have had these weights, so the others keep a copy.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

import torch

from paceline._base.backend import Result, ResultChannel
from paceline._base.process import logger
from paceline._step.session import Session

_MAX_UNDECIDED = 3  # Copies of steps about which the main script has said nothing yet.


class BestWeights:
    """`best_step` returns the step of the framework's best checkpoint, or None without one."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.best_step: Callable[[], int | None] = lambda: None
        self._copies: dict[int, torch.Tensor] = {}  # Flat weights, by their step.
        self.step: int | None = None  # After `end_training`: the best step, if this script has a copy of it.

    @property
    def _channel(self) -> ResultChannel:
        backend = self._session.backend
        assert not backend.replicates, "partitioned data needs the parameter server"
        return backend.result

    def note_checkpoint(self) -> None:
        """The main script may have saved the weights of this step."""
        step, channel = self._session.progress.step, self._channel
        if self._session.settings.is_main_now:
            return channel.announce(Result(step, self.best_step()))
        result = channel.latest() or Result(0)
        if step not in self._copies and not self._session.cursor.is_behind:
            self._copies[step] = self._read()
        undecided = [one for one in self._copies if one >= result.step][-_MAX_UNDECIDED:]
        self._copies = {one: copy for one, copy in self._copies.items() if one in (*undecided, result.best_step)}

    def end_training(self) -> None:
        """The main script announces its result, and the others wait for it."""
        session = self._session
        result = None if session.settings.is_main_now else self._channel.await_final()
        if result is None:
            return self._channel.announce(Result(session.progress.step, self.best_step(), is_final=True))
        if result.best_step == result.step:
            self._copies[result.step] = self._read()
        self._copies = {one: copy for one, copy in self._copies.items() if one == result.best_step}
        self.step = next(iter(self._copies), None)
        if result.best_step is not None and self.step is None:
            logger.warning(
                "paceline: warning: this worker was idle or absent at the step of the best checkpoint, "
                "so it has only the last weights. Copy that checkpoint from the main worker's host"
            )

    def load(self) -> None:
        assert self.step is not None
        self._write(self._copies[self.step])

    @contextlib.contextmanager
    def loaded(self) -> Iterator[None]:
        last = self._read()
        self.load()
        try:
            yield
        finally:
            self._write(last)

    def _read(self) -> torch.Tensor:
        model = self._session.replica.model
        vector = torch.empty(model.size, dtype=torch.float32, device="cpu")
        model.read(model.view(vector))
        return vector

    def _write(self, vector: torch.Tensor) -> None:
        model = self._session.replica.model
        model.write(model.view(vector))
