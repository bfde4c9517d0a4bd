"""The back end of the parameter server, with a stand-in for `PolicyWorker`.

tests/e2e/test_scripts.py runs the real one.
"""

import functools
import json
import math
import pickle
import random
from unittest import mock

import pytest
import torch
from paceline import _compat
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from paceline._engines import policy, policy_start
from paceline._base.process import warn_once
from paceline._base.environment import Settings
from paceline.errors import InvalidArgument
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._state.schedule_end import stated_end
from paceline._state.state import load_optimizer
from paceline._state.tensors import FlatModel
from paceline._step.session import Session
from paceline._step.watchers.whole_gradients import WholeGradients
from paceline._worker import Answer, AuditResult, PolicyWorker
from torch.nn.utils import clip_grad_norm_, clip_grad_value_
from torch.optim import lr_scheduler

INPUTS = torch.randn(8, 2, generator=torch.Generator().manual_seed(0))


class FakeServers:
    """Hands out these positions, one after the other.

    The run has begun at `start`. It keeps what each push has had.
    """

    def __init__(self, positions, start):
        self.positions = list(positions)
        self.vector, self.offsets, self.pushes, self.differences = torch.ones(100), [], [], []
        self.seconds, self.main_rates = [], (0, [])
        self.unchecked = {}
        self.worker = mock.Mock(
            spec=PolicyWorker,
            next=self.next,
            upcoming=self.upcoming,
            write=self.write,
            announce=self.offsets.append,
            end_step=self.end_step,
            report_difference=lambda kind, _: self.differences.append(kind),
            report_unchecked=self.unchecked.setdefault,
            start=lambda: json.dumps(start),
            first_state=lambda: None,
            read=lambda *_: False,
            await_rates=lambda _: (Answer.RETURN, *self.main_rates),
            await_optimizer=lambda *_: Answer.OVER,
            finish=lambda _: Answer.RETURN,
            audit_result=lambda: AuditResult.MEAN,
        )
        self.worker.join.return_value = self.worker

    def next(self, until):
        return Answer.TRAIN if self.positions[0] < until else Answer.RETURN, (self.positions[0], 1)

    def upcoming(self, max_batches):
        return [(position, 1) for position in self.positions[1 : 1 + max_batches]]

    def write(self, gradients, factor, unscaling=1.0):
        gradients.gather([torch.utils.dlpack.to_dlpack(self.vector)], factor)
        return gradients.checksums(unscaling)

    def end_step(self, groups, weight, max_norm, max_value, seconds, loss):
        self.positions.pop(0)
        self.pushes.append(([group.lr for group in groups], weight, max_norm, max_value))
        self.seconds.append(seconds)


@pytest.fixture(autouse=True)
def usual_clipping(monkeypatch):
    for name in ("clip_grad_norm_", "clip_grads_with_norm_", "clip_grad_value_"):
        if hasattr(torch.nn.utils, name):
            cell = _compat.decorated_cell(getattr(torch.nn.utils, name))
            monkeypatch.setattr(cell, "cell_contents", cell.cell_contents)


def connect(monkeypatch, positions, *objects, batch_size=1, rank=1):
    servers = FakeServers(positions, {"step": 0, "epoch": 0})
    monkeypatch.setattr(policy_start, "PolicyWorker", servers.worker)
    monkeypatch.setattr(policy_start, "audits", lambda *_: False)
    monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])
    session = Session(Settings(rank=rank, policy="asp"))
    session.add(*objects)
    session.use_loader(torch.utils.data.DataLoader(range(10 * batch_size), batch_size))
    session.begin_epoch()
    monkeypatch.setattr(WholeGradients, "on_edit", lambda _: servers.differences.append("changed_gradients"))
    return session, servers


def join(monkeypatch, positions, run_epoch=0, rank=1, code="", loader=None):
    """A script with ten batches in an epoch. Batch i has the sample i."""
    servers = FakeServers(positions, {"step": 0, "epoch": run_epoch})
    monkeypatch.setattr(policy_start, "PolicyWorker", servers.worker)
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.99)
    session = Session(Settings(rank=rank, policy="bsp", code=code))
    session.add(model, optimizer, scheduler)
    session.use_loader(loader or torch.utils.data.DataLoader(range(10)))
    return session, model, optimizer, scheduler


