"""Stops the workers from sharing the steps of a script that would not train as it does alone (ADR 44)."""

from __future__ import annotations

from paceline._agreement import loop_code
from paceline._base import advice
from paceline._base.backend import Effect
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline.errors import InvalidArgument

STOPPED = "stopped"  # lockstep::kStopped


class Sharing(PhaseWatcher):
    """Knows in which steps the main script has lacked samples, as far as this worker can tell."""

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self.may_divide = bool(parts.setup.checked_batch or parts.setup.has_groups)  # Whether a batch may be divided.
        self.is_part = False  # Whether the open window lacks samples of its step.
        self._shared = range(0)
        self._stopped: set[str] = set()

    def begin_window(self, step: Step) -> None:
        window, setup = step.window, self._setup
        self.is_part = window.weight < (window.accumulation(setup) if setup.order else 1)
        if window.assignment and (self.is_part if setup.settings.is_main_now else window.trains):
            self._shared = range(self._shared.start if self._shared else window.step, window.step + 1)

    def stop(self, kind: str, cause: str, fix: str, since: int | None = 0, effect: Effect = Effect.DIFFERENCE) -> None:
        """Lockstep keeps each further step on one worker, and the parameter server raises InvalidArgument.

        The shared steps from `since` on get the `effect`. With None, the earlier steps were right.
        """
        setup, backend, shared = self._setup, self._backend, self._shared
        if kind in self._stopped and (backend.replicates or self.accepts(kind)):  # A script may catch a refusal.
            return
        self._stopped.add(kind)
        text = f"{loop_code.place()}: {cause}".removeprefix(": ")
        if self.accepts(kind):
            return backend.report(effect, kind, f"{text}. {fix[0].upper()}{fix[1:]}")
        if since is not None and shared and since < shared.stop:
            doubt = f"{text}. Steps {max(since, shared.start) + 1} to {shared.stop} are in doubt"
            backend.report(effect if backend.replicates else Effect.UNCHECKED, kind, doubt)  # No further push follows.
        if not backend.replicates:
            raise InvalidArgument(cause, f"{fix}. Or leave out {advice.SERVER_OPTION}")
        backend.report(Effect.NO_SERVERS, STOPPED, "")
        text = f"{text}, so each step stays on one worker. {fix[0].upper()}{fix[1:]}"
        backend.report(Effect.MULTIPLE, kind, text, setup.division.global_batch)

    def accepts(self, kind: str) -> bool:
        """Says whether the user wants to train on, with this cause in the verdict."""
        return self._setup.must_slice or (kind == "sample_count" and "counter" in self._setup.settings.accepted_topics)
