"""A run of several sessions in one process. Each has a thread, and only one of them runs at a time."""

import collections
import copy
import itertools
import json
import threading
import weakref

import conftest
import torch
from paceline._agreement.batching import Batching
from paceline._base.backend import (
    Assignment,
    Audit,
    AuditResult,
    AuditTask,
    DecisionsArrived,
    Effect,
    Part,
    PartRule,
    Pause,
    Reason,
    ReducedFlags,
    StepFlags,
)
from paceline._base.environment import Settings
from paceline._data.generators import Generators
from paceline._state import instances
from paceline._state import state as states
from paceline._step.session import Session
from paceline._step.setup import Setup


class OwnRecord(threading.local, weakref.WeakValueDictionary):
    """Each thread stands for a process."""


instances._alive = OwnRecord()
instances.install()
BATCH_NORM = torch.batch_norm


def reduce_flags(inputs):
    """Does what paceline/lockstep/step_flags.h does, for pairs of a weight and step flags."""
    weighted = [flags for weight, flags in inputs if weight] or [StepFlags()]
    skips_differ = len({flags[:3] for flags in weighted}) > 1
    certainty, seeds = max((flags.certainty, flags.seeds) for _, flags in inputs)
    priority, value = max((flags.schedule_priority, flags.schedule_value) for _, flags in inputs)
    vetoes, resends = any(flags.vetoes_repeat for flags in weighted), any(flags.needs_resend for flags in weighted)
    return ReducedFlags(
        StepFlags(
            *(StepFlags() if skips_differ else weighted[0])[:3], vetoes, resends, certainty, seeds, priority, value
        ),
        skips_differ,
    )


def judge(whole, *parts):
    """A simple form of paceline/audit/comparison.h."""

    def adds_up(field, is_sum=False):
        for reference, *entries in zip(whole.entries, *(part.entries for part in parts)):
            total = sum(entry[0] for entry in entries)
            terms = torch.stack(
                [numbers(entry[field]) * (1 if is_sum else entry[0] / total) for entry in entries if entry[0]]
            )
            if not (terms.sum(0) - numbers(reference[field])).norm() <= parts[0].tolerance * terms.abs().sum(0).norm():
                return False
        return True

    def numbers(values):
        return torch.tensor(values, dtype=torch.float64)

    if not all(part.entries and part.draws == whole.draws for part in parts) or not any(
        numbers(entry[1]).nan_to_num().any() for entry in whole.entries
    ):
        return AuditResult.UNDECIDED
    if not adds_up(2):
        return AuditResult.DIFFERS
    return AuditResult.MEAN if adds_up(1) else AuditResult.SUM if adds_up(1, True) else AuditResult.DIFFERS


class FakeRun:
    """Makes synchronous steps.

    `shares(step)` gives the positions of each worker. A worker joins at its first step with a share.

    `aborts` maps a step to the exchange that fails in its first try. Only a declared loop repeats a step, so the
    declaration is then the default. `replays` maps a step to the worker that only replays it.
    With `background_audit`, the other workers make an audit before they join. With `audit`, all make one in the first
    steps. `calibrations` is the number of those that the others make before they join.
    """

    def __init__(
        self, shares, aborts=(), replays=(), background_audit=False, audit=False, exact=False, calibrations=0
    ):
        self.exact, self.calibrations, self.calibrated = exact, calibrations, []
        self.background_audit, self.audit, self.rule, self.sketches = background_audit, audit, PartRule(), {}
        self.shares, self.aborts, self.replays, self.repeated = shares, dict(aborts), dict(replays), set()
        self.findings, self.flags, self.suits_servers, self.suits_merges = {}, {}, True, True
        self.computes_in_bfloat16 = False
        self.decisions, self.main_step = None, -1  # The main worker's last record, and the last step that it has got.
        self.variables = None
        self.inboxes = collections.defaultdict(list)
        # If it is set, a helper does all its tasks as soon as the main worker has sent them.
        self.shares_evaluations = False
        self.baton = threading.Condition()
        self.snapshots, self.vectors, self.offsets, self.errors = {}, {}, [], []

    def train(self, script, workers, **settings):
        """Returns what `script(session)` returns on each worker."""
        results = [None] * workers

        def work(rank):
            with self.baton:
                try:
                    own = Settings(rank=rank, exact=self.exact, **settings)
                    session = Session(own, lambda *arguments: FakeBackend(self, *arguments))
                    if self.aborts:
                        session.configure(depends_on_iteration_count=False)
                    results[rank] = script(session)
                except BaseException as error:
                    self.errors.append(error)
                self.baton.notify_all()

        threads = [threading.Thread(target=work, args=[rank]) for rank in range(workers)]
        instances._alive.clear()  # Earlier tests leave their scalers behind.
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if self.errors:
            raise self.errors[0]
        return results

    def publish_batching(self, monkeypatch, limit=0):
        """The other workers learn the batches of worker 0, and this limit of their memory."""
        published, enroll = [], Setup.enrollment

        def publish(*arguments):
            enrollment = enroll(*arguments)
            published.append(json.dumps(enrollment.batching))
            return enrollment

        def ask_run(settings, training, waits):
            if settings.rank == 0:
                return None, 0
            if not waits:  # Worker 0 may not have enrolled yet.
                return None, limit
            self.wait(lambda: published)
            return Batching.from_json(json.loads(published[0])), limit

        monkeypatch.setattr(Setup, "enrollment", publish)
        monkeypatch.setattr("paceline._step.setup.ask_run", ask_run)

    def wait(self, is_ready):
        """The workers share one process, so this keeps apart what each one would have for itself."""
        own, hooks = Generators().states(), torch.nn.modules.module._global_forward_pre_hooks
        own_hooks, own_norm, torch.batch_norm = dict(hooks), torch.batch_norm, BATCH_NORM
        hooks.clear()
        self.baton.notify_all()
        assert self.baton.wait_for(lambda: self.errors or is_ready(), conftest.DEADLINE) and not self.errors
        hooks.update(own_hooks)
        torch.batch_norm = own_norm
        Generators().load(own)


