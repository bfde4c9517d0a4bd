"""A paced device gives a model the timing of an accelerator, so that several hosts can share two cores.

The model really computes. Each layer then waits until its part of the device's time has passed. Every pass pays, also
that of an audit. The optimizer and the communication cost their real time. Work in a gradient hook can overlap with
the wait, as it does beside a GPU.
"""

import random
import time

import torch
from rows import BATCH, Cell
from torch import nn
from torch.utils.hooks import RemovableHandle

FORWARD_FRACTION = 1 / 3  # The backward pass takes the rest.
# In each period, another job may use a shared device.
LOAD_PERIOD_SECONDS, LOAD_PROBABILITY, LOAD_SLOWDOWN = 3, 0.25, 3


class PacedDevice:
    def __init__(self, cell: Cell, host: int, start: float, global_batch: int = BATCH) -> None:
        self._cell = cell
        self._global_batch = global_batch
        self._host = host
        self._start = start
        self._deadline = start
        self._random = random.Random(host)  # All methods meet the same load.
        self._is_busy: list[bool] = []  # One entry for each period.
        self._hooks: list[RemovableHandle] = []

    def seconds_for(self, samples: int) -> float:
        """Returns the time of a forward and a backward pass under the current load."""
        cell = self._cell
        batches = cell.fixed_cost + (1 - cell.fixed_cost) * samples / self._global_batch
        return batches * cell.batch_ms / 1000 * cell.slowdowns[self._host] * self._load()

    def attach(self, layers: nn.ModuleList) -> None:
        def after_layer(layer: nn.Module, inputs: tuple[torch.Tensor, ...], output: torch.Tensor) -> None:
            seconds = self.seconds_for(len(output)) / len(layers)
            backward = self._backward_fraction(len(output)) * seconds
            self._spend(seconds - backward)
            if torch.is_grad_enabled():
                if layer is layers[-1]:
                    output.register_hook(self._begin_pass)
                inputs[0].register_hook(lambda _: self._spend(backward))

        self._hooks.append(layers[0].register_forward_pre_hook(self._begin_pass))
        self._hooks.extend(layer.register_forward_hook(after_layer) for layer in layers)

    def detach(self) -> None:
        for hook in self._hooks:
            hook.remove()

    def _backward_fraction(self, samples: int) -> float:
        return 1 - FORWARD_FRACTION

    def _load(self) -> float:
        if not self._cell.is_shared:
            return 1
        period = int((time.monotonic() - self._start) / LOAD_PERIOD_SECONDS)
        while len(self._is_busy) <= period:
            self._is_busy.append(self._random.random() < LOAD_PROBABILITY)
        return LOAD_SLOWDOWN if self._is_busy[period] else 1

    def _begin_pass(self, *_: object) -> None:
        self._deadline = time.monotonic()

    def _spend(self, seconds: float) -> None:
        self._deadline += seconds
        time.sleep(max(0, self._deadline - time.monotonic()))  # The device works, and leaves the cores free.


class AccumulatingDevice(PacedDevice):
    """Gives one pass the timing of gradient accumulation over micro-batches of BATCH samples.

    Only the last micro-batch completes the gradient, so communication can overlap only with its backward pass.
    Real accumulation would add up the gradients on the CPU, which all hosts share.
    """

    def _backward_fraction(self, samples: int) -> float:
        return super()._backward_fraction(samples) * min(1, BATCH / samples)
