"""A loader's persistent processes have the same state in a run as alone, or the run names the loader."""

import functools

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Effect
from paceline._data import persistence, stream
from paceline._data.stream import Stream
from torch.utils.data import DataLoader, IterableDataset


class Counting(IterableDataset):
    """Counts its epochs in the loader's processes, and draws from their generators."""

    epochs = 0

    def __iter__(self):
        self.epochs += 1
        yield from (100 * self.epochs + torch.randperm(20)).tolist()


class Shifted:
    shift = 0

    def __init__(self):
        self.shared = torch.zeros((), dtype=torch.int64).share_memory_()

    def __len__(self):
        return 20

    def __getitem__(self, index):
        return index + self.shift + int(self.shared)


class Wrapper:
    def __init__(self, loader):
        self.loader = loader

    def __iter__(self):
        return iter(self.loader)


def persistent(kind):
    return DataLoader(kind(), 8, shuffle=kind is Shifted, num_workers=1, persistent_workers=True)


def train(session, kind, habit=""):
    """Returns the weights after four epochs of three steps."""
    torch.manual_seed(0)
    model, loader = torch.nn.Linear(1, 1), Wrapper(persistent(kind)) if habit == "wraps" else persistent(kind)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    if habit == "peeks first":
        next(iter(loader))
    if session:
        session.add(model, optimizer)
        loop = LoaderLoop(session, loader, 1)
    if habit == "peeks":
        next(iter(loader))
    epoch = 0
    while (epoch := loop.enter(epoch) if session else epoch) < 4:
        if habit == "sets":
            loader.dataset.shift = epoch
        if habit == "shares":
            loader.dataset.shared.fill_(epoch)
        for batch in loader:
            optimizer.zero_grad()
            (model(batch[:, None].float().sin()) - 1).square().mean().backward()
            optimizer.step()
            if habit == "breaks" and session.window.index == 1:
                break
        with torch.no_grad():
            list(loader if habit == "evaluates" else ())
        epoch += 1
    return model.state_dict()


def shared(kind, habit=""):
    """Returns each worker's weights, and the run's warning. The third worker joins in the third epoch."""
    run = FakeRun(lambda step: [5, 3] if step < 7 else [2, 4, 2])
    results = run.train(functools.partial(train, kind=kind, habit=habit), 3)
    warning = run.findings.get((Effect.UNCHECKED, "persistent_processes"))
    assert warning == run.findings.get((Effect.NOTE, "persistent_processes"))
    return results, warning


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "kind, habit", [(Counting, ""), (Shifted, "shares"), (Shifted, "peeks first"), (Shifted, "evaluates")]
)
def test_all_workers_train_what_the_processes_give_alone(kind, habit):
    results, warning = shared(kind, habit)
    torch.testing.assert_close(results, [train(None, kind, habit)] * 3)
    assert warning is None


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "kind, habit, reason",
    [
        (Shifted, "sets", "has changed dataset.shift"),
        (Counting, "breaks", "has left its loop"),
        (Counting, "peeks first", "also reads it"),
        (Counting, "peeks", "also reads it"),
        (Counting, "evaluates", "also reads it"),
        (Counting, "wraps", "wraps it"),
    ],
)
def test_the_run_names_a_loader_whose_processes_may_differ(kind, habit, reason):
    _, warning = shared(kind, habit)
    assert kind.__name__ in warning and reason in warning


def after_epochs(count):
    torch.manual_seed(0)
    (own := Stream(persistent(Counting))).begin(0)
    for _ in range(count):
        own.look_for_end(3)
        own.advance(3)
    return own


def test_a_worker_that_has_missed_too_much_keeps_the_count_of_epochs_and_says_so(monkeypatch):
    monkeypatch.setattr(persistence, "_MAX_MISSED", 5)
    source, late = after_epochs(3), after_epochs(0)
    late.load_state_dict(source.state_dict(3), 3)
    assert all(own.read(own.window(0)[0]).min() // 100 == 4 for own in (source, late))
    assert "missed 9 of their batches" in late.persistence.unchecked_reason and not source.persistence.unchecked_reason


def test_old_windows_come_from_further_processes(monkeypatch):
    monkeypatch.setattr(stream, "_MAX_WINDOWS", 1)
    own, other = after_epochs(1), after_epochs(1)
    first = [own.window(index) for index in range(3)]
    assert own.window(0) == first[0]
    for one in (own, other):
        one.look_for_end(3)
        one.advance(3)
    assert own.window(0) == other.window(0) and not own.persistence.unchecked_reason


@pytest.mark.full
def test_a_second_training_cannot_go_on_with_the_processes_of_a_stream():
    loader = persistent(Counting)
    for is_second in (False, True):
        (own := Stream(loader)).begin(0)
        assert bool(own.persistence.unchecked_reason) == is_second
