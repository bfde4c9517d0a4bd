"""GPTQ and AWQ keep their frozen weights in buffers."""

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Effect
from paceline._state.tensors import FlatModel
from torch import nn


class Quantized(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("qweight", torch.randint(16, (3, 3), dtype=torch.int32))
        self.register_buffer("scales", torch.rand(3) / 16)
        self.register_buffer("largest_input", torch.zeros(()))
        self.adapter = nn.Linear(3, 3)

    def forward(self, inputs):
        return inputs @ (self.qweight * self.scales) + self.adapter(inputs)


def test_quantized_weights_are_hashed_and_never_copied():
    layer = Quantized()
    model = FlatModel([layer])
    assert len(model.save_buffers().values()) == 1
    assert (
        list(model.all_buffers()) == model.names[: model.buffer_count] == ["largest_input"]
        and not model.inexact_tensors()
    )
    before = model.frozen.hash()
    layer.qweight[1, 1] += 1
    assert model.frozen.hash() != before
    layer.weight = nn.Parameter(torch.zeros(3, 3))
    assert "scales" in FlatModel([layer]).names


@pytest.mark.parametrize("changes_at", [None, 0, 5])
def test_a_hidden_write_to_a_frozen_buffer_is_reported(changes_at):
    def script(session):
        torch.manual_seed(0)
        model, loader = Quantized(), torch.utils.data.DataLoader(torch.randn(48, 3), 8)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        if session:
            session.add(model, optimizer)
            LoaderLoop(session, loader, 1)
        for number, batch in enumerate(loader):
            model.scales.numpy()[1] += number == changes_at
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
        return model.state_dict()

    run = FakeRun(lambda _: [5, 3])
    torch.testing.assert_close(run.train(script, 2), [script(None)] * 2)
    assert ((Effect.UNCHECKED, "frozen_buffer") in run.findings) == (changes_at is not None)
