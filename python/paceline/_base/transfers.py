"""Copies between a device and the host. Only this module uses streams, events and pinned memory.

No test finds a race between streams, so the rule is simple: streams never wait for each other. A job begins after the
host has seen the script's stream reach it, and the script goes on after the host has seen the job end.
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, SupportsFloat

import torch


BLOCKING = "PACELINE_BLOCKING_COPIES"


def _streams(device: torch.device) -> Any:
    """Returns the device's module, such as `torch.cuda`, or None if its copies must block."""
    if device.type == "cpu" or os.environ.get(BLOCKING, "") not in ("", "0"):
        return None
    module = getattr(torch, device.type, None)
    return module if all(hasattr(module, name) for name in ("Stream", "stream", "current_stream", "device")) else None


@functools.cache
def _side_stream(device: torch.device) -> torch.Stream:
    stream: torch.Stream = _streams(device).Stream(device)
    return stream


def is_plain(tensor: torch.Tensor) -> bool:
    """Says whether the tensor is an array of float32 in the host's memory."""
    return tensor.is_cpu and tensor.dtype is torch.float32 and not tensor.is_sparse and tensor.is_contiguous()


def free_bytes(device: torch.device) -> int:
    """Returns the device's free memory. It is 0 if the device does not say, or if its copies block."""
    try:
        return int(_streams(device).mem_get_info(device)[0])
    except (AttributeError, RuntimeError):
        return 0


def _record_event(device: torch.device) -> Any:
    """A thread that waits for an ordinary CUDA event spins, and takes a core from the loader and the servers."""
    stream = _streams(device).current_stream(device)
    if device.type == "cuda":
        return stream.record_event(_streams(device).Event(blocking=True))
    return stream.record_event()


class Mark:
    """The end of the work that this thread has given to a device so far."""

    def __init__(self, device: torch.device) -> None:
        self._device = device
        self._event = _record_event(device) if _streams(device) else None

    def wait(self) -> None:
        if self._event is None and self._device.type != "cpu":
            torch.zeros(1, device=self._device).cpu()
        elif self._event is not None and not self._event.query():
            self._event.synchronize()


class Download:
    """A copy of a tensor on its way to the host. Reading it costs no wait if the host has waited for later work."""

    def __init__(self, tensor: torch.Tensor) -> None:
        self._mark = None
        if _streams(tensor.device):
            self._copy = torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu", pin_memory=True)
            self._copy.copy_(tensor.detach(), non_blocking=True)
            self._mark = Mark(tensor.device)
        else:
            self._copy = tensor.detach().clone()

    def result(self) -> torch.Tensor:
        if self._mark:
            self._mark.wait()
        self._copy = self._copy.cpu()
        return self._copy

    def __float__(self) -> float:
        return float(self.result())


def number(value: SupportsFloat) -> SupportsFloat:
    """Begins to fetch a number that may be on a device."""
    return Download(value) if isinstance(value, torch.Tensor) and not value.is_cpu else float(value)


def numbers(scalars: Sequence[torch.Tensor]) -> list[float]:
    """Returns the values of some scalars of one type, after one wait."""
    device = next((scalar.device for scalar in scalars if not scalar.is_cpu), None)
    return torch.stack([scalar.to(device) for scalar in scalars] if device else list(scalars)).tolist()


def gather(rows: Sequence[torch.Tensor]) -> list[torch.Tensor]:
    """Returns short vectors as float32 on the host, after one wait."""
    if not rows:
        return []
    device = next((row.device for row in rows if not row.is_cpu), rows[0].device)
    return list(torch.cat([row.to(device, torch.float32) for row in rows]).cpu().split([len(row) for row in rows]))


def download(tensors: Iterable[torch.Tensor]) -> Iterator[torch.Tensor]:
    """Yields each tensor on the host, while the next one crosses."""
    earlier = None
    for started in map(Download, tensors):
        if earlier:
            yield earlier.result()
        earlier = started
    if earlier:
        yield earlier.result()


def upload(tensor: torch.Tensor, device: torch.device, dtype: torch.dtype = torch.float32) -> torch.Tensor:
    """Returns the tensor on the device. PyTorch reuses a pinned buffer only after its copy has ended."""
    if not _streams(device):
        return tensor.to(dtype).to(device)
    staged = torch.empty(tensor.shape, dtype=dtype, device="cpu", pin_memory=True).copy_(tensor)
    Mark(device).wait()  # At most two buffers are in use.
    return staged.to(device, non_blocking=True)


class Copier:
    """Runs jobs that copy, in order.

    They get a thread and a side stream, so the script and its device go on computing.

    On the CPU and with blocking copies a job runs at once, unless it asks for the thread.
    """

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "paceline-copier")
        self._last: Future[None] | None = None
        self._marks: list[Mark] = []
        self._seconds = 0.0

    def start(
        self, job: Callable[[], object], tensors: Iterable[torch.Tensor | None], in_thread: bool = False
    ) -> None:
        """The job uses these tensors. Until `wait`, it must keep them alive, and nothing else may change them."""
        devices = _accelerators_of(tensors)
        self._marks = list(map(Mark, devices))
        self._submit(job, devices, in_thread)

    def _submit(self, job: Callable[[], object], devices: set[torch.device], in_thread: bool = False) -> None:
        streamed = list(filter(_streams, devices))
        if streamed or self._last or (in_thread and not devices):
            # The thread is gone when Python exits, and the run may still need the model.
            with contextlib.suppress(RuntimeError):
                self._last = self._thread.submit(_run_job, job, streamed, self._marks, self._last)
                return
        if self._marks or self._last:
            self._seconds = self.wait()
        begin = time.monotonic()
        _run_job(job, streamed, [], None)
        self._seconds += time.monotonic() - begin

    def wait(self) -> float:
        """Waits for all jobs.

        Returns the seconds that they have cost the script, without the time in which the device has computed.
        """
        for mark in self._marks:
            mark.wait()
        begin, last = time.monotonic(), self._last
        error = last.exception() if last else None
        seconds, self._seconds, self._marks, self._last = self._seconds, 0.0, [], None
        if error:
            raise error
        return seconds + time.monotonic() - begin

    def run(self, job: Callable[[], object], tensors: Iterable[torch.Tensor | None]) -> float:
        """Calls `start` and `wait`."""
        self.start(job, tensors)
        return self.wait()

    def follow_up(self, job: Callable[[], object], tensors: Iterable[torch.Tensor | None]) -> float:
        """Works like `run`, but does not wait for the script's streams. They must have had no work since `wait`."""
        self._submit(job, _accelerators_of(tensors))
        return self.wait()


def _accelerators_of(tensors: Iterable[torch.Tensor | None]) -> set[torch.device]:
    return {tensor.device for tensor in tensors if tensor is not None and not tensor.is_cpu}


def _run_job(
    job: Callable[[], object], devices: list[torch.device], marks: list[Mark], earlier: Future[None] | None
) -> None:
    if earlier:
        earlier.result()  # No job runs after a failed one.
    if not marks and not devices and not torch.is_grad_enabled():
        job()
        return
    with torch.no_grad(), contextlib.ExitStack() as stack:
        for device in devices:
            # A new thread begins on GPU 0, and would take memory there.
            stack.enter_context(_streams(device).device(device))
            stack.enter_context(_streams(device).stream(_side_stream(device)))
            stack.callback(_await_stream, device)
        for mark in marks:
            mark.wait()
        job()


def _await_stream(device: torch.device) -> None:
    """Waits for this thread's stream. Its own `synchronize` would spin."""
    Mark(device).wait()
