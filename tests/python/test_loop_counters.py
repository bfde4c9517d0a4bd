"""A loop gets other iterations in a run than alone. It must reach the same result, or the run must say why not."""

import contextlib
import copy
import dataclasses
import itertools
import threading
import types

import pytest
import torch
from fake_run import FakeBackend, FakeRun, sparse_session
from paceline import script as api
from paceline._adapters import saved_steps
from paceline._interface import own_loop
from paceline._adapters import accelerator
from paceline._adapters.windows import MicroBatchLoop
from paceline._base.backend import Assignment, Effect, Part
from paceline._base.environment import Settings
from torch import nn
from torch.optim import lr_scheduler, swa_utils
from torch.utils.data import DataLoader, IterableDataset

import paceline

OWN_COUNT = Effect.UNCHECKED, "own_count"
WHOLE = Effect.MULTIPLE, "sliced_loss"


class Process(own_loop.Script, threading.local):
    session = None


@pytest.fixture(autouse=True)
def each_thread_is_a_process(monkeypatch):
    monkeypatch.setattr(api, "_script", Process())
    monkeypatch.setattr(api, "current", lambda: api._script.session)
    monkeypatch.setattr(api, "in_run", lambda: api._script.session is not None)


class Rows(IterableDataset):
    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return iter(self.rows)


