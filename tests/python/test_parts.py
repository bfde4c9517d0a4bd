"""Scripts that skip a part of a batch, or fail on one."""

import pytest
import torch
from fake_run import FakeBackend, FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Assignment, Effect, Part
from paceline._data.division import Division
from paceline._step.watchers.diagnostics import advice_for
from torch.utils.data import DataLoader


def prepared(session, accumulation=1):
    torch.manual_seed(0)
    model = torch.nn.Embedding(48, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.5, momentum=0.9)
    schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)
    loader = DataLoader(range(48), 8)
    if session:
        session.add(model, optimizer, schedule)
        LoaderLoop(session, loader, accumulation)
    return model, optimizer, schedule, loader


def skipping(skips, accumulation=1, leaves_out_update=lambda rows: False):
    def script(session):
        model, optimizer, schedule, loader = prepared(session, accumulation)
        for number, rows in enumerate(loader, 1):
            if skips(rows):
                continue
            model(rows).square().mean().backward()
            if number % accumulation == 0 and not leaves_out_update(rows):
                optimizer.step()
                schedule.step()
                optimizer.zero_grad()
        return model.weight, schedule.last_epoch, session.progress.updates if session else schedule.last_epoch, number

    return script


def differences(run):
    return [kind for effect, kind in run.findings if effect is Effect.DIFFERENCE]


@pytest.mark.parametrize(
    ("script", "extra_iterations"),
    [
        pytest.param(skipping(lambda rows: 16 in rows or 47 in rows), 2, id="bad samples"),
        pytest.param(skipping(lambda rows: rows[0] == 13), 1, id="the whole batch trains"),
        pytest.param(skipping(lambda rows: rows[0] // 8 == 3), 0, id="all skip"),
        pytest.param(skipping(lambda rows: 23 in rows, accumulation=2), 4, id="first batch of a window"),
        pytest.param(
            skipping(lambda rows: 16 in rows or 31 in rows, accumulation=2), 4, id="other batches of one window"
        ),
    ],
)
def test_the_whole_batch_decides_about_a_skip(script, extra_iterations):
    *alone, iterations = script(None)
    run = FakeRun(lambda step: [3, 2, 3], replays={2: 2})
    for result in run.train(script, 3):
        torch.testing.assert_close(result, (*alone, iterations + extra_iterations))
    assert not differences(run)


def test_a_batch_that_all_skip_is_unchecked_if_the_script_needs_enough_samples():
    run = FakeRun(lambda step: [5, 3])
    run.train(skipping(lambda rows: (rows % 3 == 0).sum() < 2 + (24 in rows)), 2)
    assert (Effect.UNCHECKED, "skipped_batch") in run.findings


def test_an_update_that_only_one_worker_leaves_out_is_a_difference():
    for bad, expected in (({16}, ["own_decision"]), ({16, 23}, [])):
        run = FakeRun(lambda step: [5, 3])
        run.train(skipping(lambda rows: False, leaves_out_update=lambda rows: bad & set(rows.tolist())), 2)
        assert differences(run) == expected


def test_a_short_batch_has_even_parts():
    for cut in range(1, 16):
        for part in (Part(0, 0, cut), Part(0, cut, 16)):
            (one,) = Division(16).iterations(Assignment(0, "synchronous", [part]), lambda _: [range(10)], range(16))
            assert len(one.indices) % 2 == 0


@pytest.mark.parametrize(
    "size, error, is_advised", [(3, ValueError, True), (3, OSError, False), (8, ValueError, False)]
)
def test_only_an_error_that_a_part_may_cause_gets_advice(size, error, is_advised):
    def script(session):
        next(iter(prepared(session)[-1]))
        return advice_for(session.setup, session.step, error())

    assert ("--split-batches off" in FakeRun(lambda step: [size]).train(script, 1)[0]) == is_advised


@pytest.mark.parametrize(("field", "expected"), [("needs_resend", []), ("vetoes_repeat", ["own_decision"])])
def test_a_worker_that_always_objects_does_not_stop_the_others(monkeypatch, field, expected):
    usual = FakeBackend.set_flags
    monkeypatch.setattr(
        FakeBackend, "set_flags", lambda self, flags: usual(self, flags._replace(**{field: self.rank == 1}))
    )
    run = FakeRun(lambda step: [5, 3])
    run.train(skipping(lambda rows: 16 in rows), 2)
    assert differences(run) == expected
