"""A script on several workers must end with the weights that it reaches alone."""

import copy
import dataclasses
import functools
import itertools
import operator
import pickle
import random

import pytest
import torch
from fake_run import FakeRun, sparse_session
from paceline._state import tensors
from paceline._base.backend import Assignment, Effect, Part
from paceline._data.division import Division
from paceline.errors import InvalidArgument
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from torch import nn
from torch.optim import lr_scheduler
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, TensorDataset

pytestmark = pytest.mark.filterwarnings("error:.*lr_scheduler.step")


def shares(step):
    """Batches have 8 samples. The shares change, and a third worker joins in the second epoch."""
    return [6, 2] if step < 2 else [3, 5] if step < 13 else [1, 4, 3]


class Buckets:
    """A batch sampler that shuffles its list in place, and counts its epochs."""

    def __init__(self):
        self.batches, self.epochs = [list(range(first, min(first + 8, 77))) for first in range(0, 77, 8)], 0

    def __len__(self):
        return len(self.batches)

    def __iter__(self):
        self.epochs += 1
        random.Random(self.epochs).shuffle(self.batches)
        return iter(self.batches)


class Counting(torch.optim.Optimizer):
    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.1})
        self.count = 0

    def step(self):
        self.count += 1
        for parameter in self.param_groups[0]["params"]:
            if parameter.grad is not None:
                parameter.data -= self.param_groups[0]["lr"] / self.count**0.5 * parameter.grad


@dataclasses.dataclass
class Script:
    """Trains 77 samples for three epochs. Its main worker validates with another loader."""

    optimizer: object = lambda parameters: torch.optim.NAdam(parameters, 0.01)
    batch_size: int = 8
    accumulation: int = 1
    is_told: bool = True  # prepare() gets the accumulation.
    reduction: str = "mean"
    has_tokens: bool = False
    loader_options: dict = dataclasses.field(default_factory=dict)
    sets_gradients: bool = False
    clips_to: float = 0.5
    stops_at: int = -1
    uses_epochs: bool = False
    reseeds: bool = False
    steps_after_loop: bool = False
    is_at_end: object = operator.eq
    has_own_parts: bool = False  # It has its own batch sampler, and a parameter outside the model.

    def make_model(self):
        return nn.Sequential(nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 6), nn.Tanh(), nn.Linear(6, 1))

    def forward(self, model, inputs):
        return model(inputs)

    def __call__(self, session):
        torch.manual_seed(0)
        inputs = torch.randn(77, 4)
        data = TensorDataset(inputs, inputs.sum(1, keepdim=True).sin())
        loader = DataLoader(data, self.batch_size, shuffle=True, **copy.deepcopy(self.loader_options))
        model, self_made = self.make_model(), []
        if self.has_own_parts:
            loader, self_made = DataLoader(data, batch_sampler=Buckets()), [torch.ones(1, requires_grad=True)]
            model.register_forward_hook(lambda _, __, output: output * self_made[0])
        optimizer = self.optimizer([*model.parameters(), *self_made])
        by_step, by_epoch = (
            lr_scheduler.CosineAnnealingLR(optimizer, 4 * len(loader)),
            lr_scheduler.ExponentialLR(optimizer, 0.7),
        )
        if session:
            session.add(model, optimizer, by_step, by_epoch)
            session.configure(loss_reduction=self.reduction)
            loop = LoaderLoop(session, loader, self.accumulation if self.is_told else 1)
        epoch = updates = 0
        while (epoch := loop.enter(epoch) if session and self.uses_epochs else epoch) < 3:
            if self.reseeds and epoch:
                torch.manual_seed(100 + epoch)
            for number, batch in enumerate(loader):
                if number == self.stops_at:
                    break
                if isinstance(optimizer, torch.optim.LBFGS):
                    optimizer.step(lambda: optimizer.zero_grad() or self.backward(session, model, *batch))
                else:
                    self.backward(session, model, *batch)
                    if (number + 1) % self.accumulation and (
                        self.steps_after_loop or not self.is_at_end(number + 1, len(loader))
                    ):
                        continue
                    nn.utils.clip_grad_norm_(model[1:].parameters(), self.clips_to)
                    optimizer.step()
                optimizer.zero_grad()
                by_step.step()
                updates += 1
            if self.steps_after_loop:
                optimizer.step()
                optimizer.zero_grad()
                updates += 1
            by_epoch.step()
            if not session or session.settings.rank == 0:
                list(DataLoader(data, 77))
            epoch += 1
        return (
            model.state_dict(),
            by_step.last_epoch,
            by_epoch.last_epoch,
            session.progress.updates if session else updates,
        )

    def backward(self, session, model, inputs, targets):
        assert len(inputs) <= self.batch_size
        errors = (self.forward(model, inputs) - targets).square()
        if self.has_tokens:
            errors = errors[inputs[:, 0] > -0.5]
            if session:
                session.weigh(len(errors))
        loss = errors.sum() if self.reduction == "sum" else errors.mean()
        if self.sets_gradients:
            for parameter, gradient in zip(model.parameters(), torch.autograd.grad(loss, model.parameters())):
                parameter.grad = gradient
        else:
            (loss / self.accumulation).backward()
        return loss


