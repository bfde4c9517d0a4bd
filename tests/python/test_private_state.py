"""State that a script has not named must travel, or the run must say that it does not."""

import copy
import pickle
from types import SimpleNamespace

import pytest
import torch
from fake_run import FakeRun, SparseBackend, sparse_session
from paceline._adapters.loops import LoaderLoop
from paceline._base.loop_kind import LoopKind
from paceline._engines.policy import PolicyBackend
from paceline._state import instances
from paceline._state.averages import Averages
from paceline._state.components import Components
from paceline._state.replica import Progress, Replica
from paceline._state.tensors import FlatModel
from torch import nn
from torch.optim import SGD, lr_scheduler, swa_utils

import paceline


class Wrapper(torch.optim.Optimizer):
    def __init__(self, optimizer):
        self.optimizer = optimizer


class BareScheduler(lr_scheduler.LRScheduler):
    def __init__(self, optimizer):
        self.optimizer = optimizer


@pytest.mark.repetitive
@pytest.mark.parametrize("event", ["nothing", "join", "repeat"])
@pytest.mark.parametrize(
    "habits, kind",
    [
        ("owner averages", "averaged_weights"),
        ("callback averages", "averaged_weights"),
        ("owner callback averages registers", None),
        ("owner averages flat", "averaged_weights"),
        ("owner", None),
        ("owner flat", None),
        ("wraps", "optimizer_state"),
        ("imports_late", "late_import"),
        ("by_hand", "unknown_parameters"),
    ],
)
def test_the_run_admits_state_outside_the_replica(habits, kind, event):
    def script(session):
        has, scale = habits.split().__contains__, nn.Parameter(torch.ones(()))
        session.add(model := nn.Linear(4, 4), optimizer := SGD(model.parameters(), 0.1, momentum=0.5))
        shadow = copy.deepcopy(model.state_dict())
        if has("flat"):
            shadow = {"weight": shadow["weight"].flatten()}
        owner = SimpleNamespace(ema=SimpleNamespace(shadow=shadow), model=model, optimizer=optimizer)
        session.configure(
            depends_on_iteration_count=False, callbacks=lambda: [SimpleNamespace(ema=owner.ema)] * has("callback")
        )
        session.add_average(list(shadow.values()) if has("registers") else [torch.ones(1)])
        if has("owner"):
            session.configure(hook_owner=owner)
        if has("wraps"):
            owner.optimizer = Wrapper(optimizer)
        if has("imports_late"):
            del instances._optimizers[id(optimizer)]
        LoaderLoop(session, loader := torch.utils.data.DataLoader(torch.ones(32, 4), 8), 1)
        for batch in loader:
            optimizer.zero_grad()
            (scale * model(batch)).mean().backward()
            if session.should_step():
                optimizer.step()
                shadow["weight"].lerp_(model.weight.data.view_as(shadow["weight"]), 0.5 * has("averages"))
                scale.data -= has("by_hand") * scale.grad

    run = FakeRun(
        lambda step: [8] if step < 2 and event == "join" else [5, 3], aborts={1: 0} if event == "repeat" else {}
    )
    run.train(script, 2)
    assert {found for _, found in run.findings} == (
        {kind} if kind and (event != "nothing" or habits == "by_hand") else set()
    )


def test_a_script_without_private_state_gets_no_warning_if_the_main_worker_skips_steps(monkeypatch):
    instances._alive.clear()  # Earlier tests leave their averages behind.
    kinds, session = [], sparse_session([0, 2])
    monkeypatch.setattr(SparseBackend, "report", lambda _, effect, kind, *rest: kinds.append(kind))
    session.add(model := nn.Linear(4, 4), optimizer := SGD(model.parameters(), 0.1))
    session.configure(depends_on_iteration_count=False)
    LoaderLoop(session, loader := torch.utils.data.DataLoader(torch.ones(24, 4), 8), 1)
    for batch in loader:
        model(batch).mean().backward()
        optimizer.step()
    assert kinds == []


def test_a_copy_of_a_registered_average_counts_from_its_first_update():
    instances._alive.clear()
    first = swa_utils.AveragedModel(model := nn.Linear(1, 1))
    first.update_parameters(model)
    averages, second = Averages([nn.ModuleList([first])], []), copy.deepcopy(first)
    assert not averages.has_unregistered
    second.update_parameters(model)
    assert averages.has_unregistered


@pytest.mark.parametrize(
    "make", [BareScheduler, lambda optimizer: pickle.loads(pickle.dumps(lr_scheduler.StepLR(optimizer, 1)))]
)
def test_a_scheduler_is_found_without_the_constructor_of_its_base(make):
    scheduler = make(SGD(nn.Linear(1, 1).parameters()))
    (components := Components(optimizers=[scheduler.optimizer])).complete()
    assert components.schedulers == [scheduler]


def test_the_servers_refuse_an_unknown_wrapper():
    wrapper = Wrapper(SGD((model := nn.Linear(1, 1)).parameters()))
    enrollment = SimpleNamespace(is_decoded=False, loop=LoopKind.DECLARED)
    replica = Replica(FlatModel([model]), [wrapper.optimizer], [], [], None, Progress())
    with pytest.raises(paceline.InvalidArgument, match="Wrapper"):
        PolicyBackend(SimpleNamespace(code=""), enrollment, replica)


def test_the_missing_sampler_names_its_replacement():
    with pytest.raises(AttributeError, match="prepare"):
        paceline.Sampler()
