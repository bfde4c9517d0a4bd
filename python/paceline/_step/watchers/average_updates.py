"""Keeps averaged weights (EMA) at the run's step under a policy, where each worker's loop runs only some of the steps.

An average with a decay of 0.99 covers about 100 updates. If it missed every third step, it would cover 150 steps of
the run.
"""

from __future__ import annotations

import functools
from collections.abc import Callable

from torch.optim.swa_utils import AveragedModel

from paceline import _patches
from paceline._base.backend import report_unchecked
from paceline._state.backlog import Backlog
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher


class _Updates:
    """Tells an average's backlog of the script's `update_parameters`.

    An average that the script updates between epochs stays as it is.
    """

    def __init__(self, average: AveragedModel, backlog: Backlog, open_step: Callable[[], Step | None]) -> None:
        self.backlog = backlog
        self._open_step = open_step
        self._update = average.update_parameters
        self._is_updated = False  # Whether the open step has had such a call.
        self.release = _patches.AVERAGE.override(
            average, "update_parameters", lambda _, *args, **kwargs: self._on_update(*args, **kwargs)
        )

    def end_step(self) -> None:
        self.backlog.end_step(self._is_updated)
        self._is_updated = False

    def _on_update(self, *args: object, **kwargs: object) -> None:
        update: Callable[..., None] = self._update
        step = self._open_step()
        if step is None:
            update(*args, **kwargs)
        elif step.window.counts:  # Other windows belong to a step that has its update already, or to none.
            update(*args, **kwargs)
            self.backlog.repeat, self._is_updated = functools.partial(update, *args, **kwargs), True


class AverageUpdates(PhaseWatcher):
    """Lets each registered `AveragedModel` follow the run's steps, and names other averages."""

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        averages = self._averages = parts.replica.averages
        self._step: Step | None = None
        # Without a loader, a window ends inside optimizer.step(), so an update belongs to no window.
        self._followed = [
            _Updates(average, backlog, lambda: self._step)
            for average, backlog in zip(averages.registered, averages.backlogs)
            if isinstance(average, AveragedModel) and parts.setup.order
        ]

    def begin_window(self, step: Step) -> None:
        self._step = step
        self._averages.catch_up()

    def after_window(self, step: Step) -> None:
        self._step = None
        for updates in self._followed if step.window.counts else ():
            updates.end_step()

    def pause_window(self, step: Step) -> None:
        self._step = None

    def end_loop(self) -> None:
        self._averages.catch_up()
        if not (self._averages.has_missed_steps and self._setup.settings.is_main_now):
            return
        gapless = [updates for updates in self._followed if not updates.backlog.has_gaps]
        if self._averages.has_unregistered or len(gapless) != len(self._averages.registered):
            text = (
                "averaged weights that the loop updates see only the steps of the main worker, "
                "so they lag more than alone"
            )
            fix = (
                "The run adds the other steps to an AveragedModel that paceline.register_average() has got, "
                "if each step updates it"
            )
            report_unchecked(self._backend, "averaged_weights", f"{text}. {fix}" if self._setup.has_own_loop else text)

    def break_loop(self, step: Step) -> None:
        self.end_loop()

    def close(self) -> None:
        for updates in reversed(self._followed):
            updates.release()
