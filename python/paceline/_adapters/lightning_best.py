"""Gives each script on partitioned data a file with the weights of Lightning's best checkpoint."""

from __future__ import annotations

import os
from typing import Any

from paceline._adapters.feeder import Feeder


class BestCheckpoint:
    """Follows the `Trainer`'s first `ModelCheckpoint`, which `ckpt_path="best"` stands for."""

    def __init__(self, trainer: Any, feeder: Feeder) -> None:
        self._trainer, self._feeder = trainer, feeder
        self._steps: dict[str, int] = {}  # Steps of this process's checkpoints, by their paths.
        self._has_ended = self._is_writing = False
        feeder.best.best_step = self._best_step

    @property
    def writes_here(self) -> bool:
        """Whether this worker saves checkpoints although it is not the main one."""
        return self._is_writing or (self._has_ended and self._feeder.session.settings.is_first_remote)

    def note_step(self, saved: str | os.PathLike[str] | None = None) -> None:
        """The main script may save at this step. With `saved`, this script's callbacks have asked for that file."""
        if saved is not None:
            self._steps[os.fspath(saved)] = self._feeder.session.progress.step
        if self._trainer.checkpoint_callback and not self._has_ended:
            self._feeder.best.note_checkpoint()

    def end_training(self) -> None:
        """On other workers, the callback names a file that nobody has written. It gets one with the best weights."""
        session, best, callback = self._feeder.session, self._feeder.best, self._trainer.checkpoint_callback
        self._has_ended = True
        if session.settings.is_main_now or not callback:
            return
        callback.best_model_path = ""
        if best.step is None:
            return
        path = os.path.join(callback.dirpath, f"best-step={best.step}-worker={session.settings.rank}.ckpt")
        self._is_writing = True
        with best.loaded():
            self._trainer.save_checkpoint(path, weights_only=True)
        self._is_writing, callback.best_model_path = False, path

    def _best_step(self) -> int | None:
        """A checkpoint from before a resume gets step 0, of which no script has a copy."""
        path = getattr(self._trainer.checkpoint_callback, "best_model_path", "")
        return self._steps.get(path, 0) if path else None
