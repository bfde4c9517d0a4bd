"""A run weighs the parts of a cross entropy, and admits random draws and sliced batch norm."""

import copy
import functools
import itertools
import random

import pytest
import torch
from fake_run import FakeRun, Heard
from paceline import script as api
from paceline._adapters.loops import LoaderLoop
from paceline._adapters.windows import MicroBatchLoop
from paceline._base.backend import Effect, AuditResult
from paceline._step import telemetry
from torch import nn
from torch.nn.functional import batch_norm, cross_entropy, nll_loss
from torch.utils.data import DataLoader, TensorDataset, default_collate

X = torch.randn(93, 4, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)
W = torch.tensor([0.0, 1.0, 9.0])
WHOLE = Effect.MULTIPLE, "sliced_loss"


def weighted(model, x, y):
    return cross_entropy(model(x), y, W + 1)


def ignoring(model, x, y):
    return cross_entropy(model(x), y, ignore_index=0, label_smoothing=0.1)


def train(
    session, loss=weighted, window=1, loop=LoaderLoop, layer=nn.Tanh, data=TensorDataset, epochs=(0,), **options
):
    torch.manual_seed(1)
    model = nn.Sequential(nn.Linear(4, 9), layer(), nn.Linear(9, 3))
    optimizer, loader = torch.optim.SGD(model.parameters(), 0.1), DataLoader(data(X, Y), 8, **options)
    model.session = lambda: session
    if session:
        session.add(model, optimizer)
        loop(session, loader, window)
    for number, (x, y) in enumerate((batch for _ in epochs for batch in loader), 1):
        value = loss(model, x, y)
        assert value.isfinite()
        value.backward()
        if session.should_step() if session and loop is MicroBatchLoop else number % window == 0:
            optimizer.step()
            optimizer.zero_grad()
    return nn.utils.parameters_to_vector(model.parameters())


def run_of(shares=(7, 1), **script):
    """Returns the run, and whether its weights are those of the script alone."""
    run = FakeRun(lambda step: [sum(shares)] if step < 3 else shares, background_audit=True)
    results = run.train(lambda session: train(session, **script), len(shares))
    return run, torch.allclose(results[0], train(None, **script), atol=1e-6)


def differences(run):
    return {kind for effect, kind in run.findings if effect is Effect.DIFFERENCE}


LOSSES = {
    "weights": weighted,
    "ignored": ignoring,
    "a weight of zero": lambda model, x, y: nn.NLLLoss(W)(model(x).log_softmax(1), y),
    "selected": lambda model, x, y: nll_loss(model(x)[y > 0], y[y > 0]),
    "probabilities": lambda model, x, y: cross_entropy(model(x), x[:, :3].softmax(1), W),
    "two heads": lambda model, x, y: weighted(model, x, y) + 0.4 * weighted(model, -x, y),
    "penalty": lambda model, x, y: weighted(model, x, y) + model[0].weight.norm(),
    "metric": lambda model, x, y: (weighted(model, x, y), model(x).square().mean())[1],
    "plain and other": lambda model, x, y: cross_entropy(out := model(x), y) + out.square().mean(),
}


@pytest.mark.repetitive
@pytest.mark.parametrize("window", [1, 2])
@pytest.mark.parametrize("name", LOSSES)
def test_parts_give_the_cross_entropy_of_the_batch(name, window):
    run, is_same = run_of(loss=LOSSES[name], window=window)
    assert is_same and run.rule.audit_result == AuditResult.MEAN and not run.findings


def test_a_plain_cross_entropy_has_one_exchange_for_a_window():
    run, _ = run_of(loss=LOSSES["plain and other"], window=2)
    assert (4, 0) in run.vectors and (4, 1) not in run.vectors


def test_pieces_are_weighed(monkeypatch):
    run = FakeRun(lambda _: [1, 7])
    run.publish_batching(monkeypatch, limit=2)
    torch.testing.assert_close(run.train(train, 2), [train(None)] * 2)
    assert not differences(run)


@pytest.mark.parametrize("shares", [(8, 8), (11, 5)])
def test_shared_micro_batches_stay_whole(shares):
    run, is_same = run_of(shares, window=2, loop=MicroBatchLoop, sampler=range(80))
    assert run.findings[WHOLE] == "" and is_same == (shares == (8, 8)) == (not differences(run))


@pytest.mark.parametrize("other", [lambda out, y: out.square().mean(), cross_entropy])
@pytest.mark.parametrize("exact", [False, True])
def test_terms_with_other_denominators_show_without_an_audit(other, exact):
    run = FakeRun(lambda _: [5, 3], exact=exact)
    run.train(
        lambda session: train(session, lambda model, x, y: cross_entropy(out := model(x), y, W + 1) + other(out, y)), 2
    )
    assert ({WHOLE, (Effect.NOTE, "weight")} <= run.findings.keys()) == exact
    assert differences(run) == {"sliced_loss" if exact else "small_error"}


def test_the_scripts_own_weight_wins(monkeypatch):
    def loss(model, x, y):
        monkeypatch.setattr(api, "current", model.session)
        monkeypatch.setattr(api, "in_run", model.session)
        api.weight(len(x))
        return weighted(model, x, y) * (W + 1)[y].mean()

    assert run_of(loss=loss)[1]
    run, _ = run_of(loss=lambda model, x, y: loss(model, x, y).square())
    assert run.rule.audit_result == AuditResult.DIFFERS and not any(
        "paceline.weight" in text for text in run.findings.values()
    )


