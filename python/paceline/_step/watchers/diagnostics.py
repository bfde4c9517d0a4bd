"""Tells the user about a loop that does something which the run cannot follow."""

from __future__ import annotations

import functools
import threading
from collections.abc import Sequence

import torch
from torch.autograd.graph import Node
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook

from paceline import _compat
from paceline._base import device_errors
from paceline._base.backend import Effect, Part, report_unchecked
from paceline._base.process import logger
from paceline._data.division import Iteration
from paceline._data.order import Order
from paceline._step.memory import report_out_of_memory
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline.errors import Error


class UnknownParameterWatch(PhaseWatcher):
    """Notices a script that trains parameters outside the replica. An audit sees no gradient of theirs."""

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._thread: threading.Thread | None = None  # The script's thread, while it trains a share.
        self._windows = 0  # Windows with a share.
        self._norms: dict[torch.Tensor, torch.Tensor] = {}  # Unknown parameters in this window's graphs.
        self._hook = register_optimizer_step_post_hook(self._on_step)

    def begin_window(self, step: Step) -> None:
        window = step.window
        has_other_workers = window.assignment is not None and window.assignment.mode != "alone"
        if self._setup.checked_batch and window.weight and has_other_workers:
            self._thread = threading.current_thread()
            self._windows += 1
        else:
            self._thread = None

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        """A script may update a parameter by hand. Reading a graph takes milliseconds, so the pauses double."""
        if not self._thread or self._windows.bit_count() != 1:
            return
        for node in _compat.graph_nodes(roots):
            leaf = getattr(node, "variable", None)
            if isinstance(leaf, torch.nn.Parameter) and not self._model.knows(leaf):
                self._norms.setdefault(leaf, leaf.detach().norm())

    def end_window(self, step: Step) -> None:
        if any(tensor.detach().norm() != before for tensor, before in self._norms.items()):
            self._report_unknown()
        self._thread, self._norms = None, {}

    pause_window = end_window

    def close(self) -> None:
        self._hook.remove()

    def _on_step(self, optimizer: Optimizer, *_: object) -> None:
        if torch.compiler.is_compiling() or self._thread is not threading.current_thread():
            return
        for group in optimizer.param_groups:
            if self._model.knows_all(group["params"]):  # This is much faster than a check of each tensor.
                continue
            if any(map(self._is_unknown_and_trained, group["params"])):
                self._report_unknown()
                return

    def _is_unknown_and_trained(self, tensor: torch.Tensor) -> bool:
        if self._model.knows(tensor):
            return False
        return isinstance(tensor, torch.nn.Parameter) and tensor.grad is not None

    def _report_unknown(self) -> None:
        text = "the script trains parameters that the run does not know, so they learn only from one worker's share"
        self._report(
            Effect.DIFFERENCE, "unknown_parameters", f"{text}. Give each new model and optimizer to paceline.prepare()"
        )


class CopyWatch(PhaseWatcher):
    """Names a sampler or stream that the run must not read ahead, and state that it could not copy.

    Both sides of an audit share these.
    """

    def __init__(self, parts: PhaseParts) -> None:
        super().__init__(parts)
        self._replicates = parts.backend.replicates  # A run under a policy is unchecked anyway.
        self._warn = functools.cache(functools.partial(report_unchecked, parts.backend))

    def begin_window(self, step: Step) -> None:
        if path := self._replica.kept_state:
            text = f"the run cannot copy {path:.200}, and a worker goes on with another value"
            self._warn("kept_state", f"{text}. Let state_dict() return what changes as numbers, arrays or tensors")

    def begin_read(self, step: Step, one: Iteration) -> None:
        order, window = self._setup.order, step.window
        if not (self._replicates and isinstance(order, Order) and window.counts):
            return
        # The script may have looked at a batch, and changed its sampler then.
        if window.index == 0 and one is window.iterations[0]:
            order.end_second_pass()
        if not order.agrees_until(window.epoch, (window.index + 1) * self._setup.division.accumulation):
            self._report_read_ahead(f"the sampler {order.adaptive} one epoch")

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        setup = self._setup
        # The run reads only from its own copy.
        if setup.stream and setup.loader is not None and _compat.has_processes(setup.loader):
            setup.stream.note_other_loop()
        if not self._replicates or setup.reader is None:
            return
        persistence = setup.reader.persistence
        if persistence and persistence.unchecked_reason:
            self._warn("persistent_processes", persistence.unchecked_reason)

    def end_loop(self) -> None:
        stream = self._setup.stream
        if self._replicates and stream and not stream.has_same_start():
            self._report_read_ahead(f"the stream {stream.adaptive} one step")

    def break_loop(self, step: Step) -> None:
        if step.window.index:  # A look at the first batch leaves the stream open.
            self.end_loop()

    def _report_read_ahead(self, what: str) -> None:
        text = (
            f"the run reads {what} ahead, and cannot get the same batches from it again. "
            "So it may train other samples than alone"
        )
        self._warn(
            "read_ahead", f"{text}. Let the batches depend only on a seed and on values that change between epochs"
        )


def exit_if_device_failed(setup: Setup, step: Step | None, steps_done: int, error: BaseException | None) -> None:
    parts = step.window.parts if step else []
    device_errors.exit_after(
        error, setup.settings.to_agent, setup.phase.training, parts[0] if parts else Part(steps_done, 0, 0)
    )


def restarts_after(setup: Setup, step: Step | None, error: BaseException) -> bool:
    """Asks for a new process if a smaller share may fit into memory. Other failures only get advice."""
    if device_errors.is_out_of_memory(error):
        samples = step.samples_at_once() if step else 0
        if step and samples > max(setup.division.min_samples, step.window.rule.min_part):
            report_out_of_memory(setup.settings, error, samples)
            return True
        logger.warning(
            "paceline: warning: a smaller part of the batch would not help. "
            "Start fewer workers on this machine, or free some memory"
        )
    return False


def advice_for(setup: Setup, step: Step | None, error: BaseException) -> str:
    """A script may rely on the size of its batches, as in `x.view(32, -1)`."""
    may_depend_on_size = not (
        isinstance(error, (OSError, ImportError, Error)) or device_errors.is_out_of_memory(error)
    )
    if not (
        step and may_depend_on_size and setup.checked_batch and any(one.weight < 1 for one in step.window.iterations)
    ):
        return ""
    if setup.has_groups:
        return "A host's part of partitioned data may be a single sample. Avoid batch norm, squeeze() and fixed sizes"
    return "The script had only a part of its batch. If it needs whole batches, add --split-batches off"
