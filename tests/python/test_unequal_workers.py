"""Workers whose hardware makes their scripts differ: in a GradScaler, the default device or offloading."""

import dataclasses

import pytest
import torch
from fake_run import FakeBackend, FakeRun
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from paceline._base.backend import Assignment, Effect
from paceline._data.reader import Reader
from paceline._state.tensors import FlatModel
from paceline._step.gradients import GradientAverager
from torch import nn
from torch.utils.data import DataLoader


@pytest.fixture
def run_with_scaler(monkeypatch):
    usual = FakeBackend.assignment
    monkeypatch.setattr(FakeBackend, "assignment", lambda *args: dataclasses.replace(usual(*args), has_scaler=True))
    # A worker would find the scaler of the other thread.
    monkeypatch.setattr("paceline._state.instances.of", lambda *_: [])
    return FakeRun(lambda _: [5, 3])


@pytest.mark.parametrize("fused", [False, True])
@pytest.mark.parametrize("has_loader", [False, True])
@pytest.mark.parametrize("spoiled", [0, 1])
def test_all_workers_skip_the_optimizer_that_one_scaler_skips(run_with_scaler, fused, has_loader, spoiled):
    def script(session):
        torch.manual_seed(0)
        model, loader = nn.Sequential(nn.Linear(3, 2), nn.Linear(2, 1)), DataLoader(torch.ones(32, 3), 8)
        optimizers = [torch.optim.Adam(layer.parameters(), 0.1, fused=fused) for layer in model]
        scaler = torch.amp.GradScaler("cpu", enabled=not session or session.settings.rank == 1)
        if session:
            session.add(model, *optimizers, scaler)
            loop = LoaderLoop(session, loader, 1) if has_loader else OwnDataLoop(session, 1)
        for number, batch in enumerate(loader):
            loss = model(batch[: loop.batch_size(8)] if session and not has_loader else batch).square().mean()
            scaler.scale(
                loss + model[spoiled].bias.sum() * (torch.inf if number == 1 and scaler.is_enabled() else 0)
            ).backward()
            for optimizer in optimizers:
                scaler.step(optimizer)
                optimizer.zero_grad()
            scaler.update()
        return model.state_dict(), session and session.progress

    (plain, progress), (scaled, scaled_progress) = run_with_scaler.train(script, 2)
    torch.testing.assert_close([plain, scaled], [script(None)[0]] * 2)
    assert progress == scaled_progress
    assert (Effect.DIFFERENCE, "overflow") in run_with_scaler.findings


@pytest.mark.parametrize("overflows", [False, True])
def test_an_unused_scaler_counts_as_none(run_with_scaler, overflows):
    def script(session):
        torch.manual_seed(0)
        model, loader = nn.Linear(3, 1), DataLoader(torch.randn(32, 3), 8)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        scaler = torch.amp.GradScaler("cpu", growth_interval=2, enabled=not session or session.settings.rank == 1)
        if session:
            session.add(model, optimizer, scaler, torch.amp.GradScaler("cpu"))
            LoaderLoop(session, loader, 1)
        for number, batch in enumerate(loader):
            scaler.scale(model(batch).square().mean() * (torch.inf if overflows and number == 3 else 1)).backward()
            scaler.step(optimizer)
            scaler.update()
            optimizer.zero_grad()
        return model.state_dict()

    torch.testing.assert_close(run_with_scaler.train(script, 2), [script(None)] * 2)
    assert ((Effect.DIFFERENCE, "overflow") in run_with_scaler.findings) == overflows


@pytest.mark.parametrize("stages", [["warm", "warm"], ["cold", "warm"]])
def test_a_text_that_a_joiner_keeps_reaches_the_verdict(stages):
    def script(session):
        model, loader = nn.Linear(3, 1), DataLoader(torch.ones(16, 3), 8)
        session.add(
            model,
            optimizer := torch.optim.SGD([{"params": model.parameters(), "stage": stages[session.settings.rank]}]),
        )
        LoaderLoop(session, loader, 1)
        for batch in loader:
            optimizer.zero_grad()
            model(batch).mean().backward()
            optimizer.step()

    (run := FakeRun(lambda _: [5, 3])).train(script, 2, accept_difference="optimizer")
    assert ((Effect.UNCHECKED, "kept_state") in run.findings) == ("cold" in stages)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_huge_loss_scale_does_not_make_a_gradient_look_infinite(dtype):
    model, scaler, norms = nn.Linear(3, 1, dtype=dtype), torch.amp.GradScaler("cpu", 2.0**80), []
    GradientAverager(FlatModel([model]), [scaler], False).begin(None, check_norm=norms.append)
    scaler.scale(model(torch.ones(3, dtype=dtype)).sum()).backward()
    assert norms == [pytest.approx(2)]


