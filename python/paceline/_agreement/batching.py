"""Compares a script's batches with those of the run's first worker."""

from __future__ import annotations

import dataclasses
import time
from typing import Any

from paceline._base import environment
from paceline._base.environment import Settings
from paceline.errors import InvalidArgument, Unavailable


_ANSWER_TIMEOUT = 10.0  # seconds. A new coordinator answers within this time.
_CHECKPOINT_TIMEOUT = 300.0  # seconds. A coordinator reads a large checkpoint within this time.
# The first step waits only briefly for this worker, so a longer pause could make it miss that step.
_POLL_SECONDS = 0.02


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
    origin
        What `origin.describe` has returned.
    """

    batch_size: int = 0
    accumulation: int = 1
    length: int = 0
    origin: object = None

    def require_same_steps(self, own: Batching) -> None:
        """Refuses a script with other batches. It would derive another learning rate and schedule from them."""
        if not self.batch_size or not own.batch_size:
            return
        if (self.batch_size, self.accumulation) != (own.batch_size, own.accumulation):
            raise InvalidArgument(
                f"a step of the run has {self.accumulation} x {self.batch_size} samples, "
                f"and a step of this script has {own.accumulation} x {own.batch_size}",
                "use the run's batch size and gradient accumulation. "
                "The run shrinks a share that does not fit into memory",
            )

    def differs_only_in_length(self, own: Batching) -> bool:
        """Says whether the steps are alike, but an epoch has another number of them."""
        is_alike = (self.batch_size, self.accumulation) == (own.batch_size, own.accumulation)
        return is_alike and self.length != own.length and min(self.length, own.length) > 0

    @classmethod
    def from_json(cls, values: object) -> Batching | None:
        """Returns None unless the values are the fields of a `Batching`."""
        if not isinstance(values, dict):
            return None
        for name in ("batch_size", "accumulation", "length"):
            if not isinstance(values.get(name), int) or not 0 <= values[name] < 2**62:
                return None
        if not values["accumulation"]:
            return None
        return cls(values["batch_size"], values["accumulation"], values["length"], values.get("origin"))


def ask_run(
    settings: Settings, training: int, waits: bool, needs_checkpoint: bool = False
) -> tuple[Batching | None, int]:
    """Returns the batching of the run's first worker, and how many samples this worker's memory holds at once, or 0.

    With `waits`, a worker of another machine waits for the first worker, at most until the run gives up its start. A
    worker of the first machine may be the first worker itself. It waits only if it needs the length of a checkpoint's
    epochs, because it may have other data, or if the caller `needs_checkpoint` for its batching.
    """
    needs_checkpoint = waits and settings.is_resumed and (needs_checkpoint or "data" in settings.accepted_topics)
    status = _await_batching(settings, waits, needs_checkpoint)
    limits = (worker.get("limit") for worker in status.get("workers", []) if worker.get("rank") == settings.rank)
    return _batching_in(status, training), next(limits, None) or 0


def ask_division(settings: Settings, training: int) -> bool | None:
    """Says whether a resumed run gives each worker only some batches of a step. None means that it does not say."""
    status = _await_batching(settings, waits=True, needs_checkpoint=settings.is_resumed)
    batching = _batching_in(status, training)
    positions = status["batching"].get("positions") if batching else None
    return positions > max(1, batching.batch_size) if batching and isinstance(positions, int) else None


def _batching_in(status: dict[str, Any], training: int) -> Batching | None:
    batching = Batching.from_json(status.get("batching"))
    return batching if batching and status["batching"].get("training", 0) == training else None


def _await_batching(settings: Settings, waits: bool, needs_checkpoint: bool) -> dict[str, Any]:
    """Returns the run's status, which is empty if the run does not answer."""
    began = answered = time.monotonic()
    while settings.folder:
        awaits_checkpoint = needs_checkpoint and time.monotonic() < began + _CHECKPOINT_TIMEOUT
        try:
            status = environment.ask_for_status(settings)
        except Unavailable:
            may_still_answer = settings.is_remote and time.monotonic() <= answered + _ANSWER_TIMEOUT
            if not awaits_checkpoint and not may_still_answer:
                break
        else:
            answered = time.monotonic()
            may_wait = awaits_checkpoint or (waits and settings.is_remote)
            if Batching.from_json(status.get("batching")) or not may_wait or status.get("phase") != "starting":
                return status
        time.sleep(_POLL_SECONDS)  # The run does not announce its first worker.
    return {}
