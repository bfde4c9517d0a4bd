"""Notices a program that trains without Paceline. Otherwise each worker would train to the end by itself."""

from __future__ import annotations

import time
from collections.abc import Callable

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from paceline._base.environment import Settings
from paceline._base.process import logger
from paceline._patches import backward
from paceline.errors import InvalidArgument

_CALLS = 6  # Backward passes and optimizer steps until the warning.
_LONGEST_STEP = 30.0  # Seconds. The rest of a longer pause is no training.
_WHAT = "the script trains without Paceline, so the workers share nothing"
_FIX = (
    "add `import paceline`, and before the loop: model, optimizer, loader = paceline.prepare(model, optimizer, loader)"
)
_ALLOW = "If the shared training comes later, add --set cluster.attach_timeout=0"


class UnattachedWatch:
    """Warns early and stops the script late, because a script may try a few steps before its real training."""

    def __init__(
        self, settings: Settings, is_attached: Callable[[], bool], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._settings, self._is_attached, self._clock = settings, is_attached, clock
        self._calls = 0
        self._last_time = 0.0
        self._seconds = 0.0  # Training time since the warning.

    def install(self) -> None:
        """Keras and fastai have their own optimizers, and a script for `torch.func` calls no `backward`.

        So both calls count.
        """
        backward.add_check(self.on_call)
        register_optimizer_step_post_hook(self.on_call)

    def on_call(self, *_: object) -> None:
        if torch.compiler.is_compiling() or self._is_attached():
            return
        now, limit = self._clock(), self._settings.attach_timeout
        self._calls += 1
        if self._calls > _CALLS:
            self._seconds += min(now - self._last_time, _LONGEST_STEP)
        elif self._calls == _CALLS and self._settings.local == 0:
            logger.warning(
                "paceline: warning: %s; %s%s",
                _WHAT,
                _FIX,
                f". The run stops if this lasts {limit:g} s. {_ALLOW}" if limit else "",
            )
        self._last_time = now
        if 0 < limit < self._seconds:
            raise InvalidArgument(_WHAT, f"{_FIX}. {_ALLOW}")
