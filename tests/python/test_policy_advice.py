"""A script in lockstep hears of ElasticBSP only if the servers can run it."""

import pytest
import torch
from fake_run import SparseBackend
from paceline._adapters.loops import LoaderLoop
from paceline._base.environment import Settings
from paceline._engines.policy_advice import why_no_servers
from paceline._step.session import Session


def advice_after_one_batch(kind, updates=1, batch_size=1):
    answers = []

    def connect(setup, enrollment, replica):
        backend = SparseBackend([0], None, enrollment.units)
        end_step = backend.end_step
        backend.end_step = lambda sample: (answers.append(why_no_servers(enrollment, replica)), end_step(sample))
        return backend

    session, model = Session(Settings(), connect), torch.nn.Linear(2, 1)
    optimizer = kind(model.parameters())
    session.add(model, optimizer)
    loader = torch.utils.data.DataLoader(torch.ones(4, 2), batch_size)
    LoaderLoop(session, loader, 1)
    for batch in loader:
        model(batch).sum().backward()
        for _ in range(updates):
            optimizer.step()
    assert optimizer.state or not updates, "the check must leave the state with the script"
    return answers[0]


def test_the_servers_can_run_an_ordinary_script():
    assert advice_after_one_batch(torch.optim.AdamW) is None


@pytest.mark.parametrize(
    "kind, updates, why",
    [
        (torch.optim.Adagrad, 1, "not Adagrad"),
        (torch.optim.Adam, 2, "this one has more"),
        (torch.optim.Adam, 0, "accumulates gradients"),
    ],
)
def test_another_script_hears_of_gradient_accumulation(kind, updates, why):
    text = advice_after_one_batch(kind, updates)
    assert why in text and "gradient_accumulation_steps=N" in text


def test_accumulation_does_not_help_with_ready_made_batches():
    assert "accumulation" not in advice_after_one_batch(torch.optim.Adagrad, batch_size=None)
