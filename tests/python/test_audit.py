"""The workers' sketches add up if the parts of a batch do, and an audit changes neither the training nor a loop's
count.
"""

import numpy
import pytest
import torch
from fake_run import FakeBackend, FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Audit, AuditTask, Effect, Pause, Reason, AuditResult
from paceline._data import contrast
from paceline._data.draws import Draws
from paceline._state.stash import WeightStash
from paceline._state.tensors import FlatModel
from paceline._step.watchers.sketch import sketch
from torch import nn
from torch.nn import functional as F
from torch.nn.attention import flex_attention as flex
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, TensorDataset

X = torch.randn(96, 8, generator=torch.Generator().manual_seed(0))
RARE = TensorDataset(X, (torch.arange(96) % 40 == 39).long())
OWN = torch.Generator()
torch.rand((), generator=OWN)  # The generator is in use.


class Augmented(TensorDataset):
    noise = numpy.random

    def __getitem__(self, index):
        return (X[index] + self.noise.normal(),)


class PrivatelyAugmented(Augmented):
    noise = numpy.random.default_rng(0)


class Streamed(torch.utils.data.IterableDataset):
    def __iter__(self):
        return (RARE[index] for index in range(28, 92))


class Scale(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("scale", torch.zeros(()))

    def forward(self, x):
        self.scale += x.detach().max()
        return x


class Count(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("count", torch.tensor(0))

    def forward(self, x):
        self.count += len(x)
        return x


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


def self_labels(model, x):
    with torch.no_grad():
        target = x + 3 * model(x)
    return F.mse_loss(model(x), target)


def inferred_labels(model, x):
    with torch.inference_mode():
        target = x + 3 * model.eval()(input=x)
    return F.mse_loss(model.train()(x), target.clone())


def labels_of_two_views(model, x):
    with torch.no_grad():
        target = 3 * sum(model.eval()(torch.cat([x, -x])).chunk(2))
    return F.mse_loss(model.train()(x), target)


def weighted(model, x, labels):
    weights = 1 + 9 * labels
    return (model(x) - x).square().mean(1) @ (weights / weights.sum())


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


def train(
    session, loss=mean, layer=nn.Tanh, data=None, accumulation=1, processes=0, backward=None, hook=None, **options
):
    torch.manual_seed(1)
    model = nn.Sequential(nn.Linear(8, 16), layer(), nn.Linear(16, 8))
    optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.9)
    if hook:
        optimizer.register_step_post_hook(lambda *_: hook(model))
    shuffles = not isinstance(data, Streamed)
    loader = DataLoader(
        data or TensorDataset(X), 16, shuffles, generator=torch.Generator().manual_seed(2), num_workers=processes
    )
    if session:
        session.add(model, optimizer)
        session.configure(**options)
        LoaderLoop(session, loader, accumulation)
    count = 0
    for _ in range(4):
        for batch in loader:
            count += 1
            optimizer.param_groups[0]["lr"] = 0.01 / count
            (backward or plain)(loss(model, *batch), model)
            if count % accumulation == 0:
                nn.utils.clip_grad_norm_(model.parameters(), 5)
                optimizer.step()
                optimizer.zero_grad()
    return nn.utils.parameters_to_vector(model.parameters())


def audit(kind="in_steps", **script):
    in_background = kind == "background"
    run = FakeRun(
        lambda step: [16] if step < 3 and in_background else [10, 6],
        background_audit=in_background,
        audit=not in_background,
    )
    return run, run.train(lambda session: train(session, **script), 2)


def test_a_calibration_changes_nothing_and_gives_the_time_of_each_window(monkeypatch):
    def loss(model, x):
        samples.append(len(x))
        return mean(model, x)

    samples = []
    monkeypatch.setattr("paceline._step.gradients.GradientAverager.work_time", lambda _: sum(samples))
    run = FakeRun(lambda step: [16] if step < 3 else [10, 6], calibrations=1)
    for weights in run.train(lambda session: train(session, loss), 2):
        torch.testing.assert_close(weights, train(None))
    assert run.calibrated == pytest.approx([2e9, 4e9, 2e9])
    assert (Effect.UNCHECKED, "own_count") not in run.findings


def test_a_second_calibration_does_not_stand_for_missed_steps():
    run = FakeRun(lambda step: [16] if step < 6 else [10, 6], calibrations=2)
    run.train(train, 2)
    assert (Effect.UNCHECKED, "own_count") in run.findings


def test_a_calibration_that_moves_an_average_needs_a_restore(monkeypatch):
    def next_or_calibration(backend, *arguments):
        return orders.pop() if orders and backend.step == 2 else usual(backend, *arguments)

    def script(session):
        session.add_average([average := torch.zeros(2, 2)])
        train(
            session,
            backward=lambda loss, _: (loss.backward(), average.add_(session.should_step())),
            depends_on_iteration_count=False,
        )

    orders, usual = [Pause(Reason.CALIBRATE, 2, audit=Audit(tasks=[AuditTask(0, 0, 2)]))], FakeBackend.next
    monkeypatch.setattr(FakeBackend, "next", next_or_calibration)
    (run := FakeRun(lambda _: [16])).train(script, 1)
    assert (Effect.DIFFERENCE, "averaged_weights") in run.findings


def noisy():
    return nn.Sequential(nn.BatchNorm1d(16), nn.Dropout())


@pytest.mark.parametrize("side, min_part", [(1, 8), (4, 4), (8, 2)])
def test_batch_norm_needs_fewer_samples_of_larger_images(side, min_part):
    def images():
        norms = [nn.BatchNorm2d(16) for _ in range(4)]
        return nn.Sequential(
            nn.Unflatten(1, (16, 1, 1)), nn.Upsample(side), *norms, nn.AdaptiveAvgPool2d(1), nn.Flatten()
        )

    def script(session):
        train(session, layer=images)
        return session.setup.division.min_samples

    run = FakeRun(lambda _: [8, 8], audit=True)
    assert max(*run.train(script, 2), run.rule.min_part) == min_part


def attention():
    return nn.Sequential(nn.Unflatten(1, (2, 8)), nn.TransformerEncoderLayer(8, 2, 8, batch_first=True), nn.Flatten())


@pytest.mark.repetitive
@pytest.mark.parametrize(
    ("script", "audit_result"),
    [
        ({"layer": noisy, "data": Augmented(X)}, AuditResult.MEAN),
        ({"data": Augmented(X), "processes": 1}, AuditResult.MEAN),
        (
            {"layer": attention, "loss": lambda model, x: checkpoint(mean, model, x, use_reentrant=False)},
            AuditResult.MEAN,
        ),
        ({"data": PrivatelyAugmented(X), "kind": "background"}, AuditResult.MEAN),
        ({"loss": lambda model, x: mean(model, x + torch.randn(x.shape, generator=OWN))}, AuditResult.MEAN),
        ({"layer": Recurrent}, AuditResult.MEAN),
        ({"loss": diffusion}, AuditResult.MEAN),
        ({"loss": lambda model, x: torch.autocast("cpu")(mean)(model, x)}, AuditResult.MEAN),
        ({"layer": lambda: nn.utils.parametrizations.spectral_norm(nn.Linear(16, 16))}, AuditResult.MEAN),
        ({"loss": lambda model, x: mean(model, x) + model(x).softmax(1).mean()}, AuditResult.MEAN),
        ({"loss": weighted, "data": Streamed()}, AuditResult.DIFFERS),
        ({"loss": weighted, "data": RARE}, AuditResult.DIFFERS),
        ({"loss": weighted, "data": RARE, "processes": 1, "kind": "background"}, AuditResult.DIFFERS),
        ({"loss": contrastive, "data": TensorDataset(X[:5])}, AuditResult.DIFFERS),
        ({"loss": contrastive, "data": TensorDataset(X[:2])}, AuditResult.UNDECIDED),
        ({"loss": masked}, AuditResult.DIFFERS),
        # Each worker would clip its own.
        ({"loss": lambda model, x: 1e6 * mean(model, x), "backward": by_hand}, AuditResult.DIFFERS),
        ({"layer": Count}, AuditResult.DIFFERS),
        ({"loss": contrastive, "layer": noisy}, AuditResult.DIFFERS),
        ({"layer": Scale}, AuditResult.DIFFERS),
        ({"loss": lambda model, x: 0 * mean(model, x)}, AuditResult.UNDECIDED),
        (
            {"loss": lambda model, x: mean(model, x + torch.tensor(numpy.random.rand(len(x), 1)).float())},
            AuditResult.UNDECIDED,
        ),
    ],
)
def test_the_result_of_an_audit(script, audit_result):
    usual = torch.batch_norm
    run, _ = audit(**script)
    assert run.rule.audit_result == audit_result
    assert torch.batch_norm is usual


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "script",
    [
        {"loss": total},
        {"loss": total, "backward": by_hand},
        {"loss": inner_gradient},
        {"loss": self_labels},
        {"loss": inferred_labels},
        {"loss": labels_of_two_views},
        {"data": TensorDataset(X[:18])},
        {"loss": lambda model, x: total(model, x) / 50, "accumulation": 2},
        {"loss": total, "loss_reduction": "sum"},
        {"data": TensorDataset(X[:16])},
        {"data": TensorDataset(X[:32])},
        {"loss": lambda model, x: F.mse_loss(F.linear(x, model[0].weight).tanh() @ model[2].weight.T, x)},
    ],
)
@pytest.mark.parametrize("kind", ["in_steps", "background"])
def test_an_audited_run_trains_as_alone_and_shifts_no_counter(kind, script):
    run, results = audit(kind, **script)
    assert run.rule.audit_result in (AuditResult.MEAN, AuditResult.SUM)
    assert {effect for effect, _ in run.findings} <= {Effect.WAITS}
    for result in results:
        torch.testing.assert_close(result, train(None, **script))


