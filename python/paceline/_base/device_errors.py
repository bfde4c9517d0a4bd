"""A failing GPU raises an exception, and leaves its process alive.

This module turns that exception into the loss of a worker.

A script's broken kernel raises the same errors. The run tells the two apart (paceline/cluster/device_failures.h).
"""

from __future__ import annotations

import os
import re
import sys

from paceline._base import environment, process

# PyTorch before 2.8 has no AcceleratorError, and the libraries raise a plain RuntimeError in all versions.
_OF_DEVICE = re.compile(
    r"\b(CUDA( driver| runtime| unknown)?|HIP|ECC|cuDNN|cuFFT|cusolver) error|Triton Error \[", re.IGNORECASE
)
# A bare "device-side assert" would match PyTorch's advice below each CUDA error.
_ASSERT = "device-side assert triggered"
_OF_SCRIPT = re.compile(
    f"{_ASSERT}|out of memory|_ALLOC(ATION)?_FAILED"
    "|invalid device ordinal|invalid configuration argument|_NOT_SUPPORTED|_BAD_PARAM|_INVALID_VALUE"
    "|when stream is capturing|previous error during capture"
)
# PyTorch raises a plain RuntimeError with these words: on the CPU, on Apple's GPUs, and from CUDA's libraries.
_MEMORY_SIGNS = (
    "can't allocate memory",
    "not enough memory",
    "out of memory",
    "std::bad_alloc",
    "_ALLOC_FAILED",
    "_ALLOCATION_FAILED",
)


def is_out_of_memory(error: BaseException | None) -> bool:
    """Says whether a lack of memory has caused this exception."""
    for _ in range(16):  # Causes can form a circle.
        has_sign = isinstance(error, RuntimeError) and any(sign in str(error) for sign in _MEMORY_SIGNS)
        if has_sign or isinstance(error, MemoryError) or type(error).__name__ == "OutOfMemoryError":
            return True
        error = error and error.__cause__
    return False


def find(error: BaseException | None) -> str:
    """Returns the first line of the device's error that has led to this exception, or an empty text.

    A device-side assert, a refused argument or capture, and a lack of memory are no errors of the device. Neither is
    what follows from them.
    """
    found = ""
    for _ in range(16):  # Causes can form a circle.
        text = str(error).strip() if isinstance(error, RuntimeError) else ""
        if _OF_SCRIPT.search(text):
            return ""
        if _OF_DEVICE.search(text) or type(error).__name__ == "AcceleratorError":
            found = text.partition("\n")[0][:300]
        error = error and (error.__cause__ or error.__context__)
    return "" if found and _has_failed_assert() else found


def _has_failed_assert() -> bool:
    """Asks CUDA whether a kernel has failed an assert, as it does for an index that is out of range.

    Kernels run asynchronously. So the exception often comes from a later call of cuBLAS or cuDNN, which names only
    its own failure. The question waits for no kernel, because a broken device may never finish one.
    """
    cuda = sys.modules.get("torch.cuda")
    try:
        if cuda and cuda.is_initialized():
            cuda.current_stream().query()
    except RuntimeError as error:
        return _ASSERT in str(error)
    return False


def install(settings: environment.Settings) -> None:
    """Covers the time before the first step, as in `model.cuda()`.

    Later the session knows the samples, and comes first.
    """
    if settings.to_agent >= 0:
        to_agent = os.dup(settings.to_agent)  # A worker that fails to start closes its own descriptor.
        process.at_exit(lambda error: exit_after(error, to_agent))


def exit_after(
    error: BaseException | None, to_agent: int, training: int = 0, part: tuple[int, int, int] = (0, 0, 0)
) -> None:
    """Tells the agent and ends the process, if the device has caused `error`.

    `part` is the `Part` that the script was training.

    The process does not clean up. The run must not take a replica from a broken device, and each call to that device
    may hang.
    """
    if to_agent < 0:
        return
    text = find(error)
    if not text:
        return
    from paceline import _worker

    _worker.report_device_failure(to_agent, text.encode(errors="replace"), training, *part)
    process.exit_without_cleanup()
