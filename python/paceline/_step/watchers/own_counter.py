"""Tells the user that a loop's own count of steps falls behind under a policy.

Each worker's loop runs only that worker's batches. With speeds 1 and 1/2, `step += 1` is at 100 when the run has made
150 steps. Paceline cannot see that variable. So it warns at the start, ends the loop with its schedule, and gives both
counts at the end.
"""

from __future__ import annotations

from paceline._base import advice
from paceline._base.backend import Backend, Effect, report_unchecked
from paceline._step.cursor import Cursor
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import Watcher

_DECLARATION = "give paceline.prepare() depends_on_iteration_count=False"


def _warning() -> str:
    ways = ["set the limit in epochs", "count with paceline.steps()"]
    if accumulation := advice.shared_accumulation():
        ways.append(f"leave out {advice.SERVER_OPTION} and accumulate gradients: {accumulation}")
    text = (
        f"under {advice.SERVER_OPTION} each worker's loop runs only its own batches, "
        "so a counter in the loop may differ from the run's "
        "steps. A limit in steps then ends late, files get other numbers, and averaged weights get fewer updates. "
        f"To avoid that, {', or '.join(ways)}"
    )
    return text + advice.choose(f". If the loop depends on no counter, {_DECLARATION}", "")


class OwnCounter(Watcher):
    """Counts as a `step += 1` in the script's loop would.

    Only the main worker reports, because its loop saves and ends the run.
    """

    def __init__(self, setup: Setup, backend: Backend, cursor: Cursor) -> None:
        self._setup, self._backend, self._cursor = setup, backend, cursor
        self._ended_steps = setup.own_steps
        self._open: Step | None = None
        self._has_seen_end = False  # Whether a loop has ended at the end of the schedule.
        if setup.settings.is_main_now:
            backend.report(Effect.NOTE, "own_counter", _warning())
            if 0 < setup.own_steps < cursor.progress.step:
                text = (
                    "the run has assumed that the resumed script chose its first epoch by its own count of "
                    f"{setup.own_steps} steps"
                )
                backend.report(
                    Effect.UNCHECKED,
                    "passed_epochs",
                    f"{text}. If it has stored its epoch, some epochs were not trained",
                )

    @property
    def steps(self) -> int:
        """The value of such a counter after the script's last update."""
        step = self._open
        if step is None or not (step.has_updated or step.has_stepped):
            return self._ended_steps
        # A worker may get several parts of one step. Accelerate's `sync_gradients` is true only for the first one.
        is_counted = step.window.counts if advice.caller == "Accelerate" else step.window.trains
        return self._ended_steps + 1 if is_counted else self._ended_steps

    def begin_window(self, step: Step) -> None:
        self._open = step

    def after_window(self, step: Step) -> None:
        self._ended_steps, self._open = self.steps, None

    def end_loop(self) -> None:
        progress = self._cursor.progress
        is_whole_epoch = progress.step == progress.epoch_start + self._setup.epoch_steps
        # A schedule that ends with the last epoch has cut nothing short. But a cyclic one may end with an earlier
        # epoch.
        is_cut_short = self._has_seen_end or not is_whole_epoch
        self._has_seen_end = self._cursor.is_past_schedule
        if self._cursor.is_past_schedule and is_cut_short and self._setup.settings.is_main_now:
            text = (
                f"the learning-rate schedule has ended at step {progress.updates}, "
                "so the run has ended the script's loop there"
            )
            report_unchecked(self._backend, "schedule_end", f"{text}. To train on, {_DECLARATION}")

    def end_training(self, left: Step | None = None) -> None:
        run_steps = self._cursor.progress.step
        if self.steps != run_steps and self._setup.settings.is_main_now:
            text = f"the run has made {run_steps} steps, and the main script's loop has counted {self.steps}"
            effect = "A limit or a file name is wrong if it uses that count, and not paceline.steps()"
            self._backend.report(Effect.UNCHECKED, "own_counter", f"{text}. {effect}")
