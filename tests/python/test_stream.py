"""The workers together must train the batches of an IterableDataset that the script trains alone."""

import itertools
import random

import pytest
import torch
from fake_run import FakeRun, sparse_session
from paceline._base import environment
from paceline._agreement import facts
from paceline._data import stream
from paceline._base.backend import Effect
from paceline._base.environment import Settings
from paceline.errors import InvalidArgument
from paceline._adapters.loops import LoaderLoop
from paceline.script import rank
from paceline._data.stream import Stream
from torch.utils.data import DataLoader, IterableDataset, get_worker_info


class Shuffled(IterableDataset):
    """Shuffles its files in place, counts its epochs, and drops samples at random.

    So each epoch has another length.
    """

    def __init__(self):
        self.files, self.loops, self.epoch = [range(first, first + 10) for first in range(0, 60, 10)], 0, 0

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __iter__(self):
        info = get_worker_info()
        files = self.files[info.id :: info.num_workers] if info else self.files
        random.shuffle(files)
        for number in itertools.chain(*files):
            if torch.rand(()) < 0.9:
                yield number + 100 * self.epoch + 1000 * self.loops
        self.loops += 1


class Endless(IterableDataset):
    def __iter__(self):
        return (int(torch.randint(10**6, ())) for _ in itertools.count())


class Once(IterableDataset):
    def __init__(self):
        self.numbers = itertools.count()

    def __iter__(self):
        return (number for number in self.numbers)


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "kind, options, accumulation, stops_at",
    [
        (Shuffled, {}, 1, None),
        (Shuffled, {"drop_last": True}, 2, None),
        (Shuffled, {"num_workers": 2}, 1, None),
        (Endless, {}, 1, 5),
        (Once, {}, 1, 5),
    ],
)
def test_workers_train_the_batches_of_the_script_alone(kind, options, accumulation, stops_at):
    def script(session):
        torch.manual_seed(0)
        random.seed(0)
        model, loader, seen = torch.nn.Linear(1, 1), DataLoader(kind(), 8, **options), {}
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        if session:
            session.add(model, optimizer)
            loop = LoaderLoop(session, loader, accumulation)
        epoch = 0
        while (epoch := loop.enter(epoch) if session else epoch) < 3:
            if kind is Shuffled:
                loader.dataset.set_epoch(epoch)
            for number, batch in enumerate(loader):
                (model(batch[:, None].float().sin()) - 1).square().mean().backward()
                if not session or session.window.iterations[number % accumulation].weight:
                    seen[epoch, session.window.index * accumulation + number % accumulation if session else number] = (
                        batch.tolist()
                    )
                if (number + 1) % accumulation == 0:
                    optimizer.step()
                    optimizer.zero_grad()
                if stops_at == (session.window.index if session else number):
                    break
            optimizer.zero_grad()
            if not session or session.settings.rank == 0:
                list(DataLoader([0]))  # A validation draws a seed.
            epoch += 1
        return model.state_dict(), seen

    weights, batches = script(None)
    run = FakeRun(lambda step: [6, 2] if step < 2 else [3, 5] if step < 9 // accumulation + 1 else [1, 4, 3])
    results = run.train(script, 3)
    assert (Effect.UNCHECKED, "read_ahead") not in run.findings
    assert all(seen for _, seen in results)
    together = {key: sum((seen.get(key, []) for _, seen in results), []) for _, own in results for key in own}
    assert together == batches
    for own, _ in results:
        torch.testing.assert_close(own, weights)


def test_old_windows_are_read_again(monkeypatch):
    monkeypatch.setattr(stream, "_MAX_WINDOWS", 2)
    data = Shuffled()
    own = Stream(DataLoader(data, 4))
    own.begin(0)
    first = list(itertools.takewhile(bool, map(own.window, itertools.count())))
    assert own.length == len(first) and own.window(3) == first[3]
    own.advance(len(first))
    data.set_epoch(1)
    second = [own.window(index) for index in range(5)]
    assert own.window(1 - len(first)) == first[1] and own.window(0) == second[0] and own.window(4) == second[4]
    assert own.read(own.window(5)[0]).min() >= 1100 and data.loops == 1


def test_samples_that_cannot_be_read_again_reach_the_verdict(monkeypatch):
    findings = []
    monkeypatch.setattr(stream, "_MAX_WINDOWS", 2)
    monkeypatch.setattr("fake_run.SparseBackend.report", lambda _, *finding: findings.append(finding[:2]))
    session, model, loader = sparse_session(range(9)), torch.nn.Linear(1, 1), DataLoader(Once(), 8)
    session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.1))
    LoaderLoop(session, loader, 1)
    for number, batch in zip(range(7), loader):
        assert ((Effect.DIFFERENCE, "lost_samples") in findings) == (number == 6)
        model(batch[:, None].float()).mean().backward()
        optimizer.step()
        if number == 5:
            assert not session.setup.stream.window(1)


