"""Lets each script on partitioned data continue after the training, with the final weights."""

from __future__ import annotations

import time

import torch
from torch.utils.dlpack import to_dlpack

from paceline._base import process, saving
from paceline._base.backend import ENDLESS, Result
from paceline._base.environment import Settings
from paceline._engines import pull
from paceline._state.replica import Replica
from paceline._worker import Answer, PolicyWorker

_TIMEOUT = 600.0  # Seconds in which all hosts must get the final weights.


class TrainingResult:
    """The main script announces the end of its training, and ends the run only when all others have its weights.

    Most scripts have these weights from their last step. An idle one fetches them from the servers.
    It is a `ResultChannel`.
    """

    def __init__(self, worker: PolicyWorker, settings: Settings, replica: Replica) -> None:
        self._worker, self._settings, self._replica = worker, settings, replica
        self._announced: Result | None = None

    def announce(self, result: Result) -> None:
        self._announced = result
        self._worker.share_result(*result)

    def latest(self) -> Result | None:
        fields = self._worker.main_result()
        return Result(*fields) if fields else None

    def final(self) -> Result | None:
        """Returns the final result of another script."""
        result = self.latest()
        return result if result and result.is_final and not self._settings.is_main_now else None

    def await_final(self) -> Result | None:
        while not (self.final() or self._settings.is_main_now):
            if not self._wait() and not self.final():
                raise process.ending(False, self._worker.ending())
        return self.final()

    def confirm(self, step: int) -> None:
        """This script has the weights of `step`, and may be busy for a long time."""
        if not self._settings.is_main_now:
            self._worker.share_result(step, None, False)

    def fetch_weights(self) -> bool:
        """Writes the servers' weights into the model. Returns False if they do not arrive."""
        model = self._replica.model
        vector = torch.empty(model.size, dtype=torch.float32, device="cpu")
        if not pull.fetch(self._worker, lambda: self._worker.await_parameters(to_dlpack(vector))):
            return False
        model.write(model.view(vector))
        self._replica.mark_refreshed()
        return True

    def await_others(self) -> None:
        """The main script has ended. A script with its own loop announces its result only now."""
        is_announced = self._announced is not None and self._announced.is_final
        result = (
            self._announced if self._announced and is_announced else Result(self._replica.progress.step, None, True)
        )
        deadline = time.monotonic() + _TIMEOUT
        while self.latest() != result and time.monotonic() < deadline:
            self.announce(result)
            if not self._wait():
                return

    def _wait(self) -> bool:
        """Waits 100 ms, because no rates ever come for that step. Returns False if the run has ended."""
        saving.publish_wait()
        return self._worker.await_rates(ENDLESS + 1)[0] is not Answer.OVER
