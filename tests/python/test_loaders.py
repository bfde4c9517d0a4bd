"""Samplers and prefetchers of other people's programs train in a run what they train alone."""

import itertools
import multiprocessing
import queue
import threading
import types

import numpy
import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Effect
from paceline._data.draws import call_seeded
from paceline._data.order import Order
from paceline._data.prefetcher import is_prefetcher
from paceline._data.reader import Reader
from paceline.errors import InvalidArgument
from torch.utils.data import DataLoader, DistributedSampler, IterableDataset


class Estimate:
    """It says 5 batches, and gives 7, 3 and 5."""

    batch_size = 8

    def __init__(self):
        self.epochs = 0

    def __len__(self):
        return 5

    def __iter__(self):
        self.epochs += 1
        return iter(
            [
                batch.tolist()
                for batch in torch.arange(40)[: 24 if self.epochs == 2 else 40].split(6 if self.epochs == 1 else 8)
            ]
        )


class Endless:
    def __init__(self):
        self.rounds = 0

    def __iter__(self):
        for _ in range(20):
            self.rounds += 1
            yield from torch.randperm(40, generator=torch.Generator().manual_seed(self.rounds)).tolist()
        raise MemoryError("something reads the sampler without a bound")


class Balanced:
    """It shuffles the arrays of its classes in place, draws lazily, and fills one list again for each batch."""

    def __init__(self):
        self.classes, self.generator = (
            {"even": numpy.arange(0, 40, 2), "odd": numpy.arange(1, 40, 2)},
            numpy.random.default_rng(0),
        )

    def __len__(self):
        return 5

    def __iter__(self):
        batch = []
        for _ in range(5):
            for indices in self.classes.values():
                self.generator.shuffle(indices)
            batch[:] = [index for indices in self.classes.values() for index in indices[:4]]
            yield batch


class Reseeded:
    def __init__(self):
        self.generator = torch.Generator()

    def set_epoch(self, epoch):
        self.generator.manual_seed(epoch)

    def __len__(self):
        return 40

    def __iter__(self):
        return iter(torch.randperm(40, generator=self.generator))


class Ahead:
    def __init__(self, data):
        self.batches = DataLoader(data, 8, shuffle=True)

    def __iter__(self):
        return (2 * batch for batch, _ in itertools.pairwise(itertools.chain(self.batches, [None])))


class InThread(Ahead):
    def __iter__(self):
        ready = queue.Queue()
        threading.Thread(target=lambda: [ready.put([batch]) for batch in self.batches] and ready.put([])).start()
        while found := ready.get():
            yield 2 * found[0]


def distributed(data):
    return DataLoader(data, 8, sampler=DistributedSampler(data, 1, 0))


def train(session, make_loader, epochs=3, label=None, peeks=True):
    torch.manual_seed(0)
    model, loader = torch.nn.Linear(4, 1), make_loader(torch.randn(40, 4))
    optimizer, iterations = torch.optim.SGD(model.parameters(), 0.02), 0
    if session:
        assert isinstance(loader, DataLoader) or is_prefetcher(loader)
        session.add(model, optimizer)
        loop = LoaderLoop(session, loader, 1)
    for epoch in range(loop.enter(0) if session and not peeks else 0, epochs):
        if label and peeks:
            next(iter(loader))
        if label:
            loader.sampler.set_epoch(label(epoch))
        for batch in loader:
            optimizer.zero_grad()
            (model(batch) - 1).square().mean().backward()
            optimizer.step()
            iterations += 1
            if epochs == 1 and (session.progress.updates if session else iterations) >= 12:
                break
    return model.state_dict(), iterations


CASES = {
    "a length that is an estimate": [lambda data: DataLoader(data, batch_sampler=Estimate())],
    "an endless sampler": [lambda data: DataLoader(data, 8, sampler=Endless()), 1],
    "a reused list": [lambda data: DataLoader(data, batch_sampler=Balanced())],
    "an own set_epoch": [lambda data: DataLoader(data, 8, sampler=Reseeded()), 3, int, False],
    "an own set_epoch that nobody calls": [lambda data: DataLoader(data, 8, sampler=Reseeded())],
    "a prefetcher": [Ahead],
    "a prefetcher with a thread": [InThread],
    "DistributedSampler": [distributed, 3, int],
    "DistributedSampler without set_epoch": [distributed],
}


@pytest.mark.repetitive
@pytest.mark.parametrize("name", CASES)
def test_a_run_has_the_weights_and_the_iterations_of_the_script_alone(name):
    weights, iterations = train(None, *CASES[name])
    run = FakeRun(lambda step: [6, 2] if step < 2 else [3, 5] if step < 8 else [2, 4, 2])
    results = run.train(lambda session: train(session, *CASES[name]), 3)
    for own, _ in results:
        torch.testing.assert_close(own, weights)
    assert results[0][1] == results[1][1] == iterations
    assert ((Effect.UNCHECKED, "read_ahead") in run.findings) == (name == "an endless sampler"), (
        "its count of rounds does not travel"
    )