def test_a_stream_that_is_sharded_or_unseeded_states_other_facts():
    def state(numbers, seed=0):
        class Numbers(IterableDataset):
            def __iter__(self):
                return iter(numbers())

        random.seed(seed)
        own = Stream(DataLoader(Numbers(), 4))
        own.begin(0)
        return [(fact.numbers, fact.is_decisive) for fact in facts.of_stream(own)]

    assert state(lambda: random.sample(range(99), 9), seed=1) == state(lambda: random.sample(range(99), 9), seed=2)
    even, odd = state(lambda: range(0, 9, 2))[1], state(lambda: range(1, 9, 2))[1]
    assert even[0] != odd[0] and even[1] and odd[1]
    unseeded = (0.5 + read / 10_000 for read in range(99))  # The facts round these numbers to the same value.
    assert not state(lambda: [next(unseeded)])[1][1]


def test_ready_made_batches_may_reuse_a_buffer_and_ask_for_the_rank(monkeypatch):
    class Batches(IterableDataset):
        def __iter__(self):
            buffer = torch.zeros(2)
            return (buffer.fill_(number) for number in range(rank(), 4))

    monkeypatch.setattr(environment, "settings", Settings(rank=2))
    own = Stream(DataLoader(Batches(), batch_size=None), accumulation=3)
    own.begin(0)
    assert [[own.read(indices).tolist() for indices in own.window(index)] for index in range(3)] == [
        [[0, 0], [1, 1], [2, 2]],
        [[3, 3]],
        [],
    ]
    assert own.batch_size == 0 and rank() == 2
    with pytest.raises(InvalidArgument, match="no batch"):
        Stream(DataLoader(Batches(), 5, drop_last=True)).begin(0)


def test_a_wrapper_that_reads_ahead_gives_whole_batches():
    class Ahead:
        def __init__(self):
            self.loader = DataLoader(Endless())

        def __iter__(self):
            return iter([batch.tolist() for batch in itertools.islice(DataLoader(range(12), 2), 5)])

    session, loader = sparse_session(steps=[1, 4, 5]), Ahead()
    session.add(torch.nn.Linear(1, 1))
    LoaderLoop(session, loader, 1)
    assert [list(loader), list(loader)] == [[[2, 3], [8, 9]], [[0, 1]]]


def test_a_peer_changes_only_numbers_of_a_stream():
    dataset = Shuffled()
    dataset.path = "data"
    own = Stream(DataLoader(dataset, 4))
    own.begin(0)
    own.load_state_dict(
        own.state_dict(0) | {"changed": ["path", "loops"], "attributes": {"path": 0, "set_epoch": [], "loops": 3}}, 0
    )
    assert (dataset.path, dataset.loops) == ("data", 3) and callable(dataset.set_epoch)


@pytest.mark.parametrize("kind, shuffles", [(Shuffled, True), (Endless, True), (Once, False)])
def test_only_a_stream_that_draws_depends_on_the_seeds_of_other_loaders(kind, shuffles):
    shared = Stream(DataLoader(kind(), 4))
    shared.begin(0)
    shared.window(2)
    assert shared.shuffles == shuffles
