"""A script that gives `prepare` any iterable of batches trains what it trains alone."""

import collections
import itertools
import random
import threading
import types
from contextlib import nullcontext

import numpy
import pytest
import torch
from fake_run import FakeRun, sparse_session
from paceline import script as api
from paceline._agreement import facts
from paceline._base.backend import Effect
from paceline._data import rows, sources, stream
from paceline._interface.own_loop import Script
from torch.utils.data import DataLoader

import paceline

Pair = collections.namedtuple("Pair", "inputs names")


class Process(Script, threading.local):
    session = None


@pytest.fixture(autouse=True)
def each_thread_is_a_process(monkeypatch):
    monkeypatch.setattr(api, "_script", Process())
    monkeypatch.setattr(api, "current", lambda: api._script.session)
    monkeypatch.setattr(api, "in_run", lambda: api._script.session is not None)


def prepare(session, batches, **options):
    vars(api._script).update(session=session, loop=None, window=None)
    model = torch.nn.Linear(4, 1)
    return paceline.prepare(model, torch.optim.SGD(model.parameters(), 0.05), batches, **options)


def endless():
    """It draws from the global generator, and fills one buffer."""
    buffer = torch.empty(8, 4)
    while True:
        yield {"inputs": buffer.normal_(), "task": "fit"}


def finite():
    return ({"inputs": inputs} for inputs in torch.randn(69, 4).split(8))


class Epochs:
    def __init__(self):
        self.generator, self.position = torch.Generator().manual_seed(1), 0

    def __iter__(self):
        for position, inputs in enumerate(torch.randn(29, 4, generator=self.generator).split(8), 1):
            self.position = position
            yield {"inputs": inputs}

    def state_dict(self):
        return {"position": self.position}


class Restarts:
    """It is its own iterator."""

    def __iter__(self):
        self.left = 4
        return self

    def __next__(self):
        self.left -= 1
        if self.left < 0:
            raise StopIteration
        return {"inputs": torch.randn(8, 4)}


class Cycle:
    """It keeps one loop over a loader for all its epochs."""

    def __init__(self):
        self.loader = DataLoader([{"inputs": row} for row in torch.randn(56, 4)], 8)
        self.batches = itertools.cycle(list(self.loader))

    def __iter__(self):
        return itertools.islice(self.batches, 4)


def by_next(batches):
    return (next(batches) for _ in range(12))


def by_epochs(batches):
    return (batch for _ in range(3) for batch in batches)


def by_short_loops(batches):
    return (batch for _ in range(3) for batch in itertools.islice(batches, 4))


SOURCES = {
    "a generator": (endless, by_next),
    "a generator in short loops": (endless, by_short_loops),
    "a generator that ends": (finite, by_epochs),
    "a list": (lambda: list(finite()), by_epochs),
    "an object with epochs": (Epochs, by_epochs),
    "an iterator that starts again": (Restarts, by_epochs),
    "an object that goes on": (Cycle, by_epochs),
}


@pytest.mark.parametrize("accumulation, is_declared", [(1, False), (2, False), (2, True)])
@pytest.mark.parametrize("name", SOURCES)
def test_the_workers_have_the_weights_of_the_script_alone(name, accumulation, is_declared):
    def script(session):
        torch.manual_seed(0)
        make, loop = SOURCES[name]
        model, optimizer, batches = prepare(
            session, make(), gradient_accumulation_steps=accumulation if is_declared else None
        )
        sizes = []
        for number, batch in enumerate(loop(batches), 1):
            sizes.append(len(batch["inputs"]))
            (model(batch["inputs"]) - 1).square().mean().backward()
            if paceline.should_step() if is_declared else number % accumulation == 0:
                optimizer.step()
                optimizer.zero_grad()
        return model.state_dict(), sizes

    weights, sizes = script(None)
    run = FakeRun(lambda step: [6, 2] if step < 2 else [3, 5])
    results = run.train(script, 2)
    for own, own_sizes in results:
        torch.testing.assert_close(own, weights)
        assert len(own_sizes) == len(sizes) and max(own_sizes) < 8
    assert not [finding for finding in run.findings if finding[0] in (Effect.DIFFERENCE, Effect.UNCHECKED)]


@pytest.mark.parametrize("uses_stand_in", [True, False])
def test_a_list_that_the_script_shuffles_is_refused(uses_stand_in):
    def script(session):
        torch.manual_seed(0)
        original = list(finite())[:8]
        model, optimizer, batches = prepare(session, original)
        for epoch in range(2):
            random.Random(epoch).shuffle(batches if uses_stand_in else original)
            for batch in batches:
                model(batch["inputs"]).mean().backward()
                optimizer.step()

    with pytest.raises(paceline.InvalidArgument, match="changes its list of batches"):
        FakeRun(lambda step: [8]).train(script, 1)


