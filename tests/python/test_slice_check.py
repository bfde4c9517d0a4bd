"""The check finds losses whose parts do not add up, and nothing else."""

import numpy
import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import HiddenLoop, LoaderLoop
from paceline._base.backend import Effect, Verdict
from torch import nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, TensorDataset

X = torch.randn(96, 8, generator=torch.Generator().manual_seed(0))


class Augmented(TensorDataset):
    noise = numpy.random.default_rng(0)

    def __getitem__(self, index):
        return (X[index] + self.noise.normal(),)


class Scale(nn.Module):
    def __init__(self, is_once):
        super().__init__()
        self.is_once = is_once
        self.register_buffer("scale", torch.zeros(()))

    def forward(self, x):
        if not (self.is_once and self.scale):
            self.scale += x.detach().max()
        return x / self.scale if self.is_once else x


class Centre(nn.Module):
    """Subtracts a slow running mean, which is a frozen parameter."""

    def __init__(self):
        super().__init__()
        self.centre = nn.Parameter(torch.zeros(16), requires_grad=False)

    def forward(self, x):
        return x - self.centre.lerp_(x.detach().mean(0), 1e-6)


class Count(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("count", torch.tensor(0))

    def forward(self, x):
        self.count += len(x)
        return x


class Adapter(nn.Linear):
    def __init__(self):
        super().__init__(16, 16)
        nn.init.zeros_(self.weight)

    def forward(self, x):
        self.change = super().forward(x)
        return x + self.change


class Recurrent(nn.LSTM):
    def __init__(self):
        super().__init__(16, 16, 2, dropout=0.5)

    def forward(self, x):
        return super().forward(x[None])[0][0]


def mean(model, x):
    return F.mse_loss(model(x), x)


def masked(model, x):
    return F.mse_loss(model(x)[x > 0], x[x > 0])


def contrastive(model, x):
    return F.cross_entropy(model(x) @ model(x).T, torch.arange(len(x)))


def total(model, x):
    return mean(model, x) * len(x)


def penalty(model):
    return sum(parameter.square().sum() for parameter in model.parameters())


def diffusion(model, x):
    noise, time = torch.randn_like(x), torch.randint(0, 10, (len(x), 1))
    return F.mse_loss(model(x + noise * time + x[torch.randperm(len(x))]), noise)


def plain(loss, model):
    loss.backward()


def by_hand(loss, model):
    for parameter, gradient in zip(model.parameters(), torch.autograd.grad(loss / 100, model.parameters())):
        parameter.grad = gradient


def inner_gradient(model, x):
    (inner,) = torch.autograd.grad(penalty(model), model[2].bias, create_graph=True)
    return total(model, x + inner)


def balanced(model, x):
    return 1e-4 * model(x).std(0).sum() + mean(model, x)


def train(session, loss=mean, layer=nn.Tanh, data=None, accumulation=1, is_hidden=False, processes=0, backward=None, **options):
    torch.manual_seed(1)
    model = nn.Sequential(nn.Linear(8, 16), layer(), nn.Linear(16, 8))
    optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.9)
    loader = DataLoader(data or TensorDataset(X), 16, shuffle=True, generator=torch.Generator().manual_seed(2), num_workers=processes)
    if session:
        session.add(model, optimizer)
        session.configure(**options)
        HiddenLoop(session, loader) if is_hidden else LoaderLoop(session, loader, accumulation)
    count = 0
    for _ in range(4):
        for (x,) in loader:
            count += 1
            optimizer.param_groups[0]["lr"] = 0.01 / count
            (backward or plain)(loss(model, x), model)
            if count % accumulation == 0:
                nn.utils.clip_grad_norm_(model.parameters(), 5)
                optimizer.step()
                optimizer.zero_grad()
    return nn.utils.parameters_to_vector(model.parameters())


def check(exact=False, **script):
    run = FakeRun(lambda step: [16] if step < 3 else [10, 6], checks=True, exact=exact)
    return run, run.train(lambda session: train(session, **script), 2)


def noisy():
    return nn.Sequential(nn.BatchNorm1d(16), nn.Dropout())


def attention():
    return nn.Sequential(nn.Unflatten(1, (2, 8)), nn.TransformerEncoderLayer(8, 2, 8, batch_first=True), nn.Flatten())


