"""Loops and loaders that are modelled on real programs."""

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters import loops
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from paceline._adapters.windows import MicroBatchLoop
from paceline._agreement.batching import Batching
from paceline._base.backend import AuditResult, Effect
from paceline._base.process import warn_once
from paceline._data.reader import Reader
from torch import nn
from torch.utils.data import DataLoader
from torch.utils.data._utils import fetch


def train_on(loader, session):
    torch.manual_seed(0)
    model = nn.Linear(4, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    if session:
        session.add(model, optimizer)
        LoaderLoop(session, loader, 1)
    for inputs in loader:
        optimizer.zero_grad()
        model(inputs).square().mean().backward()
        optimizer.step()
    return model.weight


def rows(count):
    return torch.randn(count, 4, generator=torch.Generator().manual_seed(0))


def test_the_scan_works_with_a_fetcher_that_reads_bins_of_samples(monkeypatch):
    """axolotl packs its samples in this way."""
    original = fetch._MapDatasetFetcher.fetch

    def fetch_bins(self, batch):
        return [original(self, indices) for indices in batch] if isinstance(batch[0], list) else original(self, batch)

    monkeypatch.setattr(fetch._MapDatasetFetcher, "fetch", fetch_bins)
    traits = Reader(DataLoader(rows(3), 2)).scan([[0, 1], [2]])
    assert [one.length for one in traits] == [8, 4]


@pytest.mark.parametrize("part", ["reader.Reader.scan", "contrast.arrange"])
def test_an_audit_goes_on_if_its_scan_fails(monkeypatch, part):
    monkeypatch.setattr(f"paceline._data.{part}", lambda *_: 1 / 0)
    run = FakeRun(lambda _: [5, 3], audit=True)
    for weight in run.train(lambda session: train_on(DataLoader(rows(48), 8), session), 2):
        torch.testing.assert_close(weight, train_on(DataLoader(rows(48), 8), None))
    assert run.rule.audit_result == AuditResult.MEAN


@pytest.mark.parametrize("missed", [0, 3], ids=["main_decays_alone", "late_worker"])
def test_all_workers_apply_the_rates_of_the_script_with_the_most_steps(missed):
    def script(session):
        torch.manual_seed(0)
        model, loader = nn.Linear(4, 1), DataLoader(rows(48), 8)
        optimizer = torch.optim.SGD([{"params": [model.weight]}, {"params": [model.bias]}], 0.1)
        if session:
            session.add(model, optimizer)
            LoaderLoop(session, loader, 1)
        for count, inputs in enumerate(loader, 1):
            decay = count if missed or not session or session.setup.settings.is_main_now else 1
            optimizer.param_groups[0]["lr"], optimizer.param_groups[1]["lr"] = 0.1 / decay, 0.3 / decay
            optimizer.zero_grad()
            model(inputs).square().mean().backward()
            optimizer.step()
        return model.state_dict()

    run = FakeRun(lambda step: [8] if step < missed else [5, 3])
    for weights in run.train(script, 2):
        torch.testing.assert_close(weights, script(None))
    assert (Effect.UNCHECKED, "own_rate") in run.findings


@pytest.mark.parametrize("knows_batch", [True, False])
def test_epochs_without_a_loader_end_at_the_same_step_on_a_late_worker(monkeypatch, knows_batch):
    """nnU-Net draws a fixed number of batches in each epoch. Worker 1 joins inside epoch 1."""

    def ask_run(settings, *_, waits):
        return Batching(8, 1) if settings.rank and knows_batch else None, 0

    def script(session):
        model = nn.Linear(4, 1)
        nn.init.zeros_(model.bias)
        optimizer = torch.optim.SGD(model.parameters(), 1.0)
        by_step, by_epoch = (torch.optim.lr_scheduler.ExponentialLR(optimizer, factor) for factor in (0.9, 0.5))
        session.add(model, optimizer, by_step, by_epoch)
        loop, epoch, ends = OwnDataLoop(session, 1), 0, {}
        loop.set_epoch_steps(4)
        while epoch < 3:
            epoch = loop.enter(epoch)
            for _ in range(4):
                model(torch.randn(loop.batch_size(8), 4)).mean().backward()
                optimizer.step()
                optimizer.zero_grad()
                by_step.step()
            by_epoch.step()
            ends[epoch] = session.progress.updates
            epoch += 1
        return ends, model.bias.item()

    monkeypatch.setattr(loops, "ask_run", ask_run)
    first, late = FakeRun(lambda step: [8] if step < 6 else [5, 3]).train(script, 2)
    assert first[0] == {0: 4, 1: 8, 2: 12}
    assert late[0] == {1: 8, 2: 12} | ({} if knows_batch else {0: 0})
    assert first[1] == late[1] == pytest.approx(-sum(0.9**step * 0.5 ** (step // 4) for step in range(12)))


def test_epochs_without_a_loader_and_a_length_say_that_they_cannot_skip(caplog):
    warn_once.cache_clear()
    FakeRun(lambda _: [8]).train(lambda session: OwnDataLoop(session, 1).set_epoch_steps(None), 1)
    assert "cannot skip finished epochs" in caplog.text


@pytest.mark.parametrize("iterations, effect", [(1, Effect.UNCHECKED), (3, Effect.DIFFERENCE)])
def test_leaving_an_aborted_step_after_one_micro_batch_proves_no_difference(iterations, effect):
    """DreamBooth's limit ends only its inner loop, so a spare epoch runs one micro-batch."""

    def script(session):
        model, loader = nn.Linear(4, 1), DataLoader(rows(12), 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        session.add(model, optimizer)
        MicroBatchLoop(session, loader, 3)
        for inputs in loader:
            model(inputs).mean().backward()
            is_last = session.window.step == 2 and session.step.ends_window
            if session.should_step():
                optimizer.step()
                optimizer.zero_grad()
            if is_last:
                break
        session.leave_epoch()

    shares = [iterations] * (3 // iterations)
    run = FakeRun(lambda _: shares, aborts={2: 0})
    run.train(script, len(shares))
    assert [found for found, kind in run.findings if kind == "left_loop"] == [effect]
