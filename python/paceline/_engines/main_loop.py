"""What a script's own loop can rely on under a policy (ADR 36).

The main worker computes one part of each batch, so its loop counts the run's steps. The other loops leave some out.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from paceline._base import advice
from paceline._base.backend import traits_of
from paceline._base.environment import Settings
from paceline._engines.server_optimizer import GroupOptions
from paceline._worker import Answer, PolicyWorker
from paceline.errors import InvalidArgument

_REMEMBERED_STEPS = 256  # More than a worker can lead the main one by.
_TIMEOUT = 2.0  # Seconds in which the main script must name its rates, or no later push waits.


def why_main_misses_steps(settings: Settings, has_whole_batches: bool) -> str:
    """Returns an empty text if the main worker runs each step."""
    if has_whole_batches:
        return f"under {advice.SERVER_OPTION} each worker trains whole batches of this script"
    if settings.code or traits_of(settings.policy).leaves_out_stragglers:
        return f"{'--code' if settings.code else f'--sync {settings.policy}'} goes on without slow workers"
    return ""


def check_counter(settings: Settings, has_whole_batches: bool) -> None:
    """Raises InvalidArgument if the main worker cannot run each step of a loop that may count its steps."""
    if cause := why_main_misses_steps(settings, has_whole_batches):
        raise InvalidArgument(
            f"{cause}, so the loop's own step counter, and any schedule or save that follows it, would be wrong",
            f"if the loop depends on no counter, {advice.declaration()}, and otherwise add "
            "--accept-difference counter to train anyway",
        )


class MainRates:
    """Gives the pushes of all workers the learning rates of the main script.

    Another script may compute its rates from a counter that has missed steps. It is usually a step ahead, so it gets
    the main script's newest rates. While both agree about the steps that both have made, it keeps its own.
    With `waits`, which suits BSP, a push waits for the rates of its step until they agree.
    """

    def __init__(
        self, worker: PolicyWorker, settings: Settings, waits: bool, on_dispute: Callable[[], object]
    ) -> None:
        self._worker, self._settings, self._waits, self._on_dispute = worker, settings, waits, on_dispute
        self._own: dict[int, list[float]] = {}  # This script's rates in its last steps.
        self._agrees = False
        self._disputed: int | None = None  # The last compared step, if its rates have differed.

    def for_push(self, step: int, groups: list[GroupOptions]) -> list[GroupOptions]:
        rates = [float(group["lr"]) for group in groups]
        if self._settings.is_main_now:
            self._worker.share_rates(step, rates)
            return groups
        self._own.setdefault(step, rates)
        if len(self._own) > _REMEMBERED_STEPS:
            del self._own[next(iter(self._own))]
        main_step, main_rates = self._main_rates(step if self._waits and not self._agrees else 0)
        if len(main_rates) != len(rates):  # The main script has made no step yet.
            return groups
        if own := self._own.get(main_step):
            self._agrees = all(map(math.isclose, own, main_rates))
            if not self._agrees and self._disputed not in (None, main_step):  # A first rate may just be stale.
                self._on_dispute()
            self._disputed = None if self._agrees else main_step
        return groups if self._agrees else [{**group, "lr": rate} for group, rate in zip(groups, main_rates)]

    def _main_rates(self, step: int) -> tuple[int, list[float]]:
        deadline = time.monotonic() + _TIMEOUT
        while (heard := self._worker.await_rates(step))[0] is Answer.WAIT and step and self._waits:
            self._waits = time.monotonic() < deadline
        return heard[1:]