class Checkpointed(Script):
    """It uses one layer twice, so that layer's gradient leaves before it is complete."""

    def forward(self, model, inputs):
        hidden = model[:2](inputs)
        for _ in range(2):
            hidden = checkpoint(model[2:4], hidden, use_reentrant=True)
        return model[4](hidden)


class Experts(Script):
    """Some workers have no gradient for an expert, and nobody has one for the last."""

    def make_model(self):
        return nn.ModuleList([nn.Embedding(9, 4, sparse=True), *(nn.Linear(4, 1) for _ in range(3))])

    def forward(self, model, inputs):
        inputs = inputs + model[0](inputs.argmax(1))
        return torch.stack([model[1 if sample[0] < 1 else 2](sample) for sample in inputs])


SCRIPTS = {
    "plain": Script(),
    "epochs() with a seed for each": Script(uses_epochs=True, reseeds=True),
    "own generator": Script(loader_options={"generator": torch.Generator().manual_seed(3)}),
    "processes": Script(loader_options={"num_workers": 1, "persistent_workers": True}),
    "accumulation": Script(accumulation=3),
    "a last step after the loop": Script(accumulation=4, is_told=False, steps_after_loop=True),
    "own sampler, optimizer and parameter": Script(optimizer=Counting, has_own_parts=True),
    "accumulation that prepare() does not know": Script(accumulation=3, is_told=False),
    "summed loss": Script(
        accumulation=2, reduction="sum", optimizer=lambda parameters: torch.optim.SGD(parameters, 0.1)
    ),
    "tokens": Script(has_tokens=True),
    "gradients by hand": Script(sets_gradients=True, clips_to=1e9),
    "break": Script(stops_at=3),
    "closure": Script(optimizer=lambda parameters: torch.optim.LBFGS(parameters, 0.1, max_iter=2)),
    "checkpointing": Checkpointed(),
    "unused and sparse": Experts(optimizer=lambda parameters: torch.optim.SGD(parameters, 0.1, momentum=0.9)),
}


@pytest.mark.repetitive
@pytest.mark.parametrize("name", SCRIPTS)
def test_workers_train_what_the_script_trains_alone(monkeypatch, name):
    monkeypatch.setattr(tensors, "_BUCKET", 5)
    script = SCRIPTS[name]
    stride = script.accumulation if script.is_told else 1
    run = FakeRun(lambda step: shares(stride * step))
    weights, *counts = script(None)
    for own, *own_counts in run.train(script, 2 if name == "break" else 3):
        assert own_counts == counts
        torch.testing.assert_close(own, weights, rtol=1e-4, atol=1e-5)
    assert max(run.offsets) > 0 or name in ("unused and sparse", "gradients by hand"), (
        "gradients travel during the backward pass"
    )
    if name == "accumulation":
        assert [index for step, index in run.vectors if step == 1] == [0]


def train_rows(session, make_optimizer, factors, after_step=lambda table: None):
    """Each step has two samples, which multiply the rows 0 and 1, or row 0 twice, by these factors."""
    table = nn.Embedding.from_pretrained(torch.ones(3, 2), freeze=False, sparse=True)
    optimizer = make_optimizer(table.parameters())
    loader = torch.utils.data.DataLoader(factors, batch_size=2)
    if session:
        session.add(table, optimizer)
        LoaderLoop(session, loader, 1)
    for rows, factor in loader:
        optimizer.zero_grad()
        (table(rows).sum(1) * factor).mean().backward()
        optimizer.step()
        after_step(table)
    return table.weight.detach()


