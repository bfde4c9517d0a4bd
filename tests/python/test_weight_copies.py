"""An optimizer that keeps a copy of the weights must not undo a merge."""

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from paceline._base.backend import Effect
from paceline._state.components import Components
from paceline._state.replica import BaseRole, Progress, Replica, essential_bytes
from paceline._state.tensors import FlatModel
from paceline.errors import InvalidArgument
from torch import nn


class Lookahead:
    """It wraps an optimizer, is none itself, and keeps the slow weights in a list."""

    def __init__(self, parameters):
        self.optimizer, self.steps = torch.optim.Adam(parameters, lr=0.01), 0
        self.slow = [
            [parameter.detach().clone() for parameter in group["params"]] for group in self.optimizer.param_groups
        ]

    def zero_grad(self):
        self.optimizer.zero_grad()

    def step(self):
        self.optimizer.step()
        self.steps += 1
        for fast, slow in zip(self.optimizer.param_groups[0]["params"], self.slow[0]) if self.steps % 3 == 0 else ():
            fast.data.copy_(slow.lerp_(fast.data, 0.5))


class DualAveraging(torch.optim.Optimizer):
    """It computes the weights from their first values, which it keeps flat."""

    def __init__(self, parameters):
        super().__init__(parameters, {})

    def step(self):
        for parameter in self.param_groups[0]["params"]:
            state = self.state[parameter]
            if not state:
                state.update(first=parameter.detach().flatten().clone(), total=torch.zeros_like(parameter))
            parameter.data.copy_(state["first"].view_as(parameter) - 0.2 * state["total"].add_(parameter.grad))


class Script:
    """Its gradients do not depend on the weights, so a merge must only shift what follows."""

    def __init__(self, kind, seed=0, dtype=torch.float32):
        torch.manual_seed(seed)
        module = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4)).to(dtype)
        self.optimizer, components = kind(module.parameters()), Components()
        components.add(self.optimizer)
        self.replica = Replica(FlatModel([module]), components.optimizers, [], [], None, Progress())
        self.replica.optimizer_wrappers += components.wrappers.values()

    def train(self, steps):
        for _ in range(steps):
            for parameter in self.replica.model.parameters:
                parameter.grad = torch.full_like(parameter, 1.0)
            self.optimizer.step()
            self.replica.mark_trained()
        flat = self.replica.model.view(torch.empty(self.replica.model.size))
        self.replica.model.read(flat)
        return flat.vector


def test_a_joiner_gets_the_weights_that_belong_to_an_old_copy():
    worker, joiner = Script(DualAveraging), Script(DualAveraging, seed=1)
    worker.train(1)
    joiner.replica.restore(worker.replica.weights(), worker.replica.snapshot(0))
    torch.testing.assert_close(joiner.train(2), worker.train(2))


def test_a_joiner_gets_the_bits_of_the_base_that_bfloat16_cannot_hold():
    worker, joiner = (Script(torch.optim.Adam, seed, torch.bfloat16) for seed in (0, 1))
    base = torch.randn(40)
    worker.replica.base.adopt(lambda _: base)
    joiner.replica.restore(worker.replica.weights(role=BaseRole.SOURCE), worker.replica.snapshot(0), BaseRole.TARGET)
    assert next(joiner.replica.base.values()).equal(base) and joiner.train(0).equal(base.bfloat16().float())


class SignDescent(torch.optim.Optimizer):
    """It is no optimizer of PyTorch, and its state has the shapes of the weights."""

    def __init__(self, parameters):
        super().__init__(parameters, {})

    def step(self):
        for parameter in self.param_groups[0]["params"]:
            momentum = self.state[parameter].setdefault("momentum", torch.zeros_like(parameter))
            parameter.data -= 0.01 * momentum.lerp_(parameter.grad, 0.1).sign()


def train_with(kind, merge, is_wrapper_known=True, **options):
    def script(session):
        torch.manual_seed(0)
        optimizer = kind((model := nn.Linear(4, 4, bias=False)).parameters())
        session.add(model, optimizer if is_wrapper_known else optimizer.optimizer)
        session.configure(**options)
        LoaderLoop(session, loader := torch.utils.data.DataLoader(torch.ones(16, 4), 8), 1)
        for batch in loader:
            optimizer.zero_grad()
            model(batch).mean().backward()
            optimizer.step()

    (run := FakeRun(lambda step: [8])).train(script, 1, merge=merge)
    return run