@pytest.mark.parametrize("factor", [1, 3])
def test_the_norm_check_sees_large_and_small_gradients_after_the_hooks_of_the_script(factor):
    model, norms = nn.Linear(399, 100), []
    GradientAverager(FlatModel([model]), [], False).begin(None, check_norm=norms.append)
    for parameter in model.parameters() if factor > 1 else ():
        parameter.register_post_accumulate_grad_hook(lambda own: setattr(own, "grad", own.grad.mul_(factor)))
    model(torch.ones(399)).sum().backward()
    assert norms == [200 * factor]


@pytest.mark.parametrize("is_sparse", [False, True])
def test_the_norm_check_of_merges_reads_each_row_once_in_16_steps(is_sparse):
    model, norms = nn.Embedding(999, 300, sparse=is_sparse), []
    gradients = GradientAverager(FlatModel([model]), [], False)
    for step in range(16):
        gradients.begin(None, check_norm=norms.append, assignment=Assignment(step, "local", []))
        model.zero_grad()
        (model(torch.arange(999)).sum(1) @ torch.arange(999.0).sqrt()).backward()
    assert sum(norm**2 for norm in norms) == pytest.approx(300 * sum(range(999)), 1e-4)


@pytest.mark.full
@pytest.mark.parametrize("fused", [False, True])
def test_accelerate_holds_all_schedulers_after_an_overflow(run_with_scaler, fused):
    import accelerate

    def script(session):
        model, loader = nn.Linear(3, 1), DataLoader(torch.ones(32, 3), 8)
        inner, scaler = (
            torch.optim.Adam(model.parameters(), fused=fused),
            torch.amp.GradScaler("cpu", enabled=session.settings.rank == 1),
        )
        scheduler = torch.optim.lr_scheduler.StepLR(inner, 1)
        session.add(inner)
        accelerator = accelerate.Accelerator(cpu=True)
        accelerator.scaler = scaler if scaler.is_enabled() else None
        optimizer, wrapped = accelerator.prepare(inner, scheduler)
        session.add(model, optimizer, wrapped, scaler)
        LoaderLoop(session, loader, 1)
        for number, batch in enumerate(loader):
            accelerator.backward(model(batch).mean() * (torch.inf if number == 1 and scaler.is_enabled() else 1))
            optimizer.step()
            wrapped.step()
            optimizer.zero_grad()
        return scheduler.last_epoch

    assert run_with_scaler.train(script, 2) == [3 + fused] * 2
    assert (Effect.DIFFERENCE, "overflow") in run_with_scaler.findings


def test_a_loader_reads_under_another_default_device():
    with torch.device("meta"):
        assert Reader(DataLoader(range(4), 2)).read([0, 1], iter([])).is_meta


@pytest.mark.full
@pytest.mark.parametrize("options", [{}, {"preload_module_classes": ["Sequential"]}, {"offload_buffers": True}])
def test_offloaded_weights_count_as_frozen_ones(options):
    import accelerate

    def make(offloads, seed=0):
        torch.manual_seed(seed)
        base = nn.Sequential(nn.Linear(3, 3), nn.Linear(3, 3), nn.BatchNorm1d(3).eval()).requires_grad_(False)
        base.scale = nn.Parameter(torch.ones(1), requires_grad=offloads)
        # With it, Accelerate offloads only one of two tied weights at first.
        if "preload_module_classes" not in options:
            base[1].weight = base[0].weight
        return nn.Sequential(accelerate.cpu_offload(base, "cpu", **options) if offloads else base, nn.Linear(3, 1))

    def script(session):
        model, loader = make(bool(session)), DataLoader(torch.randn(64, 3), 16)
        optimizer = torch.optim.Adam(model.parameters(), 0.1)
        if session:
            session.add(model, optimizer)
            LoaderLoop(session, loader, 1)
        for batch in loader:
            model(batch).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
        assert FlatModel([model], [optimizer]).frozen.hash() == expected
        return model[1].state_dict()

    expected = FlatModel([make(False)]).frozen.hash()
    assert FlatModel([make(True, seed=1)]).frozen.hash() != expected
    torch.testing.assert_close(
        FakeRun(lambda step: [8, 8] if step else [16], background_audit=True).train(script, 2), [script(None)] * 2
    )
