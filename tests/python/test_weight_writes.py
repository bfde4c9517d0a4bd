"""A forward or backward pass that changes trained weights is trained as on one machine, or refused."""

import pytest
import torch
from fake_run import FakeBackend, FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Effect
from paceline.errors import InvalidArgument
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader

ROWS = torch.randint(200, (64, 2), generator=torch.Generator().manual_seed(0))


class Lookup(nn.Module):
    """No attribute shows its options."""

    def __init__(self, rows, columns, **options):
        super().__init__()
        self.weight = nn.Parameter(torch.randn(rows, columns))
        self.forward = lambda numbers: F.embedding(numbers, self.weight, **options)


def make(layer, **options):
    torch.manual_seed(0)
    model = layer(200, 8, **options)
    return model, torch.optim.SGD(model.parameters(), 0.3), DataLoader(ROWS, 16)


def own_loop(session, model, optimizer, loader, **options):
    if session:
        session.add(model, optimizer)
        session.configure(depends_on_iteration_count=False, **options)
        LoaderLoop(session, loader, 1)
    for batch in loader:
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        optimizer.step()
    return model.weight.detach()


def framework_loop(session, model, optimizer, loader):
    session.add(model, optimizer)
    session.use_loader(loader)
    session.begin_epoch()
    while window := session.next_window():
        for one in window.iterations:
            batch = session.read(one)
            session.begin_iteration(one)
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
    return model.weight.detach()


@pytest.fixture
def enrollments(monkeypatch):
    found, begin_phase = [], FakeBackend.begin_phase
    monkeypatch.setattr(FakeBackend, "begin_phase", lambda *all: found.append(all[1]) or begin_phase(*all))
    return found


@pytest.mark.parametrize("option", [{}, {"max_norm": 1}, {"scale_grad_by_freq": True}], ids=str)
def test_the_options_of_an_embedding_keep_the_batches_whole_from_the_start(enrollments, option):
    FakeRun(lambda _: [16]).train(lambda session: own_loop(session, *make(nn.Embedding, **option)), 1)
    (enrollment,) = enrollments
    assert enrollment.min_part == (16 if option else 1)
    assert enrollment.auditing.is_possible == ("max_norm" not in option)


def test_a_dummy_batch_rescales_no_row():
    def script(session):
        model, optimizer, loader = make(nn.Embedding, max_norm=1)
        session.add(model, optimizer)
        session.use_loader(loader)
        session.begin_epoch()
        model(session.read(session.dummy_window().iterations[0]))
        session.end_window()
        return model.weight

    assert FakeRun(lambda _: [16]).train(script, 1)[0].equal(make(nn.Embedding)[0].weight)


@pytest.fixture
def aborts(monkeypatch):
    """The ranks that have asked for another worker's replica."""
    ranks = set()
    monkeypatch.setattr(FakeBackend, "abort_step", lambda backend: (ranks.add(backend.rank), backend.end_step([])))
    return ranks


def test_dry_runs_find_the_writes_of_any_layer_and_undo_them(aborts):
    run = FakeRun(lambda _: [16, 0], audit=True)
    weights, _ = run.train(lambda session: framework_loop(session, *make(Lookup, max_norm=1)), 2)
    assert "changes the parameter weight" in run.findings[Effect.MULTIPLE, "forward_writes"]
    assert not run.suits_servers and aborts == {1}
    torch.testing.assert_close(weights, own_loop(None, *make(Lookup, max_norm=1)))


@pytest.mark.parametrize("split_batches, effect", [(None, Effect.MULTIPLE), (True, Effect.UNCHECKED)])
def test_an_audit_in_an_own_loop_finds_them_too(aborts, split_batches, effect):
    run = FakeRun(lambda _: [16, 0], audit=True)
    run.train(lambda session: own_loop(session, *make(Lookup, max_norm=1), split_batches=split_batches), 2)
    assert (effect, "forward_writes") in run.findings


@pytest.mark.parametrize(
    "split_batches, finding",
    [(None, (Effect.MULTIPLE, "frequency_scaling")), (True, (Effect.DIFFERENCE, "sliced_loss"))],
)
def test_the_graph_shows_a_lookup_that_scales_by_frequency(split_batches, finding):
    run = FakeRun(lambda _: [16])
    run.train(lambda one: own_loop(one, *make(Lookup, scale_grad_by_freq=True), split_batches=split_batches), 1)
    assert finding in run.findings


def through_data(weight, _):
    weight.data -= weight.grad


@pytest.mark.parametrize(
    "update, cause",
    [
        (lambda weight, _: torch.optim.SGD([weight], lr=0).step(), "changes the parameter weight"),
        (through_data, "changes the parameter weight"),
        (lambda _, optimizer: optimizer.step(), r"calls SGD.step\(\)"),
    ],
    ids=["hidden optimizer", "through data", "prepared optimizer"],
)
def test_an_update_inside_backward_is_refused_before_the_first_step(update, cause):
    def script(session):
        model, optimizer, loader = make(nn.Embedding)
        model.weight.register_post_accumulate_grad_hook(lambda weight: update(weight, optimizer))
        with pytest.raises(InvalidArgument, match=f"{cause} inside backward"):
            own_loop(session, model, optimizer, loader)
        return session.progress.updates

    assert FakeRun(lambda _: [16]).train(script, 1) == [0]


def test_a_buffer_that_changes_its_size_is_named():
    def script(session):
        model, optimizer, loader = make(nn.Embedding)
        model.register_buffer("scale", torch.ones(1))
        model.register_forward_hook(lambda *_: setattr(model, "scale", torch.ones(8)))
        own_loop(session, model, optimizer, loader)

    with pytest.raises(InvalidArgument, match=r"buffer scale has changed its shape from \[1\] to \[8\]"):
        FakeRun(lambda _: [16]).train(script, 1)


@pytest.mark.parametrize("is_contrastive", [False, True])
def test_lockstep_recommends_the_servers_for_tables_only_after_a_passed_audit(is_contrastive):
    def script(session):
        model, optimizer, loader = make(nn.Embedding, sparse=True)
        if is_contrastive:
            model.register_forward_hook(lambda _, __, rows: rows[:, 0] @ rows[:, 1].T)
        own_loop(session, model, optimizer, loader)

    (run := FakeRun(lambda _: [10, 6], audit=True)).train(script, 2)
    assert (Effect.NOTE, "tables") in run.findings
    assert any("--sync" in text for text in run.findings.values()) != is_contrastive
