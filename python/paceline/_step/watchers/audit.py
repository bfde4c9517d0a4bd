"""Computes this worker's audit passes. paceline/audit plans and judges them.

An audit checks that the gradients of a batch's parts add up to the gradient of the whole batch. An audit pass is the
forward and backward pass over one part, or over the whole. The worker sends only a small sketch of its gradient.
"""

from __future__ import annotations

import contextlib
import math
import random
import time
from collections.abc import Callable, Iterable, Iterator, Sequence

import numpy
import torch
from torch.autograd.graph import Node

from paceline import _compat, _patches
from paceline._base import advice
from paceline._base.backend import AuditResult, Effect, Sketch, SketchEntry
from paceline._data.division import Iteration
from paceline._data.draws import SEED, Draws, call_seeded
from paceline._data.generators import Generators, mix_seed
from paceline._data.reader import Reader, repeatable
from paceline._state.replica import Replica
from paceline._state.stash import WeightStash
from paceline._step.gradients import GradientAverager
from paceline._step.step import Step
from paceline._step.watchers import rounding
from paceline._step.watchers.forward_writes import ForwardWrites
from paceline._step.watchers.micro_batches import MicroBatches
from paceline._step.watchers.noise import NoiseWatch
from paceline._step.watchers.sketch import sketch
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline._step.window import Kind

_MAX_ENTRIES = 16  # The limit of `protocol::Sketch`.
_BUFFER_SHARE = 0.01  # Share of a buffer that is added to its change, because a tiny change is mostly rounding.


class _AuditPass:
    """Sketches what one window would send in each of its exchanges."""

    def __init__(
        self, replica: Replica, gradients: GradientAverager, stash: WeightStash | None, has_all_iterations: bool
    ) -> None:
        model = self._model = replica.model
        self._gradients, self._has_all_iterations = gradients, has_all_iterations
        self.stash = stash
        self.result = Sketch()
        self._precision = rounding.TF32 if model.accelerators() else rounding.precision_of_cpu()
        self._buffers = [
            *(stash.buffers if stash else map(torch.clone, model.buffers())),
            *map(torch.clone, self._counters()),
        ]
        # Sketch of the gradients before the open entry's first backward pass.
        self._earlier: torch.Tensor | None = None
        self._closed = 0  # Entries that are final.
        self.is_updating = False
        self.sketch_seconds = 0.0  # Time that a real step would not spend.
        self._note_types(weight.dtype for module in model.modules for weight in module.parameters())

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        if self._earlier is None:
            self._earlier = self._sketch_gradients()
            self._note_types(dtype for node in _compat.graph_nodes(roots) for dtype in _compat.result_types(node))

    def after_backward(self, is_exchanged: bool) -> None:
        if is_exchanged:
            self._record(1.0)
        if self.stash:
            self.stash.swap_out()

    def on_exchange(self) -> None:
        self._closed, self._earlier = len(self.result.entries), None

    def before_update(self) -> None:
        """The step exchanges what is left, also gradients that were set by hand.

        But the optimizer's closure may still add to them.
        """
        if self._earlier is not None or not self._gradients.backward_passes:
            self._record(1.0 if self._gradients.backward_passes else self._gradients.factor)
        if self.stash:
            self.stash.swap_out()
            self.stash.is_updating = True

    def on_forward(self, layer: torch.nn.Module, inputs: tuple[object, ...]) -> None:
        self.is_updating = False  # The optimizer calls its closure.
        devices = {weight.device.type for weight in layer.parameters(recurse=False) if not weight.is_meta}
        self._note_types(map(torch.get_autocast_dtype, filter(torch.is_autocast_enabled, devices)))

    def note_shapes(self, _: torch.nn.Module, inputs: tuple[object, ...]) -> None:
        sizes = [value.numel() for value in inputs if isinstance(value, torch.Tensor)]
        self.result.shapes = hash((self.result.shapes, *sizes)) % 2**63

    def _note_types(self, dtypes: Iterable[torch.dtype]) -> None:
        self._precision = max([self._precision, *map(rounding.precision_of, dtypes)])

    def _record(self, factor: float) -> None:
        model, weight = self._model, self._gradients.weight
        self.result.roundoff, self.result.tolerance = self._precision
        if self._closed < _MAX_ENTRIES and math.isfinite(weight):
            with _compat.without_operator_modes():  # They would make the sketch as slow as the iteration.
                gradient = self._sketch_gradients() * factor - (0 if self._earlier is None else self._earlier)
                changes = map(_change, self._buffers, [*model.buffers(), *self._counters()])
                entry = SketchEntry(weight, _listed(gradient), _listed(sketch(changes)) if self._buffers else [])
                self.result.entries[self._closed :] = [entry]
                pairs = zip(model.names if any(entry.buffers) else (), self._buffers, model.buffers())
                self.result.changed_buffers = [name for name, old, new in pairs if _change(old, new).any()]

    def _sketch_gradients(self) -> torch.Tensor:
        began = self._gradients.work_time()
        with _compat.without_operator_modes():
            result = sketch(parameter.grad for parameter in self._model.parameters) / self._gradients.loss_scale()
        self.sketch_seconds += self._gradients.work_time() - began
        return result

    def _counters(self) -> list[torch.Tensor]:
        """No exchange averages integer buffers, so a part must change them as the whole batch does."""
        return [
            buffer
            for buffer in self._model.all_buffers().values()
            if not buffer.is_floating_point() and self._has_all_iterations
        ]


