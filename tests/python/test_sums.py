"""The run prints the loss that one machine computes, and notices a scheduler that gets one worker's sum."""

import math
import re

import pytest
import torch
from fake_run import FakeRun, sparse_session
from paceline._adapters.loops import LoaderLoop
from paceline._adapters.windows import MicroBatchLoop
from paceline._base.backend import Effect
from paceline._step.watchers import sums
from torch.utils.data import DataLoader, TensorDataset


def script(
    session,
    accumulation=1,
    told=1,
    loop=LoaderLoop,
    samples=45,
    scales=False,
    is_weighted=False,
    follows=None,
    epochs=3,
):
    """Returns the loss of each epoch: its own sum without a session, and otherwise the run's."""
    torch.manual_seed(0)
    model, loader = (
        torch.nn.Linear(3, 2),
        DataLoader(TensorDataset(torch.randn(samples, 3), torch.randint(2, [samples])), 8),
    )
    optimizer, scaler = (
        torch.optim.SGD(model.parameters(), 0.3),
        torch.amp.GradScaler("cpu", growth_interval=2, enabled=scales),
    )
    plateau, losses = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer), []
    if session:
        session.add(model, optimizer, scaler, plateau)
        loop(session, loader, told)
    for _ in range(epochs):
        own = 0
        for number, (x, y) in enumerate(loader, 1):
            loss = torch.nn.functional.cross_entropy(model(x), y, torch.tensor([1.0, 9.0]) if is_weighted else None)
            scaler.scale(loss / accumulation).backward()
            own += loss.item() * len(x) / samples
            if number % accumulation == 0 or number == len(loader):
                scaler.step(optimizer)
                scaler.update()
                optimizer.zero_grad()
        losses.append(session.watchers.loss_report.mean() if session else own)
        if follows:
            plateau.step({"own": own, "run": losses[-1] or own, "weights": model.weight.detach().norm()}[follows])
    if session:
        session.watchers.loss_report.end_training()
        session.watchers.schedulers.end_training()
    return losses


def printed(caplog, scope="all workers"):
    return {
        int(epoch): float(loss) for epoch, loss in re.findall(rf"loss of epoch (\d+): (\S+) \({scope}", caplog.text)
    }


def rough_run():
    """It has an audit, an abort, a step that the main worker only replays, and a worker that joins inside the second
    epoch.
    """
    return FakeRun(lambda step: [3, 5] if step < 8 else [1, 4, 3], aborts={4: 0}, replays={3: 0}, audit=True)


@pytest.mark.parametrize("options", [dict(scales=True), dict(is_weighted=True)])
def test_all_workers_know_the_loss_of_one_machine(caplog, options):
    alone = script(None, **options)
    first, second, joiner = rough_run().train(lambda session: script(session, **options), 3)
    assert first == second == pytest.approx(alone, rel=1e-5) and joiner[1:] == first[1:]
    assert printed(caplog) == pytest.approx(dict(enumerate(alone, 1)), rel=1e-3)
    assert caplog.text.count("training loss") == len(alone)


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "told, loop, samples, shares", [(1, LoaderLoop, 48, 5), (2, LoaderLoop, 40, 5), (2, MicroBatchLoop, 40, 13)]
)
def test_accumulation_gives_the_mean_of_the_batches(told, loop, samples, shares):
    losses, _ = FakeRun(lambda _: [3, shares]).train(lambda session: script(session, 2, told, loop, samples), 2)
    assert losses == pytest.approx(script(None, 2, samples=samples), rel=1e-5)


def test_cut_batches_give_the_same_loss(monkeypatch):
    alone = pytest.approx(script(None, is_weighted=True), rel=1e-5)
    (run := FakeRun(lambda _: [3, 5])).publish_batching(monkeypatch, limit=2)
    assert run.train(lambda session: script(session, is_weighted=True), 2)[0] == alone


def test_the_loss_of_an_interrupted_epoch_names_its_steps(caplog):
    def interrupted(session):
        model, loader = torch.nn.Linear(3, 1), DataLoader(torch.ones(40, 3), 8)
        session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.1))
        LoaderLoop(session, loader, 1)
        for _ in range(2):
            for x in loader:
                model(x).mean().backward()
                optimizer.step()
                if session.window.step == 6:
                    break
        session.watchers.loss_report.end_training()

    FakeRun(lambda _: [3, 5]).train(interrupted, 2)
    assert list(printed(caplog)) == [1] and "training loss of steps 1 to 2 of epoch 2: " in caplog.text


def test_many_short_epochs_get_few_lines_and_an_estimate_says_so(caplog, monkeypatch):
    monkeypatch.setattr(sums, "_LINE_INTERVAL", math.inf)
    script(sparse_session(range(0, 80, 2)), samples=16, epochs=40)
    assert list(printed(caplog, "estimated")) == [*range(1, 31), 40]


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "follows, is_compared, kind",
    [
        ("own", True, "scheduler_value"),
        ("own", False, "uncompared_scheduler"),
        ("run", False, None),
        ("weights", True, None),
    ],
)
def test_the_run_names_a_scheduler_that_gets_different_values(follows, is_compared, kind):
    run = rough_run() if is_compared else FakeRun(lambda step: [8] if step < 13 else [3, 5])
    run.train(lambda session: script(session, follows=follows), 3 if is_compared else 2)
    found = {finding for finding, text in run.findings.items() if "ReduceLROnPlateau" in text}
    assert found == ({(Effect.NOTE, kind), (Effect.UNCHECKED, kind)} if kind else set())


def test_a_share_that_jumps_leaves_a_loop_that_sums_its_loss_as_it_is():
    (run := FakeRun(lambda step: [5, 3] if step < 8 else [8, 0])).train(script, 2)
    assert not run.findings