def arranged(rows, size, group=1, turn=1):
    batches = [rows[first : first + size] for first in range(0, len(rows), size)]
    return contrast.arrange(batches, contrast.scan(rows), group, turn)


def test_three_audits_see_ten_labels_and_each_sees_one_twice():
    rows = [{"id": number, "label": number % 10} for number in range(120)]
    fronts = [{row["label"] for row in arranged(rows, 30, turn=turn)[0][:6]} for turn in (1, 2, 3)]
    assert list(map(len, fronts)) == [5] * 3 and len(set.union(*fronts)) == 10


def test_pairs_stay_together_and_in_their_batch():
    first = [number for number, _ in arranged([(number, number == 27) for number in range(36)], 12, group=2)[0]]
    assert first == [26, 27, 24, 25, *range(28, 36)]


def test_the_front_has_two_lengths_but_no_extreme_one():
    masks = [torch.arange(99) < length for length in [0, 99, *[5] * 12, 9, 9]]
    assert [mask.sum() for mask in arranged(masks, 16)[0][:6]] == [5, 5, 5, 5, 5, 9]
    assert [mask.sum() for (mask,) in arranged(masks, 1)[:2]] == [5, 9]


@pytest.mark.parametrize("seed", range(5))
def test_the_first_part_of_a_small_and_a_large_audit_has_less_padding(seed):
    draw = numpy.random.default_rng(seed).integers
    lengths = [
        len(tokens) for tokens, _ in arranged([(torch.ones(draw(4, 21)), int(draw(8))) for _ in range(128)], 32)[0]
    ]
    assert max(lengths[:2]) < max(lengths[:6]) and max(lengths[:16]) < max(lengths)