@pytest.mark.parametrize("adapts", [False, True])
@pytest.mark.parametrize("is_stream", [False, True])
def test_the_run_names_data_that_follow_the_training(is_stream, adapts):
    def script(session):
        class Curriculum(IterableDataset):
            def __len__(self):
                return 32

            def __iter__(self):
                return (level + number for number in range(32))

        loader = DataLoader(Curriculum(), 8) if is_stream else DataLoader(range(99), 8, sampler=Curriculum())
        session.add(model := torch.nn.Linear(1, 1), optimizer := torch.optim.SGD(model.parameters(), 0.1))
        LoaderLoop(session, loader, 1)
        for level in range(2):
            for batch in loader:
                model(batch[:, None].float()).mean().backward()
                optimizer.step()
                level += adapts

    (run := FakeRun(lambda step: [5, 3] if step < 6 else [2, 4, 2])).train(script, 3)
    effects = {effect for (effect, _), text in run.findings.items() if "Curriculum" in text}
    assert effects == ({Effect.UNCHECKED, Effect.NOTE} if adapts else set())


def test_a_sampler_that_grows_or_keeps_an_iterator_is_not_confirmed():
    batches, sampler = [[0], [1]], Reseeded()
    sampler.rare = {0: itertools.cycle([1, 2])}
    grows, cycles = (
        Order(DataLoader(range(40), batch_sampler=batches)),
        Order(DataLoader(range(40), 8, sampler=sampler)),
    )
    grows.begin(0)
    cycles.begin(0)
    assert grows.agrees_until(0, 1) and not cycles.agrees_until(0, 1)
    batches.append([2])
    assert not grows.agrees_until(0, 2)


@pytest.mark.parametrize("counts", [False, True])
def test_a_sampler_that_counts_in_its_data_set_is_not_confirmed(counts):
    class Announcing(Reseeded):
        def __iter__(self):
            self.data.epoch = self.data.epoch + 1 if counts else 1
            return iter(range(40))

    sampler = Announcing()
    sampler.data = types.SimpleNamespace(epoch=0)
    (order := Order(DataLoader(range(40), 8, sampler=sampler))).begin(0)
    assert order.agrees_until(0, 1) == order.agrees_until(0, 5) != counts


@pytest.mark.parametrize("draws", [False, True])
def test_a_sampler_that_draws_from_its_data_set_is_not_confirmed(draws):
    class Resampling(Reseeded):
        def __iter__(self):
            if draws:
                self.data.negatives = self.data.generator.permutation(40)
            return iter(range(40))

    sampler = Resampling()
    sampler.data = types.SimpleNamespace(generator=numpy.random.default_rng(0))
    (order := Order(DataLoader(range(40), 8, sampler=sampler))).begin(0)
    assert order.agrees_until(0, 1) != draws


def test_a_reader_that_skips_batches_loads_none_twice():
    loads = torch.zeros(12).share_memory_()

    def collate(indices):
        loads[indices] += 1
        return indices

    reader = Reader(DataLoader(range(12), collate_fn=collate, num_workers=1, prefetch_factor=4))
    for own, following in (([0, 3], 4), ([5, 7], 8), ([10, 11], 12)):
        for place, index in enumerate(own, 1):
            assert reader.read([index], ([later] for later in [*own[place:], *range(following, 12)])) == [index]
    assert loads.max() == 1


def test_the_processes_of_an_audit_import_nothing_large_under_forkserver():
    def prepare(session):
        session.add(torch.nn.Linear(1, 1))
        session.use_loader(DataLoader(range(8), num_workers=1, multiprocessing_context="forkserver"))

    multiprocessing.set_forkserver_preload(["colorsys"])  # The script's own choice stays.
    FakeRun(lambda _: [1]).train(prepare, 1)
    modules = ["set(__import__('sys').modules)"]
    with multiprocessing.get_context("forkserver").Pool(1) as pool:
        assert {"colorsys", "torch"} <= pool.apply(eval, modules)
        assert pool.apply(call_seeded, [torch.rand, 1]) == 0.125
        assert "torch._dynamo" not in pool.apply(eval, modules)


def test_the_run_says_that_it_has_not_followed_set_epoch():
    run = FakeRun(lambda _: [6, 2])
    run.train(lambda session: train(session, distributed, 2, lambda epoch: 7 * epoch), 2)
    assert "shuffle" in run.findings[Effect.DIFFERENCE, "random_draws"]


def test_a_framework_ends_an_epoch_at_the_estimated_length():
    def count_steps(session):
        session.add(torch.nn.Linear(1, 1))
        session.use_loader(DataLoader(range(40), batch_sampler=Estimate()))
        return [session.begin_epoch() or len(list(iter(session.next_window, None))) for _ in range(3)]

    assert FakeRun(lambda _: [8]).train(count_steps, 1) == [[5, 3, 5]]


def test_a_prefetcher_that_prepare_has_not_seen_is_refused():
    def script(session):
        model, loader = torch.nn.Linear(4, 1), Ahead(torch.ones(40, 4))
        session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.1))
        LoaderLoop(session, loader.batches, 1)
        for batch in loader:
            optimizer.zero_grad()
            model(batch).mean().backward()
            optimizer.step()

    with pytest.raises(InvalidArgument, match="prefetcher"):
        FakeRun(lambda _: [8]).train(script, 1)


@pytest.mark.parametrize("shuffle, draws", [(True, True), (True, False), (False, True)])
def test_a_draw_between_epochs_is_a_difference_if_it_changes_the_shuffle(shuffle, draws):
    order = Order(DataLoader(range(8), 2, shuffle=shuffle))
    order.begin(0)
    order.advance(0)
    list(DataLoader(torch.randn(3) if draws else range(3)))
    order.count_foreign_seeds()
    assert list(dict(order.differences(1, 1))) == ["random_draws"] * (shuffle and draws)
