"""Times a job, and slows it down to the speed of its host."""

import contextlib
import ctypes
import itertools
import json
import os
import threading
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

import live
import torch

M_TRIM_THRESHOLD, M_MMAP_MAX = -1, -4  # From malloc.h.


class Host(NamedTuple):
    number: int
    ddp_size: int  # 1 without DDP.
    slowdown: float
    changes: list[tuple[float, float]]  # Pairs of a second and the slowdown from then on.
    throttle: str  # Path of the compiled throttle.c.

    def part_of(self, count: int) -> int:
        """Returns this host's samples or micro-batches, so that DDP makes the steps of one machine."""
        if count % self.ddp_size:
            raise ValueError(f"DDP cannot divide {count} among {self.ddp_size} hosts; choose another fleet")
        return count // self.ddp_size

    def slow_down(self, slowdown: float) -> None:
        if error := ctypes.CDLL(self.throttle).throttle(ctypes.c_double(slowdown)):
            raise OSError(error, "the host cannot be slowed down")


HOST = Host(**json.loads(os.environ["BENCH_HOST"]))


class Stopwatch:
    def __init__(self) -> None:
        self._laps: list[float] = []  # The start of the first step, and the end of each step.
        self._seconds = 0.0
        # The allocator keeps freed memory, as that of a GPU does. Fresh pages make timings noisy.
        ctypes.CDLL(None).mallopt(M_TRIM_THRESHOLD, 2**31 - 1)
        ctypes.CDLL(None).mallopt(M_MMAP_MAX, 0)
        torch.set_num_threads(1)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """All hosts enter the block together, so that no host's imports compete with another host's steps."""
        if HOST.ddp_size > 1:
            torch.distributed.barrier()
        live.wait_for_all()
        HOST.slow_down(HOST.slowdown)
        for second, slowdown in HOST.changes:
            timer = threading.Timer(second, HOST.slow_down, [slowdown])
            timer.daemon = True
            timer.start()
        self._lap_at_first_pass()
        begin = time.perf_counter()
        yield
        self._seconds = time.perf_counter() - begin
        HOST.slow_down(1)

    def lap(self) -> None:
        self._laps.append(time.perf_counter())

    @torch.no_grad()
    def report(self, held_out_loss: Callable[[], float]) -> None:
        if HOST.number == 0:
            steps = [round(end - begin, 3) for begin, end in itertools.pairwise(self._laps)]
            live.report(seconds=self._seconds, step_seconds=steps, loss=held_out_loss())

    def _lap_at_first_pass(self) -> None:
        """A callback of the Trainer could miss an audit before the first step."""

        def on_forward(*_: object) -> None:
            hook.remove()
            self.lap()

        hook = torch.nn.modules.module.register_module_forward_pre_hook(on_forward)