@pytest.mark.parametrize(
    ("script", "verdict"),
    [
        ({"layer": noisy, "data": Augmented(X)}, Verdict.MEAN),
        ({"data": Augmented(X), "processes": 1}, Verdict.MEAN),
        ({"layer": attention, "loss": lambda model, x: checkpoint(mean, model, x, use_reentrant=False)}, Verdict.MEAN),
        ({"layer": Recurrent}, Verdict.MEAN),
        ({"loss": diffusion}, Verdict.MEAN),
        ({"loss": lambda model, x: torch.autocast("cpu")(mean)(model, x)}, Verdict.MEAN),
        ({"layer": lambda: nn.utils.parametrizations.spectral_norm(nn.Linear(16, 16))}, Verdict.MEAN),
        ({"loss": lambda model, x: mean(model, x) + model(x).sum() * (1e-6 / len(x)) + 0 * model(x).sum()}, Verdict.MEAN),
        ({"loss": lambda model, x: mean(model, x) + model(x).softmax(1).mean()}, Verdict.MEAN),
        ({"loss": masked}, Verdict.DIFFERS),
        ({"loss": balanced}, Verdict.CLOSE),
        ({"loss": balanced, "exact": True}, Verdict.DIFFERS),
        ({"loss": lambda model, x: 1e6 * mean(model, x), "backward": by_hand}, Verdict.DIFFERS),  # Each worker would clip its own.
        ({"loss": lambda model, x: total(model, x) + 1e-6 * penalty(model)}, Verdict.DIFFERS),
        ({"loss": lambda model, x: mean(model, x) + model[1].change.var(0).sum(), "layer": Adapter}, Verdict.DIFFERS),
        ({"layer": Count}, Verdict.DIFFERS),
        ({"loss": contrastive, "layer": noisy}, Verdict.DIFFERS),
        ({"layer": lambda: Scale(is_once=False)}, Verdict.DIFFERS),
        ({"loss": lambda model, x: 0 * mean(model, x)}, Verdict.UNDECIDED),
        ({"loss": lambda model, x: mean(model, x + Augmented.noise.normal())}, Verdict.UNDECIDED),
        ({"loss": lambda model, x: mean(model, x + torch.tensor(numpy.random.rand(len(x), 1)).float())}, Verdict.UNDECIDED),
    ],
)
def test_the_verdict(script, verdict):
    usual = torch.batch_norm
    run, _ = check(**script)
    assert run.rule.verdict == verdict
    assert ((Effect.MULTIPLE, "sliced_loss") in run.findings) == (verdict is Verdict.DIFFERS)
    assert torch.batch_norm is usual


@pytest.mark.parametrize(
    "script",
    [
        {"loss": total},
        {"loss": total, "backward": by_hand},
        {"loss": inner_gradient},
        {"loss": lambda model, x: total(model, x) / 50, "accumulation": 2},
        {"loss": total, "loss_reduction": "sum"},
        {"layer": lambda: Scale(is_once=True)},
        {"layer": Adapter, "loss": lambda model, x: mean(model, x) + 0.1 * penalty(model).sqrt()},
        {"data": TensorDataset(X[:16])},
        {"data": TensorDataset(X[:32])},
        {"is_hidden": True},
    ],
)
def test_a_checked_run_trains_as_alone_and_shifts_no_counter(script):
    run, results = check(**script)
    assert run.rule.verdict in (Verdict.MEAN, Verdict.SUM)
    assert {effect for effect, _ in run.findings} <= {Effect.WAITS}
    for result in results:
        torch.testing.assert_close(result, train(None, **script))


def test_state_that_does_not_travel_is_unchecked():
    run, _ = check(layer=Centre)
    assert "Centre.centre" in run.findings[Effect.UNCHECKED, "slicing"]


@pytest.mark.parametrize("accumulation", [1, 2])
@pytest.mark.parametrize("divides", [False, True])
def test_a_division_after_backward_shows_despite_clipping_and_a_scaler(accumulation, divides):
    def script(session):
        model, loader, scaler, tokens = nn.Linear(8, 8), DataLoader(X[:64].repeat(2, 1), 16), torch.amp.GradScaler("cpu"), 0
        session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.01), scaler)
        LoaderLoop(session, loader, accumulation)
        for count, x in enumerate(loader, 1):
            tokens += len(x)
            scaler.scale(total(model, x)).backward()
            if count % accumulation == 0:
                scaler.unscale_(optimizer)
                for parameter in model.parameters():
                    parameter.grad /= tokens if divides else 16
                nn.utils.clip_grad_norm_(model.parameters(), 0.01)
                scaler.step(optimizer)
                scaler.update()
                optimizer.zero_grad()
                tokens = 0

    run = FakeRun(lambda step: [16] if step < 3 else [10, 6], checks=True)
    run.train(script, 2)
    assert run.rule.verdict == (Verdict.DIFFERS if divides else Verdict.SUM)
    assert ("after backward()" in run.findings.get((Effect.MULTIPLE, "sliced_loss"), "")) == divides


def test_clipping_inside_a_window_is_unchecked():
    run, _ = check(accumulation=2, backward=lambda loss, model: (loss.backward(), nn.utils.clip_grad_norm_(model.parameters(), 0.1)))
    assert (Effect.UNCHECKED, "early_clipping") in run.findings


@pytest.mark.parametrize("keeps", [False, True])
def test_a_draw_that_the_script_keeps_is_unchecked(keeps):
    def loss(model, x):
        if not (keeps and hasattr(model, "projection")):
            model.projection = torch.randn(8, 8) / 3
        return mean(model, torch.stack([row + torch.rand(8) for row in x]) @ model.projection)

    assert ((Effect.UNCHECKED, "kept_draws") in check(loss=loss)[0].findings) == keeps


def test_the_user_may_slice_all_the_same():
    run, _ = check(loss=masked, split_batches=True)
    assert run.rule.verdict == Verdict.DIFFERS and (Effect.MULTIPLE, "sliced_loss") not in run.findings