@pytest.mark.parametrize(
    "own_epoch, run_epoch", [(0, 0), (0, 2), (3, 2)], ids=["alike", "without the run's file", "from a later file"]
)
def test_a_late_worker_follows_the_stream(monkeypatch, own_epoch, run_epoch):
    """It joins in the run's third epoch, and later gets the batch of a lost worker."""
    session, _, optimizer, scheduler = join(monkeypatch, [23, 27, 24, 31, 40], run_epoch)
    optimizer.step()
    for _ in range(10 * own_epoch):  # The script goes on from a checkpoint of its own.
        scheduler.step()
    seen = []
    for epoch in range(own_epoch, run_epoch + 4):
        session.begin_epoch(epoch)
        while window := session.next_window():
            (only,) = window.iterations
            session.begin_iteration(only)
            expected = [later.indices[0] for later in session.cursor.iterations_after(window, only)]
            optimizer.step()
            scheduler.step()
            seen.append((epoch - run_epoch, only.indices[0], expected, scheduler.last_epoch - 10 * run_epoch))
        assert session.cursor.is_behind == (epoch < run_epoch + 2)
    assert seen == [(2, 3, [7, 4], 24), (2, 7, [4], 28), (2, 4, [], 28), (3, 1, [], 32)]


def test_a_loop_that_was_left_goes_on_with_the_same_stream(monkeypatch):
    session, _, optimizer, _ = join(monkeypatch, [0, 2, 11, 20])
    session.begin_epoch()
    session.next_window()
    optimizer.step()
    session.begin_epoch()
    assert [window.iterations[0].indices for window in iter(session.next_window, None)] == [[2], [1]]


def test_the_main_worker_may_save_the_last_epoch_of_a_resumed_run(monkeypatch):
    session, *_ = join(monkeypatch, [30], rank=0)
    for epoch in range(3):
        session.begin_epoch(epoch)
        assert session.next_window() is None
        assert session.cursor.is_behind == (epoch < 2)


def test_accumulated_gradients_are_not_dropped_silently(monkeypatch):
    session, model, _, _ = join(monkeypatch, [0, 1, 2])
    session.begin_epoch()
    session.next_window()
    (model.weight.sum() * torch.inf).backward()  # GradScaler skips such a step.
    session.next_window()
    model.zero_grad()
    model.weight.sum().backward()
    with pytest.raises(InvalidArgument, match="give gradient_accumulation_steps"):
        session.next_window()


class Augmented(torch.utils.data.Dataset):
    def __init__(self):
        self.generator = random.Random()

    def __len__(self):
        return 10

    def __getitem__(self, index):
        return torch.rand(1) + self.generator.random()


def test_under_a_code_a_batch_has_the_same_random_numbers_on_all_workers(monkeypatch):
    monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])  # Earlier tests leave GradScalers behind.

    def draws(rank, positions):
        loader = torch.utils.data.DataLoader(Augmented(), num_workers=rank)
        session, *_ = join(monkeypatch, positions, rank=rank, code="frc:s=1", loader=loader)
        session.begin_epoch()
        while window := session.next_window():
            batch = session.read(window.iterations[0])
            session.begin_iteration(window.iterations[0])
            yield batch.item(), torch.rand(1).item()

    first, second = list(draws(0, [0, 1, 10])), list(draws(1, [1, 2, 10]))
    assert first[0] != first[1] == second[0] != second[1]


def test_each_part_has_the_rate_of_its_step_also_on_a_late_worker(monkeypatch):
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
    session, servers = connect(monkeypatch, [4, 5, 6, 11, 14, 20], model, optimizer, scheduler, batch_size=2)
    while window := session.next_window():
        session.begin_iteration(window.iterations[0])
        (0 * model.weight.sum()).backward()
        if session.should_step():
            optimizer.step()
            scheduler.step()
    assert servers.pushes == [([0.5**step], 0.5, 0, 0) for step in (2, 2, 3, 5, 7)]
    assert not servers.differences


