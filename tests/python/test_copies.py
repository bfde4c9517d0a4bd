"""A script can always copy or pickle its objects, and gets those of plain Python."""

import collections
import copy
import io
import pickle
import pickletools
import subprocess
import sys
import warnings

import paceline
import pytest
import torch
from fake_run import FakeRun
from paceline import _compat, _patches
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from paceline._data import sources
from torch import nn
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, DistributedSampler


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.GRUCell(2, 2)

    def forward(self, inputs):
        return self.layer(inputs)


class Whole(torch.optim.SGD):
    """It pickles all its attributes, and not only those that PyTorch chooses."""

    def __getstate__(self):
        return dict(vars(self))


class WithoutValues(pickle.Pickler):
    def persistent_id(self, obj):
        return 0 if torch.is_storage(obj) else None


def outline(obj):
    """Returns the names in a pickle, and the number of its objects."""
    with warnings.catch_warnings():
        warnings.filterwarnings("error", "backward hook")
        WithoutValues(file := io.BytesIO()).dump(obj)
    operations = list(pickletools.genops(file.getvalue()))
    names = {value for _, value, _ in operations if isinstance(value, str)}
    kinds = ("NEWOBJ", "REDUCE", "BUILD", "SETITEM", "SETITEMS")
    return names, collections.Counter(one.name for one, _, _ in operations if one.name in kinds)


def train(session, source, look):
    """Calls `look` with the script's objects at each place of its loop. Returns the weights."""
    torch.manual_seed(0)
    data, model, scale = torch.randn(24, 2), Recurrent(), torch.ones(1, requires_grad=True)
    optimizer, scaler = torch.optim.SGD([*model.parameters(), scale], 0.1), torch.amp.GradScaler("cpu")
    scheduler, sampler = lr_scheduler.ExponentialLR(optimizer, 0.9), DistributedSampler(data, 1, 0)
    batches = {
        "loader": lambda: DataLoader(data, 8, sampler=sampler),
        "list": lambda: list(data.split(8)),
        "iterator": lambda: iter(data.split(8)),
        "own": lambda: data.split(8),
    }[source]()
    if session:
        session.add(model, optimizer, scheduler, scaler)
        if source == "own":
            loop = OwnDataLoop(session, 1)
        else:
            batches = sources.with_stand_in(batches)
            LoaderLoop(session, batches, 1)
    objects = model, optimizer, scheduler, batches, sampler
    look(*objects, scaler)
    for batch in batches:
        if session and source == "own":
            size = loop.batch_size(8)
            batch = batch[-size:] if session.settings.rank else batch[:size]
        look(*objects, scaler)
        optimizer.zero_grad()
        loss = (model(batch) * scale).square().mean()
        look(*objects, scaler)
        scaler.scale(loss).backward()
        look(*objects, scaler)
        scaler.step(optimizer)
        look(*objects)
        scaler.update()
        scheduler.step()
        look(*objects, scaler)
    look(*objects, scaler)
    return model.state_dict()


SOURCES = ["loader", "list", "iterator", "own"]
RUNS = {"steps": {}, "audits": {"audit": True}, "repeats": {"aborts": {1: 0}}}


@pytest.mark.parametrize("source, run", [(one, "steps") for one in SOURCES] + [("loader", run) for run in RUNS][1:])
def test_a_pickle_is_that_of_plain_python(source, run):
    known = []
    train(None, source, lambda *objects: known.extend(map(outline, (*objects, copy.copy(objects[3])))))

    def look(*objects):
        for obj in objects:
            is_stand_in = type(obj).__module__.startswith("paceline")
            assert outline(copy.copy(obj) if is_stand_in else obj) in known

    FakeRun(lambda _: [5, 3], **RUNS[run]).train(lambda session: train(session, source, look), 2)


@pytest.mark.filterwarnings("ignore:Seems like `optimizer.step")  # PyTorch says so for each copy of a scheduler.
@pytest.mark.parametrize("source", SOURCES)
def test_a_copy_trains_by_itself(source):
    def train_copies(*objects):
        model, optimizer, scheduler, batches, sampler = copies = copy.deepcopy(objects[:5])
        assert not any("paceline" in name for name in outline(copies)[0])
        before, rate = copy.deepcopy(model.state_dict()), optimizer.param_groups[0]["lr"]
        sampler.set_epoch(7)
        with torch.random.fork_rng():
            assert {len(batch) for batch in batches} <= {8}
        model(torch.ones(3, 2)).sum().backward()
        optimizer.step()
        scheduler.step()
        assert not model.layer.bias_ih.equal(before["layer.bias_ih"]) and optimizer.param_groups[0]["lr"] < rate

    expected = train(None, source, lambda *_: None)
    for weights in FakeRun(lambda _: [5, 3]).train(lambda session: train(session, source, train_copies), 2):
        torch.testing.assert_close(weights, expected)


