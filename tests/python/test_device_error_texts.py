"""Which exceptions are errors of the device."""

from unittest import mock

import pytest
import torch
from paceline._base import device_errors

ADVICE = (
    "\nFor debugging consider passing CUDA_LAUNCH_BLOCKING=1\nCompile with `TORCH_USE_CUDA_DSA` to enable "
    "device-side assertions.\n"
)


def raised_after(first, later):
    later.__context__ = RuntimeError(first + ADVICE)
    return later


@pytest.mark.parametrize(
    "text", ["CUDA error: unspecified launch failure", "cuDNN error: CUDNN_STATUS_EXECUTION_FAILED"]
)
def test_an_error_of_the_device_shows_behind_a_failed_cleanup(text):
    assert device_errors.find(raised_after(text, KeyError("loss"))) == text


@pytest.mark.parametrize("text", ["device-side assert triggered", "out of memory", "CUBLAS_STATUS_ALLOC_FAILED"])
def test_an_assert_and_a_lack_of_memory_explain_later_errors(text):
    assert not device_errors.find(raised_after(f"CUDA error: {text}", RuntimeError("CUDA error: unknown error")))


@pytest.mark.parametrize(
    "text",
    ["operation not permitted when stream is capturing", "operation failed due to a previous error during capture"],
)
def test_a_call_that_a_cuda_graph_cannot_capture_is_no_error_of_the_device(text):
    assert not device_errors.find(RuntimeError(f"CUDA error: {text}{ADVICE}"))


def test_a_tensor_on_the_wrong_device_is_no_error_of_that_device():
    assert not device_errors.find(
        RuntimeError("Expected all tensors to be on the same device, but found cuda:0 and cpu!")
    )


@pytest.mark.parametrize(
    "state, is_of_device",
    [("device-side assert triggered", False), ("unspecified launch failure", True), (None, True)],
)
def test_the_device_says_whether_an_assert_has_made_a_library_fail(monkeypatch, state, is_of_device):
    stream = mock.Mock(query=mock.Mock(side_effect=state and RuntimeError(f"CUDA error: {state}{ADVICE}")))
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "current_stream", lambda: stream)
    error = RuntimeError("CUDA error: CUBLAS_STATUS_EXECUTION_FAILED when calling `cublasSgemm(...)`")
    assert bool(device_errors.find(error)) == is_of_device
