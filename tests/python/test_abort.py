"""Steps that abort, and steps that a worker only replays, must leave the state of the script alone."""

import dataclasses
import operator

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Effect
from test_session import SCRIPTS, Script
from torch import nn
from torch.utils.data import DataLoader

MORE = {
    "a step after a short window": Script(accumulation=4, steps_after_loop=True),
    "one short window": Script(accumulation=12),
    "a step from the last batch on": Script(accumulation=4, is_at_end=operator.ge),
    "the same with whole windows": Script(accumulation=2, is_at_end=operator.ge),
}


def assert_as_alone(script, run):
    alone = script(None)
    for own in run.train(script, 2):
        torch.testing.assert_close(own, alone, rtol=1e-4, atol=1e-5)
    assert run.repeated == set(run.aborts)
    assert not {"kept_gradients", "guessed_order"} & {kind for _, kind in run.findings}


@pytest.mark.repetitive
@pytest.mark.parametrize("name", sorted((SCRIPTS | MORE).keys() - {"break"}))
def test_aborts_and_replays_change_nothing(name):
    script = (SCRIPTS | MORE)[name]
    steps = -(-10 // script.accumulation) if script.is_told else 10
    # In the later epochs, exchange 0 of the first step is that for the order.
    aborts = {0: 0, 2: 0, 2 * steps - 1: 0, steps: 1, 2 * steps: 0}
    if not script.is_told or script.steps_after_loop:  # A step that may add to earlier gradients is irreversible.
        aborts = {0: 0, 2: 0} if script.is_told else {0: 0}
    assert_as_alone(script, FakeRun(lambda _: [5, 3], aborts, replays={1: 1, 2: 0, steps: 1, 2 * steps: 1}))


@pytest.mark.parametrize("aborts", [{}, {10: 1}])
def test_the_order_does_not_need_the_main_worker(aborts):
    """Only the main worker validates, but all seed each epoch anew."""
    assert_as_alone(Script(reseeds=True), FakeRun(lambda _: [5, 3], aborts, replays={10: 0, 20: 0}))


class Drawn(torch.utils.data.IterableDataset):
    def __iter__(self):
        return (torch.randn(3) for _ in range(32))


@dataclasses.dataclass
class Stateful:
    """Has running means, a scaler and two optimizers. It calls its scheduler at one of three places."""

    place: int = 2
    stops_at: int = -1

    def __call__(self, session):
        torch.manual_seed(0)
        model = nn.ModuleList([nn.Linear(3, 2), nn.Linear(2, 1), nn.InstanceNorm1d(1, track_running_stats=True)])
        loader = DataLoader(Drawn() if self.place else torch.randn(32, 3), 8)
        optimizers = [torch.optim.Adam(layer.parameters(), 0.1) for layer in model[:2]]
        scheduler, scaler = (
            torch.optim.lr_scheduler.StepLR(optimizers[0], 1, 0.8),
            torch.amp.GradScaler("cpu", growth_interval=2),
        )
        if session:
            session.add(model, *optimizers, scheduler, scaler)
            LoaderLoop(session, loader, 1)
        for epoch in range(2):
            for number, batch in enumerate(loader):
                self.place == 0 and scheduler.step()
                overflows = (session.progress.step if session else 4 * epoch + number) == 6
                loss = model[1](model[0](model[2](batch[:, None]))).square().mean()
                scaler.scale(loss * (torch.inf if overflows else 1)).backward()
                self.place == 1 and scheduler.step()
                for optimizer in optimizers:
                    scaler.step(optimizer)
                    optimizer.zero_grad()
                scaler.update()
                self.place == 2 and scheduler.step()
                if number == self.stops_at:
                    break
                list(DataLoader([0]) if not self.place else [])  # This draws a seed.
        return (
            model.state_dict(),
            [optimizer.state_dict()["state"] for optimizer in optimizers],
            scheduler.last_epoch,
            scaler.state_dict(),
        )


@pytest.mark.filterwarnings("ignore:.*lr_scheduler.step")
@pytest.mark.parametrize("place", range(3))
def test_only_a_commit_moves_the_state(place):
    assert_as_alone(
        Stateful(place), FakeRun(lambda _: [5, 3], {0: 0, 2: 0, 3: 0, 4: 1, 6: 0, 7: 0}, replays={2: 1, 4: 1, 5: 0})
    )


def test_an_abort_restores_the_generators():
    def draw_after(aborts):
        return FakeRun(lambda _: [8], aborts).train(lambda session: Stateful(0)(session) and torch.rand(()), 1)

    assert draw_after({1: 0}) == draw_after({})


@pytest.mark.parametrize("name, exchange", [("closure", 2), ("accumulation that prepare() does not know", 0)])
def test_a_step_that_cannot_be_repeated_is_irreversible(name, exchange):
    run = FakeRun(lambda _: [5, 3], {4: exchange})
    torch.testing.assert_close(*run.train(SCRIPTS[name], 2))
    assert not run.repeated


def test_a_loop_that_ends_in_an_aborted_step_is_not_exact():
    run = FakeRun(lambda _: [5, 3], {2: 0})
    assert [result[2] for result in run.train(Stateful(stops_at=2), 2)] == [5, 5]
    assert (Effect.DIFFERENCE, "left_loop") in run.findings


def findings_with(before_backward, aborts):
    def script(session):
        model, loader = nn.Linear(1, 1), DataLoader(torch.ones(32, 1), 8)
        optimizer = torch.optim.SGD([model.bias], 0.1)  # The weight's gradient grows, but nothing reads it.
        session.add(model, optimizer)
        session.configure(depends_on_iteration_count=False)
        LoaderLoop(session, loader, 1)
        for batch in loader:
            before_backward(optimizer)
            model(batch).mean().backward()
            optimizer.step()

    run = FakeRun(lambda _: [5, 3], aborts)
    run.train(script, 2)
    return {effect for effect, _ in run.findings} - {Effect.NOTE}


def test_an_abort_that_drops_kept_gradients_is_not_exact():
    assert findings_with(lambda _: None, {}) == {Effect.WAITS}
    assert findings_with(lambda _: None, {1: 0}) == {Effect.WAITS, Effect.DIFFERENCE}
    assert not findings_with(lambda optimizer: optimizer.zero_grad(set_to_none=False), {1: 0})


def test_a_guessed_order_is_not_called_exact():
    run = FakeRun(lambda _: [5, 3], replays={20: 0})
    torch.testing.assert_close(run.train(Script(), 2)[1], Script()(None), rtol=1e-4, atol=1e-5)
    assert (Effect.UNCHECKED, "guessed_order") in run.findings