@pytest.mark.parametrize("kind, is_wrapper_known", [(Lookahead, True), (Lookahead, False), (DualAveraging, True)])
def test_merges_are_refused_for_a_copy_of_the_weights_unless_the_script_moves_it(kind, is_wrapper_known):
    with pytest.raises(InvalidArgument, match=f"{kind.__name__} keeps a copy of the parameter weight.*after_refresh"):
        train_with(kind, True, is_wrapper_known)
    assert not train_with(kind, False, is_wrapper_known).suits_merges
    assert train_with(kind, True, is_wrapper_known, after_refresh=lambda: None).suits_merges


@pytest.mark.parametrize("kind", [SignDescent, torch.optim.ASGD, getattr(torch.optim, "Muon", torch.optim.Adam)])
def test_other_optimizers_allow_merges(kind):
    assert train_with(kind, True).suits_merges
    assert bool(Script(lambda all: kind([next(all)])).replica.unknown_optimizers) == (kind is SignDescent)


@pytest.mark.parametrize("kind", [Lookahead, DualAveraging])
def test_a_copy_that_does_not_reach_a_joiner_leaves_the_result_unchecked(kind):
    def script(session):
        session.add(model := nn.Linear(4, 4), optimizer := kind(model.parameters()))
        LoaderLoop(session, loader := torch.utils.data.DataLoader(torch.ones(32, 4), 8), 1)
        for batch in loader:
            optimizer.zero_grad()
            model(batch).mean().backward()
            optimizer.step()

    (run := FakeRun(lambda step: [8] if step < 2 else [5, 3])).train(script, 2)
    assert ((Effect.UNCHECKED, "optimizer_state") in run.findings) == (kind is Lookahead)


@pytest.mark.parametrize("has_loader", [True, False])
@pytest.mark.parametrize("joins_at, is_wrapped", [(2, True), (0, True), (2, False)])
def test_a_wrapper_that_the_run_has_not_got_shows_by_its_writes(has_loader, joins_at, is_wrapped):
    def script(session):
        wrapper = Lookahead((model := nn.Linear(4, 4)).parameters())
        session.add(model, wrapper.optimizer)
        session.configure(depends_on_iteration_count=False)
        if has_loader:
            LoaderLoop(session, batches := torch.utils.data.DataLoader(torch.ones(64, 4), 8), 1)
        else:
            loop = OwnDataLoop(session, 1)
            batches = (torch.ones(loop.batch_size(8), 4) for _ in iter(lambda: session.progress.step, 8))
        for batch in batches:
            wrapper.zero_grad()
            model(batch).mean().backward()
            (wrapper if is_wrapped else wrapper.optimizer).step()
        session.finish()

    (run := FakeRun(lambda step: [8] if step < joins_at else [5, 3])).train(script, 2)
    assert list(run.findings) == [(Effect.UNCHECKED, "optimizer_state")] * (is_wrapped and joins_at > 0)


@pytest.mark.parametrize("is_brief", [False, True])
def test_the_beginning_of_a_snapshot_brings_rate_and_averages_and_leaves_the_optimizer(is_brief):
    worker, late = Script(torch.optim.Adam), Script(torch.optim.Adam, seed=1)
    late.train(2)
    worker.replica.registered_averages.append([torch.ones(3)])
    late.replica.registered_averages.append([average := torch.zeros(3)])
    worker.optimizer.param_groups[0]["lr"] = 0.5
    weights = worker.train(5)
    packed = worker.replica.snapshot(5, is_brief=is_brief)
    packed.truncate(essential_bytes(packed))
    late.replica.restore(worker.replica.weights(), packed)
    assert torch.equal(late.train(0), weights) and late.optimizer.param_groups[0]["lr"] == 0.5
    assert [state["step"] for state in late.optimizer.state.values()] == [2] * 4
    assert average.tolist() == [1] * 3
