"""A step handles many tensors with few operators, and keeps no stale views of them.

tests/e2e/test_device.py runs this file again with TEST_DEVICE=sim.
"""

import collections
import dataclasses
import os
import weakref
from unittest import mock

import pytest
import torch
from fake_run import FakeBackend, FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base import transfers
from paceline._base.backend import Assignment, ReducedFlags
from paceline._engines.collective import CollectiveExchange
from paceline._state import chunks, tensors
from paceline._state.flat_view import FlatView
from paceline._state.norms import GradientSampler, Norm, sample_rows
from paceline._state.savepoint import Savepoint
from paceline._state.tensors import FlatModel
from paceline._state.values import SMALL
from paceline._step.gradients import GradientAverager
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode

DEVICE = os.environ.get("TEST_DEVICE", "cpu")


class Operators(TorchDispatchMode):
    def __init__(self):
        super().__init__()
        self.counts = collections.Counter()

    def __torch_dispatch__(self, operator, _, args=(), kwargs=None):
        self.counts[operator.__name__] += 1
        return operator(*args, **kwargs or {})


@pytest.mark.parametrize("is_collective", [False, True])
@pytest.mark.parametrize("matrices, norms", [(55, 53), (448, 0)])
def test_a_step_needs_few_operators(monkeypatch, matrices, norms, is_collective):
    """The models have as many tensors as a ResNet-50 and as a LoRA."""
    monkeypatch.setenv(transfers.BLOCKING, "1")  # A dispatch mode does not see the copier's thread.
    usual, route, checked = FakeBackend.assignment, {}, []

    def assignment(backend, *args):
        model = backend.replica.model
        if not route and is_collective:
            engine = mock.Mock(reduced_flags=ReducedFlags, await_mean=lambda _: 1.0)
            exchange = CollectiveExchange(
                engine, mock.Mock(calls=[], types=[], totals=(0, 0), device=model.devices()[0]), model, False
            )
            route["collective"] = lambda: exchange
        return dataclasses.replace(usual(backend, *args), check_norm=checked.append, is_compared=True, **route)

    def count(session):
        model = nn.ModuleList(
            [*(nn.Linear(4, 4, False) for _ in range(matrices)), *(nn.BatchNorm1d(4) for _ in range(norms))]
        ).to(DEVICE)
        optimizer, loader = (
            torch.optim.SGD(model.parameters(), 0.1, foreach=True),
            torch.utils.data.DataLoader(torch.ones(24), 8),
        )
        if session:
            session.add(model, optimizer)
            LoaderLoop(session, loader, 1)
        batches = iter(loader)

        def step():
            next(batches)
            optimizer.zero_grad()
            torch.cat([parameter.flatten() for parameter in model.parameters()]).sum().backward()
            optimizer.step()

        step()
        step()
        with Operators() as operators:
            step()
        assert next(batches, None) is None
        return operators.counts

    monkeypatch.setattr(FakeBackend, "assignment", assignment)
    # A device makes the exchange on its own thread, which lacks the baton.
    monkeypatch.setattr(FakeRun, "wait", lambda *_: None)
    added = FakeRun(lambda _: [8]).train(count, 1)[0] - count(None)
    # Each running statistic is written through its `.data`, which launches no kernel.
    added -= {"detach.default": 2 * norms}
    assert checked and bool(added["_foreach_copy_.default"]) == (DEVICE != "cpu") and added.total() <= 120, added