@pytest.mark.parametrize("change", [None, "clip", "negate", "again"])
def test_a_push_overlaps_the_backward_pass_and_has_the_gradient_that_the_step_sees(monkeypatch, change):
    monkeypatch.setattr("paceline._state.tensors._BUCKET", 3)
    model = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.BatchNorm1d(3), torch.nn.Linear(3, 3))
    model.register_buffer("mask", torch.tensor([0, -torch.inf]))
    groups = [{"params": model[::2].parameters()}, {"params": model[1].parameters(), "lr": 0.25}]
    session, servers = connect(monkeypatch, [0, 1], model, optimizer := torch.optim.SGD(groups, lr=0.5), rank=0)
    session.begin_iteration(session.next_window().iterations[0])
    flat, early = session.replica.model, []
    model[0].weight.register_hook(lambda _: early.extend(servers.offsets))
    for _ in range(1 + (change == "again")):
        model(INPUTS).pow(3).sum().backward()
    assert flat.offsets[flat.names.index("2.weight")] in early
    if change == "clip":
        torch.nn.utils.clip_grad_norm_(model.parameters(), 0.125)
    model[2].bias.grad.data *= -1 if change == "negate" else 1  # No version counter sees this.
    optimizer.step()
    expected = {name: parameter.grad for name, parameter in model.named_parameters()}
    expected |= {"mask": model.mask, "1.running_mean": model[1].running_mean, "1.running_var": model[1].running_var}
    torch.testing.assert_close(dict(zip(flat.names, flat.view(servers.vector).views)), expected)
    assert (servers.offsets[-1] == flat.size) == (change not in (None, "clip")), "it has withdrawn the buckets"
    assert servers.pushes == [([0.5, 0.25], 1, 0.125 * (change == "clip"), 0)]
    assert servers.differences == ["changed_gradients"] * (change == "negate")


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("is_fused", [False, True])
def test_a_push_overlaps_the_backward_pass_under_a_scaler(monkeypatch, is_fused, is_changed):
    monkeypatch.setattr("paceline._state.tensors._BUCKET", 3)
    model, scaler = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.Linear(3, 3)), torch.amp.GradScaler("cpu")
    optimizer = torch.optim.SGD(model.parameters(), lr=1, fused=is_fused)
    session, servers = connect(monkeypatch, [0, 1], model, optimizer, scaler)
    session.begin_iteration(session.next_window().iterations[0])
    scaler.scale(model(torch.randn(8, 2)).pow(3).mean()).backward()
    model[1].bias.grad.data *= -1 if is_changed else 1
    expected = torch.cat([parameter.grad.flatten() for parameter in model.parameters()]) / scaler.get_scale()
    scaler.step(optimizer)
    assert servers.vector[: len(expected)].equal(expected)
    assert (servers.offsets[-1] == len(expected)) == is_changed, "it has withdrawn the early buckets"


@pytest.mark.parametrize("change", [None, "drop", "nan"])
def test_a_push_sees_changes_of_a_gradient_that_pytorch_stages(monkeypatch, change):
    monkeypatch.setattr("paceline._state.tensors._BUCKET", 3)
    model = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.Linear(3, 3, bias=False))
    weight = model[1].weight = torch.nn.Parameter(torch.ones(3, 3).t())  # Its gradient is strided too.
    session, servers = connect(monkeypatch, [0, 1], model, optimizer := torch.optim.SGD(model.parameters(), lr=1))
    session.begin_iteration(session.next_window().iterations[0])
    model(INPUTS).pow(3).sum().backward()
    weight.grad = {None: weight.grad, "drop": None, "nan": weight.grad * torch.nan}[change]
    optimizer.step()
    expected = torch.zeros(3, 3) if change == "drop" else weight.grad
    torch.testing.assert_close(servers.vector[9:18].view(3, 3), expected, equal_nan=True)
    assert servers.differences == ["changed_gradients"] * bool(change)


