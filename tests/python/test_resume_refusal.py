"""`--resume` cannot restore a loop's variables, so a loop that may depend on them is refused."""

import contextlib
import dataclasses

import pytest
import torch
from paceline import script
from paceline._adapters import hub
from paceline._base import advice, environment, process
from paceline._base.environment import Settings
from paceline._interface.arguments import Arguments
from paceline._step import resume
from paceline._step.session import Session
from paceline.errors import InvalidArgument


@pytest.fixture
def begin(monkeypatch):
    """Returns a function that makes this process a worker, and returns a model with its optimizer and its loader."""
    with contextlib.ExitStack() as cleanup:

        def begin(**settings):
            session = Session(Settings(**settings))
            cleanup.callback(session.cleanup.close)
            monkeypatch.setattr(environment, "settings", session.settings)
            monkeypatch.setattr(advice, "caller", "script")
            monkeypatch.setattr(script, "current", lambda: session)
            monkeypatch.setattr(hub, "note_saves", lambda: None)
            model = torch.nn.Linear(2, 1)
            return model, torch.optim.SGD(model.parameters()), torch.utils.data.DataLoader(torch.ones(4, 2))

        yield begin


@pytest.mark.parametrize("policy", ["", "bsp"])
@pytest.mark.parametrize(
    "call, declaration",
    [
        (lambda objects: script.prepare(*objects), "give paceline.prepare() depends"),
        (lambda objects: script.Optimizer(objects[1], objects[0]), "give paceline.Optimizer() depends"),
        (
            lambda objects: script._script.begin_training(script.current(), "Accelerate", Arguments.sort(objects)),
            "=False) after accelerator.prepare()",
        ),
    ],
)
def test_each_kind_of_loop_is_refused_with_advice_that_fits_it(begin, policy, call, declaration):
    with pytest.raises(InvalidArgument, match="--resume cannot restore the loop's own variables") as refusal:
        call(begin(run_is_resumed=True, policy=policy))
        script.current().next_window()
    assert refusal.value.fix.startswith("keep them in `state = paceline.state(")
    assert declaration in refusal.value.fix and "--accept-difference counter" in refusal.value.fix


def test_variables_that_the_checkpoint_lacks_are_refused_unless_the_user_accepts_them(begin, monkeypatch):
    monkeypatch.setattr(resume, "saved_loop", lambda _: resume.SavedLoop(steps=500))
    script.prepare(*begin(run_is_resumed=True))
    script.state(step=0)
    with pytest.raises(InvalidArgument, match="the checkpoint of step 500 has no values for paceline.state"):
        script.current().next_window()
    accepted = Settings(run_is_resumed=True, accept_difference="counter")
    resume.check_variables(dataclasses.replace(script.current().setup, settings=accepted))


@pytest.mark.parametrize(
    "accepted, may_count, warnings", [("data", True, 1), ("data,counter", True, 0), ("", False, 0)]
)
def test_a_job_hears_at_its_first_start_that_a_restart_would_be_refused(begin, caplog, accepted, may_count, warnings):
    process.warn_once.cache_clear()
    script.prepare(*begin(resumes_on_restart=True, accept_difference=accepted), depends_on_iteration_count=may_count)
    resume.check_variables(script.current().setup)
    assert caplog.text.count("a restart of this job will be refused") == warnings