class FakeBackend:
    replicates = True
    main_misses_steps = False
    has_audited = False
    calibrations = 0

    def __init__(self, run, setup, enrollment, replica):
        self.run, self.rank, self.replica = run, setup.settings.rank, replica
        self.global_batch, self.can_add_dry_runs, grain = (
            enrollment.global_batch,
            enrollment.auditing.can_add_dry_runs,
            enrollment.grain,
        )
        size = min(self.global_batch, 2 * grain if grain > 1 else max(6, 2 * enrollment.min_part))
        cut = max(enrollment.min_part, size // 3)
        self.tasks = [AuditTask(0, 0, size), AuditTask(1, 0, cut), AuditTask(2, cut, size)]
        self.begin_phase(enrollment, replica)
        self.step = next(step for step in itertools.count() if self.rank < len(run.shares(step)))
        self.is_in, self.exchanges, self.tries = self.rank == 0, 0, 0
        self.is_irreversible = self.is_failed = False
        self.never_repeats = self.rank == 0 and enrollment.auditing.may_count

    def begin_phase(self, enrollment, replica):
        self.vector = torch.zeros(len(replica.model.names) + 1 + replica.model.size)
        self.flat = replica.model.view(self.vector[-replica.model.size :])
        self.sent, self.unsent = self.vector.clone(), len(self.vector)

    def next(self, epoch, until, sync_step):
        run = self.run
        if run.background_audit and self.rank and not self.has_audited:
            self.has_audited = True
            return Pause(Reason.AUDIT, 0, rule=run.rule, audit=Audit(1, self.tasks))
        if self.rank and self.calibrations < run.calibrations:
            self.calibrations += 1
            return Pause(
                Reason.CALIBRATE,
                0,
                rule=run.rule,
                audit=Audit(tasks=[AuditTask(0, 0, 2), AuditTask(1, 0, 4), AuditTask(2, 0, 2)]),
            )
        if not self.is_in:
            run.wait(lambda: self.step in run.snapshots)
            run_epoch, state, weights = run.snapshots[self.step]
            if epoch < run_epoch:
                return Pause(Reason.BEHIND, 0, run_epoch)
            self.replica.restore(copy.copy(weights), copy.copy(state))
            self.is_in = True
            return Pause(Reason.RESTORED, self.step)
        if self.step >= until:
            return self.flush()
        if self.rank == 0:
            run.main_step = self.step
        elif self.replica.framework:
            self.await_main(self.step)
        if (
            self.rank == 0
            and not self.tries
            and (self.step == 0 or len(run.shares(self.step)) > len(run.shares(self.step - 1)))
        ):
            run.snapshots[self.step] = epoch, self.replica.snapshot(self.step), self.replica.weights()
        if self.step < len(orders := self.audit_orders()):
            trainer, tasks = orders[self.step]
            parts = [Part(self.step, 0, self.global_batch)] if self.rank == trainer else []
            audit = Audit(1, [self.tasks[task] for task in tasks if min(task, 1) == self.rank])
            return Assignment(self.step, "synchronous", parts, exchange=self, audit=audit)
        if (run.background_audit or run.audit) and len(run.shares(self.step)) > 1:
            run.wait(lambda: run.rule.audit_result)
        return self.assignment(self.step, self.step)

    def audit_orders(self):
        """Returns the trainer and the tasks of each step. Worker 0 has the reference, and worker 1 the parts."""
        if self.run.audit and self.can_add_dry_runs:
            return [(0, [0, 1, 2])]
        return [(0, [1]), (0, [2]), (1, [0])] if self.run.audit else []

    def send_calibrated(self, task, nanoseconds):
        self.run.calibrated.append(nanoseconds)

    def send_sketch(self, sketch):
        run = self.run
        run.sketches[sketch.task] = sketch
        if len(run.sketches) == len(self.tasks):
            run.rule = run.rule._replace(audit_result=judge(*map(run.sketches.get, range(len(self.tasks)))))

    def assignment(self, step, like):
        shares = list(self.run.shares(like))[:: -1 if self.tries else 1]
        if (late := self.run.replays.get(like)) == self.rank:
            return Assignment(step, "synchronous", [], exchange=self, is_replay=True)
        if late is not None:
            shares[late - 1], shares[late] = shares[late - 1] + shares[late], 0
        begin = sum(shares[: self.rank])
        mode = "alone" if self.run.background_audit and len(shares) == 1 else "synchronous"
        return Assignment(
            step, mode, [Part(step, begin, begin + shares[self.rank])], exchange=self, rule=self.run.rule
        )

    def upcoming(self, after):
        return (self.assignment(step, after.step) for step in itertools.count(after.step + 1))

    def end_step(self, sample):
        assert self.is_irreversible or self.never_repeats or not self.is_failed
        self.step, self.exchanges, self.tries, self.is_irreversible, self.is_failed = self.step + 1, 0, 0, False, False

    def abort_step(self):
        assert self.is_failed and not self.is_irreversible
        self.run.repeated.add(self.step)
        self.tries, self.is_failed = self.tries + 1, False

    def mark_irreversible(self):
        self.is_irreversible = True

    def await_main(self, step):
        run = self.run
        run.wait(
            lambda: (
                run.inboxes[self.rank] or run.main_step >= step or (run.decisions and run.decisions.ending is not None)
            )
        )
        has_tasks = bool(run.inboxes[self.rank])
        if run.decisions:
            self.replica.take_decisions(states.pack(vars(run.decisions)))
        if self.replica.has_decisions():
            raise DecisionsArrived
        if has_tasks:
            self.await_main(step)

    def await_next_training(self):
        if self.replica.framework:
            self.await_main(float("inf"))
        raise SystemExit(0)

    def finish(self, is_valid, has_failed):
        pass

    def send_evaluation(self, message):
        if self.run.shares_evaluations:
            self.run.inboxes[1 - self.rank].append(states.pack(message))
            if self.rank == 0:
                self.run.wait(lambda: not self.run.inboxes[1])

    def take_evaluations(self):
        return [states.load(states.unpack(message)) for message in self.run.inboxes.pop(self.rank, [])]

    def share_decisions(self):
        self.run.decisions = self.replica.decisions

    def share_notes(self, stored):
        self.run.variables = states.pack(stored)

    def take_notes(self):
        return self.run.variables and states.load(states.unpack(self.run.variables))

    def report(self, effect, kind, text, number=0):
        if effect is Effect.EACH_BATCH:
            self.run.rule = self.run.rule._replace(exchanges_each_batch=True)
        elif effect is Effect.MIN_PART:
            self.run.rule = self.run.rule._replace(min_part=max(number, self.run.rule.min_part))
        elif effect is Effect.NO_SERVERS:
            self.run.suits_servers = False
        elif effect is Effect.NO_MERGES:
            self.run.suits_merges = False
        elif kind == "computes_in_bfloat16":
            self.run.computes_in_bfloat16 = True
        elif effect is not Effect.SLICED:
            self.run.findings.setdefault((effect, kind), text)

    def flush(self):
        return Pause(Reason.COMPLETE, self.step)

    def count_overhead(self, seconds):
        pass

    def set_flags(self, flags):
        if self.run.replays.get(self.step) != self.rank:
            self.run.flags[self.step, self.exchanges, self.rank] = flags

    def reduced_flags(self):
        last = self.step, self.exchanges - 1
        return reduce_flags(
            [
                (weight, self.run.flags.get((*last, rank), StepFlags()))
                for rank, (weight, _) in self.run.vectors[last].items()
            ]
        )

    def ready(self, offset, weight):
        self.run.offsets.append(offset)
        self.sent[offset : self.unsent] = self.vector[offset : self.unsent]
        self.unsent = offset or len(self.vector)
        if offset == 0:
            self.run.vectors.setdefault((self.step, self.exchanges), {})[self.rank] = weight, self.sent.double()

    def arrivals(self):
        """The run gives up a first attempt, which has other means."""
        self.vector.fill_(float("nan"))
        yield from (len(self.vector) // 4, len(self.vector))
        self.take_mean()
        yield len(self.vector) // 2

    def withdraw_mean(self):
        self.vector[:] = self.sent

    def take_mean(self):
        vectors = self.run.vectors[self.step, self.exchanges]
        self.run.wait(lambda: len(vectors) == len(self.run.shares(self.step)))
        total = sum(weight for weight, _ in vectors.values())
        self.vector[:] = sum(weight / total * vector for _, (weight, vector) in sorted(vectors.items()) if weight)
        return total

    def await_mean(self):
        total = self.take_mean()
        self.exchanges += 1
        self.is_failed = self.run.aborts.get(self.step) == self.exchanges - 1
        return None if self.is_failed else total


class SparseBackend:
    """Gives one worker these whole steps, as if others made the rest.

    It also gives one extra window before the step `extra_before`.
    """

    replicates = True
    main_misses_steps = False

    def __init__(self, steps, extra_before, global_batch):
        self.steps, self.extra_before, self.global_batch, self.step = list(steps), extra_before, global_batch, 0
        self.findings = {}

    def next(self, epoch, until, sync_step):
        if self.steps and self.steps[0] < until:
            self.step, self.is_extra = self.steps[0], False
            return Assignment(self.step, "pushed", [Part(self.step, 0, self.global_batch)])
        self.step = until
        if until != self.extra_before:
            return self.flush()
        self.extra_before, self.is_extra = None, True
        return Assignment(
            until, "alone", [Part(until - 2, 2, self.global_batch), Part(until - 3, 0, 1)], is_extra=True
        )

    def upcoming(self, after):
        return iter(())

    def end_step(self, sample):
        self.steps = [step for step in self.steps if step != self.step or self.is_extra]

    def flush(self):
        return Pause(Reason.COMPLETE, self.step)

    def take_evaluations(self):
        return []

    def share_decisions(self):
        pass

    def share_notes(self, stored):
        pass

    def take_notes(self):
        return None

    def report(self, effect, kind, text, number=0):
        self.findings.setdefault((effect, kind), text)


def sparse_session(steps, extra_before=None, **settings):
    return Session(
        Settings(**settings),
        lambda setup, enrollment, replica: SparseBackend(steps, extra_before, enrollment.global_batch),
    )


def successor_session(monkeypatch, steps, record, promoted_at):
    """The worker makes all steps.

    It has this record of decisions, and becomes the main one while it waits for a step.
    """

    def connect(setup, enrollment, replica):
        replica.decisions = record
        return SparseBackend(range(steps), None, enrollment.global_batch)

    session = Session(Settings(), connect)
    monkeypatch.setattr(
        Settings, "is_main_now", property(lambda _: session.has_joined and session.backend.step >= promoted_at)
    )
    return session


class Heard:
    """Stands in for `TelemetrySender` on all workers, and averages their values as the coordinator does."""

    def __init__(self):
        self.values, self.lengths, self.described, self.flushed = {}, set(), None, None

    def add(self, name, step, value, weight):
        self.values.setdefault(name.decode(), {}).setdefault(step, []).append((value, weight))

    def describe(self, device, memory, memory_total, total_steps, epoch_steps, first_step, step_batches):
        self.lengths.add((total_steps, epoch_steps))
        self.described = first_step, step_batches

    def flush(self):
        self.flushed = self.described

    def means(self, name):
        steps = sorted(self.values[name].items())
        return {
            step: sum(value * weight for value, weight in pairs) / sum(weight for _, weight in pairs)
            for step, pairs in steps
        }