@pytest.mark.full
def test_a_compiled_loss_stays_one_graph_and_keeps_its_batches_whole():
    run, _ = run_of(
        loss=torch.compile(weighted, backend="aot_eager", fullgraph=True, dynamic=True), shares=(5, 3), drop_last=True
    )
    assert WHOLE in run.findings
    if hasattr(torch.jit, "script"):
        assert torch.jit.script(nn.CrossEntropyLoss())(X, Y) == cross_entropy(X, Y)


class Augmented(TensorDataset):
    def __getitem__(self, index):
        return X[index] + random.random(), Y[index]


def mixing(samples):
    x, y = default_collate(samples)
    return x + torch.rand(()), y


@pytest.mark.repetitive
@pytest.mark.parametrize(
    ("script", "kinds"),
    [
        ({"layer": nn.Dropout}, {"random_draws"}),
        ({"data": Augmented, "num_workers": 1}, {"random_draws"}),
        ({"collate_fn": mixing, "num_workers": 1}, {"random_draws"}),
        ({"collate_fn": mixing}, {"random_draws"}),
        ({"layer": lambda: nn.BatchNorm1d(9), "drop_last": True}, {"batch_norm"}),
        ({"layer": lambda: nn.BatchNorm1d(9).eval(), "shuffle": True, "num_workers": 1}, set()),
    ],
)
def test_a_run_admits_random_draws_and_batch_norm(script, kinds):
    run = FakeRun(lambda _: [5, 3])
    run.train(functools.partial(train, **script), 2)
    assert differences(run) == kinds


@pytest.mark.parametrize("generator", [None, torch.Generator()])
def test_a_lone_worker_admits_its_draws_only_if_they_differ(generator):
    run, is_same = run_of(
        [8], layer=lambda: nn.Sequential(nn.BatchNorm1d(9), nn.Dropout()), generator=generator, epochs=(0, 1)
    )
    assert is_same == bool(generator) == (not run.findings)


@pytest.mark.parametrize("draw", [random.random, lambda: torch.rand(3)])
def test_a_run_admits_draws_between_epochs(draw):
    run = FakeRun(lambda _: [5, 3])
    run.train(lambda session: train(session, epochs=(draw() for _ in range(2))), 2)
    assert differences(run) == {"random_draws"}


def test_all_workers_draw_the_settings_of_a_further_training_as_alone():
    def script(session):
        random.seed(1)
        train(session, epochs=(0, 1), shuffle=True)
        return random.random(), torch.rand(())

    run = FakeRun(lambda _: [5, 3])
    assert run.train(script, 2) == [script(None)] * 2 and not differences(run)


def test_a_run_admits_batch_norm_without_a_layer():
    run, _ = run_of(
        (5, 3), loss=lambda model, x, _: batch_norm(model(x), None, None, training=True).relu().mean(), drop_last=True
    )
    assert run.rule.audit_result == AuditResult.MEAN and differences(run) == {"batch_norm"}


def test_logged_means_count_each_committed_sample_once():
    def script(session):
        session.recorder.start(heard)
        train(
            session,
            lambda model, x, y: session.recorder.log(telemetry.checked({"x": x.mean()})) or weighted(model, x, y),
        )

    heard, run = (
        Heard(),
        FakeRun(lambda step: [8] if step < 3 else [5, 3], aborts={4: 0}, replays={6: 1}, background_audit=True),
    )
    run.train(script, 2)
    values, weights = torch.tensor(list(itertools.chain(*heard.values["x"].values()))).T
    assert weights.sum() == len(X) and torch.isclose(values @ weights, X.mean(1).sum())


@pytest.mark.parametrize("split_batches", [None, True])
def test_whole_micro_batches_are_announced_and_the_named_option_slices_them(split_batches):
    def script(session):
        model = nn.Linear(4, 9)
        labels = torch.tensor([[1, 2, 3], [1, -100, -100]] * 16)
        loader = DataLoader(list(zip(torch.ones(32, 3, 4), labels)), 4)
        session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.01))
        session.configure(split_batches=split_batches)
        MicroBatchLoop(session, loader, 2)
        for x, y in loader:
            nn.functional.cross_entropy(model(x).flatten(0, 1), y.flatten()).backward()
            if session.should_step():
                optimizer.step()
                optimizer.zero_grad()

    (run := FakeRun(lambda _: [4, 4])).train(script, 2)
    is_announced = "by about 29%. --split-batches on" in run.findings.get((Effect.NOTE, "uneven_loss"), "")
    assert is_announced == (WHOLE in run.findings) == (not split_batches)


def test_a_limit_that_no_worker_reaches_is_admitted_and_a_twin_is_no_average():
    def script(session):
        models = [model := nn.Linear(4, 9), copy.deepcopy(model)]
        optimizers, loader = (
            [torch.optim.SGD(network.parameters(), rate) for network, rate in zip(models, (0.01, 0.02))],
            DataLoader(X, 8),
        )
        session.add(model, optimizers[0])
        MicroBatchLoop(session, loader, 2)
        for number, x in enumerate(loader):
            if number >= 8:
                break
            sum(network(x).mean() for network in models).backward()
            for optimizer in optimizers if session.should_step() else ():
                optimizer.step()
                optimizer.zero_grad()

    run = FakeRun(lambda _: [8, 8])
    run.train(script, 2)
    assert (Effect.UNCHECKED, "own_count") in run.findings
    assert differences(run) == {"unknown_parameters"} and (Effect.WAITS, "averaged_weights") not in run.findings
