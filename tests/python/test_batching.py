"""A worker with little memory must train the steps of the run's first worker. One with other batches is refused."""

import contextlib
import dataclasses

import pytest
import torch
from fake_run import FakeRun
from paceline.errors import InvalidArgument
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Effect
from paceline._base.device_errors import is_out_of_memory
from test_session import Experts, Script
from torch.optim import lr_scheduler


def train(monkeypatch, first, limit=0, **changes):
    """The second worker has these changes in its script, and 5 of a batch's 8 samples."""
    run, second = FakeRun(lambda step: [3, 5]), dataclasses.replace(first, **changes)
    run.publish_batching(monkeypatch, limit)
    return run.train(lambda session: (second if session.settings.rank else first)(session), 2)


CASES = {
    "plain": (Script(), {"limit": 2}),
    "accumulation": (Script(accumulation=3), {"limit": 2}),
    "tokens": (Script(has_tokens=True), {"limit": 2}),
    "summed loss": (
        Script(accumulation=2, reduction="sum", optimizer=lambda parameters: torch.optim.SGD(parameters, 0.1)),
        {"limit": 3},
    ),
    "unused and sparse": (
        Experts(optimizer=lambda parameters: torch.optim.SGD(parameters, 0.1, momentum=0.9)),
        {"limit": 2},
    ),
}


@pytest.mark.repetitive
@pytest.mark.parametrize("name", CASES)
def test_workers_train_what_the_first_script_trains_alone(monkeypatch, name):
    first, changes = CASES[name]
    weights, *counts = first(None)
    for own, *own_counts in train(monkeypatch, first, **changes):
        assert own_counts == counts
        torch.testing.assert_close(own, weights, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("first", [Script(accumulation=3, is_told=False), Script(sets_gradients=True)])
def test_a_script_that_cannot_make_several_iterations_hears_why(monkeypatch, first):
    with pytest.raises(InvalidArgument, match="several iterations"):
        train(monkeypatch, first, limit=2)


@pytest.mark.parametrize(
    "loaded, counts_epochs, outcome", [("all", True, "refused"), ("weights", True, "unchecked"), ("all", False, "")]
)
def test_a_loop_that_lacks_the_first_scripts_checkpoint_needs_the_runs_epochs(
    monkeypatch, loaded, counts_epochs, outcome
):
    def script(session):
        model, loader, first = torch.nn.Linear(1, 1), torch.utils.data.DataLoader(torch.ones(8, 1), 8), 0
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        scheduler = lr_scheduler.ExponentialLR(optimizer, 0.5)
        if session.settings.rank == 0:
            first = 3
            model.load_state_dict(model.state_dict())
            scheduler.load_state_dict({"last_epoch": first} if loaded == "all" else {})
        session.add(model, optimizer, scheduler)
        loop = LoaderLoop(session, loader, 1)
        epoch = first if counts_epochs else loop.enter(first)
        for batch in loader:
            model(batch).mean().backward()
            optimizer.step()
        return epoch

    run = FakeRun(lambda step: [3, 5])
    run.publish_batching(monkeypatch)
    with pytest.raises(InvalidArgument, match="paceline.epochs") if outcome == "refused" else contextlib.nullcontext():
        assert run.train(script, 2) == [3, 0 if counts_epochs else 3]
    assert ((Effect.UNCHECKED, "own_checkpoint") in run.findings) == (outcome == "unchecked")


@pytest.mark.parametrize("changes", [{"batch_size": 2}, {"accumulation": 2}, {"batch_size": 2, "accumulation": 4}])
def test_a_script_with_other_batches_is_refused(monkeypatch, changes):
    with pytest.raises(InvalidArgument, match="the run has 1 x 8 samples"):
        train(monkeypatch, Script(), **changes)


def test_a_worker_prepares_while_the_first_script_still_starts(monkeypatch):
    sessions, run = {}, FakeRun(lambda step: [3, 5])
    run.publish_batching(monkeypatch)

    def script(session):
        sessions[session.settings.rank] = session
        if session.settings.rank == 0:
            run.wait(lambda: 1 in sessions and sessions[1].setup.origin)  # Worker 1 has described its script.
        return Script()(session)

    torch.testing.assert_close(*run.train(script, 2))


def test_a_lack_of_memory_is_told_from_other_errors():
    with pytest.raises(RuntimeError) as allocator:
        torch.empty(2**60, dtype=torch.uint8)
    wrapped = ValueError()
    wrapped.__cause__ = torch.OutOfMemoryError()
    assert all(map(is_out_of_memory, [allocator.value, MemoryError(), wrapped]))
    assert is_out_of_memory(RuntimeError("cuDNN error: CUDNN_STATUS_INTERNAL_ERROR_DEVICE_ALLOCATION_FAILED"))
    assert not is_out_of_memory(RuntimeError("an illegal memory access was encountered"))
