"""Under a policy, a stop and a resume lose no update of a registered average."""

import io

import pytest
import torch
from paceline._engines import policy_state
from paceline._state import migrations, state
from paceline.errors import InvalidArgument
from test_policy_backend import own_loop


class Script:
    """The main worker, which gets the batches at these positions. An epoch has ten."""

    def __init__(self, monkeypatch, positions, first_state=None):
        monkeypatch.setattr(policy_state.StateBuffer, "create", lambda *_: io.BytesIO())
        self.session, servers, self.loader, self.optimizer, _ = own_loop(
            monkeypatch,
            positions,
            lambda _: 1,
            lambda model: [torch.optim.swa_utils.AveragedModel(model)],
            depends_on_iteration_count=False,
        )
        (self.average,), (self.model,) = self.session.components.averages, self.session.components.models
        self.given = []
        servers.worker.first_state, servers.worker.give_state = lambda: first_state, self.given.append

    def steps(self):
        for _ in self.loader:
            self.optimizer.step()
            self.average.update_parameters(self.model)
            yield


@pytest.mark.parametrize("later", [[8, 9], [9]], ids=["two steps", "one step"])
def test_a_resumed_average_gets_the_steps_that_it_had_missed_before_the_stop(monkeypatch, later):
    first = Script(monkeypatch, [6, 10])
    steps = first.steps()
    next(steps)
    first.session.end_window()
    packed = first.session.replica.snapshot(7, is_brief=True)
    assert first.average.n_averaged == 1
    resumed = Script(monkeypatch, [*later, 10], packed)
    list(resumed.steps())
    assert resumed.average.n_averaged == 10


def test_a_state_from_between_two_optimizers_owes_the_update_of_its_step(monkeypatch):
    first = Script(monkeypatch, [0, 1, 2, 10])
    for number, _ in enumerate(first.steps()):
        if number == 1:
            break
    policy = first.session.backend._state
    with policy.between_optimizers():
        policy.give()
    resumed = Script(monkeypatch, [*range(3, 11)], first.given[-1])
    list(resumed.steps())
    assert resumed.average.n_averaged == 10


def test_the_run_gets_the_whole_average_before_each_validation(monkeypatch):
    script = Script(monkeypatch, [0, 1, 5, 12, 17, 21, 30])
    for _ in range(3):
        list(script.steps())
    averages = [state.load(state.unpack(packed))["averages"]["states"][0] for packed in script.given]
    assert [average["state_dict"]["n_averaged"] for average in averages] == [10, 20, 30]


def test_a_state_of_a_newer_format_is_refused(monkeypatch):
    script = Script(monkeypatch, [0, 10])
    list(script.steps())
    newer = state.load(state.unpack(script.given[0])) | {"format": migrations.FORMAT + 1}
    with pytest.raises(InvalidArgument, match=f"reads formats up to {migrations.FORMAT}"):
        script.session.replica.restore(None, state.pack(newer))