def test_a_late_worker_reads_up_to_its_step_and_next_works_as_often_as_alone():
    def script(session):
        torch.manual_seed(0)
        model, optimizer, batches = prepare(session, finite())
        for _ in range(9):
            (model(next(batches)["inputs"]) - 1).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
        assert next(batches, None) is None
        return model.state_dict()

    weights = script(None)
    for own in FakeRun(lambda step: [8] if step < 4 else [3, 5]).train(script, 2):
        torch.testing.assert_close(own, weights)


def test_a_source_has_the_position_that_it_has_alone():
    def script(session):
        model, optimizer, batches = prepare(session, Epochs())
        positions = []
        for batch in by_epochs(batches):
            model(batch["inputs"]).mean().backward()
            optimizer.step()
            positions.append(batches.state_dict()["position"])
        return positions

    assert FakeRun(lambda _: [3, 5]).train(script, 2) == [[1, 2, 3, 4] * 3] * 2


@pytest.mark.parametrize("seed", range(20))
def test_any_rows_of_two_batches_join_to_one_batch(seed):
    def batch_of(numbers):
        pair = Pair(numpy.array(numbers), [str(number) for number in numbers])
        return collections.UserDict(x=torch.tensor(numbers)[:, None], rest=[pair, torch.tensor(7)], task="fit")

    draw = random.Random(seed)
    both = rows.split(batch_of(range(5))) + rows.split(batch_of(range(5, 12)))
    chosen = draw.sample(range(12), draw.randint(1, 12))
    assert repr(rows.join([both[number] for number in chosen])) == repr(batch_of(chosen))


@pytest.mark.parametrize(
    "batch",
    [(torch.ones(3, 2), torch.ones(6)), (torch.ones(3), types.SimpleNamespace()), torch.eye(3).to_sparse(), 5],
)
def test_a_batch_without_common_rows_stays_whole(batch):
    assert len(whole := rows.split(batch)) == 1 and repr(rows.join(whole)) == repr(batch)


def opened(batches):
    source = sources.choose(sources.with_stand_in(batches))
    (order := source.order(source.loader)).begin(0)
    return order


def test_samples_that_cannot_be_trained_are_reported(monkeypatch):
    monkeypatch.setattr(stream, "_MAX_WINDOWS", 2)
    padded, old = opened(torch.ones(2, length) for length in (3, 4)), opened(endless())
    assert padded.read(padded.window(0)[0] + padded.window(1)[0]).shape == (2, 3) and padded.has_lost_samples
    assert old.window(5) and old.window(4) and not old.has_lost_samples
    assert not old.window(3) and old.has_lost_samples


def test_workers_with_other_batches_state_other_facts_and_checksums():
    def state(first):
        order = opened([torch.arange(first, first + 4)])
        return [fact.numbers for fact in facts.of_stream(order) if fact.is_decisive], order.checksums

    assert state(0) == state(0) and all(one != other for one, other in zip(state(0), state(4)))


MISTAKES = {
    "has taken no batch from the object": lambda model, optimizer, batches: optimizer.step(),
    "takes values by send": lambda model, optimizer, batches: batches.send(1),
    "cannot tell where an epoch": lambda model, optimizer, batches: list(paceline.epochs(2)),
}


@pytest.mark.parametrize("text", MISTAKES)
def test_a_loop_that_would_train_other_rows_is_refused(text):
    with pytest.raises(paceline.InvalidArgument, match=text):
        MISTAKES[text](*prepare(sparse_session(range(9)), endless()))


def test_bad_sources_are_refused():
    with pytest.raises(paceline.InvalidArgument, match="gives no batch"):
        next(prepare(sparse_session(range(9)), iter(()))[2])
    with pytest.raises(paceline.InvalidArgument, match="cannot use a list"):
        prepare(sparse_session(range(9)), [torch.nn.Linear(1, 1)])


@pytest.mark.parametrize("draw", ["in order", "by rank", "constant"])
def test_workers_that_draw_the_same_samples_are_refused(draw):
    def script(session):
        vars(api._script).update(session=session, loop=None)
        model = torch.nn.Linear(1, 1)
        paceline.prepare(model, optimizer := torch.optim.SGD(model.parameters(), 0.1))
        for step in range(12):
            first = {"in order": 8 * step, "by rank": 8 * step + 5 * session.settings.rank, "constant": 0}[draw]
            model(torch.arange(first, first + paceline.batch_size(8))[:, None].float()).mean().backward()
            optimizer.step()
        assert not model._forward_pre_hooks

    with pytest.raises(paceline.InvalidArgument, match="same samples") if draw == "in order" else nullcontext():
        FakeRun(lambda _: [5, 3]).train(script, 2)
