"""Where a script finds itself in a run, with a stand-in for libpaceline_worker.so."""

import ctypes
import itertools
import json
import random

import numpy
import pytest
import torch
from paceline import connection, generators, optimizer_state, script, worker
from paceline.errors import InvalidArgument
from paceline.schedules import follow_all_workers
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader


class Library:
    """The run is in `epoch`. It gives each worker two batches an epoch, and began where `start` says."""

    def __init__(self, start, epoch):
        self.start, self.epoch, self.left = start, epoch, 2
        self.begun = 4 * epoch
        for name in ("paceline_begun", "paceline_views", "paceline_state", "paceline_version"):
            setattr(self, name, ctypes.CFUNCTYPE(ctypes.c_uint64)(lambda: self.begun))

    def paceline_join(self, *_):
        return 0

    def paceline_start(self, text, _):
        text.value = json.dumps(self.start).encode()

    def paceline_next_step(self, epoch):
        epoch._obj.value = self.epoch
        return 0

    def paceline_next_batch(self, epoch, _, batch):
        if epoch.value != self.epoch or self.left == 0:
            return 1
        self.left -= 1
        self.begun = 4 * (self.epoch + 1) - 2 * self.left  # the other worker has the batches in between
        batch._obj.value = self.begun - 1
        if self.left == 0:
            self.epoch, self.left = self.epoch + 1, 2
        return 0

    def paceline_stepped(self):
        pass


class Leases(Library):
    """Gives this worker every fourth batch of 32 an epoch. Unlike `Library`, it tells reading from training."""

    def __init__(self, start, epoch):
        super().__init__(start, epoch)
        self.begun = self.read = 32 * epoch + 4  # counted from 1
        self.confirmed = []
        self.merge = lambda: None

    def paceline_next_step(self, epoch):
        epoch._obj.value = (self.begun - 1) // 32
        return 0

    def paceline_next_batch(self, epoch, restarts, batch):
        self.read = self.begun if restarts else self.read
        if (self.read - 1) // 32 > epoch.value:
            return 1
        batch._obj.value = self.read - 1
        self.read += 4
        return 0

    def paceline_stepped(self):
        self.confirmed.append((self.begun - 1) % 32)
        self.begun += 4
        self.merge()


def join(monkeypatch, run, kind=Library):
    """This process is a worker of a run that is in epoch `run`, since epoch 0."""
    run_of = connection.Run(-1, -1, 1, 2, 7, 1, 0, "nowhere")
    library = kind({"epoch": 0, "step": 0, "schedules": [0, 0]}, run)
    monkeypatch.setattr(connection, "library", lambda: library)
    monkeypatch.setattr(connection.atexit, "register", lambda _: None)
    monkeypatch.setattr(connection.signal, "signal", lambda *_: None)
    monkeypatch.setattr(script, "_run", run_of)
    part = worker.Worker(run_of)
    monkeypatch.setattr(script, "_worker", part)
    return part


def train(monkeypatch, begins, run, epochs):
    """What a script sees that begins at `begins`, by its own file."""
    part = join(monkeypatch, run)
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1000)
    for _ in range(begins):
        optimizer.step()
        scheduler.step()
    model, optimizer, loader, scheduler = script.prepare(
        model, optimizer, torch.utils.data.DataLoader(torch.arange(4.0), shuffle=True), scheduler)
    seen = []
    for epoch in script.epochs(begins, epochs):
        batches = [batch.item() for batch in loader]
        scheduler.step()
        seen.append((epoch, scheduler.last_epoch, part._order[0]))
        assert len(batches) == 2
    return seen


NO_WARNING = pytest.mark.filterwarnings("error")  # as PyTorch gives one for a scheduler without its optimizer


@pytest.mark.parametrize("begins, run", [(0, 0), pytest.param(0, 6, marks=NO_WARNING), (5, 6), (6, 6), (7, 6)],
                         ids=["at first", "late", "an older file", "its own file", "a newer file"])