def test_an_own_generator_is_admitted_but_a_fresh_seed_keeps_its_numbers():
    def loss(model, x):
        kept.append(torch.randn(8, generator=torch.Generator().manual_seed(5)))
        return mean(model, x + kept[-1])

    kept, draws = [], (Effect.DIFFERENCE, "random_draws")
    assert draws not in audit(loss=loss)[0].findings and all(torch.equal(numbers, kept[0]) for numbers in kept)
    assert draws in audit(loss=lambda model, x: mean(model, x + torch.rand((), generator=OWN)))[0].findings


def test_the_dropout_of_a_gpu_changes_nothing_in_a_reading():
    def make_state(rate, *_, **__):
        assert rate > 0  # As in cuDNN.
        return torch.zeros(1)

    kernels, x = torch.library.Library("aten", "IMPL"), torch.ones(4, requires_grad=True)
    kernels.impl("_cudnn_init_dropout_state", make_state, "CPU")
    with Draws():
        torch.ops.aten._cudnn_init_dropout_state(0.2, True, 1, dtype=torch.uint8, layout=torch.strided, device="cpu")
        torch.native_dropout(x, 0.5, True)[0].square().sum().backward()
    assert x.grad.tolist() == [2] * 4


def test_cudnn_tunes_no_size_of_an_audit(monkeypatch):
    def loss(model, x):
        tunes[len(x)] = torch.backends.cudnn.benchmark
        return mean(model, x)

    tunes = {}
    monkeypatch.setattr(torch.backends.cudnn, "benchmark", True)
    audit("background", loss=loss)
    assert tunes == {2: False, 4: False, 6: True, 10: True, 16: True}


