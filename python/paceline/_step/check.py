"""Tests whether the gradients and buffers of a batch's parts add up to those of the whole batch."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy
import torch

from paceline import _compat, _patches
from paceline._base.backend import Backend, Effect, PartRule, Verdict
from paceline._data.division import Pass
from paceline._data.draws import SEED, fixed_draws
from paceline._data.generators import Generators
from paceline._data.reader import Reader, repeatable
from paceline._state.replica import Replica
from paceline._state.tensors import sample_of
from paceline._step.cursor import CHECK_TURNS
from paceline._step.gradients import GradientAverager
from paceline._step.graphs import Term, terms_of
from paceline._step.probe import GradientProbe
from paceline._step.setup import Setup
from paceline._step.step import Step
from paceline._step.watcher import Watcher

_COLUMNS = 61  # Numbers in the sketch of a tensor.
_FLOAT32, _TF32, _HALF = 1e-3, 1e-2, 5e-2  # Relative errors that rounding explains.
_SMALL_ERROR = 1e-2  # Largest relative error of the gradient with which the run still slices.
_BUFFERS = -1  # Key of the buffers, beside the numbers of the backward passes.
_UNSHARED = -2  # Key of the changes that no exchange averages: those of integer buffers, and those after the last backward pass.
_MOST_TERMS = 6  # Each one costs a backward pass.
_TERM_FLOOR = 0.2  # Least size of a term without its factor, as a share of the loss's gradient.
_NUDGE = 0.02  # Upper bound for the values that replace a matrix of zeros.
UNEVEN = "the run cannot combine the parts of a batch for this loss, which has class weights or ignored labels"

_Key = int | tuple[int, ...]  # A term has a tuple.


@dataclasses.dataclass
class _Reading:
    """What one pass has shown."""

    probe: GradientProbe
    sketches: dict[_Key, torch.Tensor] = dataclasses.field(default_factory=dict)
    weights: dict[_Key, float] = dataclasses.field(default_factory=dict)  # Weights that an exchange would give them.
    factors: dict[_Key, float] = dataclasses.field(default_factory=dict)  # Factors that the sketches of the terms lack.
    generators: str = ""  # States after the pass. They differ if the script draws for each sample.
    draws: int = 0  # Draws that have got fixed values, up to the last gradient.

    def has_term(self, key: _Key) -> bool:
        return key in self.factors and key in self.sketches and bool(self.sketches[key].isfinite().all())

    def scaled(self, whole: _Reading) -> _Reading:
        """Gives each term its factor, relative to that in the whole batch."""
        terms = {key: self.sketches[key] * self.factors[key] / factor for key, factor in whole.factors.items() if self.has_term(key)}
        return dataclasses.replace(self, sketches=self.sketches | terms)


class SliceCheck(Watcher):
    """Runs the loop's body on one batch and on two parts of it, in turns that change nothing, and reports a `Verdict`.

    A script may initialise buffers from its first batch, so the later turns begin with the buffers that the first one has left.
    Only if the parts differ from the whole, or change buffers, does a fourth turn repeat the whole batch. That tells noise from a fault.
    Matrices of zeros hide what comes after them, so they get small values. Small terms of a loss get their own backward passes.
    """

    def __init__(self, setup: Setup, backend: Backend, replica: Replica, gradients: GradientAverager, on_norm: Callable[[], None]) -> None:
        self._setup, self._backend, self._replica, self._gradients = setup, backend, replica, gradients
        self._passes: list[Pass] = []  # The measured pass of each turn. Empty unless a check is open.
        self._readings: list[_Reading] = []
        self._probing = contextlib.ExitStack()  # It lasts for a turn, because the optimizer may step in a later pass.
        self._on_norm = on_norm
        self._buffers: list[torch.Tensor] = []  # Values after the first turn.
        self._exchanged: list[torch.Tensor] = []  # Values at the last backward pass.
        self._layers: set[torch.nn.Module] = set()  # Layers that the first turn has called, also outside the model.
        self._state: dict[tuple[torch.nn.Module, str], torch.Tensor] = {}  # Samples of what a forward pass must not change.
        self._zeros: list[torch.Tensor] = []
        self._doubt = ""
        self.is_inexact = False  # Whether the weigher knows that the parts cannot add up, whatever this batch shows.
        self.advise: Callable[[], None] = lambda: None  # Tells the user how the parts may add up.
        self._reader: Reader | None = None
        self._open: contextlib.ExitStack | None = None
        self._tolerance = _FLOAT32 if all(device.type == "cpu" for device in replica.model.devices()) else _TF32
        if setup.checked_batch and not (setup.order and replica.optimizers):
            self._give_up(f"paceline.prepare() got no {'optimizer' if setup.order else 'DataLoader'}")

    @property
    def passes(self) -> list[Pass]:
        """The measured passes from the present turn on."""
        return self._passes[len(self._readings) :]

    @property
    def accepts_small_error(self) -> bool:
        """Whether the run prefers a small error to whole batches. If each worker can get a micro-batch, whole ones leave nobody idle."""
        settings, division = self._setup.settings, self._setup.division
        return not settings.exact and (division.keeps_passes or division.accumulation < max(2, settings.size))

    def begin(self, rule: PartRule, batch: Any) -> None:
        """The sizes of the parts have no common divisor if possible. Otherwise their labels could be in proportion by chance."""
        self.cancel()
        batch = batch[: self._setup.cutter.limit or None]
        size = len(batch)
        cuts = [position for position in range(rule.least, size // 2 + 1) if position % rule.multiple == 0]
        if not cuts:
            return self._give_up("the batch is too small")
        cut = min(cuts, key=lambda position: (position == 1, math.gcd(position, size), abs(3 * position - size)))
        parts = (Pass(indices, len(indices) / size, updates=False, whole=batch) for indices in (batch[:cut], batch[cut:]))
        self._passes = [Pass(batch, 1.0, updates=False), *parts]
        matrices = (weight for weight in self._replica.model.parameters if weight.ndim > 1)
        self._zeros = [weight for weight in matrices if not (weight.detach()[:1].any() or weight.any())]  # The first row mostly decides.

    def cancel(self) -> None:
        self.end_pass()
        self._probing.close()
        if self._reader:
            self._reader.end_epoch()
        self._passes, self._readings, self._buffers, self._reader = [], [], [], None
        self._layers, self._doubt = set(), ""

    def read(self, one: Pass) -> Any:
        """Returns the same samples in each turn, whatever the augmentation draws."""
        if stream := self._setup.stream:
            with fixed_draws():
                return stream.read(one.indices)
        assert self._setup.loader is not None
        self._reader = self._reader or Reader(repeatable(self._setup.loader), prefetcher=self._setup.prefetcher)
        with torch.random.fork_rng([]):
            return self._reader.read(one.indices, iter(()))

    def begin_pass(self, step: Step, one: Pass) -> None:
        if self.passes and one is self.passes[0]:
            self._probing.close()
            self._reading = _Reading(GradientProbe(self._replica.model.parameters, self._gradients.loss_scale))
            self._reading.probe.attach(self._probing)
            self._open = contextlib.ExitStack()
            self._open.enter_context(self._without_noise())
            self._open.enter_context(self._measuring())

    def before_backward(self, roots: Sequence[Any]) -> None:
        if not self._open:
            return
        self._exchanged = [buffer.clone() for buffer in self._replica.model.buffers()]
        before, self._state = self._state, {}
        for (layer, name), new in self._read_state().items() if before else ():
            if (old := before.get((layer, name), new)).shape == new.shape and not torch.allclose(old, new, 1e-5, 0, equal_nan=True):
                what = f"the forward pass changes {type(layer).__name__}.{name}, and the workers do not average that change"
                self._doubt = f"{what}. Make it a persistent buffer of a model that paceline.prepare() gets"
        self._measure_terms(terms_of(roots))

    def after_update(self, step: Step) -> None:
        if step.turn.is_check and self._gradients.backward_passes:
            self._reading.probe.note_update()
        elif self._open:  # The script sets its gradients by hand, and a real step would exchange them now.
            for number, parameter in enumerate(self._replica.model.parameters):
                self._note_gradient(0, number, parameter.grad, self._gradients.factor)

    def end_pass(self, step: Step | None = None) -> None:
        if self._open:
            self._open.close()
            self._open = None

    def end_turn(self, step: Step) -> None:
        if not step.turn.is_check:
            return
        self._probing.close()
        self._readings.append(self._reading)
        if not self.passes:
            self._judge()

    def keep_whole(self, found: str, positions: int, fix: str = "") -> None:
        """Asks for parts that are multiples of `positions`, unless the user insists on slicing."""
        if not (self._setup.split_batches or self._setup.settings.split_batches == "on"):
            fix = fix or "Use gradient accumulation, or slice all the same with --split-batches on"
            self._backend.report(Effect.MULTIPLE, "sliced_loss", f"{found}, so each batch stays whole. {fix}", positions)

    def _judge(self) -> None:
        first, *parts = self._readings[:CHECK_TURNS]
        whole = self._readings[-1] if len(self._readings) > CHECK_TURNS else first
        if self.is_inexact and self._compare(whole, parts) is not Verdict.CLOSE:
            self.keep_whole(UNEVEN, self._setup.division.batch_size)
        if not any(sketch.nan_to_num(0, 0, 0).any() for key, sketch in whole.sketches.items() if key not in (_BUFFERS, _UNSHARED)):
            return self._give_up("the gradient of the first batch is missing, zero or not finite")
        verdict, division = self._compare(whole, parts), self._setup.division
        is_scaled_alike = all(part.probe.agrees_with(whole.probe) for part in parts)
        adds_up = verdict is not Verdict.DIFFERS and is_scaled_alike and not self._error(parts[0], parts[1:], _UNSHARED)
        if whole is first and (not adds_up or any(_BUFFERS in part.sketches for part in parts) or self._has_extra_draws()):
            return self._passes.append(dataclasses.replace(self._passes[0]))
        if first.draws > whole.draws:
            text = "the script may keep random numbers from its first batch, and the check of slicing has made them constant on a worker"
            self._backend.report(Effect.UNCHECKED, "kept_draws", f"{text}. Draw them before the training loop")
        if not is_scaled_alike:  # Whole micro-batches would not help.
            found = "after backward() the script changes the gradient of each part differently"
            self._refuse(found, division.units, "Scale the loss instead")
        elif adds_up and not self._error(whole, parts, _BUFFERS):
            self._accept(verdict, self._gradient_error(whole, parts))
        elif any(part.generators != whole.generators for part in parts) or not self._repeats(first, whole):
            self._give_up("the script computes something else each time that it gets the same samples")
        elif verdict is Verdict.DIFFERS:
            self._refuse("the parts of a batch give another gradient than the whole batch", division.batch_size)
            self.advise()
        else:
            self._refuse("the parts of a batch give other buffers than the whole batch", division.batch_size)

    def _has_extra_draws(self) -> bool:
        """Says whether the first turn has drawn more often than the parts explain. A script may draw once for each sample."""
        whole, small, large = (reading.draws for reading in self._readings)
        _, small_size, large_size = (len(one.indices) for one in self._passes)
        return whole > large + (large - small) * small_size / max(1, large_size - small_size)

    @contextlib.contextmanager
    def _without_noise(self) -> Iterator[None]:
        with Generators().preserved(), _compat.without_compiling(), fixed_draws() as self._draws, contextlib.ExitStack() as undo:
            Generators().seed(SEED)
            undo.callback(_patches.BATCH_NORM.wrap(torch, "batch_norm", self._batch_norm))
            generator = torch.Generator().manual_seed(SEED)
            for parameter in self._zeros:
                nudge = (torch.rand(parameter.shape, generator=generator, device="cpu") * _NUDGE).to(parameter)
                parameter.data.add_(nudge)
                undo.callback(lambda parameter, nudge: parameter.data.sub_(nudge), parameter, nudge)
            yield

    def _batch_norm(self, usual: Callable[..., Any], inputs: torch.Tensor, weight: Any, bias: Any, *args: Any) -> Any:
        mean, variance, is_training, *rest = args
        if is_training and len(inputs) > 1:  # Weight standardisation has a batch of one.
            self._on_norm()
        if mean is None:
            mean = (inputs if weight is None else weight).new_zeros(inputs.shape[1])
            variance = mean + 1
        return usual(inputs, weight, bias, mean, variance, False, *rest)

    @contextlib.contextmanager
    def _measuring(self) -> Iterator[None]:
        model, reading = self._replica.model, self._reading
        if self._readings:
            _compat.copy_all(list(model.all_buffers().values()), self._buffers)
        before = self._exchanged = [buffer.clone() for buffer in model.buffers()]
        self._state = self._read_state() if self._readings else {}
        with torch.nn.modules.module.register_module_forward_pre_hook(self._on_forward), contextlib.ExitStack() as hooks:
            for number, parameter in enumerate(model.parameters):
                if parameter.requires_grad:
                    hooks.enter_context(_compat.before_accumulation(parameter, functools.partial(self._on_gradient, number)))
            yield
        self._note_changes(_BUFFERS, before, model.buffers(), self._gradients.weight)
        if self._readings:
            counts = [(old, new) for old, new in zip(self._buffers, model.all_buffers().values()) if not new.is_floating_point()]
            self._note_changes(_UNSHARED, self._exchanged + [old for old, _ in counts], model.buffers() + [new for _, new in counts], 1.0)
        else:
            self._buffers = [buffer.clone() for buffer in model.all_buffers().values()]
        reading.generators = repr([state.tolist() if torch.is_tensor(state) else state for state in Generators().states()])

    def _note_changes(self, key: int, before: list[torch.Tensor], after: list[torch.Tensor], weight: float) -> None:
        if not all(map(torch.equal, before, after)):
            changes = [_sketch(torch.where(new == old, 0, new.float() - old.float())) for old, new in zip(before, after)]
            self._reading.sketches[key], self._reading.weights[key] = torch.stack(changes), weight

    def _read_state(self) -> dict[tuple[torch.nn.Module, str], torch.Tensor]:
        """Samples the parameters, and the buffers that do not travel."""
        shared = {buffer.data_ptr() for buffer in self._replica.model.buffers()}
        layers = {inner for layer in self._layers for inner in layer.modules()}
        named = ((layer, *pair) for layer in layers for pair in (*layer.named_parameters("", False), *layer.named_buffers("", False)))
        return {
            (layer, name): sample_of(tensor).float()
            for layer, name, tensor in named
            if _is_plain(tensor) and tensor.data_ptr() not in shared
        }

    def _measure_terms(self, terms: list[Term]) -> None:
        """The script's own backward pass shows the term with the largest factor. Many terms are grouped by their factors."""
        groups: dict[float, list[Term]] = {}
        for number, term in enumerate(terms):
            groups.setdefault(number if len(terms) <= _MOST_TERMS else term.factor, []).append(term)
        largest = max(groups.values(), key=lambda members: abs(members[0].factor), default=[])
        trained = {index: parameter for index, parameter in enumerate(self._replica.model.parameters) if parameter.requires_grad}
        for number, group in enumerate(list(groups.values())[:_MOST_TERMS]):
            if group is largest or not group[0].factor:
                continue
            key = self._gradients.backward_passes, len(terms), number
            seeds = [self._gradients.loss_scale() / torch.tensor(math.prod(map(float, term.divisors), start=1.0)) for term in group]
            with contextlib.suppress(RuntimeError):  # Reentrant checkpointing allows no such pass.
                found = torch.autograd.grad([term.edge for term in group], [*trained.values()], seeds, retain_graph=True, allow_unused=True)
                for index, gradient in zip(trained, found):
                    self._note_gradient(key, index, gradient, self._gradients.factor)
                self._reading.factors[key] = group[0].factor / self._gradients.loss_scale()
                del found  # The next term needs the memory.

    def _on_forward(self, layer: torch.nn.Module, _: object) -> None:
        if not self._readings:
            self._layers.add(layer)
        for parameter in layer.parameters(recurse=False):
            self._replica.averages.note_use(parameter)
            if parameter.dtype.itemsize < 4 or (not parameter.is_meta and torch.is_autocast_enabled(parameter.device.type)):
                self._tolerance = _HALF

    def _on_gradient(self, number: int, gradient: torch.Tensor) -> torch.Tensor:
        self._note_gradient(self._gradients.backward_passes, number, gradient)
        return gradient

    def _note_gradient(self, key: _Key, number: int, gradient: torch.Tensor | None, factor: float = 1.0) -> None:
        reading = self._reading
        if key not in reading.sketches:
            reading.sketches[key] = torch.zeros(len(self._replica.model.parameters), _COLUMNS, dtype=torch.float64, device="cpu")
        if gradient is not None:
            reading.sketches[key][number] += _sketch(gradient) * factor / self._gradients.loss_scale()
        reading.weights[key], reading.draws = self._gradients.weight, self._draws.count

    def _compare(self, whole: _Reading, parts: Sequence[_Reading]) -> Verdict:
        if not (error := self._gradient_error(whole, parts)):
            return Verdict.DIFFERS if self.is_inexact else Verdict.MEAN
        if self._setup.loss_reduction == "mean" and not self._gradient_error(whole, parts, is_sum=True):
            return Verdict.SUM
        return Verdict.CLOSE if error <= _SMALL_ERROR and self.accepts_small_error else Verdict.DIFFERS

    def _gradient_error(self, whole: _Reading, parts: Sequence[_Reading], is_sum: bool = False) -> float:
        """A term's factor may follow the size of the batch, or a counter of the loop. So the term may add up with it or without it."""
        readings = whole, *parts
        passes = {key for reading in readings for key in reading.sketches if isinstance(key, int) and key >= 0}
        terms = [key for key in whole.factors if all(reading.has_term(key) for reading in readings)]
        scaled = [part.scaled(whole) for part in parts]
        return max(self._error(whole, parts, key, is_sum) and self._error(whole, scaled, key, is_sum) for key in (0, *passes, *terms))

    def _repeats(self, first: _Reading, again: _Reading) -> bool:
        """A first pass that has changed buffers need not give the same gradient again."""
        return _BUFFERS in first.sketches or not self._gradient_error(first, [again])

    def _error(self, whole: _Reading, parts: Sequence[_Reading], key: _Key, is_sum: bool = False) -> float:
        """Returns the relative error of the parts, or 0 if rounding explains it. That of a term is relative to the whole gradient."""
        parts = [part for part in parts if part.weights.get(key)]
        if not parts or key not in whole.sketches:
            return 0.0 if not parts and (key == _BUFFERS or key not in whole.sketches) else math.inf
        total = sum(part.weights[key] for part in parts)
        terms = torch.stack([part.sketches[key] * (1 if is_sum else part.weights[key] / total) for part in parts])
        counts = whole.sketches[key].isfinite()
        if self._replica.scales_loss:  # Its first gradients overflow in places.
            counts &= terms.isfinite().all(0)
        error = (terms.sum(0) - whole.sketches[key])[counts].norm()
        size = terms.abs().sum(0)[counts].norm()
        norm = whole.sketches.get(key[0] if isinstance(key, tuple) else key, whole.sketches[key]).nan_to_num(0, 0, 0).norm()
        if isinstance(key, tuple):  # The gradient of a term may be nothing but rounding errors.
            size += _TERM_FLOOR * norm
        if not (counts.any() and error.isfinite()):
            return math.inf
        return 0.0 if error <= self._tolerance * size else float(error / norm) * abs(whole.factors.get(key, 1.0))

    def _accept(self, verdict: Verdict, error: float) -> None:
        if self._doubt:
            self._backend.report(Effect.UNCHECKED, "slicing", self._doubt)
        text = f"slicing has changed the gradient of a checked batch by {100 * error:.2g} %. With --exact, such batches stay whole"
        self._report(verdict, text if verdict is Verdict.CLOSE else "")

    def _give_up(self, why: str) -> None:
        text = f"the run has not checked that the parts of a batch add up to the whole, because {why}"
        self._report(Verdict.UNDECIDED, f"{text}. With --split-batches off, each batch stays whole")

    def _refuse(self, found: str, positions: int, fix: str = "") -> None:
        self.keep_whole(found, positions, fix)
        self._report(Verdict.DIFFERS, f"the run has sliced batches, but {found}. Use --split-batches off")

    def _report(self, verdict: Verdict, text: str) -> None:
        self.cancel()
        self._backend.report(Effect.CHECKED, "slicing", text, verdict)


def _is_plain(tensor: torch.Tensor) -> bool:
    is_dense = type(tensor) in (torch.Tensor, torch.nn.Parameter) and tensor.layout == torch.strided and not tensor.is_meta
    return is_dense and tensor.is_floating_point()


def _sketch(tensor: torch.Tensor) -> torch.Tensor:
    """Adds up rows with fixed random signs. That is linear, and keeps the norm on average."""
    flat = tensor.detach().to_dense().reshape(-1).float()
    rows = torch.cat([flat, flat.new_zeros(-len(flat) % _COLUMNS)]).view(-1, _COLUMNS)
    signs = torch.from_numpy(numpy.random.default_rng(SEED).integers(2, size=(len(rows), 1)) * 2 - 1)
    return rows.mul_(signs.to(rows)).sum(0).cpu().double()
