"""What a script's step does on the parameter server, beside its push: hooks and buffers."""

import pytest
import torch
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Part
from paceline._base.environment import Settings
from paceline._engines import policy_start
from paceline._engines.buffers import BufferValues
from paceline._state.tensors import FlatModel
from paceline._step.session import Session
from paceline.errors import InvalidArgument
from test_policy_backend import FakeServers, usual_clipping  # noqa: F401
from torch import nn
from torch.nn import functional as F

X = torch.randn(8, 3, generator=torch.Generator().manual_seed(0))


class Script:
    """Its loader has one batch of 8 samples. The worker gets the first `samples`."""

    def __init__(self, monkeypatch, model, *optimizers, samples=4, options=None, **settings):
        self.servers = servers = FakeServers([0, 8], {"step": 0, "epoch": 0})
        servers.worker.next = lambda until: (servers.next(until)[0], (servers.positions[0], samples))
        servers.worker.end_step = lambda groups, *rest: self._end_step(groups, *rest)
        monkeypatch.setattr(policy_start, "PolicyWorker", servers.worker)
        monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])
        self.session = Session(Settings(**{"policy": "asp"} | settings))
        self.session.add(model, *optimizers)
        self.session.configure(depends_on_iteration_count=False, **options or {})
        self.loader = torch.utils.data.DataLoader(X, 8)
        LoaderLoop(self.session, self.loader, 1)

    def _end_step(self, groups, *rest):
        self.servers.end_step(groups, *rest)
        flat = self.session.replica.model
        self.pushed = dict(zip(flat.names, flat.view(self.servers.vector.clone()).views))

    def train(self, loss):
        for batch in self.loader:
            loss(batch).backward()
            for optimizer in self.session.components.optimizers:
                optimizer.step()


def linear():
    torch.manual_seed(0)
    return (model := nn.Linear(3, 3)), torch.optim.SGD(model.parameters())


@pytest.mark.parametrize("has_closure", [False, True])
def test_the_hooks_run_around_the_push(monkeypatch, has_closure):
    model, optimizer = linear()
    script, events = Script(monkeypatch, model, optimizer), []
    optimizer.register_step_pre_hook(lambda *_: events.append(("pre", len(script.servers.pushes))))
    optimizer.register_step_post_hook(lambda own, args, _: events.append((args[0] is own, len(script.servers.pushes))))
    for batch in script.loader:
        if has_closure:
            assert optimizer.step(lambda batch=batch: model(batch).mean().backward() or 7) == 7
        else:
            model(batch).mean().backward()
            optimizer.step()
    script.session.dummy_window()
    optimizer.step()
    assert events == [("pre", 0), (True, 1)]


def test_the_post_hook_of_the_first_optimizer_waits_for_the_new_weights(monkeypatch):
    model, seen = nn.Linear(3, 3), []
    script = Script(monkeypatch, model, first := torch.optim.SGD([model.weight]), torch.optim.SGD([model.bias]))
    first.register_step_post_hook(lambda *_: seen.append(len(script.servers.pushes)))
    script.train(lambda batch: model(batch).mean())
    assert seen == [1]


def test_a_hook_may_clip_but_may_not_change_the_gradient_of_a_part(monkeypatch):
    def train(hook):
        model, optimizer = linear()
        optimizer.register_step_pre_hook(lambda *_: (hook(model), None)[1])
        (script := Script(monkeypatch, model, optimizer)).train(lambda batch: model(batch).mean())
        return script

    assert train(lambda model: nn.utils.clip_grad_norm_(model.parameters(), 0.5)).servers.pushes[0][2] == 0.5
    with pytest.raises(InvalidArgument, match="changes its gradients after backward"):
        train(lambda model: model.bias.grad.data.sign_())


@pytest.mark.parametrize(
    "settings, sends",
    [
        ({"rank": 0}, True),
        ({"rank": 1}, False),
        ({"rank": 1, "policy": "bsp"}, False),
        ({"rank": 1, "policy": "bsp", "options": {"split_batches": False}}, True),
        ({"rank": 1, "options": {"split_batches": False}}, True),
        ({"rank": 1, "policy": "backup:1"}, True),
    ],
    ids=str,
)
def test_another_worker_sends_its_buffers_only_if_the_main_one_may_miss_steps(monkeypatch, settings, sends):
    model, optimizer = linear()
    model.register_buffer("range", torch.tensor([torch.inf, -torch.inf]))
    skipped, hyperparameters = [], policy_start.Hyperparameters
    monkeypatch.setattr(
        "paceline._engines.server_optimizer.Hyperparameters",
        lambda **group: skipped.extend(group.get("skipped", [])) or hyperparameters(**group),
    )
    script = Script(monkeypatch, model, optimizer, **settings)
    script.train(lambda batch: (model.range[0].fill_(2), model(batch).mean())[1])
    assert script.pushed["range"].tolist() == ([2, -torch.inf] if sends else [0, 0])
    assert skipped == ([] if sends else [0]) and script.servers.pushes[0][0], "the push counts as finite"


@pytest.mark.parametrize("passes", [1, 3])
def test_the_statistics_of_batch_norm_make_up_for_the_steps_of_other_workers(passes):
    def make():
        return nn.Sequential(nn.BatchNorm1d(3), nn.BatchNorm1d(3).eval(), nn.BatchNorm1d(3, momentum=None))

    model, alone = make(), make()
    buffers = BufferValues(FlatModel([model]), Settings(rank=1), is_left_to_main=False)
    for step in (0, 1, 6):
        buffers.note_pull()
        for _ in range(passes):
            model(0.01 * X)
        pushed = buffers.to_push(Part(step, 0, 8), 1)
    for _ in range(7 * passes):
        alone(0.01 * X)
    torch.testing.assert_close(pushed, FlatModel([alone]).buffers())


def test_a_code_sends_the_changes_of_buffers_and_names_an_infinite_one(monkeypatch):
    def train(first):
        model, optimizer = linear()
        model.register_buffer("range", torch.tensor([first, -torch.inf]))
        script = Script(monkeypatch, model, optimizer, policy="bsp", code="frc:s=1")
        script.session.backend._buffers.note_pull()
        script.train(lambda batch: (model.range[0].fill_(2), model(batch).mean())[1])
        return script.pushed["range"].tolist()

    assert train(5) == [6, 0], "the mean with the other half is the whole change"
    with pytest.raises(InvalidArgument, match="the buffer range"):
        train(torch.inf)


def test_a_lookup_that_scales_by_frequency_is_refused_on_parts(monkeypatch):
    model, optimizer = linear()
    with pytest.raises(InvalidArgument, match="scale_grad_by_freq.*--split-batches off"):
        Script(monkeypatch, model, optimizer).train(
            lambda batch: F.embedding(batch.argmax(1), model.weight, scale_grad_by_freq=True).mean()
        )
