"""The two routes of a gradient: early means on the run's own links, and assumed weights in a collective."""

from unittest import mock

import pytest
import torch
from paceline._base.backend import Assignment, ReducedFlags, StepFlags
from paceline._engines import collective
from paceline._state import tensors
from paceline._step.gradients import GradientAverager
from torch import nn


class EarlyMeans:
    """The mean is twice the sent vector. A first attempt returns other means for its upper three quarters."""

    def __init__(self, model, outcomes):
        self.vector = torch.zeros(len(model.names) + 1 + model.size)
        self.flat, self.model, self.outcomes = model.view(self.vector[-model.size :]), model, iter(outcomes)
        self.set_flags = self.count_overhead = lambda _: None

    def ready(self, offset, weight):
        self.sent = self.vector.clone()

    def arrivals(self):
        self.vector.fill_(-1)
        yield from (len(self.vector) // 4, len(self.vector))
        self.vector[:] = 2 * self.sent
        yield len(self.vector) // 2
        self.before_commit = [gradient.clone() for gradient in self.model.gradients()]

    def await_mean(self):
        self.outcome = next(self.outcomes)
        return None if self.outcome == "failed" else 1.0

    def reduced_flags(self):
        return ReducedFlags(StepFlags(needs_resend=self.outcome == "resend"))

    def withdraw_mean(self):
        self.vector[:] = self.sent


@pytest.mark.parametrize("outcomes, factor", [(["mean"], 2), (["failed"], 1), (["resend", "mean"], 2)])
def test_early_means_stay_only_after_a_commit(monkeypatch, outcomes, factor):
    monkeypatch.setattr(tensors, "_BUCKET", 8)
    weights = nn.ParameterList(torch.zeros(2, 4) for _ in range(8))
    weights[6].data = torch.zeros(4, 2).t()  # PyTorch copies this one.
    model, own = tensors.FlatModel([weights]), torch.arange(1.0, 65).view(8, 2, 4)
    exchange, averager = EarlyMeans(model, outcomes), GradientAverager(model, [], False)
    averager.begin(exchange, assignment=Assignment(0, "synchronous", []))
    (torch.stack(list(weights)) * own).sum().backward()
    assert exchange.before_commit[-1].equal(2 * own[-1]) and exchange.before_commit[0].equal(own[0])
    assert torch.stack(model.gradients()).equal(factor * own) and averager.is_failed == (factor == 1)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float16])
def test_a_collective_assumes_a_repeated_total_and_corrects_a_wrong_one(dtype):
    """Three workers have the same gradient and weight."""
    module = nn.ParameterList([torch.zeros(5, dtype=dtype)])
    module.register_buffer("mask", torch.tensor([torch.finfo().min]))
    model, sent = tensors.FlatModel([module]), []
    engine = mock.Mock(reduced_flags=ReducedFlags, await_mean=lambda _: 3 * averager.weight)
    group = mock.Mock(calls=[], types=[], totals=(0, 0), device=torch.device("cpu"))
    group.backend.allreduce = lambda values: sent.append(values[0].mul_(3).dtype)
    exchange, averager = collective.CollectiveExchange(engine, group, model, False), GradientAverager(model, [], False)
    asks = []
    for weight in (1, 1, 1, 4, 4, 4):
        averager.begin(engine, assignment=Assignment(0, "synchronous", [], collective=lambda: exchange))
        averager.weight, module[0].grad = weight, None
        sent.clear()
        (6 * module[0]).sum().backward()
        assert module[0].grad.tolist() == pytest.approx([6] * 5) and module.mask == torch.finfo().min
        asks.append(torch.float64 in sent)
    assert asks == ([True] * 6 if dtype == torch.float16 else [True, True, False, False, True, False])