@pytest.mark.parametrize(
    "clip, limits",
    [
        (clip_grad_norm_, (0.5, 0)),
        (torch.nn.utils.clip_grad.clip_grad_norm_, (0.5, 0)),
        (clip_grad_value_, (0, 0.5)),
        (functools.partial(clip_grad_norm_, norm_type=1), (0, 0)),
    ],
    ids=["imported", "from its module", "by value", "another norm"],
)
def test_the_servers_clip_whichever_name_the_script_uses(monkeypatch, clip, limits):
    model = torch.nn.Linear(1, 1, bias=False)  # All norms of one value are equal.
    session, servers = connect(monkeypatch, [0, 1], model, optimizer := torch.optim.SGD(model.parameters()))
    session.begin_iteration(session.next_window().iterations[0])
    model.weight.sum().backward()
    clip(model.parameters(), 0.5)
    optimizer.step()
    assert servers.pushes[0][2:] == limits and bool(servers.differences) == (limits == (0, 0))


@pytest.mark.parametrize(
    "make, sentence",
    [
        (lambda model: [torch.optim.NAdam(model.parameters())], "and not NAdam"),
        (lambda model: [torch.optim.Adam(model.parameters(), maximize=True)], "and not Adam with maximize"),
        (lambda model: [torch.optim.Adam([model.weight])], "does not train bias"),
        (lambda model: [torch.optim.Adam(model.parameters()) for _ in range(2)], "weight has two"),
        (lambda model: [torch.optim.SGD([*model.parameters(), model.bias])], "lists bias twice"),
    ],
)
def test_what_the_servers_cannot_apply_is_refused(make, sentence):
    model = torch.nn.Linear(1, 1)
    with pytest.raises(InvalidArgument, match=f"{sentence}.*leave out --sync"):
        ServerOptimizer(FlatModel([model]), make(model))


def test_an_lstm_may_keep_its_weights_in_one_buffer_as_under_cudnn():
    model = torch.nn.LSTM(2, 2)
    torch.nn.utils.vector_to_parameters(torch.zeros(48), model.parameters())
    assert len({weight.untyped_storage().data_ptr() for weight in model.parameters()}) == 1
    assert len(ServerOptimizer(FlatModel([model]), [torch.optim.Adam(model.parameters())]).describe()) == 4


def test_tied_weights_must_be_one_parameter():
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 2))
    model[1].weight.data = model[0].weight.data
    with pytest.raises(InvalidArgument, match="0.weight and 1.weight are two parameters in the same memory"):
        ServerOptimizer(FlatModel([model]), [torch.optim.Adam(model.parameters())])
    model[1].weight = model[0].weight
    assert len(ServerOptimizer(FlatModel([model]), [torch.optim.Adam(model.parameters())]).describe()) == 3


@pytest.mark.parametrize("kind", [torch.optim.Adam, torch.optim.AdamW])
def test_each_group_chooses_its_kind_of_weight_decay_also_after_a_restore(kind):
    model = torch.nn.Linear(1, 1)
    groups = [{"params": [model.weight], "decoupled_weight_decay": False}]
    optimizer = kind([*groups, {"params": [model.bias], "decoupled_weight_decay": True}])
    servers = ServerOptimizer(FlatModel([model]), [optimizer])
    load_optimizer(optimizer, optimizer.state_dict())
    assert [group["name"] for group in servers.hyperparameters()] == ["adam", "adamw"]


def test_a_momentum_may_rise_from_zero_only_if_the_servers_keep_a_velocity():
    model = torch.nn.Linear(1, 1)

    def warm_up(default):
        optimizer = torch.optim.SGD([{"params": model.parameters(), "momentum": 0}], momentum=default)
        servers = ServerOptimizer(FlatModel([model]), [optimizer])
        optimizer.param_groups[0]["momentum"] = torch.tensor(0.5)
        return json.loads(json.dumps(servers.hyperparameters()))[0]["momentum"]

    assert warm_up(default=0.9) == 0.5
    with pytest.raises(InvalidArgument, match="make the optimizer with momentum"):
        warm_up(default=0)