def test_a_script_finds_the_epoch_of_the_run(monkeypatch, begins, run):
    """Its loop, its schedule and the order of the samples are those of all workers."""
    assert train(monkeypatch, begins, run, run + 2) == [(run, run + 1, run), (run + 1, run + 2, run + 1)]


def test_a_script_that_draws_its_own_data_counts_its_own_epochs(monkeypatch):
    join(monkeypatch, 0)
    model = torch.nn.Linear(1, 1)
    script.prepare(model, torch.optim.SGD(model.parameters(), lr=1.0))
    assert list(itertools.islice(script.epochs(2, 5), 9)) == [2, 3, 4]


def test_a_script_that_is_started_again_draws_other_data(monkeypatch):
    draws = set()
    for run in range(3):
        torch.manual_seed(0)
        join(monkeypatch, run)
        model = torch.nn.Linear(1, 1)
        script.prepare(model, torch.optim.SGD(model.parameters(), lr=1.0))[1].step()
        draws.add(torch.rand(1).item())
    assert len(draws) == 3


class Shuffled(torch.utils.data.Sampler):
    """Draws its order from a generator of its own."""

    def __init__(self, generator, shuffle):
        self.rng, self.shuffle = generator, shuffle

    def __iter__(self):
        order = list(range(50))
        self.shuffle(order)
        return iter(order)


@pytest.mark.parametrize("generator", [random.Random(1), numpy.random.default_rng(1), numpy.random.RandomState(1)],
                         ids=lambda each: type(each).__name__)
def test_an_epoch_has_the_same_order_on_a_worker_that_begins_late(monkeypatch, generator):
    monkeypatch.setattr(torch.cuda, "manual_seed_all", lambda _: pytest.fail("the noise of a GPU begins anew"))
    sampler = torch.utils.data.BatchSampler(Shuffled(generator, generator.shuffle), 5, drop_last=False)
    orders = []
    for _ in range(2):
        with generators.seeded(3, sampler):
            orders.append(list(sampler))
        list(sampler)  # it has moved on
    assert orders[0] == orders[1] != list(sampler)


def test_schedulers_of_every_kind_are_followed():
    optimizer = torch.optim.SGD([torch.zeros(1)], lr=1.0)
    steps = torch.optim.lr_scheduler.StepLR(optimizer, 5)
    part = worker.Worker(connection.Run(-1, -1, 0, 1, 7, 0, 0, "nowhere"))
    follow_all_workers(torch.optim.lr_scheduler.ChainedScheduler([steps]), part)
    assert part.schedules[0].position() == 0


def test_a_step_that_an_epoch_cuts_short_does_not_hurry_the_schedule():
    """This worker joins at batch 900, and collects three batches for a step."""
    optimizer = torch.optim.SGD([torch.zeros(1)], lr=1.0)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 5)
    part = worker.Worker(connection.Run(-1, -1, 1, 2, 7, 0, 0, "nowhere"))
    part.in_batch = part.has_loop = True
    part.begun = lambda: 900 + part.batches
    follow_all_workers(scheduler, part)
    for batches in (3, 1, 3):
        part.batches += batches
        optimizer.step()
        scheduler.step()
        assert scheduler.last_epoch == part.begun() // 3


SCHEDULERS = {
    "cosine": lambda optimizer: lr_scheduler.CosineAnnealingLR(optimizer, 100),
    "one cycle": lambda optimizer: lr_scheduler.OneCycleLR(optimizer, 1.0, total_steps=100),
    "milestones": lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [20, 55]),
    "lambda": lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda step: 1 / (1 + step)),
    "warm-up": lambda optimizer: lr_scheduler.SequentialLR(
        optimizer, [lr_scheduler.LinearLR(optimizer), lr_scheduler.ExponentialLR(optimizer, 0.9)], [10]),
}


