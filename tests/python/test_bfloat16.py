"""The run learns whether a script computes its gradients in bfloat16."""

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from torch import nn
from torch.utils.data import DataLoader


def under_autocast(dtype=torch.bfloat16, first_step=0):
    def loss_of(model, batch, step):
        with torch.autocast("cpu", dtype, enabled=step >= first_step):
            return model(batch).float().square().mean()

    return loss_of


def with_teacher(model, batch, step):
    with torch.no_grad(), torch.autocast("cpu", torch.bfloat16):
        target = batch @ torch.ones(3, 2)
    return (model(batch) - target).square().mean()


@pytest.mark.parametrize("has_loader", [False, True])
@pytest.mark.parametrize(
    "loss_of, is_found",
    [
        (under_autocast(), True),
        (under_autocast(first_step=2), True),
        (under_autocast(first_step=9), False),
        (under_autocast(torch.float16), False),
        (with_teacher, False),
    ],
    ids=["autocast", "later", "float32", "float16", "teacher"],
)
def test_only_a_backward_pass_through_bfloat16_counts(loss_of, is_found, has_loader):
    def script(session):
        torch.manual_seed(0)
        model, loader = nn.Linear(3, 2), DataLoader(torch.ones(32, 3), 8)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        session.add(model, optimizer)
        loop = LoaderLoop(session, loader, 1) if has_loader else OwnDataLoop(session, 1)
        for step, batch in enumerate(loader):
            loss_of(model, batch if has_loader else batch[: loop.batch_size(8)], step).backward()
            optimizer.step()
            optimizer.zero_grad()

    run = FakeRun(lambda _: [5, 3])
    run.train(script, 2)
    assert run.computes_in_bfloat16 == is_found
