"""On the parameter server, a worker other than the main one audits the loss alone."""

import itertools

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import AuditResult, Effect
from paceline._base.environment import Settings
from paceline._engines import policy_start
from paceline._step.session import Session
from test_policy_backend import FakeServers, usual_clipping  # noqa: F401
from torch import nn
from torch.nn import functional as F

BATCH, PART = 16, 8
X = torch.randn(BATCH, 3, generator=torch.Generator().manual_seed(0))


class Worker:
    """Gets the first half of each batch that it does not want to leave out. All batches have the same samples."""

    def __init__(self, monkeypatch, steps=1, rank=1, may_count=False, code="", accumulation=1, **options):
        torch.manual_seed(0)
        self.model = nn.Linear(3, 3)
        self.optimizer = torch.optim.SGD(self.model.parameters())
        self.servers = servers = FakeServers(range(0, BATCH * steps + 1, BATCH), {"step": 0, "epoch": 0})
        self.reports, self.counts = [], {}
        servers.worker.next = lambda until: (servers.next(until)[0], (servers.positions[0], PART))
        servers.worker.audit_result = lambda: AuditResult.NONE
        servers.worker.report_audits = self._report_audits
        monkeypatch.setattr(policy_start, "PolicyWorker", servers.worker)
        monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])
        self.session = Session(Settings(rank=rank, size=2, policy="bsp", code=code))
        self.session.add(self.model, self.optimizer)
        self.session.configure(depends_on_iteration_count=may_count, **options)
        self.loader = torch.utils.data.DataLoader(X.repeat(steps, 1), BATCH)
        LoaderLoop(self.session, self.loader, accumulation)

    def _report_audits(self, result, passed, tolerance, absence, refusal):
        self.reports.append((result, passed, refusal))
        first, count = absence
        self.servers.positions[:] = [at for at in self.servers.positions if not 0 <= at // BATCH - first < count]

    def train(self, loss):
        """Returns the last push's gradient of the weight."""
        for count, batch in enumerate(self.loader):
            if self.session.window.assignment:
                self.counts[self.session.window.step] = count
            self.optimizer.zero_grad()
            loss(self.model, batch).backward()
            self.optimizer.step()
        return self.servers.vector[:9].view(3, 3)

    def gradient(self, loss):
        return torch.autograd.grad(loss(self.model, X[:PART]), self.model.weight)[0]


def squares(model, x):
    return F.mse_loss(model(x), x, reduction="sum")


def mean(model, x):
    return F.mse_loss(model(x), x)


def contrastive(model, x):
    return F.cross_entropy(model(x) @ x.T, torch.arange(len(x)))


@pytest.mark.parametrize(
    "loss, factor",
    [
        (squares, 2),
        (lambda model, x: (model(x) - x).square().sum(), 2),
        (lambda model, x: squares(model, x) + 0.5 * model(x).square().sum(), 2),
        (lambda model, x: squares(model, x) / BATCH, 2),
        (lambda model, x: F.cross_entropy(model(x), x.argmax(1), reduction="sum", label_smoothing=0.1), 2),
        (mean, 1),
        (lambda model, x: squares(model, x) / len(x) + model.weight.square().sum(), 1),
        (lambda model, x: torch.stack([squares(model, row) for row in x]).mean(), 1),
        (lambda model, x: F.kl_div(model(x).log_softmax(1), x.softmax(1), reduction="batchmean"), 1),
    ],
)
def test_half_a_batch_counts_twice_if_its_loss_is_a_sum(monkeypatch, loss, factor):
    worker = Worker(monkeypatch)
    torch.testing.assert_close(worker.train(loss), factor * worker.gradient(loss))
    assert worker.reports == [(AuditResult.SUM if factor == 2 else AuditResult.MEAN, 1, "")]
    assert not worker.servers.unchecked and not worker.servers.differences


@pytest.mark.parametrize("result, factor", [(AuditResult.SUM, 2), (AuditResult.MEAN, 1), (AuditResult.NONE, 1)])
def test_the_main_worker_makes_no_pass_and_follows_the_result_of_the_run(monkeypatch, result, factor):
    worker = Worker(monkeypatch, rank=0)
    worker.servers.worker.audit_result = lambda: result
    torch.testing.assert_close(worker.train(squares), factor * worker.gradient(squares))
    assert (worker.counts, worker.reports) == ({0: 0}, [])
    assert ("slicing" in worker.servers.unchecked) == (result is AuditResult.NONE)


@pytest.mark.parametrize("loss", [contrastive, lambda model, x: squares(model, x).sqrt()])
def test_a_loss_that_couples_samples_is_refused_unless_the_user_wants_slices(monkeypatch, loss):
    (worker := Worker(monkeypatch)).train(loss)
    ((result, passed, refusal),) = worker.reports
    assert (result, passed) == (AuditResult.DIFFERS, 0) and "affect each other" in refusal
    (worker := Worker(monkeypatch, split_batches=True)).train(loss)
    assert worker.reports == [(AuditResult.DIFFERS, 0, "")] and "sliced_loss" in worker.servers.differences


def test_class_weights_count_exactly_under_bsp_and_are_a_difference_under_a_code(monkeypatch):
    def loss(model, x):
        return F.cross_entropy(model(x), x.argmax(1), weight=torch.tensor([1.0, 5.0, 20.0]))

    (worker := Worker(monkeypatch)).train(loss)
    assert worker.reports == [(AuditResult.MEAN, 1, "")] and not worker.servers.differences
    (worker := Worker(monkeypatch, code="frc:s=1")).train(loss)
    assert worker.reports == [(AuditResult.DIFFERS, 0, "")] and set(worker.servers.differences) == {"sliced_loss"}


def test_a_model_that_carries_state_is_refused(monkeypatch):
    states = [torch.zeros(0)]

    def loss(model, x):
        state = states[-1].clone() if len(states[-1]) == len(x) else torch.zeros_like(x)
        states.append((outputs := model(x + state).tanh()).detach())
        return F.mse_loss(outputs, x)

    (worker := Worker(monkeypatch)).train(loss)
    assert "carries state" in worker.reports[0][2]


@pytest.mark.parametrize("steps", [30, 430], ids=["near the end", "regular"])
def test_a_counting_loop_has_the_right_count_in_each_step_that_it_trains(monkeypatch, steps):
    (worker := Worker(monkeypatch, steps=steps, may_count=True)).train(mean)
    assert worker.reports[-1] == (AuditResult.MEAN, 2, "")
    assert list(worker.counts) == list(worker.counts.values()) and len(worker.counts) == steps - 2 * 4
    assert not worker.servers.unchecked


@pytest.mark.parametrize("follows_steps", [False, True])
def test_a_scheduler_catches_up_after_the_audit_without_another_iteration(monkeypatch, follows_steps):
    worker = Worker(monkeypatch, steps=6, may_count=True)
    worker.session.add(scheduler := torch.optim.lr_scheduler.ExponentialLR(worker.optimizer, 0.5))
    worker.optimizer.param_groups[0]["lr"], iterations = 1, 0
    for batch in worker.loader:
        iterations += 1
        mean(worker.model, batch).backward()
        if worker.session.should_step():
            worker.optimizer.step()
            if follows_steps:
                scheduler.step()
    assert iterations == 6
    assert [rate for (rate,), *_ in worker.servers.pushes] == ([1 / 16, 1 / 32] if follows_steps else [1, 1])


def test_should_step_is_false_in_the_passes_of_a_declared_loop(monkeypatch):
    worker, answers = Worker(monkeypatch, steps=2), []
    for batch in worker.loader:
        squares(worker.model, batch).backward()
        answers.append(worker.session.should_step())
        if answers[-1]:
            worker.optimizer.step()
            worker.optimizer.zero_grad()
    assert answers == [False] * 4 + [True] * 2 and worker.reports == [(AuditResult.SUM, 1, "")]


@pytest.mark.parametrize("is_refused", [False, True])
def test_micro_batches_get_an_audit_of_the_whole_batch(monkeypatch, is_refused):
    """A micro-batch has up to 6 samples. Their means are right only if each one counts by its size."""
    worker = Worker(monkeypatch, steps=3)
    for batch in worker.loader:
        worker.optimizer.zero_grad()
        for micro in batch.split(6):
            (mean(worker.model, micro) * (1 / 3 if is_refused else len(micro) / len(batch))).backward()
        worker.optimizer.step()
    assert [bool(refusal) for _, _, refusal in worker.reports] == [is_refused]


def test_a_later_audit_finds_a_term_that_begins_during_the_training(monkeypatch):
    calls = itertools.count()
    worker = Worker(monkeypatch, steps=30)
    worker.train(lambda model, x: mean(model, x) + (contrastive(model, x) if next(calls) > 20 else 0))
    assert [bool(refusal) for _, _, refusal in worker.reports] == [False, True]


@pytest.mark.parametrize("carries", [False, True])
def test_lockstep_keeps_the_steps_of_a_recurrent_layer_whole_if_it_carries_state(carries):
    def script(session):
        model, state = nn.GRU(3, 3, batch_first=True), None
        optimizer, loader = torch.optim.SGD(model.parameters()), torch.utils.data.DataLoader(X[:, None], 4)
        session.add(model, optimizer)
        LoaderLoop(session, loader, 1)
        for batch in loader:
            outputs, state = model(batch, state.detach() if carries and state is not None else None)
            model(batch, state)[0].add(outputs).mean().backward()
            optimizer.step()

    (run := FakeRun(lambda step: [4])).train(script, 1)
    assert [key for key in run.findings if "carried_state" in key] == [(Effect.MULTIPLE, "carried_state")] * carries
