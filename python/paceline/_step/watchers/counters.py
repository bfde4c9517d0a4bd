"""Notices when a worker's loop runs more or fewer iterations than the script would run alone.

For example, a script sets its learning rate from its own `step += 1`. If the run repeats a step, that counter is one
too high from then on. Paceline cannot see the variable, and does not guess whether it exists. Each `Mismatch` makes
the result unchecked, unless the script has declared `depends_on_iteration_count=False`.

- `mismatches.py` records each mismatch between the two numbers of iterations.
- `dependencies.py` finds parts of the script that a mismatch does change, such as averaged weights.
- `private_state.py` finds state that a mismatch may change, such as that of an optimizer's wrapper.
- This file reports the diagnostics of these three.
"""

from __future__ import annotations

import functools


from paceline._base import advice
from paceline._base.backend import Backend, Effect, traits_of
from paceline._state.replica import Replica
from paceline._step.cursor import Cursor
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.dependencies import Dependencies
from paceline._step.watchers.private_state import PrivateState
from paceline._step.watchers.mismatches import Mismatch, MismatchTracker
from paceline._step.watchers.watcher import Watcher


def _fix() -> str:
    return (
        "Keep the loop's variables in paceline.state(). Or use paceline.steps() for limits and schedules, "
        f"give any averaged weights to paceline.register_average(), and {advice.declaration()}"
    )


class CounterWatch(Watcher):
    """Reports how a wrong number of iterations affects the run's verdict.

    - If a worker trains after a mismatch, the result is unchecked, unless the script has declared
      `depends_on_iteration_count=False`.
    - If the script has a `Dependency`, the run waits for late workers to avoid mismatches. Under `--exact`, it also
      waits for each script without that declaration.
    - If a script has a `Dependency` and one of its mismatches happens anyway, the result differs.
    - If a script has `PrivateState` and a mismatch happens, the result is unchecked.
    - If a script leaves its loop in an aborted step, the result differs.
    - If another worker succeeds the main one, the result is unchecked, unless the script has that declaration.

    Under a policy, only the first rule applies.

    These diagnostics take effect at no agreed step, because the workers may notice them at different times.
    """

    def __init__(
        self, setup: Setup, backend: Backend, replica: Replica, cursor: Cursor, earlier: CounterWatch | None
    ) -> None:
        self._setup, self._replica, self._cursor = setup, replica, cursor
        self._report = functools.lru_cache(backend.report) if backend.replicates else lambda *_: None
        self._report_count = functools.cache(functools.partial(backend.report, Effect.UNCHECKED, "own_count"))
        self._may_count = setup.may_count
        earlier_tracker = earlier.tracker if earlier else None
        self.tracker: MismatchTracker = MismatchTracker(setup, cursor, replica.progress.step, earlier_tracker)
        self.dependencies = Dependencies(setup, replica, cursor)
        self._private = PrivateState(setup, replica, self.dependencies)
        self.parts: list[Watcher] = [self.dependencies, self._private]  # They need each event before this class.
        if setup.settings.exact and self._may_count:
            text = "the run waits for late workers, because it has --exact, and the loop may keep a count of its own"
            self._report(Effect.WAITS, "own_count", f"{text}. {_fix()}")

    def end_window(self, step: Step) -> None:
        """The diagnostic must reach the run before the step does, because the run may end with it."""
        window = step.window
        if window.is_dry_run:
            if self._setup.has_own_loop:
                self.tracker.count_dry_run(window)
            return
        if window.traits.assigned:
            self._note_position(window.step)
        self.tracker.count_window(window)
        # An audit uses the main worker's gradient as its reference, so that gradient counts too.
        if window.trains or (window.traits.measures and self._setup.settings.is_main_now):
            self._note_contribution()

    def after_window(self, step: Step) -> None:
        self.tracker.count_outcome(step)
        if step.window.traits.assigned:
            self._report_dependencies()

    def end_loop(self, left: Step | None = None) -> None:
        """`left` is the step in which the script has left its loop early. That decision holds for all workers."""
        if left and left.window.counts:
            self._note_contribution()
        if not self.tracker.dry_runs and not left:
            self._note_position(self._replica.progress.step)
        self.dependencies.end_loop()
        cause = self.tracker.first_of(Mismatch.SKIP, *Mismatch)
        # The search is slow, and under a policy nobody gets its diagnostics.
        if cause and not self._setup.settings.policy:
            self._check_private_state(cause)

    def break_loop(self, step: Step) -> None:
        if step.is_aborted:
            text = "the script has left its loop in a step that the run had to repeat"
            # A worker's only micro-batch ends its window. Alone, the script may have left before that step's update.
            has_one_micro_batch = len(step.window.iterations) == 1 < step.window.accumulation(self._setup)
            effect = Effect.UNCHECKED if has_one_micro_batch else Effect.DIFFERENCE
            self._report(effect, "left_loop", f"{text}. End the loop by paceline.steps(), not by its own count")
        if self._cursor.is_in_epoch:
            self.end_loop(left=step)

    def end_training(self, left: Step | None = None) -> None:
        self.end_loop(left)
        if self.tracker.seen:
            self._report_dependencies()

    def _note_contribution(self) -> None:
        if self._may_count and self._setup.settings.rank and self._setup.settings.is_main_now:
            self._report_count(f"the main worker was lost, and its successor's counter may differ. {_fix()}")
        mismatch = self.tracker.first
        if not (mismatch and self._may_count):
            return
        settings = self._setup.settings
        may_miss_steps = settings.policy and not traits_of(settings.policy).applies_whole_supersteps
        if may_miss_steps and not settings.is_main_now:  # It gets the main script's rates.
            return
        self._report_count(f"{self.tracker.text(mismatch)}, which shifts any count that the loop keeps. {_fix()}")

    def _note_position(self, step: int) -> None:
        was_idle = self.tracker.move_to(step)
        if (was_idle or self._setup.settings.policy) and self._setup.settings.is_main_now:
            self._note_contribution()  # Its count decides what the script saves, and when it stops.

    def _check_private_state(self, cause: Mismatch) -> None:
        for kind, text in self._private.diagnostics(cause):
            self._report(Effect.UNCHECKED, kind, f"{self.tracker.text(cause)}, and {text}")

    def _report_dependencies(self) -> None:
        for diagnostic in self.dependencies.diagnostics(self.tracker):
            self._report(*diagnostic)