@pytest.mark.parametrize("last, is_lost", [([(0, 0), (1, 0)], False), ([(0, 1), (0, -1)], True)])
def test_a_sparse_gradient_keeps_its_rows_of_zeros_or_the_run_says_so(last, is_lost):
    script = functools.partial(train_rows, make_optimizer=torch.optim.SparseAdam, factors=[(0, 1), (1, 2), *last])
    weights, _ = (run := FakeRun(lambda _: [1, 1])).train(script, 2)
    assert torch.equal(weights, script(None)) != is_lost
    assert ((Effect.DIFFERENCE, "sparse_rows") in run.findings) == is_lost


@pytest.mark.parametrize(
    "optimizer, after_step, fits",
    [
        (torch.optim.SGD, lambda table: None, True),
        (torch.optim.SparseAdam, lambda table: None, True),
        (functools.partial(torch.optim.SGD, momentum=0.9), lambda table: None, False),
        (torch.optim.SGD, lambda table: table.weight.data.clamp_(max=0.5), False),
    ],
    ids=["SGD", "SparseAdam", "momentum", "clamped weights"],
)
def test_the_run_learns_whether_the_servers_would_refuse_the_script(optimizer, after_step, fits):
    (run := FakeRun(lambda _: [1, 1])).train(
        lambda session: train_rows(session, optimizer, [(0, 1)] * 2, after_step), 2
    )
    assert run.suits_servers == fits


def test_an_adapter_that_owns_the_loop_gets_whole_micro_batches():
    def script(session):
        torch.manual_seed(0)
        model, loader = nn.Linear(3, 1), DataLoader(torch.randn(23, 3), 4, shuffle=True)
        optimizer, sizes = torch.optim.SGD(model.parameters(), 0.1), []
        if session is None:
            batches = iter(loader)
            while window := list(itertools.islice(batches, 3)):
                sum(model(inputs).square().mean() / 3 for inputs in window).backward()
                optimizer.step()
                optimizer.zero_grad()
            return model.weight
        session.add(model, optimizer)
        session.use_loader(loader, 3, keeps_iterations=False)
        session.begin_epoch()
        while window := session.next_window():
            for iteration in window.iterations:
                batch = session.read(iteration)
                session.begin_iteration(iteration)
                (model(batch).square().mean() * window.scale(iteration)).backward()
                sizes.append(len(batch))
            optimizer.step()
            optimizer.zero_grad()
        return model.weight, sizes

    first, second = FakeRun(lambda _: [8, 4]).train(script, 2)
    torch.testing.assert_close(first[0], script(None))
    assert (first[1], second[1]) == ([4, 4, 4, 3], [4, 1, 3])


@pytest.mark.parametrize("keeps_iterations", [True, False])
def test_parts_cover_each_sample_once_and_are_large_enough(keeps_iterations):
    division = Division(8, 2, keeps_iterations, min_samples=3)
    for last, cut in itertools.product(range(3, 12), range(3, division.global_batch - 2)):
        window = [list(range(8)), list(range(8, 8 + last))]
        parts = [Part(0, 0, cut), Part(0, cut, division.global_batch)]
        iterations = [
            one
            for part in parts
            for one in division.iterations(Assignment(0, "synchronous", [part]), lambda _: window, window[0])
        ]
        assert sorted(index for iteration in iterations if iteration.weight for index in iteration.indices) == list(
            range(8 + last)
        )
        assert min(len(iteration.indices) for iteration in iterations) >= 3


def test_two_optimizers_share_batch_norm_and_keep_constants():
    def script(session):
        torch.manual_seed(0)
        maker = nn.Sequential(nn.Conv1d(2, 2, 1), nn.Unflatten(2, (1, 3)), nn.BatchNorm2d(2), nn.Flatten())
        judge = nn.Linear(6, 1)
        judge.register_buffer("mask", torch.tensor([0.1, -torch.inf]))
        first, second = (torch.optim.Adam(model.parameters()) for model in (judge, maker))
        session.add(maker, judge, first, second)
        loop, sizes = OwnDataLoop(session, 1), []
        torch.manual_seed(session.settings.rank)
        while session.progress.updates < 15:
            sizes.append(loop.batch_size(8))
            made = maker(torch.randn(sizes[-1], 2, 3))
            first.zero_grad()
            judge(made.detach()).mean().backward()
            first.step()
            second.zero_grad()
            judge(made).square().mean().backward()
            second.step()
        return maker.state_dict() | judge.state_dict(), sizes

    results = FakeRun(lambda step: [5, 3] if step < 13 else [2, 4, 2]).train(script, 3)
    assert [sizes for _, sizes in results] == [[5] * 13 + [2] * 2, [3] * 13 + [4] * 2, [2] * 2]
    for weights, _ in results:
        torch.testing.assert_close(weights, results[0][0])
        assert weights["mask"].equal(torch.tensor([0.1, -torch.inf])) and weights["2.num_batches_tracked"] == 15