def test_a_pickle_loads_without_paceline(tmp_path):
    saved = []
    for source in SOURCES:
        FakeRun(lambda _: [8]).train(lambda own: train(own, source, lambda *all: saved.append(pickle.dumps(all))), 1)
    (tmp_path / "saved").write_bytes(pickle.dumps(saved))
    (tmp_path / "test_copies.py").write_text("import torch\nclass Recurrent(torch.nn.Module): pass")
    load = (
        "import pickle, sys; sys.modules['paceline'] = None; list(map(pickle.loads, pickle.load(open('saved', 'rb'))))"
    )
    subprocess.run([sys.executable, "-c", load], cwd=tmp_path, check=True)


def test_an_optimizer_may_pickle_all_its_attributes():
    def script(session):
        model = nn.Linear(2, 2)
        optimizer = Whole(model.parameters(), 0.1)
        optimizer._opt_called = True  # A scheduler sets this in plain Python.
        plain, batches = outline(optimizer), sources.with_stand_in([torch.ones(8, 2)])
        if session:
            session.add(model, optimizer)
            LoaderLoop(session, batches, 1)
        else:
            paceline.prepare(model, optimizer)
        assert outline(optimizer) == outline(copy.deepcopy(optimizer)) == plain

    script(None)
    FakeRun(lambda _: [8]).train(script, 1)


def test_a_copy_keeps_the_hooks_of_the_script():
    def script(session):
        calls.clear()
        model = Recurrent()
        handle = model.layer.register_forward_hook(note_call)
        session.add(model, torch.optim.SGD(model.parameters(), 0.1))
        LoaderLoop(session, loader := DataLoader(torch.ones(8, 2), 8), 1)
        batch = next(iter(loader))
        copied = pickle.loads(pickle.dumps(model))
        handle.remove()
        copied(batch), model(batch)
        assert calls == [copied.layer] and not copied.layer._forward_hooks_with_kwargs

    FakeRun(lambda _: [8]).train(script, 1)


calls = []


def note_call(layer, *_):
    calls.append(layer)


class Items(list):
    pass


class Reduced:
    def __init__(self, value):
        self.value = value

    def __reduce__(self):
        return type(self), (self.value,)


class Copied:
    def __copy__(self):
        return object.__new__(type(self))

    def __deepcopy__(self, memo):
        return type(self).__new__(type(self))


@pytest.mark.parametrize("make", [lambda: Items([1]), lambda: Reduced(1), Copied, lambda: DataLoader(range(2))])
def test_an_override_stays_with_its_object(make):
    obj, protocols = make(), range(pickle.HIGHEST_PROTOCOL + 1)
    kind, pickles = type(obj), [pickle.dumps(obj, protocol) for protocol in protocols]
    _patches.LOADER.override(obj, "__len__", lambda _: 7)
    _patches.LOADER.override(obj, "set_epoch", lambda *_: None)
    assert [pickle.dumps(obj, protocol) for protocol in protocols] == pickles
    made = type(obj)(*[range(2)] * (kind is not Copied))
    assert {type(one) for one in (copy.copy(obj), copy.deepcopy(obj), made)} == {kind} and len(obj) == 7


def test_a_loader_whose_processes_are_deferred_is_pickled_without_them():
    loader = DataLoader(range(4), num_workers=1, persistent_workers=True)
    plain = outline(loader)
    _compat.defer_processes(loader, lambda _: None)
    assert _compat.has_begun_a_loop(loader) and outline(copy.deepcopy(loader)) == plain
    assert outline(pickle.loads(pickle.dumps(loader))) == plain


def test_the_compiler_traces_a_layer_with_a_hidden_hook():
    def script(session):
        model = Recurrent()
        session.add(model, torch.optim.SGD(model.parameters(), 0.1))
        LoaderLoop(session, loader := DataLoader(torch.ones(8, 2), 8), 1)
        batch = next(iter(loader))
        torch.testing.assert_close(torch.compile(model, backend="eager", fullgraph=True)(batch), model(batch))

    FakeRun(lambda _: [8]).train(script, 1)