@pytest.mark.parametrize("scale", [1.0, 4.0])
def test_a_view_follows_tensors_that_change_their_data_type_or_device(monkeypatch, scale):
    monkeypatch.setattr(chunks, "_CHUNK", 20)
    torch.manual_seed(0)
    model = FlatModel(
        [nn.ParameterList(torch.zeros(shape) for shape in [(3,), (2, 2), (2, 3, 4, 2), (), (5, 5), (2,), (3, 2)])]
    )
    flat, bucket = model.view(torch.zeros(model.size)), range(len(model.shapes))
    kinds = [(DEVICE, torch.float32), (DEVICE, torch.bfloat16), ("cpu", torch.float32), None]
    chosen = [kinds[0]] * len(bucket)
    for _ in range(60):
        chosen[torch.randint(len(bucket), ())] = kinds[torch.randint(len(kinds), ())]
        own = [kind and torch.randn(shape).to(*kind) for shape, kind in zip(model.shapes, chosen)]
        expected = [
            torch.zeros(shape) if one is None else one.cpu().float() / scale for shape, one in zip(model.shapes, own)
        ]
        model.copier.run(lambda: flat.load(bucket, own, scale), own)
        torch.testing.assert_close(flat.views, expected, rtol=0, atol=0)
        flat.vector.neg_()
        for one in own:
            if one is not None:
                one.data = torch.zeros_like(one)
        model.copier.run(lambda: flat.store(bucket, own, scale), own)
        assert all(one is None or one.cpu().float().equal(-scale * values) for one, values in zip(own, expected))


def test_a_view_keeps_no_gradient_alive():
    flat, gradient = FlatView([torch.Size([4])], torch.zeros(4)), torch.ones(4, device=DEVICE)
    flat.load(range(1), [gradient])
    storage = weakref.ref(gradient.untyped_storage())
    del gradient
    assert storage() is None


def test_a_savepoint_restores_buffers_that_the_script_has_replaced():
    module = nn.Sequential(*(nn.BatchNorm1d(width) for width in (2, 3, 2))).to(DEVICE)
    model = FlatModel([module])
    module[2].double()
    for number, buffer in enumerate(module.buffers()):
        buffer.fill_(number)
    savepoint = Savepoint(model)
    module[0].running_mean = module[0].running_mean + 1
    module[1].running_var.data = module[1].running_var + 1
    module[2].num_batches_tracked += 1
    Savepoint(model)
    savepoint.roll_back()
    assert all((buffer.cpu() == number).all() for number, buffer in enumerate(module.buffers()))


@pytest.mark.parametrize("step", [None, 0, 4])
def test_stacked_gradients_have_the_norm_of_single_ones(step):
    shapes = [(), (3,), (2, 2), (5, 2), (7, SMALL // 2)] * 3
    gradients = [torch.randn(shape).div(torch.Size(shape).numel() ** 0.5).to(DEVICE) for shape in shapes]
    sampler = GradientSampler(gradients)
    gradients[5:9] = None, gradients[6].bfloat16(), gradients[7].cpu(), gradients[8].cpu().to_sparse()
    expected = sum(
        sample_rows(gradient.cpu().to_dense(), step).double().square().sum()
        for gradient in gradients
        if gradient is not None
    )
    assert float(Norm(sampler.sample(gradients, step))) == pytest.approx(float(expected) ** 0.5, rel=1e-5)


def test_a_bucket_leaves_with_its_last_gradient_in_any_order(monkeypatch):
    monkeypatch.setattr(tensors, "_BUCKET", 4)
    torch.manual_seed(0)
    model = FlatModel([nn.ParameterList(torch.zeros(1) for _ in range(12))])
    averager, sent = GradientAverager(model, [], False), {}
    for index, parameter in enumerate(model.parameters):
        parameter.register_post_accumulate_grad_hook(
            lambda _, index=index: sent.update({index: exchange.ready.call_count})
        )
    for _ in range(30):
        exchange = mock.Mock(vector=torch.zeros(25), await_mean=lambda: None, arrivals=tuple)
        exchange.flat = model.view(exchange.vector[13:])
        averager.begin(exchange, assignment=Assignment(0, "synchronous", []))
        sent.clear()
        sum(model.parameters[index] * 2 for index in torch.randperm(12)).backward()
        missing = set(range(12))
        for index, buckets in sent.items():
            missing.remove(index)
            assert buckets == 2 - max(missing, default=0) // 4