@pytest.mark.parametrize("key, value", [("momentum", 1.0), ("lr", torch.nan), ("weight_decay", -1.0)])
def test_an_impossible_hyperparameter_is_named(key, value):
    model = torch.nn.Linear(1, 1)
    servers = ServerOptimizer(FlatModel([model]), [optimizer := torch.optim.SGD(model.parameters(), momentum=0.9)])
    optimizer.param_groups[0][key] = value
    with pytest.raises(InvalidArgument, match=f"{key} = {value}"):
        servers.hyperparameters()


def test_the_time_alone_ignores_waits(monkeypatch):
    """Half a batch takes 2 s, the rest of the loop's body 1 s, and each answer of the run 100 s."""
    spent = []
    monkeypatch.setattr(policy.time, "perf_counter", lambda: sum(spent))
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    session, servers = connect(monkeypatch, [0, 2, 4, 20], model, optimizer, batch_size=2, rank=0)
    servers.worker.next = lambda until: spent.append(100) or servers.next(until)
    for seconds in (30, 2, 2):
        session.begin_iteration(session.next_window().iterations[0])
        spent.append(seconds)
        optimizer.step()
        spent.append(1)
    assert session.next_window() is None
    assert servers.worker.report_timing.call_args.args == (3, sum(spent))
    assert servers.seconds == [30, 2, 2]


def test_a_script_that_reads_through_another_loader_is_told_what_to_do(monkeypatch, caplog):
    """Accelerate's skip_first_batches() makes such a loader."""
    _, _, optimizer, _ = join(monkeypatch, [])
    warn_once.cache_clear()
    optimizer.step()
    assert "`paceline run --resume latest`" in caplog.text


def test_a_resume_inside_a_step_keeps_the_rate_of_that_step(monkeypatch):
    """The main worker has counted step 0 with its first part. The run stops before it applies the second part."""
    packed = None
    for positions in ([0, 1], [1, 2]):
        model = torch.nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=1)
        scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
        session, servers = connect(monkeypatch, positions, model, optimizer, scheduler, batch_size=2)
        if packed:
            session.replica.restore(None, packed)
        session.begin_iteration(session.next_window().iterations[0])
        optimizer.step()
        scheduler.step()
        session.end_window()
        packed = session.replica.snapshot(1, is_brief=True)
    assert servers.pushes[0][0] == [1]


def own_loop(monkeypatch, positions, factor, averages=lambda _: [], **options):
    """The main worker's own loop has epochs of ten batches, and a `LambdaLR` with this function."""
    servers = FakeServers(positions, {"step": 0, "epoch": 0})
    monkeypatch.setattr(policy_start, "PolicyWorker", servers.worker)
    monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])
    model, loader = torch.nn.Linear(1, 1), torch.utils.data.DataLoader(range(10))
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, factor)
    session = Session(Settings(policy="asp", accept_difference="counter"))
    session.add(model, optimizer, scheduler)
    session.configure(**options)
    for average in averages(model):
        session.add_average(average)
    LoaderLoop(session, loader, 1)
    return session, servers, loader, optimizer, scheduler


def cosine(step, num_training_steps=14):
    return (1 + math.cos(math.pi * step / num_training_steps)) / 2


@pytest.mark.parametrize(
    "positions, is_declared, is_unchecked",
    [
        ([0, 3, 9, 10], False, True),
        ([0, 1, 10], False, True),
        ([10], False, True),
        ([0, 3, 9, 10], True, False),
        (range(11), False, False),
    ],
    ids=["skipped steps", "skipped last steps", "idle", "declared", "all steps"],
)
def test_a_skipped_step_makes_an_undeclared_loop_unchecked(monkeypatch, positions, is_declared, is_unchecked):
    _, servers, loader, optimizer, scheduler = own_loop(
        monkeypatch, positions, cosine, depends_on_iteration_count=not is_declared
    )
    for _ in loader:
        optimizer.step()
        scheduler.step()
    assert [rates for rates, *_ in servers.pushes] == [[pytest.approx(cosine(step))] for step in positions[:-1]]
    assert ("own_count" in servers.unchecked) == is_unchecked


