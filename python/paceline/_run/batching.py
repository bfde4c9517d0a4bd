"""Lets a worker whose script has another batch size train the batches of the run's first worker."""

from __future__ import annotations

import copy
import dataclasses
import json
import time
from typing import Any

from torch.utils.data import DataLoader

from paceline import _compat
from paceline._base import environment
from paceline._base.environment import Settings
from paceline.errors import Unavailable

_MAX_TEXT = 3500  # bytes. It shares a text of a message, which has 16384 at most.
_PATIENCE = 10.0  # seconds. A new coordinator answers within this time.


@dataclasses.dataclass(frozen=True)
class Batching:
    """Says how a script cuts its data into optimizer steps.

    Attributes
    ----------
    batch_size
        The samples of a batch. It is 0 if a batch cannot be divided.
    accumulation
        The batches of a step.
    length
        The batches of an epoch. It is 0 without a shared loader.
    last_step
        The first step after the training, or 0 if the script does not say.
    schedule
        What `rates.describe` has returned. It is None if that was too long to travel.
    origin
        What `origin.describe` has returned.
    search
        `Session.search` as JSON. It is None if that was too long to travel.
    """

    batch_size: int = 0
    accumulation: int = 1
    length: int = 0
    last_step: int = 0
    schedule: Any = None
    origin: Any = None
    search: str | None = None

    @property
    def samples(self) -> int:
        """Samples in a whole step."""
        return self.batch_size * self.accumulation

    def can_replace(self, own: Batching) -> bool:
        """Says whether this batching differs from `own` in a way that a worker can follow."""
        differs = (self.batch_size, self.accumulation) != (own.batch_size, own.accumulation)
        return differs and self.batch_size > 0 and own.batch_size > 0 and bool(self.length) == bool(own.length)

    def differs_only_in_length(self, own: Batching) -> bool:
        """Says whether the steps are alike, but an epoch has another number of them."""
        is_alike = (self.batch_size, self.accumulation) == (own.batch_size, own.accumulation)
        return is_alike and self.length != own.length and min(self.length, own.length) > 0

    def to_json(self) -> dict[str, Any]:
        values = dataclasses.asdict(self)
        for name in ("schedule", "search"):
            if len(json.dumps(values)) > _MAX_TEXT:
                values[name] = None
        return values

    @classmethod
    def from_json(cls, values: Any) -> Batching | None:
        """Returns None unless the values are those of `to_json`."""
        names = ("batch_size", "accumulation", "length", "last_step")
        if isinstance(values, dict) and all(isinstance(values.get(name), int) and 0 <= values[name] < 2**62 for name in names):
            return cls(*(values[name] for name in names), values.get("schedule"), values.get("origin")) if values["accumulation"] else None  # type: ignore[call-arg]
        return None


def ask_run(settings: Settings, training: int = 0) -> tuple[Batching | None, int]:
    """Returns the batching of the run's first worker, and how many samples this worker's memory holds at once, or 0.

    A worker of another machine waits for the first worker, at most until the run gives up its start. A worker of the first machine
    does not wait, because it may be the first worker itself.
    """
    answered = time.monotonic()
    while settings.folder:
        try:
            status = environment.ask_for_status(settings)
        except Unavailable:
            if not settings.is_remote or time.monotonic() > answered + _PATIENCE:
                break
        else:
            answered, batching = time.monotonic(), Batching.from_json(status.get("batching"))
            if batching or not settings.is_remote or status.get("phase") != "starting":
                limits = (worker.get("limit") for worker in status.get("workers", []) if worker.get("rank") == settings.rank)
                if batching and status["batching"].get("training", 0) != training:
                    batching = None
                return batching, next(limits, None) or 0
        time.sleep(0.1)  # The run does not announce its first worker.
    return None, 0


def rebatched(loader: DataLoader[Any], batch_size: int) -> DataLoader[Any] | None:
    """Returns a copy of the loader that cuts the same order into batches of that size, or None if its batch sampler has no size."""
    sampler: Any = copy.copy(loader.batch_sampler)
    if "batch_size" not in getattr(sampler, "__dict__", ()):
        return None
    sampler.batch_size = batch_size
    return _compat.with_sampler(loader, sampler)
