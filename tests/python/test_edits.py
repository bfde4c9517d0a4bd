"""A script that is edited before a resume goes on as if it had had its new settings from the first step."""

import types

import pytest
import torch
import fake_run  # noqa: F401, it finds the package and records the constructors
from paceline._base.environment import Settings
from paceline._state.schedules import Schedule
from paceline._step import assembly
from paceline._step.session import Session
from torch.optim import lr_scheduler as schedulers


class Decay:
    def __init__(self, length):
        self.length = length

    def __call__(self, step):
        return 1 - step / self.length


class AfterWarmUp(schedulers.LRScheduler):
    """It keeps its argument under another name, and some of its state in another scheduler."""

    def __init__(self, optimizer, length):
        self.later = schedulers.CosineAnnealingLR(optimizer, length)
        super().__init__(optimizer)

    def get_lr(self):
        if self.last_epoch > 2:
            self.later.step()
        return self.later.get_last_lr()


def in_turn(optimizer, length):
    parts = [schedulers.LinearLR(optimizer, total_iters=2), schedulers.CosineAnnealingLR(optimizer, length)]
    return schedulers.SequentialLR(optimizer, parts, [2])


SCHEDULERS = {
    "none": lambda optimizer, length: None,
    "cosine": schedulers.CosineAnnealingLR,
    "one cycle": lambda optimizer, length: schedulers.OneCycleLR(optimizer, optimizer.defaults["lr"], length),
    "function": lambda optimizer, length: schedulers.LambdaLR(optimizer, lambda step: 1 - step / length),
    "object": lambda optimizer, length: schedulers.LambdaLR(optimizer, Decay(length)),
    "in turn": in_turn,
    "own class": AfterWarmUp,
    "plateau": lambda optimizer, length: schedulers.ReduceLROnPlateau(
        optimizer, patience=2, factor=0.5, cooldown=length // 20
    ),
}


class Script:
    def __init__(self, kind, lr=0.1, length=10, weight_decay=0.0, **settings):
        model = torch.nn.Linear(2, 1)
        self.optimizer = torch.optim.SGD(model.parameters(), lr, momentum=0.9, weight_decay=weight_decay)
        self.scheduler, self.metric = SCHEDULERS[kind](self.optimizer, length), [1.0] * (kind == "plateau")
        session = Session(Settings(**settings))
        session._update_guard.guard_scheduler = lambda scheduler: Schedule(scheduler, lambda: False, lambda: False)
        session.add(model, self.optimizer, *filter(None, [self.scheduler]))
        session.setup = session._membership.describe(session.setup, session.components, 0)
        parts = session.setup, session.components, session.progress, session._update_guard, session.variables
        self.replica = assembly.make_replica(*parts)

    def train(self, steps):
        """Returns the settings of each step."""
        seen = []
        for _ in range(steps):
            seen += [self.optimizer.param_groups[0][key] for key in ("lr", "momentum", "weight_decay")]
            for schedule in self.replica.schedules:
                schedule.note_update(True)
                self.scheduler.step(*self.metric)
        return seen

    def save(self):
        return types.SimpleNamespace(weights=self.replica.weights(), state=self.replica.snapshot(0))

    def resume(self, saved):
        self.replica.restore(saved.weights, saved.state)
        return self


@pytest.mark.filterwarnings("ignore:Detected call", "ignore:Seems like")
@pytest.mark.parametrize("edit", [{}, {"lr": 0.001}, {"length": 19}, {"weight_decay": 0.1}], ids=str)
@pytest.mark.parametrize("kind", SCHEDULERS)
def test_an_edit_takes_effect(kind, edit):
    first = Script(kind)
    first.train(5)
    saved, expected = first.save(), Script(kind, **edit).train(9)[15:]
    assert kind == "none" or expected[0] != Script(kind, **edit).train(1)[0], "the scheduler has moved"
    edited = Script(kind, **edit)
    again = edited.resume(saved).save()
    assert edited.train(4) == pytest.approx(expected) and not edited.replica.kept_state
    assert Script(kind, **edit).resume(again).train(4) == pytest.approx(expected), "a second resume"
    # A run may go back to the checkpoint. Without an edit, it only names an inner scheduler that it cannot take back.
    assert edited.resume(saved).train(4) == pytest.approx(expected) or (
        kind == "own class" and edited.replica.kept_state
    )


def test_a_scheduler_that_follows_a_metric_keeps_its_state_and_gets_the_new_settings():
    first = Script("plateau")
    first.train(5)
    scheduler = Script("plateau", length=40).resume(first.save()).scheduler
    assert (scheduler.cooldown, scheduler.last_epoch, scheduler.best, scheduler.get_last_lr()) == (2, 5, 1, [0.05])


@pytest.mark.filterwarnings("ignore:Detected call", "ignore:Seems like")
def test_an_edit_does_not_bring_back_a_scheduler_that_a_hook_has_replaced():
    def with_later_scheduler(**edit):
        script = Script("cosine", **edit)
        script.scheduler = schedulers.ExponentialLR(script.optimizer, 0.5)
        script.replica.schedules[:] = [Schedule(script.scheduler, lambda: False, lambda: False)]
        return script

    first = with_later_scheduler()
    first.train(2)
    assert with_later_scheduler(length=19).resume(first.save()).train(1)[0] == pytest.approx(0.025)
    assert with_later_scheduler(lr=0.01).resume(first.save()).train(1)[0] == pytest.approx(0.0025)


def test_a_machine_that_may_differ_takes_the_settings_of_the_run_and_passes_their_origin_on():
    other = Script("none", lr=5, rank=1, accept_difference="optimizer").resume(Script("none").save())
    assert other.train(1)[0] == 0.1
    assert Script("none", lr=0.01).resume(other.save()).train(1)[0] == pytest.approx(0.01)