def with_floor(num_training_steps):
    return lambda step: max(0.1, 1 - step / num_training_steps)


def test_the_end_of_a_schedule():
    optimizer = torch.optim.SGD(torch.nn.Linear(1, 1).parameters())

    def warm_up():
        return lr_scheduler.LinearLR(optimizer, 0.1, total_iters=5)

    def decay():
        return lr_scheduler.CosineAnnealingLR(optimizer, 20)

    def restarts():
        return lr_scheduler.CosineAnnealingWarmRestarts(optimizer, 20)

    cases = [
        ([decay()], 20),
        ([warm_up(), decay()], 20),
        ([lr_scheduler.OneCycleLR(optimizer, 0.1, 30)], 30),
        ([lr_scheduler.PolynomialLR(optimizer, 30)], 30),
        ([lr_scheduler.LinearLR(optimizer, 1, 0, 30)], 30),
        ([lr_scheduler.SequentialLR(optimizer, [warm_up(), decay()], [5])], 25),
        ([lr_scheduler.ChainedScheduler([warm_up(), decay()])], 20),
        ([lr_scheduler.LambdaLR(optimizer, functools.partial(cosine, num_training_steps=1e6))], 10**6),  # Transformers
        ([lr_scheduler.LambdaLR(optimizer, with_floor(30))], 30),  # Diffusers
        ([lr_scheduler.LambdaLR(optimizer, lambda step: 0.5**step)], None),
        ([warm_up()], None),
        ([restarts()], None),
        ([lr_scheduler.LinearLR(optimizer, 1, 0.5, 30)], None),
        ([lr_scheduler.SequentialLR(optimizer, [decay(), restarts()], [20])], None),
        ([lr_scheduler.ChainedScheduler([decay(), restarts()])], None),
    ]
    assert [stated_end(schedulers) for schedulers, _ in cases] == [end for _, end in cases]


class CountingScript:
    """The main worker's script, with epochs of ten batches and a cosine of 14 steps. It gets every second step."""

    def __init__(self, monkeypatch, positions=range(0, 100, 2), has_loader=True, max_steps=0, **options):
        self.servers = FakeServers(positions, {"step": 0, "epoch": 0})
        monkeypatch.setattr(policy_start, "PolicyWorker", self.servers.worker)
        monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])
        model, self.loader = torch.nn.Linear(1, 1), torch.utils.data.DataLoader(range(10)) if has_loader else range(10)
        self.optimizer = torch.optim.SGD(model.parameters(), lr=1)
        self.scheduler = lr_scheduler.CosineAnnealingLR(self.optimizer, 14)
        self.session = Session(Settings(policy="asp", max_steps=max_steps, accept_difference="counter"))
        self.session.add(model, self.optimizer, self.scheduler)
        self.session.configure(**options)
        LoaderLoop(self.session, self.loader, 1) if has_loader else OwnDataLoop(self.session, 1)
        self.count = 0

    def train(self, epochs, limit=math.inf, interval="step"):
        """Returns the learning rate of each push."""
        for _ in range(epochs):
            for _ in self.loader:
                self.optimizer.step()
                if interval == "step":
                    self.scheduler.step()
                self.count += 1
                if self.count >= limit:
                    break
            if self.count >= limit:
                break
            if interval == "epoch":
                self.scheduler.step()
        return [rate for (rate,), *_ in self.servers.pushes]


def rates_at(steps):
    return pytest.approx([cosine(step) for step in steps], abs=1e-6)


@pytest.mark.parametrize("epochs, has_loader", [(2, True), (100, True), (100, False)])
def test_a_loop_with_its_own_limit_ends_with_its_schedule(monkeypatch, caplog, epochs, has_loader):
    script = CountingScript(monkeypatch, has_loader=has_loader)
    assert script.train(epochs, limit=14) == rates_at(range(0, 14, 2))
    assert script.session.progress.updates == script.scheduler.last_epoch == 14
    assert "schedule has ended at step 14" in caplog.text and ("step_limit" in script.servers.unchecked) == has_loader


