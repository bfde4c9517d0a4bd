"""What the workers log must give, as a weighted mean, what the script logs alone."""

import collections
import math

import numpy as np
import paceline
import pytest
import torch
from fake_run import FakeRun, Heard, sparse_session
from paceline._step import telemetry
from paceline._adapters import trackers
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from torch.utils.data import DataLoader


def shares(step):
    """A worker has no samples in step 1, and a third worker joins in the second epoch."""
    return [8, 0] if step == 1 else [3, 5] if step < 7 else [1, 4, 3]


def script(session, heard, accumulation=1, is_told=True, epochs=2):
    """Logs the mean of the samples before and after the step, and of each epoch.

    An epoch has 6 batches, and its last one is short.
    """
    torch.manual_seed(0)
    model = torch.nn.Linear(1, 1)
    optimizer, loader = torch.optim.SGD(model.parameters(), 0.1), DataLoader(torch.arange(45.0) ** 2, 8)
    session.add(model, optimizer)
    LoaderLoop(session, loader, accumulation if is_told else 1)
    session.recorder.start(heard)
    session.recorder.expect_epochs(epochs)
    for _ in range(epochs):
        for number, batch in enumerate(loader, 1):
            session.recorder.log(telemetry.checked({"before": batch.mean()}))
            model(batch[:, None]).mean().backward()
            if number % accumulation == 0:
                optimizer.step()
            session.recorder.log(telemetry.checked({"after": batch.mean()}))
        session.recorder.log(telemetry.checked({"rank": session.settings.rank}))
        for batch in (1, 2, 6):
            session.recorder.log(telemetry.checked({"validation": batch}))
    session.recorder.finish()


def expected(accumulation=1):
    means = [float(window.mean()) for window in (torch.arange(45.0) ** 2).split(8 * accumulation)]
    return pytest.approx(dict(enumerate(2 * means, 1)))


@pytest.mark.parametrize("accumulation, is_told", [(1, True), (2, True), (2, False)])
def test_the_parts_of_a_step_give_its_mean(accumulation, is_told):
    heard = Heard()
    FakeRun(shares if accumulation == 1 else lambda _: [1, 4, 3]).train(
        lambda session: script(session, heard, accumulation, is_told), 3
    )
    assert heard.means("before") == expected(accumulation) and heard.means("after") == expected(accumulation)
    assert heard.lengths - {(0, 0)} == {(12 // accumulation, 6 // accumulation)}


@pytest.mark.parametrize("accumulation, is_told", [(1, True), (2, True), (2, False)])
def test_a_loop_reports_its_backward_loss_until_it_logs_its_own(accumulation, is_told):
    def loop(session):
        torch.manual_seed(0)
        model = torch.nn.Linear(1, 1)
        optimizer, loader = torch.optim.SGD(model.parameters(), 0.1), DataLoader(torch.arange(45.0) ** 2, 8)
        session.add(model, optimizer)
        LoaderLoop(session, loader, accumulation if is_told else 1)
        session.recorder.start(heard)
        for _ in range(2):
            for number, batch in enumerate(loader, 1):
                ((0 * model(batch[:, None]).mean() + batch.mean()) / accumulation).backward()
                if number % accumulation == 0:
                    optimizer.step()
            session.recorder.log(telemetry.checked({"loss": -1}))
        session.recorder.finish()

    heard, steps = Heard(), 6 // accumulation
    FakeRun(lambda _: [3, 5]).train(loop, 2)
    losses = heard.means("backward_loss")
    assert list(losses) == list(range(1, steps + 1))
    assert losses[2] == pytest.approx(expected(accumulation).expected[2])
    assert heard.means("loss") == {steps: -1, 2 * steps: -1}


def test_the_run_can_count_the_optimizer_steps_of_a_loop_that_accumulates_by_hand():
    """The last window of each epoch has one batch of three."""
    session, heard, model = sparse_session(range(28)), Heard(), torch.nn.Linear(1, 1)
    session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.1))
    LoaderLoop(session, loader := DataLoader(torch.ones(7, 1)), 1)
    session.recorder.start(heard)
    for epoch in range(4):
        for number, batch in enumerate(loader, 1):
            assert number < 4 or heard.flushed[1] == 3
            model(batch).sum().backward()
            if number % 3 == 0 or number == 7:
                optimizer.step()
        first_step, step_batches = heard.flushed
        assert first_step + session.progress.step // step_batches == 3 * (epoch + 1)


