"""The parts of a session that depend on which parameters train. The session makes them anew when that changes."""

from __future__ import annotations

from paceline._base.backend import Backend
from paceline._data.iterables import RowStream
from paceline._state.replica import Replica
from paceline._step.gradients import GradientAverager
from paceline._step.step import Step
from paceline._step.step_hooks import StepHooks
from paceline._step.telemetry import SessionState
from paceline._step.watchers.audit import Auditor
from paceline._step.watchers.average_updates import AverageUpdates
from paceline._step.watchers.backward_events import BackwardEvents
from paceline._step.watchers.backward_writes import BackwardWrites
from paceline._step.watchers.books import Books
from paceline._step.watchers.carried_state import CarriedState
from paceline._step.watchers.counters import CounterWatch
from paceline._step.watchers.diagnostics import CopyWatch, UnknownParameterWatch
from paceline._step.watchers.forward_writes import ForwardWrites
from paceline._step.watchers.frequency_scaling import FrequencyScaling
from paceline._step.watchers.frozen import FrozenWatch
from paceline._step.watchers.losses import LossWeigher
from paceline._step.watchers.noise import NoiseWatch
from paceline._step.watchers.partitioned import BatchNormRefusal, ClassWeights
from paceline._step.watchers.pushed_loss import PushedLoss
from paceline._step.watchers.same_batches import SameBatches
from paceline._step.watchers.sample_counts import SampleCounts
from paceline._step.watchers.server_fit import ServerFit
from paceline._step.watchers.shared_rate import SharedRate
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import Listeners, PhaseParts, Watcher
from paceline._step.watchers.weight_copies import WeightCopies
from paceline._step.watchers.whole_gradients import WholeGradients
from paceline._step.window import Window


class OpenPhase:
    """Owns the hooks into the model and the watchers, until `close`. Only `counters` outlasts a phase."""

    def __init__(
        self, session: SessionState, backend: Backend, replica: Replica, counters: CounterWatch, listeners: Listeners
    ) -> None:
        setup = self._setup = session.setup
        self.backend, self.replica = backend, replica
        accumulates_one_push = setup.has_one_exchange and setup.division.accumulation > 1
        shares_micro_batches = setup.has_own_loop and not setup.division.keeps_iterations
        scales = setup.loss_reduction == "sum" or accumulates_one_push or shares_micro_batches
        self.gradients = GradientAverager(replica.model, replica.scalers, scales, joins_passes=setup.has_own_loop)
        parts = PhaseParts(setup, backend, replica, session.cursor, self.gradients, session.notes)
        sharing = Sharing(parts)
        self.books = Books(parts, sharing)
        whole_gradients = WholeGradients(parts, sharing)
        noise, writes = NoiseWatch(parts), ForwardWrites(parts)
        self.auditor = Auditor(parts, noise, writes)
        self.step_hooks = StepHooks(replica.optimizers)
        self.losses = LossWeigher(parts)
        backward_writes = BackwardWrites(replica.model)
        self.shared_rate = SharedRate(parts, counters.tracker, sharing)
        self.watchers: list[Watcher] = [
            sharing,
            *counters.parts,
            counters,
            self.books,
            self.losses,
            noise,
            writes,  # Its copy must not count as time of the auditor's pass.
            self.auditor,
            backward_writes,
            BackwardEvents(parts, backward_writes, listeners),
            FrequencyScaling(parts),
            FrozenWatch(parts),
            UnknownParameterWatch(parts),
            CopyWatch(parts),
            self.shared_rate,
            whole_gradients,
        ]
        if setup.has_own_loop and setup.division.batch_size:
            self.watchers.append(SampleCounts(parts, counters.tracker, sharing))
        if isinstance(setup.order, RowStream):
            self.watchers.append(SameBatches(parts, setup.order, sharing))
        if backend.replicates:
            self.watchers += [ServerFit(parts), WeightCopies(parts), CarriedState(replica.model, sharing)]
        else:
            backend.on_edit, backend.on_other_rates = whole_gradients.on_edit, self.shared_rate.on_other_rates
            self.watchers += [self.step_hooks, AverageUpdates(parts), PushedLoss(setup, backend, self.gradients)]
            if setup.has_groups:
                self.watchers += [BatchNormRefusal(setup, replica.model), ClassWeights(setup, backend)]
        session.cursor.attach(setup, backend, replica)

    def new_step(self, window: Window) -> Step:
        return Step(window, self._setup, self.backend, self.replica, self.gradients)

    def close(self) -> None:
        for watcher in self.watchers:
            watcher.close()
        self.gradients.hooks.close()
