"""Habits of CUDA scripts. Stand-ins replace `torch.cuda`, and the kernels that only a GPU has."""

from unittest import mock

import torch
from paceline._base import transfers

GPU = torch.device("cuda", 0)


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