def test_a_value_after_the_loop_weighs_the_samples_of_the_epoch():
    heard = Heard()
    FakeRun(lambda step: [8, 0] if step % 6 else [2, 6]).train(lambda session: script(session, heard), 2)
    assert heard.means("rank") == pytest.approx({6: 6 / 45, 12: 6 / 45})
    assert heard.means("validation") == pytest.approx({6: 3, 12: 3})


def test_aborted_and_replayed_passes_give_no_value():
    heard = Heard()
    FakeRun(lambda _: [3, 5], aborts={2: 0}, replays={2: 1}).train(lambda session: script(session, heard), 2)
    assert heard.means("after") == expected() and [weight for _, weight in heard.values["before"][3]] == [8]
    assert heard.means("rank")[6] == pytest.approx(23 / 45)


def test_a_main_worker_that_replays_logs_without_weight():
    heard = Heard()
    FakeRun(lambda _: [3, 5], replays={2: 0}).train(lambda session: script(session, heard), 2)
    assert heard.means("after") == expected() and len(heard.values["after"][3]) == 2


def test_whole_batches_have_the_steps_of_the_run():
    heard = Heard()
    script(sparse_session(steps=[0, 3, 10]), heard)
    assert list(heard.means("after")) == [1, 4, 11] and heard.lengths - {(0, 0)} == {(12, 6)}


def test_a_script_without_a_loader_logs_for_the_step_that_it_has_made():
    heard, sizes = Heard(), collections.defaultdict(list)

    def draws(session):
        model = torch.nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=5)
        session.add(model, optimizer, scheduler)
        loop = OwnDataLoop(session, 1)
        session.recorder.start(heard)
        for step in range(1, 6):
            sizes[step].append(size := loop.batch_size(8))
            session.recorder.log(telemetry.checked({"before": size}))
            model(torch.ones(size, 1)).mean().backward()
            optimizer.step()
            scheduler.step()
            session.recorder.log(telemetry.checked({"after": size}))
        session.recorder.finish()

    FakeRun(lambda step: [1 + step, 7 - step]).train(draws, 2)
    means = pytest.approx({step: sum(size * size for size in slices) / 8 for step, slices in sizes.items()})
    assert heard.means("before") == means and heard.means("after") == means
    assert heard.lengths - {(0, 0)} == {(5, 0)}


def test_values_on_a_gpu_are_read_together(monkeypatch):
    class OnGpu(torch.Tensor):
        is_cpu = False

        def __float__(self):
            read_after.add(session.progress.step)
            return super().__float__()

    read_after, heard, session, check = set(), Heard(), sparse_session(range(12)), telemetry.checked
    monkeypatch.setattr(telemetry, "_INTERVAL", math.inf)
    monkeypatch.setattr(
        telemetry,
        "checked",
        lambda values: check({name: torch.as_tensor(values[name]).as_subclass(OnGpu) for name in values}),
    )
    script(session, heard)
    assert heard.means("after") == expected() and read_after == {1, 6, 12}


def test_log_takes_single_numbers_and_names_anything_else():
    paceline.log(
        {
            "a": 1,
            "b": True,
            "c": np.float32(1),
            "d": np.ones(1),
            "e": torch.ones((), requires_grad=True),
            "f": math.nan,
        }
    )
    for metrics, words in [
        (0.5, "got a float; give a dictionary"),
        ({"loss": torch.ones(3)}, r"a Tensor of shape \(3,\) for 'loss'"),
        ({"loss": "0.5"}, "a str for 'loss'"),
        ({"loss": None}, "a NoneType for 'loss'"),
        ({3: 1}, "the name 3"),
        ({"é" * 65: 1}, "1 to 128 bytes"),
    ]:
        with pytest.raises(paceline.InvalidArgument, match=words):
            paceline.log(metrics)


def test_the_metrics_of_a_run_are_flat_finite_numbers():
    status = {
        "step": 5,
        "speedup": None,
        "metrics": {"loss": 0.5, "norm": "nan"},
        "workers": [{"state": "out"}, {"state": "computing"}],
    }
    assert trackers.flatten(status) == {"step": 5, "workers": 1, "loss": 0.5}
