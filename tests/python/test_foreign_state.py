"""Tests that optimizer state from another machine is checked before it is loaded."""

import json

import conftest  # noqa: F401, it finds the package
import pytest
import safetensors.torch
import torch
from paceline import connection, optimizer_state, server_state, worker
from paceline.schedules import Schedule


class NeedsAClosure(torch.optim.AdamW):
    """No trial step can find out what this optimizer keeps."""

    def step(self, closure):
        return super().step(closure)


def make(kind, steps=0, **options):
    weight = torch.nn.Parameter(torch.ones(3, 4))
    optimizer = kind([weight], lr=0.1, **options)
    for _ in range(steps):
        weight.grad = torch.arange(12.0).view(3, 4)
        optimizer.step(lambda: 0.0)
    return optimizer


def forged(optimizer, changes):
    """Returns the optimizer's packed state with other tensors. None removes a tensor."""
    tensors = safetensors.torch.load(optimizer_state.pack([optimizer], [])) | changes
    return safetensors.torch.save({name: each for name, each in tensors.items() if each is not None})


def as_tensor(text):
    return torch.frombuffer(bytearray(text.encode()), dtype=torch.uint8)


@pytest.mark.parametrize("name", ["AdamW", "Adafactor", "Adagrad", "ASGD", "NAdam", "RMSprop", "Rprop", "NeedsAClosure"])
def test_state_that_fits_is_loaded(capsys, name):
    kind = getattr(torch.optim, name, NeedsAClosure)
    first, second = make(kind, steps=2), make(kind)
    optimizer_state.unpack(optimizer_state.pack([first], []), [second], [])
    assert capsys.readouterr().err == ""
    torch.testing.assert_close(second.state_dict()["state"], first.state_dict()["state"], rtol=0, atol=0)


FORGERIES = {
    "short": {"0/0/exp_avg": torch.zeros(1)},
    "scalar": {"0/0/exp_avg": torch.zeros(())},
    "transposed": {"0/0/exp_avg": torch.zeros(4, 3)},
    "integers": {"0/0/exp_avg": torch.zeros(3, 4, dtype=torch.int8)},
    "empty step": {"0/0/step": torch.zeros(0)},
    "negative step": {"0/0/step": torch.tensor(-1.0)},
    "other parameter": {"0/1/exp_avg": torch.zeros(3, 4)},
    "other optimizer": {"1/0/exp_avg": torch.zeros(3, 4)},
    "nested JSON": {"json": as_tensor("[" * 100_000)},
    "missing key": {"0/0/exp_avg_sq": None},
    "number for a tensor": {"json": as_tensor(json.dumps({"plain": {"0/0/exp_avg": 1}, "schedules": []}))},
}


@pytest.mark.parametrize(
    ("kind", "forgery"),
    [*((torch.optim.AdamW, each) for each in FORGERIES), (NeedsAClosure, "short"), (NeedsAClosure, "scalar")],
)
def test_state_that_does_not_fit_is_refused(capsys, kind, forgery):
    optimizer = make(kind, fused=True)
    optimizer_state.unpack(forged(make(kind, steps=1), FORGERIES[forgery]), [optimizer], [])
    assert not optimizer.state
    assert "the optimizer begins afresh" in capsys.readouterr().err


@pytest.mark.parametrize("value", ["5", None, [5], float("nan")])
def test_a_scheduler_refuses_values_of_another_type(capsys, value):
    scheduler = torch.optim.lr_scheduler.StepLR(make(torch.optim.SGD), 2)
    schedule = Schedule(scheduler, worker.Worker(connection.Run(-1, -1, 1, 2, 7, 0, 0, "nowhere")))
    snapshot = {"first": schedule._fingerprint(), "values": schedule._values() | {"/0/last_epoch": value}}
    packed = safetensors.torch.save({"json": as_tensor(json.dumps({"plain": {}, "schedules": [snapshot]}))})
    optimizer_state.unpack(packed, [], [schedule])
    assert scheduler.last_epoch == 0
    assert "the scheduler begins afresh" in capsys.readouterr().err


@pytest.mark.parametrize(("scalars", "sizes"), [([1.0, 0.0], [12, 5]), ([1.0, 0.0], [12]), ([], [12, 12])])
def test_state_of_the_servers_that_does_not_fit_is_refused(monkeypatch, capsys, scalars, sizes):
    optimizer = make(torch.optim.Adam)
    monkeypatch.setattr(server_state, "_newest", lambda *_: (scalars, [torch.zeros(size) for size in sizes]))
    tensors = {"weight": optimizer.param_groups[0]["params"][0]}
    server_state.fetch(optimizer, tensors, [{"name": "adam"}], None, lambda: 0, None)
    assert not optimizer.state
    assert "does not fit" in capsys.readouterr().err