@pytest.mark.parametrize("splits", [True, False], ids=["batch_size()", "whole batches"])
def test_a_script_with_its_own_data_keeps_its_schedule_and_scale(splits):
    """It gives neither its scheduler nor its scaler. Step 1 fails."""

    def script(session):
        model = nn.Linear(2, 1)
        optimizer = torch.optim.SGD(model.parameters(), 1.0)
        scheduler = lr_scheduler.LambdaLR(optimizer, lambda step: 0.1 / (1 + step))
        scaler = torch.amp.GradScaler("cpu", 2.0 ** (3 + session.settings.rank))
        session.add(model, optimizer, scaler)
        loop, biases = OwnDataLoop(session, 1), {}
        while session.progress.updates < 6:
            optimizer.zero_grad()
            scaler.scale(model(torch.randn(loop.batch_size(8) if splits else 8, 2)).mean()).backward()
            scaler.step(optimizer)
            scaler.update()
            scheduler.step()
            biases[session.progress.updates] = model.bias.item()
        assert pickle.loads(pickle.dumps(optimizer)).param_groups[0]["lr"] == 0.1 / 7
        return [biases[step - 1] - biases[step] for step in range(2, 7) if step - 1 in biases], scaler.get_scale()

    parts = ([4, 4], [4, 2, 2]) if splits else ([1, 0], [0, 0, 1])
    for changes, scale in FakeRun(lambda step: parts[step >= 3], aborts={1: 0}).train(script, 3):
        assert changes == pytest.approx([0, 0.1 / 3, 0.1 / 4, 0.1 / 5, 0.1 / 6][-len(changes) :], abs=1e-6)
        assert scale == 8


def test_a_script_may_draw_its_tokens_one_step_ahead():
    """So does nanoGPT. When the shares change, the batch has another size than the part."""

    def script(session):
        model = nn.Embedding(5, 5)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        session.add(model, optimizer)
        loop = OwnDataLoop(session, 2)
        tokens = torch.randint(5, [loop.batch_size(8) * 4])
        while session.progress.updates < 5:
            for _ in range(2):
                loss = nn.functional.cross_entropy(model(tokens), tokens)
                tokens = torch.randint(5, [loop.batch_size(8) * 4])
                loss.backward()
            optimizer.step()

    (run := FakeRun(lambda step: [4, 4] if step < 2 else [5, 3])).train(script, 2)
    assert "sliced_loss" not in [kind for _, kind in run.findings]


def test_a_look_at_the_loader_and_an_evaluation_train_nothing():
    def script(session):
        model, loader = nn.Linear(1, 1), DataLoader(torch.arange(16.0)[:, None], 8)
        session.add(model)
        optimizer = torch.optim.SGD(model.parameters(), 0.001)
        LoaderLoop(session, loader, 1)
        next(iter(loader))
        with torch.no_grad():
            assert [len(samples) for samples in loader] == [8, 8]
        for batch in loader:
            model(batch).sum().backward()
            optimizer.step()
        return session.cursor.epoch, session.progress.updates, type(copy.deepcopy(loader))

    assert FakeRun(shares).train(script, 2) == [(0, 2, DataLoader)] * 2


def test_a_loop_that_reads_its_share_without_training_hears_of_no_grad():
    def script(session, epochs=0):
        model, loader = nn.Linear(1, 1), DataLoader(torch.ones(16, 1), 8)
        session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.001))
        LoaderLoop(session, loader, 1)
        for batch in itertools.chain(*[loader] * epochs):
            model(batch).mean().backward()
            optimizer.step()
        return sum(map(len, loader))

    assert FakeRun(lambda _: [8]).train(script, 1) == [16]
    with pytest.raises(InvalidArgument, match=r"0 backward\(\) .*torch.no_grad"):
        FakeRun(shares).train(script, 2)
    (run := FakeRun(shares)).train(lambda session: script(session, epochs=1), 2)
    assert "torch.no_grad()" in run.findings[Effect.DIFFERENCE, "untrained_loop"]


def test_a_sampler_that_draws_from_elsewhere_is_refused():
    shifts = itertools.count()

    class Rotating(torch.utils.data.SequentialSampler):
        def __iter__(self):
            return iter(torch.arange(16).roll(next(shifts)).numpy())

    def script(session):
        session.add(nn.Linear(1, 1))
        LoaderLoop(session, loader := DataLoader(range(16), 8, sampler=Rotating(range(16))), 1)
        list(loader)

    with pytest.raises(InvalidArgument, match="another order"):
        FakeRun(shares).train(script, 2)


