"""The parts of a session that depend on which parameters train. The session makes them anew when that changes."""

from __future__ import annotations

from paceline._base.backend import Backend
from paceline._base.notes import Notes
from paceline._data.iterables import RowStream
from paceline._state.replica import Replica
from paceline._step.cursor import Cursor
from paceline._step.gradients import GradientAverager
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.step_hooks import StepHooks
from paceline._step.watchers.audit import Auditor
from paceline._step.watchers.average_updates import AverageUpdates
from paceline._step.watchers.backward_events import BackwardEvents
from paceline._step.watchers.backward_writes import BackwardWrites
from paceline._step.watchers.bfloat16 import BFloat16Watch
from paceline._step.watchers.books import Books
from paceline._step.watchers.carried_state import CarriedState
from paceline._step.watchers.counters import CounterWatch
from paceline._step.watchers.diagnostics import CopyWatch, UnknownParameterWatch
from paceline._step.watchers.forward_writes import ForwardWrites
from paceline._step.watchers.frequency_scaling import FrequencyScaling
from paceline._step.watchers.frozen import FrozenWatch
from paceline._step.watchers.losses import LossWeigher
from paceline._step.watchers.noise import NoiseWatch
from paceline._step.watchers.partitioned import BatchNormRefusal, ClassWeights, SharedLoss
from paceline._step.watchers.pushed_loss import PushedLoss
from paceline._step.watchers.same_batches import SameBatches
from paceline._step.watchers.sample_counts import SampleCounts
from paceline._step.watchers.server_fit import ServerFit
from paceline._step.watchers.shared_rate import SharedRate
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import Listeners, Watcher
from paceline._step.watchers.weight_copies import WeightCopies
from paceline._step.watchers.whole_gradients import WholeGradients
from paceline._step.window import Window


class OpenPhase:
    """Owns the hooks into the model and the watchers, until `close`. Only `counters` outlasts a phase."""

    def __init__(
        self, setup: Setup, backend: Backend, replica: Replica, cursor: Cursor, counters: CounterWatch, notes: Notes
    ) -> None:
        self._setup, self.backend, self.replica = setup, backend, replica
        accumulates_one_push = setup.has_one_exchange and setup.division.accumulation > 1
        shares_micro_batches = setup.has_own_loop and not setup.division.keeps_iterations
        scales = setup.loss_reduction == "sum" or accumulates_one_push or shares_micro_batches
        self.gradients = GradientAverager(replica.model, replica.scalers, scales, joins_passes=setup.has_own_loop)
        self.sharing = sharing = Sharing(setup, backend)
        self.books = Books(setup, backend, replica, cursor, self.gradients, sharing)
        whole_gradients = WholeGradients(setup, backend, replica.model, self.gradients, sharing)
        noise = NoiseWatch(setup, backend, replica)
        writes = ForwardWrites(setup, backend, replica.model)
        self.auditor = Auditor(setup, backend, replica, self.gradients, cursor, noise, writes, notes)
        self.step_hooks = StepHooks(replica.optimizers)
        self.losses = LossWeigher(setup, backend)
        backward_writes = BackwardWrites(replica.model)
        self.shared_rate = SharedRate(setup, backend, replica, self.gradients, counters, sharing)
        self.listeners = Listeners(lambda: self.watchers)
        self.watchers: list[Watcher] = [
            sharing,
            counters,
            self.books,
            self.losses,
            noise,
            writes,  # Its copy must not count as time of the auditor's pass.
            self.auditor,
            backward_writes,
            BackwardEvents(setup, self.gradients, backward_writes, BFloat16Watch(backend), self.listeners),
            FrequencyScaling(setup, backend, replica.model),
            FrozenWatch(setup, backend, replica.model),
            UnknownParameterWatch(setup, backend, replica.model),
            CopyWatch(setup, backend, replica),
            self.shared_rate,
            whole_gradients,
        ]
        if setup.has_own_loop and setup.division.batch_size:
            self.watchers.append(SampleCounts(setup, replica, counters.tracker, sharing))
        if isinstance(setup.order, RowStream):
            self.watchers.append(SameBatches(setup, setup.order, notes, sharing))
        if backend.replicates:
            self.watchers += [ServerFit(setup, backend, replica), WeightCopies(setup, backend, replica)]
            self.watchers.append(CarriedState(replica.model, sharing))
        else:
            backend.on_edit, backend.on_other_rates = whole_gradients.on_edit, self.shared_rate.on_other_rates
            self.watchers.append(self.step_hooks)
            self.watchers.append(AverageUpdates(setup, backend, replica.averages))
            self.watchers.append(PushedLoss(setup, backend, self.gradients))
        if setup.has_groups and not backend.replicates:
            self.watchers += [
                BatchNormRefusal(setup, replica.model),
                ClassWeights(setup, backend),
                SharedLoss(backend, self.gradients),
            ]
        cursor.attach(setup, backend, replica)

    def new_step(self, window: Window) -> Step:
        return Step(window, self._setup, self.backend, self.replica, self.gradients)

    def close(self) -> None:
        for watcher in self.watchers:
            watcher.close()
        self.gradients.hooks.close()
