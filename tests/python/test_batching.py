"""A worker with another batch size, or with little memory, must train the steps of the run's first worker."""

import argparse
import contextlib
import dataclasses
import functools
import json

import pytest
import torch
from fake_run import FakeRun
from paceline._run import rates
from paceline.errors import InvalidArgument
from paceline._adapters.loops import HiddenLoop, LoaderLoop
from paceline._base.backend import Effect
from paceline._step.memory import is_out_of_memory
from test_session import Experts, Script
from torch.optim import lr_scheduler


def train(monkeypatch, first, limit=0, **changes):
    """The second worker has these changes in its script, and 5 of a batch's 8 samples."""
    run, second = FakeRun(lambda step: [3, 5]), dataclasses.replace(first, **changes)
    run.publish_batching(monkeypatch, limit)
    return run.train(lambda session: (second if session.settings.rank else first)(session), 2)


CASES = {
    "smaller": (Script(), {"batch_size": 2}),
    "larger": (Script(), {"batch_size": 20}),
    "more accumulation": (Script(), {"batch_size": 2, "accumulation": 4}),
    "less accumulation": (Script(accumulation=3), {"batch_size": 24, "accumulation": 1}),
    "little memory": (Script(accumulation=3), {"limit": 2}),
    "tokens": (Script(has_tokens=True), {"batch_size": 2}),
    "summed loss": (
        Script(accumulation=2, reduction="sum", optimizer=lambda parameters: torch.optim.SGD(parameters, 0.1)),
        {"batch_size": 3},
    ),
    "hidden loop": (Script(loop=HiddenLoop), {"batch_size": 2}),
    "unused and sparse": (Experts(optimizer=lambda parameters: torch.optim.SGD(parameters, 0.1, momentum=0.9)), {"batch_size": 2}),
}


@pytest.mark.parametrize("name", CASES)
def test_workers_train_what_the_first_script_trains_alone(monkeypatch, name):
    first, changes = CASES[name]
    weights, *counts = first(None)
    for own, *own_counts in train(monkeypatch, first, **changes):
        assert own_counts == counts
        torch.testing.assert_close(own, weights, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("first", [Script(accumulation=3, is_told=False), Script(sets_gradients=True)])
def test_a_script_that_cannot_make_several_passes_hears_why(monkeypatch, first):
    with pytest.raises(InvalidArgument, match="several passes"):
        train(monkeypatch, first, batch_size=2)


@pytest.mark.parametrize("loaded, counts_epochs, outcome", [("all", True, "refused"), ("weights", True, "unchecked"), ("all", False, "")])
def test_a_loop_that_lacks_the_first_scripts_checkpoint_needs_the_runs_epochs(monkeypatch, loaded, counts_epochs, outcome):
    def script(session):
        model, loader, first = torch.nn.Linear(1, 1), torch.utils.data.DataLoader(torch.ones(8, 1), 8), 0
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        scheduler = lr_scheduler.ExponentialLR(optimizer, 0.5)
        if session.settings.rank == 0:
            first = 3
            model.load_state_dict(model.state_dict())
            scheduler.load_state_dict({"last_epoch": first} if loaded == "all" else {})
        session.add(model, optimizer, scheduler)
        loop = LoaderLoop(session, loader, 1)
        epoch = first if counts_epochs else loop.enter(first)
        for batch in loader:
            model(batch).mean().backward()
            optimizer.step()
        return epoch

    run = FakeRun(lambda step: [3, 5])
    run.publish_batching(monkeypatch)
    with pytest.raises(InvalidArgument, match="paceline.epochs") if outcome == "refused" else contextlib.nullcontext():
        assert run.train(script, 2) == [3, 0 if counts_epochs else 3]
    assert ((Effect.UNCHECKED, "own_checkpoint") in run.findings) == (outcome == "unchecked")


def decay(step, *, last):
    return 1 - step / last


SCHEDULES = {
    "one cycle": lambda optimizer, args: lr_scheduler.OneCycleLR(optimizer, 1 / args.steps, total_steps=args.steps),
    "milestones": lambda optimizer, args: lr_scheduler.MultiStepLR(optimizer, [args.steps // 2]),
    "closure": lambda optimizer, args: lr_scheduler.LambdaLR(optimizer, lambda step: 0.9**step),
    "partial": lambda optimizer, args: lr_scheduler.LambdaLR(optimizer, functools.partial(decay, last=args.steps)),
    "warm-up": lambda optimizer, args: lr_scheduler.SequentialLR(
        optimizer,
        [lr_scheduler.LinearLR(optimizer, total_iters=args.steps // 4), lr_scheduler.CosineAnnealingLR(optimizer, args.steps)],
        [args.steps // 4],
    ),
}


def scheduled(make, steps):
    optimizer, args = torch.optim.SGD([torch.zeros(1, requires_grad=True)], 1 / steps), argparse.Namespace(steps=steps)
    return optimizer, make(optimizer, args), args


@pytest.mark.parametrize("name", SCHEDULES)
def test_the_schedule_follows_that_of_the_first_worker(name):
    first, first_scheduler, _ = scheduled(SCHEDULES[name], 20)
    own, own_scheduler, args = scheduled(SCHEDULES[name], 80)
    rates.follow(json.loads(json.dumps(rates.describe([first], [first_scheduler]))), [own], [own_scheduler])
    for _ in range(19):
        assert own.param_groups[0]["lr"] == first.param_groups[0]["lr"]
        for component in (first, first_scheduler, own, own_scheduler):
            component.step()
    assert args.steps == 80


@pytest.mark.parametrize("factor", [lambda step, last: torch.linspace(1, 0, last)[step], lambda step, last: 1.0 if step < last else 0.1])
def test_a_schedule_that_cannot_follow_is_refused(factor):
    def closure(optimizer, args):
        return lr_scheduler.LambdaLR(optimizer, lambda step: factor(step, args.steps))

    (first, first_scheduler, _), (own, own_scheduler, _) = scheduled(closure, 400), scheduled(closure, 420)
    with pytest.raises(InvalidArgument, match="cannot follow the run's schedule"):
        rates.follow(rates.describe([first], [first_scheduler]), [own], [own_scheduler])


def test_a_lack_of_memory_is_told_from_other_errors():
    with pytest.raises(RuntimeError) as allocator:
        torch.empty(2**60, dtype=torch.uint8)
    wrapped = ValueError()
    wrapped.__cause__ = torch.OutOfMemoryError()
    assert all(map(is_out_of_memory, [allocator.value, MemoryError(), wrapped]))
    assert not is_out_of_memory(RuntimeError("an illegal memory access was encountered"))
