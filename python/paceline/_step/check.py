"""Tests whether the gradients and buffers of a batch's parts add up to those of the whole batch."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
from collections.abc import Iterator, Sequence
from typing import Any

import numpy
import torch

from paceline import _compat
from paceline._base.backend import Backend, Effect, PartRule, Verdict
from paceline._data.division import Pass
from paceline._data.draws import SEED, fixed_draws
from paceline._data.generators import Generators
from paceline._data.reader import Reader, repeatable
from paceline._state.replica import Replica
from paceline._step.gradients import GradientAverager
from paceline._step.setup import Setup

TURNS = 3  # The whole batch and two parts. The run makes as many steps meanwhile (kCheckSteps).
_COLUMNS = 61  # Numbers in the sketch of a tensor.
_FLOAT32, _TF32, _HALF = 1e-3, 1e-2, 5e-2  # Relative errors that rounding explains.
_BUFFERS = -1  # Key of the buffers, beside the numbers of the backward passes.


@dataclasses.dataclass
class _Reading:
    """What one pass has shown."""

    sketches: dict[int, torch.Tensor] = dataclasses.field(default_factory=dict)
    weights: dict[int, float] = dataclasses.field(default_factory=dict)  # Weights that an exchange would give them.
    generators: str = ""  # States after the pass. They differ if the script draws for each sample.


class SliceCheck:
    """Runs the loop's body on one batch and on two parts of it, in turns that change nothing, and reports a `Verdict`.

    A script may initialise buffers from its first batch, so the later turns begin with the buffers that the first one has left.
    Only if the parts do not add up, or change buffers, does a fourth turn repeat the whole batch. That tells noise from a wrong loss.
    """

    def __init__(self, setup: Setup, backend: Backend, replica: Replica, gradients: GradientAverager) -> None:
        self._setup, self._backend, self._replica, self._gradients = setup, backend, replica, gradients
        self._passes: list[Pass] = []  # The measured pass of each turn. Empty unless a check is open.
        self._readings: list[_Reading] = []
        self._reading = _Reading()  # of the present turn
        self._buffers: list[torch.Tensor] = []
        self._reader: Reader | None = None
        self._open: contextlib.ExitStack | None = None
        self._tolerance = _FLOAT32 if replica.model.parameters[0].is_cpu else _TF32
        if setup.checked_batch and not (setup.order and replica.optimizers):
            self._give_up(f"paceline.prepare() got no {'optimizer' if setup.order else 'DataLoader'}")

    @property
    def passes(self) -> list[Pass]:
        """The measured passes from the present turn on."""
        return self._passes[len(self._readings) :]

    def begin(self, rule: PartRule) -> None:
        """The sizes of the parts have no common divisor if possible. Otherwise their labels could be in proportion by chance."""
        setup = self._setup
        assert setup.order
        self.cancel()
        batch = setup.order.any_batch(self._replica.progress.epoch)[: setup.cutter.limit or None]
        size = len(batch)
        cuts = [each for each in range(rule.least, size // 2 + 1) if each % rule.multiple == 0]
        if not cuts:
            return self._give_up("the first batch is too small")
        cut = min(cuts, key=lambda each: (each == 1, math.gcd(each, size), abs(3 * each - size)))
        parts = (Pass(each, len(each) / size, updates=False, whole=batch) for each in (batch[:cut], batch[cut:]))
        self._passes = [Pass(batch, 1.0, updates=False), *parts]

    def cancel(self) -> None:
        self.end_pass()
        if self._reader:
            self._reader.end_epoch()
        self._passes, self._readings, self._buffers, self._reader = [], [], [], None

    def read(self, one: Pass) -> Any:
        """Returns the same samples in each turn, whatever the augmentation draws."""
        if stream := self._setup.stream:
            with fixed_draws():
                return stream.read(one.indices)
        assert self._setup.loader is not None
        self._reader = self._reader or Reader(repeatable(self._setup.loader), prefetcher=self._setup.prefetcher)
        with torch.random.fork_rng([]):
            return self._reader.read(one.indices, iter(()))

    def begin_pass(self, one: Pass) -> None:
        self.end_pass()
        if self.passes and one is self.passes[0]:
            self._open = contextlib.ExitStack()
            self._open.enter_context(self._without_noise())
            self._open.enter_context(self._measuring())

    def end_pass(self) -> None:
        if self._open:
            self._open.close()
            self._open = None

    def end_turn(self) -> None:
        self.end_pass()
        self._readings.append(self._reading)
        if self.passes:
            return
        first, *parts = self._readings[:TURNS]
        whole = self._readings[-1] if len(self._readings) > TURNS else first
        if not any(each.nan_to_num(0, 0, 0).any() for key, each in whole.sketches.items() if key != _BUFFERS):
            return self._give_up("the gradient of the first batch is zero or not finite")
        verdict = self._compare(whole, parts)
        changes_buffers = any(_BUFFERS in each.sketches for each in parts)
        if whole is first and (verdict is Verdict.DIFFERS or changes_buffers):
            self._passes.append(dataclasses.replace(self._passes[0]))
        elif verdict is not Verdict.DIFFERS and self._adds_up(whole, parts, _BUFFERS):
            self._report(verdict, "")
        elif any(each.generators != whole.generators for each in parts) or not self._repeats(first, whole):
            self._give_up("the script computes something else each time that it gets the same samples")
        elif verdict is Verdict.DIFFERS:
            self._refuse(
                "another gradient", "If the loss is a mean over n labels, call paceline.weight(n) before backward(). Otherwise use"
            )
        else:
            self._refuse("other buffers", "Use")

    @contextlib.contextmanager
    def _without_noise(self) -> Iterator[None]:
        with Generators().preserved(), _compat.without_compiling(), fixed_draws(), contextlib.ExitStack() as undo:
            Generators().seed(SEED)
            for layer in (each for module in self._replica.model.modules for each in module.modules()):
                if isinstance(layer, torch.nn.RNNBase):
                    undo.callback(setattr, layer, "dropout", layer.dropout)
                    layer.dropout = 0.0
            yield

    @contextlib.contextmanager
    def _measuring(self) -> Iterator[None]:
        model, reading = self._replica.model, _Reading()
        self._reading = reading
        if self._readings:
            _compat.copy_all(list(model.all_buffers().values()), self._buffers)
        before = [each.clone() for each in model.buffers()]
        with torch.nn.modules.module.register_module_forward_pre_hook(self._on_forward), contextlib.ExitStack() as hooks:
            for number, each in enumerate(model.parameters):
                if each.requires_grad:
                    hooks.enter_context(each.register_hook(functools.partial(self._on_gradient, number)))
            yield
        if not all(map(torch.equal, before, model.buffers())):
            changes = [_sketch(torch.where(new == old, 0, new - old)) for old, new in zip(before, model.buffers())]
            reading.sketches[_BUFFERS], reading.weights[_BUFFERS] = torch.stack(changes), self._gradients.weight
        if not self._readings:
            self._buffers = [each.clone() for each in model.all_buffers().values()]
        reading.generators = repr([each.tolist() if torch.is_tensor(each) else each for each in Generators().states()])

    def _on_forward(self, layer: torch.nn.Module, _: object) -> None:
        for each in layer.parameters(recurse=False):
            self._replica.averages.note_use(each)
            if each.dtype.itemsize < 4 or (not each.is_meta and torch.is_autocast_enabled(each.device.type)):
                self._tolerance = _HALF

    def _on_gradient(self, number: int, gradient: torch.Tensor | None) -> None:
        reading, key = self._reading, self._gradients.backward_passes
        if key not in reading.sketches:
            reading.sketches[key] = torch.zeros(len(self._replica.model.parameters), _COLUMNS, dtype=torch.float64, device="cpu")
        if gradient is not None:
            reading.sketches[key][number] += _sketch(gradient) / self._gradients.loss_scale()
        reading.weights[key] = self._gradients.weight

    def _compare(self, whole: _Reading, parts: Sequence[_Reading]) -> Verdict:
        keys = {key for each in (whole, *parts) for key in each.sketches} - {_BUFFERS}
        if all(self._adds_up(whole, parts, key) for key in keys):
            return Verdict.MEAN
        is_sum = self._setup.loss_reduction == "mean" and all(self._adds_up(whole, parts, key, is_sum=True) for key in keys)
        return Verdict.SUM if is_sum else Verdict.DIFFERS

    def _repeats(self, first: _Reading, again: _Reading) -> bool:
        """A first pass that has changed buffers need not give the same gradient again."""
        return _BUFFERS in first.sketches or self._compare(first, [again]) is not Verdict.DIFFERS

    def _adds_up(self, whole: _Reading, parts: Sequence[_Reading], key: int, is_sum: bool = False) -> bool:
        parts = [each for each in parts if each.weights.get(key)]
        if not parts or key not in whole.sketches:
            return not parts and key == _BUFFERS
        total = sum(each.weights[key] for each in parts)
        terms = torch.stack([each.sketches[key] * (1 if is_sum else each.weights[key] / total) for each in parts])
        counts = whole.sketches[key].isfinite()
        if self._replica.scales_loss:  # Its first gradients overflow in places.
            counts &= terms.isfinite().all(0)
        error = (terms.sum(0) - whole.sketches[key])[counts].norm()
        return bool(counts.any() and error.isfinite() and error <= self._tolerance * terms.abs().sum(0)[counts].norm())

    def _give_up(self, why: str) -> None:
        text = f"the run has not checked that the parts of a batch add up to the whole, because {why}"
        self._report(Verdict.UNDECIDED, f"{text}. With --split-batches off, each batch stays whole")

    def _refuse(self, what: str, fix: str) -> None:
        setup = self._setup
        found = f"the parts of a batch give {what} than the whole batch"
        if not (setup.split_batches or setup.settings.split_batches == "on"):
            text = f"{found}, so each batch stays whole. {fix} gradient accumulation, or slice all the same with --split-batches on"
            self._backend.report(Effect.MULTIPLE, "sliced_loss", text, setup.division.batch_size)
        self._report(Verdict.DIFFERS, f"the run has sliced batches, but {found}. {fix} --split-batches off")

    def _report(self, verdict: Verdict, text: str) -> None:
        self.cancel()
        self._backend.report(Effect.CHECKED, "slicing", text, verdict)


def _sketch(tensor: torch.Tensor) -> torch.Tensor:
    """Adds up rows with fixed random signs. That is linear, and keeps the norm on average."""
    flat = tensor.detach().to_dense().reshape(-1).float()
    rows = torch.cat([flat, flat.new_zeros(-len(flat) % _COLUMNS)]).view(-1, _COLUMNS)
    signs = torch.from_numpy(numpy.random.default_rng(SEED).integers(2, size=(len(rows), 1)) * 2 - 1)
    return rows.mul_(signs.to(rows)).sum(0).cpu().double()
