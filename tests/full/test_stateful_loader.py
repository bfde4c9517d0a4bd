"""torchdata's StatefulDataLoader has the position that it has alone, and a script resumes from it exactly."""

import collections
import copy
import json

import pytest
import torch
from conftest import run_script
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline.errors import InvalidArgument
from torch.utils.data import DataLoader, IterableDataset, get_worker_info
from torchdata.stateful_dataloader import StatefulDataLoader
from torchdata.stateful_dataloader.sampler import StatefulDistributedSampler

BATCHES = 5


class Numbers(IterableDataset):
    def __init__(self):
        self.state = {"read": 0}

    def __iter__(self):
        info = get_worker_info()
        own = range(38)[info.id :: info.num_workers] if info else range(38)
        while self.state["read"] < len(own):
            self.state["read"] += 1
            yield own[self.state["read"] - 1]
        self.state["read"] = 0

    def state_dict(self):
        return dict(self.state)

    def load_state_dict(self, state):
        self.state = dict(state)


LOADERS = {
    "shuffled": lambda: StatefulDataLoader(range(38), 8, shuffle=True),
    "sequential": lambda: StatefulDataLoader(range(38), 8),
    "sampler": lambda: StatefulDataLoader(range(38), 8, sampler=StatefulDistributedSampler(range(38), 1, 0)),
    "stream": lambda: StatefulDataLoader(Numbers(), 8),
    "shuffled in processes": lambda: StatefulDataLoader(range(38), 8, shuffle=True, num_workers=2),
    "stream in a process": lambda: StatefulDataLoader(Numbers(), 8, num_workers=1),
}


def train(session, make_loader, state=None):
    """Returns the batches of two loops, and the loader's state after each batch and each loop."""
    torch.manual_seed(0 if state is None else 1)
    model, loader = torch.nn.Linear(1, 1), make_loader()
    optimizer, batches, states = torch.optim.SGD(model.parameters(), 0.01), [], []
    if session:
        session.add(model, optimizer)
        LoaderLoop(session, loader, 1)
    if state:
        loader.load_state_dict(copy.deepcopy(state))
    for _ in range(2):
        for batch in loader:
            model(batch[:, None].float().sin()).mean().backward()
            optimizer.step()
            batches.append(batch.tolist())
            states.append(copy.deepcopy(loader.state_dict()))
        states.append(copy.deepcopy(loader.state_dict()))
    assert not session or session.progress.updates == len(batches)
    return batches, states


def train_together(*arguments):
    (first, states), (second, _) = FakeRun(lambda _: [5, 3]).train(lambda session: train(session, *arguments), 2)
    assert all(second)
    return [one + other for one, other in zip(first, second, strict=True)], states


@pytest.mark.parametrize("name", LOADERS)
def test_a_run_and_plain_python_resume_from_each_other(name):
    make_loader = LOADERS[name]
    batches, states = train(None, make_loader)
    run_batches, run_states = train_together(make_loader)
    assert run_batches == batches
    # Inside an epoch, after its last batch, after its loop, and in the next epoch.
    for saved in (1, BATCHES - 1, BATCHES, BATCHES + 3):
        expected, expected_states = train(None, make_loader, states[saved])
        assert train(None, make_loader, run_states[saved])[0] == expected
        resumed, later_states = train_together(make_loader, states[saved])
        assert resumed == expected
        assert train(None, make_loader, later_states[0])[0] == train(None, make_loader, expected_states[0])[0]


def test_a_position_that_the_run_cannot_follow_is_refused():
    class Counting(DataLoader):
        def state_dict(self):
            return {}

    def loads_late(session):
        loader, other = LOADERS["shuffled"](), LOADERS["shuffled"]()
        session.add(torch.nn.Linear(1, 1))
        LoaderLoop(session, loader, 1)
        next(iter(loader)), next(iter(other))
        loader.load_state_dict(other.state_dict())
        next(iter(loader))

    with pytest.raises(InvalidArgument, match="this Counting lacks the run's position"):
        FakeRun(lambda _: [8]).train(lambda session: train(session, lambda: Counting(range(38), 8)), 1)
    with pytest.raises(InvalidArgument, match="after the first batch"):
        FakeRun(lambda _: [8]).train(loads_late, 1)


SCRIPT = """
import json, os
import torch
import paceline
from torchdata.stateful_dataloader import StatefulDataLoader

torch.manual_seed(0)
counts = torch.nn.Embedding.from_pretrained(torch.zeros(480, 1), freeze=False)
optimizer, loader = torch.optim.SGD(counts.parameters(), 1.0), StatefulDataLoader(range(480), 16, shuffle=True)
if is_resumed := os.path.exists("saved.pt"):
    for owner, state in zip((counts, loader), torch.load("saved.pt")):
        owner.load_state_dict(state)
paceline.prepare(counts, optimizer, loader)
for step, samples in enumerate(loader, 1):
    optimizer.zero_grad()
    (-counts(samples)).mean().backward()
    optimizer.step()
    if step == 12 and not is_resumed and paceline.is_main():
        torch.save((counts.state_dict(), loader.state_dict()), "saved.pt")
        break
if paceline.is_main():
    print(json.dumps((16 * counts.weight.flatten()).round().tolist()))
"""


def test_a_saved_model_has_exactly_the_batches_before_its_position_under_dssp(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    for expected in ({1: 12 * 16, 0: 18 * 16}, {1: 480}):
        done = run_script("train.py", options=["-np", 2, "--sync", "dssp", "--step-floor-ms", 60], cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        line = next(line for line in done.stdout.splitlines() if line.startswith("["))
        assert collections.Counter(json.loads(line)) == expected