@dataclasses.dataclass
class Script:
    """Trains 53 samples for two epochs, so the last batch and the last window are short.

    `habits` names what else it does.
    """

    habits: str = ""
    batch_size: int = 8
    window: int = 1

    def __call__(self, session):
        vars(api._script).update(session=session, loop=None)
        torch.manual_seed(0)
        has, rows = self.habits.split().__contains__, torch.randn(53, 4)
        loader = DataLoader(Rows(rows) if has("stream") else rows, self.batch_size, shuffle=not has("stream"))
        model = nn.Sequential(nn.Linear(4, 9), nn.Tanh(), nn.Linear(9, 1))
        optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
        scheduler, group = lr_scheduler.ExponentialLR(optimizer, 0.9), optimizer.param_groups[0]
        reduction = "sum" if has("sum") else "mean"
        if session and has("exact"):
            session.configure(settings=dataclasses.replace(session.settings, exact=True))
        options = {"gradient_accumulation_steps": self.window, "loss_reduction": reduction}
        options["depends_on_iteration_count"] = not has("declares")
        paceline.prepare(model, optimizer, loader, scheduler, **options)
        average, shadow, count = swa_utils.AveragedModel(model), copy.deepcopy(model.state_dict()), 0
        if has("registered"):
            paceline.register_average(average)
            paceline.register_average(shadow)
        length = -(-len(rows) // self.batch_size)
        for epoch in range(2):
            for index, batch in enumerate(loader):
                count += 1
                if has("by_count") or has("by_epoch") or has("by_steps"):
                    group["weight_decay"] = 0.01 * (
                        count if has("by_count") else epoch if has("by_epoch") else paceline.steps()
                    )
                if has("clears") and index % 3 == 1:
                    optimizer.zero_grad()
                errors = (model(batch) - batch[:, :1].sin()).square()
                if has("tokens"):
                    errors = errors.repeat_interleave(1 + (batch[:, 0] > 0))
                    paceline.weight(len(errors))
                (getattr(errors, reduction)() / self.window).backward()
                for parameter in model.parameters() if has("copies") else ():
                    parameter.grad = parameter.grad.clone()
                ends = (
                    count % self.window == 0
                    if has("across_epochs")
                    else (index + 1) % self.window == 0 or index + 1 == length
                )
                if has("ignores_answer"):
                    paceline.should_step()
                if ends if has("counts") else paceline.should_step():
                    if has("sets_late"):
                        group["weight_decay"] = 0.01 * paceline.steps()
                    for parameter in model.parameters() if has("replaces") else ():
                        parameter.grad = parameter.grad.clamp(-0.1, 0.1)
                    optimizer.step()
                    optimizer.zero_grad()
                    scheduler.step()
                    if has("average"):
                        average.update_parameters(model)
                    if has("shadow") or has("best"):
                        shadow.update(
                            {
                                name: tensor.lerp(shadow[name], 0.9 * has("shadow"))
                                for name, tensor in model.state_dict().items()
                            }
                        )
                elif has("schedules_batches"):
                    scheduler.step()
                if has("decays"):
                    model[2].bias.data *= 0.9
        if session and not session.settings.code:
            session.finish()
        return model.state_dict(), average.state_dict(), shadow if has("shadow") else {}


def kinds(run, effect):
    return {kind for reported, kind in run.findings if reported is effect}


def assert_as_alone(results, script):
    torch.testing.assert_close(results, [script(None)] * len(results), rtol=1e-4, atol=1e-6)


@pytest.mark.parametrize("habits", ["sets_late", "replaces", "sum", "tokens", "stream", "registered average by_steps"])
def test_workers_share_the_micro_batches_of_a_loop_that_asks(habits):
    script = Script(f"declares {habits}", batch_size=2, window=4)
    parts = [2, 4, 2] if habits == "tokens" else [1, 4, 3]
    run = FakeRun(lambda step: [6, 2] if step < 9 else parts, aborts={2: 0, 6: 0}, replays={4: 1})
    run.rule = run.rule._replace(multiple=2 if habits == "tokens" else 1)
    assert_as_alone(run.train(script, 3), script)
    assert run.repeated == {2, 6} and not set(run.findings) - {WHOLE}
    assert (WHOLE in run.findings) == (habits == "tokens")


@pytest.mark.parametrize("habit", ["declares", ""])
def test_a_loop_that_asks_trains_with_little_memory(monkeypatch, habit):
    script, global_batch = Script(f"registered average {habit}", batch_size=4, window=3), 12 if habit else 4
    run = FakeRun(lambda step: [1, global_batch - 1], aborts={2: 0, 4: 0} if habit else {})
    run.publish_batching(monkeypatch, limit=2)
    assert_as_alone(run.train(script, 2), script)
    assert_as_alone([script(None)], dataclasses.replace(script, habits="counts average"))
    assert not kinds(run, Effect.DIFFERENCE)


def test_a_loop_may_replace_its_gradients_after_each_micro_batch():
    script = Script("declares copies", batch_size=1, window=4)
    assert_as_alone(FakeRun(lambda step: [3, 1]).train(script, 2), script)


@pytest.mark.parametrize("habits", ["counts ignores_answer", "clears"])
def test_a_loop_that_only_seems_to_ask_is_refused(habits):
    with pytest.raises(paceline.InvalidArgument, match="only some micro-batches"):
        FakeRun(lambda step: [2, 2]).train(Script(f"declares {habits}", batch_size=1, window=4), 2)


@pytest.mark.parametrize("habits", ["counts", "counts across_epochs"])
def test_a_loop_that_never_asks_keeps_its_windows_and_hears_of_should_step(habits):
    script, run = Script(f"declares {habits}", batch_size=2, window=4), FakeRun(lambda step: [3, 2, 3])
    assert_as_alone(run.train(script, 3), script)
    assert (Effect.NOTE, "should_step") in run.findings and OWN_COUNT not in run.findings


@pytest.mark.parametrize("habit", ["", "exact"])
def test_only_a_declared_loop_gets_other_iterations(habit):
    script, run = Script(f"{habit} by_count", batch_size=2, window=4), FakeRun(lambda step: [1, 1])
    assert_as_alone(run.train(script, 2), script)
    assert OWN_COUNT not in run.findings and ((Effect.WAITS, "own_count") in run.findings) == bool(habit)


def test_a_loop_that_may_count_hears_before_its_first_batch_how_to_share_single_samples():
    def script(session):
        api._script.session, model, loader = session, nn.Linear(1, 1), DataLoader(torch.ones(8, 1))
        paceline.prepare(model, torch.optim.SGD(model.parameters()), loader, gradient_accumulation_steps=4)
        next(iter(loader))
        return session.setup.division.global_batch

    assert (run := FakeRun(lambda step: [1])).train(script, 1) == [1]
    assert "add --accept-difference counter" in run.findings[Effect.NOTE, "should_step"]
    assert (run := FakeRun(lambda step: [4])).train(script, 1, accept_difference="counter") == [4]
    assert not run.findings


def test_a_loop_without_a_loader_steps_after_its_backward_passes():
    model = paceline.prepare(nn.Linear(1, 1), gradient_accumulation_steps=2)
    assert [model(torch.ones(1)).backward() or paceline.should_step() for _ in range(4)] == [False, True] * 2


def test_steps_alone_forgets_an_earlier_training_under_accelerate(monkeypatch):
    model = nn.Linear(1, 1)
    earlier, later = torch.optim.Adam(model.parameters()), torch.optim.SGD(model.parameters())
    monkeypatch.setattr(saved_steps, "prepared_alone", lambda: ([earlier], []))
    model(torch.ones(1)).backward()
    for _ in range(3):
        earlier.step()
    assert paceline.steps() == 3
    paceline.prepare(model, later)
    later.step()
    assert paceline.steps() == 1


EVENTS = {
    "nothing": lambda: FakeRun(lambda step: [5, 3]),
    "repeat": lambda: FakeRun(lambda step: [5, 3], aborts={1: 0, 9: 0}),
    "join": lambda: FakeRun(lambda step: [8] if step < 3 else [5, 3]),
}


@pytest.mark.parametrize("habits", ["", "declares exact"])
def test_a_worker_that_contributes_after_other_iterations_leaves_the_result_unchecked(habits):
    runs = {event: EVENTS[event]() for event in (EVENTS if habits else ("nothing", "join"))}
    runs["check"] = FakeRun(lambda step: [8] if step < 3 else [5, 3], background_audit=True)
    runs["idle"] = FakeRun(lambda step: [8] if step < 3 else [8, 0])
    for event, run in runs.items():
        run.train(Script(habits), 2)
        assert (OWN_COUNT in run.findings) == (event == "join" and not habits), event
        assert not kinds(run, Effect.WAITS), event


def test_a_loop_that_counts_is_right_or_unchecked():
    script = Script("by_count")
    for event in "nothing", "join":
        run = EVENTS[event]()
        results = run.train(script, 2)
        assert (OWN_COUNT in run.findings) == (event != "nothing"), event
        if event == "nothing":
            assert_as_alone(results, script)
            assert not run.findings


@pytest.mark.repetitive
@pytest.mark.parametrize(
    ("habits", "kind", "harmful"),
    [
        ("counts by_epoch best", None, ""),
        ("counts by_steps", None, ""),
        ("registered average shadow", None, ""),
        ("counts average", "averaged_weights", "repeat join"),
        ("counts registered average", "averaged_weights", "repeat"),
        ("average", "averaged_weights", "join"),
    ],
)
def test_a_run_waits_for_what_a_shift_would_change_and_admits_a_shift(habits, kind, harmful):
    for event, make_run in EVENTS.items():
        run = make_run()
        results = run.train(Script(f"declares {habits}"), 2)
        assert kinds(run, Effect.WAITS) == {kind} - {None}, event
        assert kinds(run, Effect.DIFFERENCE) == ({kind} if event in harmful else set()), event
        if event not in harmful:
            assert_as_alone(results, Script(habits))


@pytest.mark.parametrize("habits, is_moved", [("average", False), ("counts average", True)])
def test_a_dummy_window_is_a_difference_only_if_it_moves_a_registered_average(habits, is_moved):
    def script(session):
        def dummy_or_next(**options):
            return session.dummy_window() if next(calls) == 3 else next_window(**options)

        calls, next_window = itertools.count(), session.next_window
        session.next_window = dummy_or_next
        return Script(f"declares registered {habits}")(session)

    results = (run := FakeRun(lambda _: [8])).train(script, 1)
    assert kinds(run, Effect.DIFFERENCE) == ({"averaged_weights"} if is_moved else set())
    if not is_moved:
        assert_as_alone(results, Script(habits))


@pytest.mark.parametrize(
    "attribute, is_unchecked", [(nn.Linear(1, 1), True), ([torch.ones(2, 2)], True), (torch.ones(()), False)]
)
def test_a_callback_that_may_hold_an_average_is_unchecked_after_skipped_steps(attribute, is_unchecked):
    def script(session):
        session.configure(callbacks=lambda: [types.SimpleNamespace(kept=attribute)])
        Script("declares")(session)

    (run := EVENTS["join"]()).train(script, 2)
    assert ((Effect.UNCHECKED, "averaged_weights") in run.findings) == is_unchecked


def test_a_wrapper_that_hides_its_loop_is_refused():
    vars(api._script).update(session=sparse_session([]), loop=None)
    with pytest.raises(paceline.InvalidArgument, match="the DataLoader inside"):
        paceline.prepare(nn.Linear(1, 1), types.SimpleNamespace(loader=DataLoader(range(8))))


@pytest.mark.parametrize("is_patched", [True, False])
def test_an_audit_that_outlasts_the_first_steps_does_not_end_the_loop_unseen(monkeypatch, is_patched):
    """The second worker has three windows of an audit while the first worker makes one step."""

    class Accelerator:
        gradient_accumulation_steps, sync_gradients = 2, True

        def accumulate(self):
            return contextlib.nullcontext()

    def script(session):
        api._script.session, owner, steps = session, type("Own", (Accelerator,), {})(), 0
        model, loader = nn.Linear(1, 1), DataLoader(torch.arange(48.0)[:, None], 4)
        session.add(model, optimizer := torch.optim.SGD(model.parameters(), 0.001))
        MicroBatchLoop(session, loader, 2)
        accelerator.patch_accumulation(type(owner), has_micro_batches=True)
        for batch in loader:
            with owner.accumulate() if is_patched else contextlib.nullcontext():
                model(batch).mean().backward()
                if not is_patched:
                    owner.sync_gradients = session.should_step()
                if owner.sync_gradients:
                    optimizer.step()
                    optimizer.zero_grad()
            if owner.sync_gradients:
                steps += 1
            if steps >= 8:
                break
        return steps

    monkeypatch.setattr(accelerator, "current", lambda: api._script.session)
    run = FakeRun(lambda step: [4, 4] if step else [8], background_audit=True)
    assert run.train(script, 2) == [6, 8] and OWN_COUNT in run.findings


@pytest.mark.parametrize(("habit", "kind"), [("by_count", "own_schedule"), ("decays", "own_update")])
def test_a_run_admits_what_shows_only_after_a_repeat(habit, kind):
    for event, expected in ("nothing", set()), ("repeat", {kind}):
        run = EVENTS[event]()
        run.train(Script(f"counts declares {habit}"), 2)
        assert kinds(run, Effect.DIFFERENCE) == expected


def test_a_declared_loop_differs_if_its_scheduler_follows_micro_batches():
    script, run = Script("declares schedules_batches", batch_size=2, window=4), FakeRun(lambda step: [4, 4])
    with pytest.raises(AssertionError, match="not close"):
        assert_as_alone(run.train(script, 2), script)
    assert kinds(run, Effect.DIFFERENCE) == {"scheduler_in_window"} and not kinds(run, Effect.UNCHECKED)


def test_a_worker_that_leaves_its_loop_in_an_audit_makes_the_run_skip_no_epoch():
    def script(session):
        api._script.session, epochs = session, []
        model, loader = nn.Linear(1, 1), DataLoader(torch.arange(48.0)[:, None], 8)
        optimizer = torch.optim.SGD(model.parameters(), 0.001)
        paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
        while paceline.steps() < 8:
            for batch in loader:
                optimizer.zero_grad()
                model(batch).mean().backward()
                optimizer.step()
                if paceline.steps() % 4 == 0:
                    break
            epochs.append(session.progress.epoch)
        return epochs[-2:]

    run = FakeRun(lambda step: [4, 4] if step >= 3 else [8], background_audit=True)
    assert run.train(script, 2) == [[0, 1]] * 2 and kinds(run, Effect.UNCHECKED) == {"other_epoch"}


def counted_steps(session, epochs=1):
    """Returns the run's step and the samples of each iteration of an undeclared loop."""
    vars(api._script).update(session=session, loop=None)
    model, loader, seen = nn.Linear(1, 1), DataLoader(torch.arange(32.0)[:, None], 8), []
    optimizer = torch.optim.SGD(model.parameters(), 0.001)
    paceline.prepare(model, optimizer, loader, depends_on_iteration_count=True)
    for _ in range(epochs):
        for batch in loader:
            optimizer.zero_grad()
            model(batch).mean().backward()
            optimizer.step()
            seen.append((session.window.step, batch.flatten().tolist()))
    return seen


def test_the_main_loop_does_not_repeat_a_step_whose_exchange_fails():
    run = FakeRun(lambda _: [8], aborts={2: 0})
    (seen,) = run.train(counted_steps, 1)
    assert [step for step, _ in seen] == [0, 1, 2, 3] and not run.repeated and OWN_COUNT not in run.findings


def test_the_next_epoch_trains_the_samples_that_the_last_step_has_missed(monkeypatch):
    def assignment(backend, step, like):
        parts = [Part(4, 0, 4), Part(3, 4, 8)] if step == 4 else [Part(step, 0, 8)]
        return Assignment(step, "synchronous", parts, exchange=backend)

    monkeypatch.setattr(FakeBackend, "assignment", assignment)
    (seen,) = FakeRun(lambda _: [8]).train(lambda session: counted_steps(session, epochs=2), 1)
    assert seen[4] == (4, [0, 1, 2, 3, 28, 29, 30, 31])


def test_the_counter_of_a_successor_is_in_doubt(monkeypatch):
    monkeypatch.setattr(Settings, "is_main_now", property(lambda _: True))
    counted_steps(session := sparse_session(range(4), rank=1))
    assert "successor's counter may differ" in session.backend.findings[OWN_COUNT]