class Scheduled:
    """A worker whose scheduler steps after each batch."""

    def __init__(self, kind, lr=1.0):
        self.optimizer = torch.optim.Adam([torch.zeros(1)], lr=lr)
        self.scheduler = SCHEDULERS[kind](self.optimizer)
        self.part = worker.Worker(connection.Run(-1, -1, 1, 2, 7, 0, 0, "nowhere"))
        self.part.in_batch = self.part.has_loop = True
        self.part.begun = lambda: self.part.batches
        follow_all_workers(self.scheduler, self.part)

    def train(self, batches):
        """Returns the learning rate and the momentum of each step."""
        seen = []
        for _ in range(batches):
            seen.append([self.optimizer.param_groups[0][key] for key in ("lr", "betas")])
            self.part.batches += 1
            self.optimizer.step()
            self.scheduler.step()
        return seen

    def go_on_from(self, other):
        if state := optimizer_state.pack([other.optimizer], other.part.schedules):
            optimizer_state.unpack(state, [self.optimizer], self.part.schedules)
        return self


@pytest.mark.parametrize("kind", SCHEDULERS)
def test_a_schedule_goes_on_from_worker_to_worker(kind):
    first = Scheduled(kind)
    first.train(50)
    third = Scheduled(kind).go_on_from(Scheduled(kind).go_on_from(first))
    assert third.train(10) == first.train(10)


def test_a_worker_keeps_its_schedule_if_the_script_has_changed_the_rate():
    first = Scheduled("cosine")
    first.train(50)
    assert Scheduled("cosine", lr=0.5).go_on_from(first).scheduler.last_epoch == 0
    first.optimizer.param_groups[0]["lr"] /= 2  # a late script would do that once more
    for batches in (0, 1):
        first.train(batches)
        assert Scheduled("cosine").go_on_from(first).scheduler.last_epoch == 0


@pytest.mark.parametrize("make", [
    lambda optimizer: type("Own", (lr_scheduler.StepLR,), {})(optimizer, 2),
    lambda optimizer: lr_scheduler.LambdaLR(optimizer, [1, 1, 0.5, 0.5].__getitem__),
], ids=["a class of the script", "no state_dict"])
def test_a_scheduler_with_an_unknown_state_does_not_travel(monkeypatch, make):
    monkeypatch.setitem(SCHEDULERS, "strange", make)
    first = Scheduled("strange")
    first.train(3)
    assert Scheduled("strange").go_on_from(first).scheduler.last_epoch == 0


OWN = list(range(3, 32, 4))  # the batches of an epoch that Leases gives


@pytest.mark.parametrize("loaded", [0, 2], ids=["", "from its own file"])
@pytest.mark.parametrize("collects", [1, 2, 8])
def test_schedules_follow_the_run_without_a_loop(monkeypatch, collects, loaded):
    """This worker joins in epoch 3, and collects some batches for a step."""
    join(monkeypatch, 3, Leases)
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    by_epoch, by_step = lr_scheduler.StepLR(optimizer, 1000), lr_scheduler.StepLR(optimizer, 1000)
    by_epoch.last_epoch = loaded
    loader = script.Sampler(DataLoader(range(32)))
    script.prepare(model, optimizer, by_epoch, by_step)
    for epoch in range(2):
        for number, batch in enumerate(loader):
            assert (batch.item(), by_epoch.last_epoch) == (OWN[number], 3 + epoch)
            if (number + 1) % collects == 0:
                optimizer.step()
                by_step.step()
        by_epoch.step()
    assert by_step.last_epoch * collects == pytest.approx(160, abs=8)


def test_a_sampler_finds_out_how_far_its_loader_reads_ahead(monkeypatch):
    join(monkeypatch, 0, Leases)
    model = torch.nn.Linear(1, 1)
    optimizer = script.Optimizer(torch.optim.SGD(model.parameters(), lr=1.0), model)
    sampler = script.Sampler(range(32), shuffle=False)
    trained = []
    for batch in DataLoader(range(32), batch_sampler=sampler, num_workers=1, prefetch_factor=3):
        trained.append(batch.item())
        optimizer.step()
        assert connection.library().confirmed == trained
    with pytest.raises(InvalidArgument, match="num_workers=2"):  # the run knows the old number by now
        iter(DataLoader(range(32), batch_sampler=sampler, num_workers=2))
