"""A loop may cut its batch into micro-batches, so the workers make different numbers of backward passes."""

import random

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import AuditResult, Effect
from paceline._state import tensors
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss
from torch.utils.data import DataLoader, TensorDataset

X = torch.randn(96, 4, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)

# Each gives a micro-batch's term of the loss, from its outputs and labels, and the samples of the loop's batch.
LOSSES = {
    "sum": lambda out, y, samples: (out - y[:, None]).square().sum() / 12,
    "mean": lambda out, y, samples: mse_loss(out, y[:, None].expand(-1, 3).float()) * len(y) / samples,
    "cross entropy": lambda out, y, samples: cross_entropy(out, y) * len(y) / samples,
}


@pytest.fixture(autouse=True)
def small_buckets(monkeypatch):
    monkeypatch.setattr(tensors, "_BUCKET", 5)


def clip(model):
    return float(nn.utils.clip_grad_norm_(model.parameters(), 0.3))


def train(session, loss=LOSSES["mean"], micro=2, use=clip, prepare=lambda model: model, **options):
    """Returns the weights, and what `use` has returned before each step."""
    torch.manual_seed(1)
    model, seen = nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 3)), []
    optimizer, loader = torch.optim.SGD(model.parameters(), 0.5), DataLoader(TensorDataset(X, Y), 12)
    forward = prepare(model)
    if session:
        session.add(model, optimizer)
        session.configure(**options)
        LoaderLoop(session, loader, 1)
    for x, y in loader:
        for inputs, labels in zip(x.split(micro), y.split(micro)):
            loss(forward(inputs), labels, len(x)).backward()
        seen.append(use(model))
        optimizer.step()
        optimizer.zero_grad(set_to_none=False)
    assert "grad" not in vars(nn.Parameter)
    return nn.utils.parameters_to_vector(model.parameters()), seen


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("name", LOSSES)
def test_each_worker_sees_the_gradient_of_the_whole_batch(name, seed):
    def shares(step):
        first, second = sorted(random.Random(100 * seed + step).choices(range(13), k=2))
        return [first, second - first, 12 - second]

    script = {"loss": LOSSES[name], "micro": 1 + 2 * seed}
    run, reduction = FakeRun(shares), "sum" if name == "sum" else "mean"
    results = run.train(lambda session: train(session, **script, loss_reduction=reduction), 3)
    torch.testing.assert_close(results, [train(None, **script)] * 3, rtol=1e-4, atol=1e-5)
    assert not run.findings


@pytest.mark.parametrize("name, result", [("sum", AuditResult.SUM), ("cross entropy", AuditResult.MEAN)])
def test_an_audit_takes_the_passes_of_a_batch_as_one(name, result):
    run = FakeRun(lambda _: [9, 3], background_audit=True)
    weights, _ = run.train(lambda session: train(session, LOSSES[name], depends_on_iteration_count=False), 2)[0]
    torch.testing.assert_close(weights, train(None, LOSSES[name])[0])
    assert run.rule.audit_result == result and not run.findings


@pytest.mark.parametrize("micro", [6, 12])
def test_an_audit_that_fits_into_one_micro_batch_leaves_larger_parts_unchecked(micro):
    run = FakeRun(lambda _: [3, 9], background_audit=True)
    run.train(lambda session: train(session, micro=micro, depends_on_iteration_count=False), 2)
    assert set(run.findings) == ({(Effect.UNCHECKED, "micro_batches")} if micro == 6 else set())


def test_a_step_that_fails_is_repeated():
    run = FakeRun(lambda _: [9, 3], aborts={3: 0})
    torch.testing.assert_close(run.train(train, 2)[1][0], train(None)[0])
    assert run.repeated == {3}


@pytest.mark.parametrize("micro, resent", [(12, []), (2, [0])])
def test_a_step_has_one_exchange_and_a_single_pass_overlaps_with_it(micro, resent):
    def count_sent(model):
        return len(run.offsets) > 0 and run.offsets[-1] > 0

    run = FakeRun(lambda _: [12])
    ((_, have_left),) = run.train(lambda session: train(session, micro=micro, use=count_sent), 1)
    assert have_left == [True] + [not resent] * 7
    assert [step for step, exchange in run.vectors if exchange] == resent


def test_only_one_worker_may_look_at_its_gradients():
    def script(session):
        looks = session is None or session.settings.rank == 1
        return train(session, use=lambda model: looks and model[0].bias.grad.clone())

    torch.testing.assert_close(FakeRun(lambda _: [9, 3]).train(script, 2)[1], script(None))


@pytest.mark.parametrize("first, is_named", [([12, 0], False), ([9, 3], True)])
def test_a_script_that_keeps_its_gradients_gets_their_mean_when_backward_returns(first, is_named):
    def keep(model):
        def forward(inputs):
            model.gradients = [torch.zeros_like(parameter) for parameter in model.parameters()]
            for parameter, gradient in zip(model.parameters(), model.gradients):
                parameter.grad = gradient
            return model(inputs)

        return forward

    def clamp(model):
        for gradient in model.gradients:
            gradient.clamp_(-0.05, 0.05)

    script = {"micro": 12, "prepare": keep, "use": clamp}
    run = FakeRun(lambda step: [9, 3] if step else first)
    weights, _ = run.train(lambda session: train(session, **script), 2)[0]
    assert ((Effect.DIFFERENCE, "early_clipping") in run.findings) == is_named
    assert torch.allclose(weights, train(None, **script)[0], atol=1e-6) != is_named


def test_passes_over_different_labels_keep_their_batch_whole():
    def loss(out, y, samples):
        return cross_entropy(out, y, torch.tensor([1.0, 2.0, 9.0]))

    (run := FakeRun(lambda _: [6, 6])).train(lambda session: train(session, loss), 2)
    assert (Effect.MULTIPLE, "sliced_loss") in run.findings and (Effect.NOTE, "weight") in run.findings


@pytest.mark.full
def test_the_compiler_ends_no_exchange_and_compiled_code_does():
    """The last micro-batch has another size, so the compiler reads the parameters between two passes."""

    def norm(model):
        return torch.stack([parameter.grad.norm() for parameter in model.parameters()]).sum()

    def script(session):
        if session is None or session.settings.rank:
            return train(session, micro=4, use=norm)
        compiled = torch.compile(norm, backend="eager", fullgraph=True)
        return train(session, micro=4, use=compiled, prepare=lambda model: torch.compile(model, backend="aot_eager"))

    torch.testing.assert_close(FakeRun(lambda _: [9, 3]).train(script, 2), [script(None)] * 2)