@pytest.mark.parametrize(
    "epochs, step, options",
    [(3, 2, {}), (2, 1, {}), (2, 2, {"depends_on_iteration_count": False}), (2, 2, {"max_steps": 50})],
    ids=["further epochs", "a right count", "declared", "--max-steps"],
)
def test_a_loop_may_run_past_its_schedule(monkeypatch, epochs, step, options):
    script = CountingScript(monkeypatch, range(0, 100, step), **options)
    assert script.train(epochs) == rates_at(range(0, 10 * epochs, step))


@pytest.mark.parametrize("interval, pushes", [("step", 0), ("epoch", 15)])
def test_a_late_worker_first_shows_what_its_schedule_counts(monkeypatch, interval, pushes):
    script = CountingScript(monkeypatch, range(15, 100))
    assert len(script.train(2 if interval == "step" else 3, interval=interval)) == pushes


def test_max_steps_ends_the_training_where_a_resume_can_continue(monkeypatch, caplog):
    script = CountingScript(monkeypatch, max_steps=15, depends_on_iteration_count=False)
    assert len(script.train(5, interval="epoch")) == 8 and caplog.text.count("reached --max-steps 15") == 1
    progress = script.session.progress
    assert (progress.updates, progress.epoch, script.scheduler.last_epoch) == (15, 1, 1)
    script.train(2000)
    monkeypatch.setattr("paceline._step.step_limit._MAX_IDLE_SECONDS", 0)
    with pytest.raises(InvalidArgument, match="waits for more steps"):
        script.train(1)


@pytest.mark.parametrize(
    "updated, count", [(range(10), 10), (range(3, 10), 8), ([0, 5], 2)], ids=["always", "after a warm-up", "at times"]
)
def test_an_average_gets_the_steps_of_other_workers_or_is_named(monkeypatch, updated, count):
    session, servers, loader, optimizer, _ = own_loop(
        monkeypatch, [0, 1, 3, 5, 4, 8, 10], cosine, lambda model: [torch.optim.swa_utils.AveragedModel(model)]
    )
    (average,), (model,) = session.components.averages, session.components.models
    for batch in loader:
        optimizer.step()
        if batch.item() in updated:
            average.update_parameters(model)
    assert average.n_averaged == count and ("averaged_weights" in servers.unchecked) == (count == 2)


def halves(monkeypatch, positions, batch_size=2, is_declared=False, **settings):
    """An own loop has 20 batches. With two samples in each, position 2k is the first half of batch k."""
    servers = FakeServers(positions, {"step": 0, "epoch": 0})
    monkeypatch.setattr(policy_start, "PolicyWorker", servers.worker)
    monkeypatch.setattr(policy_start, "audits", lambda *_: False)
    monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])
    model, loader = torch.nn.Linear(1, 1), torch.utils.data.DataLoader(range(20 * batch_size), batch_size)
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    session = Session(Settings(**{"policy": "asp"} | settings))
    session.add(model, optimizer)
    session.configure(depends_on_iteration_count=not is_declared)
    LoaderLoop(session, loader, 1)
    return session, servers, loader, optimizer


@pytest.mark.parametrize(
    "options",
    [
        {"batch_size": 1},
        {"split_batches": "off"},
        {"policy": "bsp", "batch_size": 1},
        {"policy": "backup:1"},
        {"policy": "k_sync:1"},
        {"policy": "bsp", "code": "frc:s=1"},
    ],
    ids=str,
)
def test_a_loop_that_may_count_is_refused_where_the_main_worker_misses_steps(monkeypatch, options):
    _, servers, loader, _ = halves(monkeypatch, [0], **options)
    with pytest.raises(InvalidArgument, match="depends_on_iteration_count=False.*--accept-difference counter"):
        next(iter(loader))
    servers.worker.join.assert_not_called()
    for way_out in ({"is_declared": True}, {"accept_difference": "counter"}):
        _, servers, loader, _ = halves(monkeypatch, [0], **options, **way_out)
        next(iter(loader))
        servers.worker.join.assert_called_once()