def test_the_stash_notices_a_forward_pass_that_changes_weights():
    stash = WeightStash(FlatModel([model := nn.Linear(8, 8)]))
    for limit, is_changed in (9, False), (0.1, True):
        with stash.in_forward_passes(len(X)):
            model(X)
            model.weight.data = model.weight.data.renorm(2, 0, limit)
        assert stash.written == ({model.weight} if is_changed else set())


def test_outside_its_passes_an_auditor_sees_the_true_weights():
    def script(session):
        def loss(model, x):
            with torch.no_grad():
                seen.extend([model(X).sum(), model.eval()(X[: len(x)].to(x))[0].sum()])
            return mean(model.train(), x)

        seen = []
        train(
            session,
            loss,
            backward=lambda loss, model: (loss.backward(), seen.append(model[0].weight.data.sum())),
            hook=lambda model: seen.append(model[0].weight.sum().detach()),
        )
        return seen

    torch.testing.assert_close(
        FakeRun(lambda _: [10, 6], audit=True).train(script, 2), [script(None)] * 2, atol=1e-4, rtol=0
    )


def test_a_sketch_is_linear_and_keeps_the_norm():
    first, second = ([torch.randn(size) + 1 for size in (3, 5000, 600_000, 600_000)] for _ in range(2))
    torch.testing.assert_close(sketch(first) + sketch(second), sketch(map(torch.add, first, second)), atol=0.1, rtol=0)
    many = torch.randn(64, 3000, generator=torch.Generator().manual_seed(0))
    assert sketch(many).norm() / 8**0.5 == pytest.approx(many.norm(), rel=0.2)


def clamp_into_new_tensors(parameters, limit):
    for parameter in parameters:
        parameter.grad = parameter.grad.clamp(-limit, limit)


@pytest.mark.parametrize("clip", [nn.utils.clip_grad_norm_, clamp_into_new_tensors])
def test_clipping_inside_a_window_is_stopped(clip):
    run, _ = audit(accumulation=2, backward=lambda loss, model: (loss.backward(), clip(model.parameters(), 0.1)))
    assert (Effect.MULTIPLE, "early_clipping") in run.findings


class BiasedAttention(nn.Module):
    """Only the trained bias couples the samples, and only its gradient shows that."""

    def __init__(self):
        super().__init__()
        self.bias = nn.Parameter(torch.zeros(4, 4))

    def forward(self, x):
        bias, heads = self.bias * 100 * len(x) ** 2, x.view(-1, 1, 4, 4)
        return flex.flex_attention(heads, heads, heads, lambda score, _, __, i, j: score + bias[i, j]).flatten(1)


@pytest.mark.full
def test_an_audit_sees_the_gradient_of_a_tensor_that_flex_attention_captures(monkeypatch):
    monkeypatch.setattr(flex, "_validate_device", lambda *_: None)  # Only its kernels lack a backward pass on the CPU.
    monkeypatch.setattr(torch.optim.SGD, "step", lambda *_: None)  # The bias stays 0.
    assert audit(layer=BiasedAttention)[0].rule.audit_result == AuditResult.DIFFERS