class Auditor(PhaseWatcher):
    """Answers a window's task: an audit pass with a `Sketch`, and a calibration with its time.

    An audit pass runs the loop's body without compiling or tuning, so that its size costs no time. Its random draws
    have fixed values, and its batch norms treat each sample by itself. In a script's own loop, it has the weights with
    which the audit began.
    """

    def __init__(self, parts: PhaseParts, noise: NoiseWatch, writes: ForwardWrites) -> None:
        super().__init__(parts)
        self._noise, self._writes = noise, writes
        self._audit = 0
        self._began: float | None = None  # `GradientAverager.work_time` at the start of the open task.
        self._stash: WeightStash | None = None
        self._reader: Reader | None = None
        self._pass: _AuditPass | None = None
        self._updated: set[torch.optim.Optimizer] = set()  # Optimizers that the script has called in this window.
        self._iteration = contextlib.ExitStack()
        self._micro_batches = MicroBatches(parts)
        self._changed_buffers: Sequence[str] = ()  # Those of the last pass, until a failed audit has named them.

    def close(self) -> None:
        self._close_window()
        if self._reader:
            self._reader.end_epoch()
        self._audit, self._stash, self._reader = 0, None, None

    def read(self, one: Iteration) -> object:
        batch = self._read_seeded(one)
        if self._stash:
            self._stash.follow(batch)
        return batch

    def _read_seeded(self, one: Iteration) -> object:
        """Gives a sample the same augmentation in each pass."""
        with Generators().preserved():
            if stream := self._setup.stream:
                return call_seeded(stream.read, one.indices)
            assert self._setup.loader is not None
            self._reader = self._reader or Reader(repeatable(self._setup.loader), prefetcher=self._setup.prefetcher)
            began = time.perf_counter()
            batch = self._reader.read(one.indices, iter(()))
            if self._reader.depth and self._began is not None:  # A real step has read ahead, and would not wait.
                self._began += time.perf_counter() - began
            return batch

    def begin_window(self, step: Step) -> None:
        window, audit = step.window, step.window.audit
        if audit.number != self._audit and (audit.number or window.assignment):
            self.close()
            self._audit = audit.number
        if self._changed_buffers and window.rule.audit_result >= AuditResult.DIFFERS:
            self._backend.report(Effect.NOTE, "changed_buffer", advice.changed_buffer(self._changed_buffers))
            self._changed_buffers = ()

    def begin_read(self, step: Step, one: Iteration) -> None:
        self._iteration.close()
        self._begin_pass(step)

    def begin_iteration(self, step: Step, one: Iteration) -> None:
        window, stack = step.window, self._iteration
        self._begin_pass(step)
        is_idle = window.assignment and not window.assignment.parts and not window.assignment.is_replay
        if is_idle or self._pass:
            stack.enter_context(_compat.without_compiling())
            stack.enter_context(rounding.without_tuning())
        if window.is_dry_run and not self._setup.has_own_loop:
            stack.enter_context(keeping_counters(self._replica.model.layers()))
        if audit_pass := self._pass:
            self._micro_batches.begin_pass()
            stack.enter_context(self._without_noise(audit_pass, one))
            stack.enter_context(torch.nn.modules.module.register_module_forward_pre_hook(audit_pass.on_forward))
            if one.weight and self._cursor.slices_batches:  # A whole micro-batch has the same shapes in each pass.
                stack.enter_context(torch.nn.modules.module.register_module_forward_pre_hook(audit_pass.note_shapes))
            if stash := audit_pass.stash:
                stack.enter_context(stash.in_forward_passes(round(self._setup.division.samples_of(one))))
            if window.task and window.task.dither:  # What the script computes from the true weights must stay exact.
                stack.enter_context(
                    rounding.Dither(window.task.dither, lambda: stash is not None and not stash.is_in_model)
                )

    def before_backward(self, roots: Sequence[Node | None]) -> None:
        if self._pass:
            self._micro_batches.note_backward()
            self._pass.before_backward(roots)

    def before_update(self, step: Step) -> None:
        if self._pass:
            self._pass.before_update()
            self._pass.is_updating = step.window.assignment is not None and step.has_trained

    def after_update(self, step: Step, optimizer: torch.optim.Optimizer) -> None:
        """The pass ends with the last update, because the script may then validate or sample."""
        if self._pass:
            self._pass.is_updating = False
        if self._stash:
            self._stash.is_updating = False
        self._updated.add(optimizer)
        if step.ends_window and step.window.traits.measures and self._updated.issuperset(self._replica.optimizers):
            self._send(step)

    def end_iteration(self, step: Step) -> None:
        self._iteration.close()

    def pause_window(self, step: Step) -> None:
        self._close_window()

    def leave_loop(self) -> None:
        self._iteration.close()

    def end_window(self, step: Step) -> None:
        self._micro_batches.note_step(step.window, self._gradients.joined_passes)
        self._send(step)

    def _begin_pass(self, step: Step) -> None:
        window = step.window
        if step.has_trained or self._began is not None:
            return
        if window.audit.number and window.assignment and self._setup.has_own_loop:
            self._stash = self._stash or WeightStash(self._replica.model)
            self._stash.rewind()
        if window.traits.measures:
            if window.kind is not Kind.CALIBRATION:
                self._pass = _AuditPass(
                    self._replica, self._gradients, self._stash, self._setup.division.keeps_iterations
                )
                self._gradients.on_backward = self._pass.after_backward
                self._gradients.on_exchange = self._pass.on_exchange
            self._began = self._gradients.work_time()

    def _close_window(self) -> None:
        self._iteration.close()
        self._pass, self._began, self._updated = None, None, set()
        self._gradients.on_backward = self._gradients.on_exchange = None

    def _send(self, step: Step) -> None:
        window, audit_pass, began = step.window, self._pass, self._began
        self._close_window()
        if began is None or window.task is None:
            return
        seconds = self._gradients.work_time() - began - (audit_pass.sketch_seconds if audit_pass else 0.0)
        nanoseconds = round(1e9 * seconds)
        if audit_pass and audit_pass.stash and audit_pass.stash.written:
            step.has_diverged = True
            self._writes.keep_whole(audit_pass.stash.written)
        if audit_pass:
            result = audit_pass.result
            result.audit, result.task, result.nanoseconds = window.audit.number, window.task.number, nanoseconds
            if not self._micro_batches.accepts_audit(window, self._gradients.joined_passes):
                result.entries.clear()
            self._changed_buffers = result.changed_buffers
            self._backend.send_sketch(result)
        else:
            assert self._backend.replicates
            self._backend.send_calibrated(window.task.number, nanoseconds)
        if window.is_dry_run:
            self._cursor.audits.end_dry_run()

    @contextlib.contextmanager
    def _without_noise(self, audit_pass: _AuditPass, one: Iteration) -> Iterator[None]:
        result, trained = audit_pass.result, [model for model in self._replica.model.modules if model.training]

        def is_paused() -> bool:
            """A real update and an evaluation get real random numbers."""
            return audit_pass.is_updating or not (torch.is_grad_enabled() or all(model.training for model in trained))

        def batch_norm(
            original: Callable[..., torch.Tensor],
            inputs: torch.Tensor,
            weight: torch.Tensor | None,
            bias: torch.Tensor | None,
            running_mean: torch.Tensor | None,
            running_var: torch.Tensor | None,
            is_training: bool,
            momentum: float,
            epsilon: float,
            uses_cudnn: bool,
        ) -> torch.Tensor:
            if is_training and len(inputs) > 1:  # Weight standardisation has a batch of one.
                self._noise.note_batch_norm(inputs, one)
                # Each sample's own statistics keep the scale of the activations.
                values = inputs.to(inputs if weight is None else weight)
                return torch.group_norm(values, 1, weight, bias, epsilon).to(inputs)
            return original(
                inputs, weight, bias, running_mean, running_var, is_training, momentum, epsilon, uses_cudnn
            )

        with contextlib.ExitStack() as stack:
            stack.callback(_patches.BATCH_NORM.wrap(torch, "batch_norm", batch_norm))
            stack.enter_context(Generators().preserved())
            Generators().seed(SEED)
            with Draws(is_paused) as draws:
                yield
            if draws.has_own_generator:
                self._noise.report_draws()
            if one.weight:  # The generators' next outputs reveal how many random numbers the script has drawn.
                result.draws = mix_seed(
                    random.getrandbits(32),
                    int(numpy.random.randint(2**31)),
                    int(torch.randint(2**31, (), device="cpu")),
                )


@contextlib.contextmanager
def keeping_counters(owners: Iterable[object]) -> Iterator[None]:
    """Puts back the attributes that are plain numbers.

    A module may count its calls, and alone it would have had no dry run.
    """
    before = [(owner, dict(vars(owner))) for owner in owners]
    yield
    for owner, attributes in before:
        for name in vars(owner):
            value = attributes[name] if name in attributes else getattr(type(owner), name, None)
            if type(value) in (int, float):
                vars(owner)[name] = value


def _change(old: torch.Tensor, new: torch.Tensor) -> torch.Tensor:
    share = _BUFFER_SHARE if old.is_floating_point() else 0.0
    change = new.float() - old.float() * (1 - share)
    return change.nan_to_num(0, 0, 0) * (new != old).any()


def _listed(numbers: torch.Tensor) -> list[float]:
    return [number if math.isfinite(number) else math.nan for number in numbers.float().tolist()]
