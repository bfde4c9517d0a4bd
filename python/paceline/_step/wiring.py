"""Creates the watchers of a session, and sends them its events."""

from __future__ import annotations

from paceline._base.backend import Backend
from paceline._patches.files import SharedFiles
from paceline._patches.replay import HeldFiles
from paceline._state.replica import Replica
from paceline._step.phase import OpenPhase
from paceline._step.resume import ReplayWatch
from paceline._step.succession import Succession
from paceline._step.telemetry import SessionState
from paceline._step.watchers.counters import CounterWatch
from paceline._step.watchers.sums import LossReport, SchedulerWatch
from paceline._step.watchers.watcher import Listeners, Watcher


class Watchers(Listeners):
    """The watchers of the open phase get each event first. The others outlast it, but get no event without one."""

    counters: CounterWatch  # It exists once the session has joined.
    replay: ReplayWatch | None = None

    def __init__(self, session: SessionState, variables: Watcher) -> None:
        self._session = session
        self.loss_report = LossReport(session)
        self.schedulers = SchedulerWatch(session, self.loss_report)
        self._lasting = [self.loss_report, self.schedulers, variables]
        self._succession: Succession | None = None

    def watch_process(self, files: SharedFiles) -> None:
        """Adds the watchers that change the whole process. Only its own session may have them."""
        self._succession = Succession(self._session, lambda: self.counters.tracker)
        self.replay = ReplayWatch(self._session, HeldFiles(self._session.setup.settings, files))
        files.old.on_append = self.replay.note_append
        self._lasting += [self._succession, self.replay]

    def begin_training(self, backend: Backend, replica: Replica) -> OpenPhase:
        """Returns the training's first phase."""
        setup, cursor = self._session.setup, self._session.cursor
        self.counters = CounterWatch(setup, backend, replica, cursor, self.counters if setup.phase.training else None)
        if self._succession:
            cursor.must_wait = self._succession.must_wait
        return self.open_phase(backend, replica)

    def open_phase(self, backend: Backend, replica: Replica) -> OpenPhase:
        phase = OpenPhase(self._session, backend, replica, self.counters, self)
        self.attach([*phase.watchers, *self._lasting])
        return phase
