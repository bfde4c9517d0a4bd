"""Habits of CUDA scripts. Stand-ins replace `torch.cuda`, and the kernels that only a GPU has."""

from unittest import mock

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base import transfers
from paceline._base.backend import Effect
from torch import nn
from torch.utils.data import DataLoader

GPU = torch.device("cuda", 0)


def train(session, model):
    optimizer, loader = torch.optim.SGD(model.parameters(), 0.1), DataLoader(torch.ones(16, 4), 4)
    session.add(model, optimizer)
    LoaderLoop(session, loader, 1)
    for batch in loader:
        optimizer.zero_grad()
        model(batch).mean().backward()
        optimizer.step()


def test_a_wait_for_a_gpu_does_not_spin(monkeypatch):
    cuda = mock.MagicMock()
    stream = cuda.current_stream.return_value
    stream.record_event.return_value.query.return_value = False
    monkeypatch.setattr(torch, "cuda", cuda)
    monkeypatch.setattr(transfers, "_side_stream", lambda _: stream)
    transfers.Copier().run(lambda: None, [mock.Mock(device=GPU, is_cpu=False)])
    assert stream.record_event.return_value.synchronize.called and not stream.synchronize.called
    assert stream.record_event.call_args_list == [mock.call(cuda.Event.return_value)] * 2
    assert cuda.Event.call_args_list == [mock.call(blocking=True)] * 2


class CudnnLstm(nn.LSTM):
    """Its dropout leaves PyTorch's generator as it is."""

    def forward(self, inputs):
        with torch.random.fork_rng([]):
            return super().forward(inputs[:, None])[0]


@pytest.mark.parametrize(
    "dropout, is_training, shares, differs",
    [(0.5, True, [2, 2], True), (0, True, [2, 2], False), (0.5, False, [2, 2], False), (0.5, True, [4], False)],
)
def test_the_dropout_of_cudnn_counts_as_a_random_draw(dropout, is_training, shares, differs):
    def script(session):
        train(session, CudnnLstm(4, 4, 2, dropout=dropout, batch_first=True).train(is_training))

    run = FakeRun(lambda _: shares)
    run.train(script, len(shares))
    assert ((Effect.DIFFERENCE, "random_draws") in run.findings) == differs