def test_one_refusal_names_all_edits_that_a_script_needs(monkeypatch):
    _, _, loader, optimizer = halves(monkeypatch, [0], batch_size=1)
    optimizer.param_groups[0]["params"] *= 2
    with pytest.raises(InvalidArgument, match="list each parameter once.*\n  also: .*depends_on_iteration_count"):
        next(iter(loader))


@pytest.mark.parametrize("rank", [0, 1])
def test_a_loop_with_a_part_of_each_batch_trains_past_its_schedule_without_a_doubt(monkeypatch, caplog, rank):
    """The other worker leaves out batches 5 and 6."""
    steps = [step for step in range(21) if not rank or step not in (5, 6)]
    session, servers, loader, optimizer = halves(monkeypatch, [2 * step + rank for step in steps], rank=rank)
    session.add(scheduler := lr_scheduler.CosineAnnealingLR(optimizer, 14))
    for _ in loader:
        optimizer.step()
        scheduler.step()
    assert len(servers.pushes) == len(steps) - 1 and session.progress.updates == 20
    assert not servers.unchecked and not caplog.text


def test_a_worker_whose_counter_lags_takes_the_main_scripts_rate(monkeypatch):
    """Both loops set the rate to their count. The main script is a step behind this one, which misses 3 and 4."""
    steps = [0, 1, 2, 5, 6, 7, 20]
    _, servers, loader, optimizer = halves(monkeypatch, [2 * step + 1 for step in steps], rank=1)
    for count, _ in enumerate(loader):
        servers.main_rates = (steps[count] - 1, [steps[count] - 1]) if count else (0, [])
        optimizer.param_groups[0]["lr"] = count
        optimizer.step()
    assert [rate for (rate,), *_ in servers.pushes] == [0, 1, 2, 3, 5, 6]
    assert optimizer.param_groups[0]["lr"] == 5 and not servers.worker.share_rates.called


def test_a_worker_that_has_missed_steps_may_pass_the_end_of_a_cycle(monkeypatch):
    session, servers, loader, optimizer = halves(monkeypatch, [1, 3, 9, 11, 13, 41], rank=1)
    session.add(scheduler := lr_scheduler.OneCycleLR(optimizer, 1, total_steps=5))
    for _ in loader:
        optimizer.step()
        scheduler.step()
    assert len(servers.pushes) == 5 and scheduler.last_epoch == 5


@pytest.mark.parametrize("answers, steps", [([Answer.STATE], 1), ([Answer.STATE, Answer.WAIT], 0)])
def test_the_scripts_state_includes_a_step_that_the_servers_have_applied(monkeypatch, answers, steps):
    """The run asks for the state while the script waits in its step. After WAIT, no new weights have come."""
    model = torch.nn.Linear(1, 1)
    session, servers = connect(monkeypatch, [0, 1, 2], model, optimizer := torch.optim.SGD(model.parameters()), rank=0)
    session.begin_iteration(session.next_window().iterations[0])
    pending, given = list(answers), []
    servers.worker.next = lambda until: (pending.pop(0), (0, 0)) if pending else servers.next(until)
    monkeypatch.setattr(session.replica, "snapshot", lambda step, *_, **__: given.append(step))
    optimizer.step()
    session.next_window()
    assert given == [steps]


def test_a_copy_of_the_optimizer_has_the_state_of_the_servers(monkeypatch):
    def send_state(vectors, scalars):
        torch.from_dlpack(vectors).fill_(3), torch.from_dlpack(scalars).fill_(1)
        return Answer.RETURN

    model = torch.nn.Linear(1, 1).double()
    optimizer = torch.optim.AdamW(model.parameters())
    session, servers = connect(monkeypatch, [0, 1], model, optimizer)
    session.next_window()
    servers.worker.await_optimizer = send_state
    copied = pickle.loads(pickle.dumps(optimizer))
    weight = copied.param_groups[0]["params"][0]
    assert copied.state[weight]["exp_avg"].equal(torch.full_like(weight, 3)) and not optimizer.state
    weight.grad = torch.ones_like(weight)
    copied.step()
    assert copied.state[weight]["step"] == 2