class Endless:
    def __init__(self, sampler):
        self.sampler = sampler

    def __iter__(self):
        for _ in range(100):
            yield from self.sampler
        raise MemoryError("something reads the sampler without a bound")


class SizedEndless(Endless):
    def __len__(self):
        return len(self.sampler)


class Restarting(DataLoader):
    """Only the loader knows where an epoch of its endless batch sampler ends. It also changes each batch."""

    def __init__(self, length=3, **options):
        super().__init__(range(20), 8, shuffle=True, **options)
        vars(self).update(batch_sampler=Endless(self.batch_sampler), missing=3 - length)

    def __len__(self):
        return len(self.batch_sampler.sampler) - self.missing

    def __iter__(self):
        batches = getattr(self, "kept", None)
        batches = super().__iter__() if batches is None else batches
        return (next(batches) + 100 for _ in range(len(self)))


class Keeping(Restarting):
    """One iterator serves all epochs, as in Ultralytics and timm."""

    def __init__(self, **options):
        super().__init__(**options)
        self.kept = DataLoader.__iter__(self)


def read_two_epochs(make_loader):
    def script(session):
        torch.manual_seed(0)
        session.add(nn.Linear(1, 1))
        LoaderLoop(session, loader := make_loader(), 1)
        return [[batch.tolist() for batch in loader] for _ in range(2)]

    return FakeRun(lambda _: [5, 3]).train(script, 2)


@pytest.mark.parametrize("make_loader", [Restarting, Keeping, lambda: Keeping(num_workers=1)])
def test_an_endless_sampler_is_read_up_to_the_length_of_its_loader(make_loader):
    first, second = read_two_epochs(make_loader)
    assert first[0] != first[1]
    for own, other in zip(first, second):
        assert [len(batch) for batch in own] == [5, 5, 2]
        assert sorted(itertools.chain(*own, *other)) == list(range(100, 120))


@pytest.mark.parametrize(
    "arguments, problem",
    [
        ([lambda: DataLoader(range(8), batch_sampler=SizedEndless([range(8)]))], "gives 16 or more"),
        ([lambda: Keeping(length=2)], "keeps one iterator"),
    ],
)
def test_an_endless_sampler_without_clear_epochs_is_refused(arguments, problem):
    with pytest.raises(InvalidArgument, match=problem):
        read_two_epochs(*arguments)


@pytest.mark.parametrize("kind, change", [(torch.optim.AdamW, 0.1 * 2**0.5), (torch.optim.SGD, 0.1)])
def test_adam_makes_larger_local_steps_on_a_part_and_keeps_its_rate(kind, change):
    session = sparse_session([])
    model = nn.Linear(2, 1)
    optimizer = kind(model.parameters(), 0.1, weight_decay=0)
    session.add(model, optimizer)
    session.use_loader(DataLoader(torch.zeros(8, 2), 8))
    session.begin_epoch()
    session.backend.next = lambda *_: Assignment(0, "local", [Part(0, 2, 4)])
    session.begin_iteration(session.next_window().iterations[0])
    before = model.bias.item()
    model.bias.sum().backward()
    optimizer.step()
    assert before - model.bias.item() == pytest.approx(change, rel=1e-4)
    assert optimizer.param_groups[0]["lr"] == 0.1


@pytest.mark.full
def test_a_script_may_keep_accelerate():
    """Each epoch has five batches, so Accelerate must hear that its last window is short."""
    from accelerate import Accelerator

    def script(session):
        torch.manual_seed(1)
        accelerator, model = Accelerator(cpu=True, gradient_accumulation_steps=3), nn.Linear(2, 1)
        loader = DataLoader(torch.randn(40, 2), 8, shuffle=True)
        model, optimizer, loader = accelerator.prepare(model, torch.optim.SGD(model.parameters(), 0.1), loader)
        if session:
            session.add(model, optimizer)
            LoaderLoop(session, loader, 3)
        for _ in range(2):
            for batch in loader:
                with accelerator.accumulate(model):
                    accelerator.backward(model(batch).square().mean())
                    optimizer.step()
                    optimizer.zero_grad()
        return model.weight

    # Accelerate keeps its state in globals, so one process can have only one worker.
    torch.testing.assert_close(FakeRun(lambda step: [8]).train(script, 1)[0], script(None))
