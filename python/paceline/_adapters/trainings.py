"""Calls `prepare` for a script that has its own loop, and gives its objects to Accelerate or to Lightning Fabric."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import ClassVar, TypeVar

import torch
from torch.utils.data import DataLoader, SequentialSampler

from paceline import _patches
from paceline._agreement.loop_code import script_frames
from paceline._engines.policy_start import check_early
from paceline._state.tensors import parameters_of
from paceline._state.values import has_values, sample_of
from paceline._step import resume
from paceline._step.session import Session, current
from paceline.errors import InvalidArgument

T = TypeVar("T")


class Trainings:
    """Collects what a framework prepares, and calls `prepare` when the script begins a loop over its training data.

    New optimizers begin a new training. So does another loader in the same loop, as after a resumed epoch, or with new
    data in each epoch. `known` returns all models, loaders and scalers that the framework has.
    """

    _attached: ClassVar[object] = None  # The session's components in the last training that this class has begun.

    def __init__(self, known: Callable[[], Iterable[object]], prepare: Callable[..., None]) -> None:
        self._known, self._prepare = known, prepare
        self._waiting: list[object] = []  # Objects that were prepared since the last training began.
        self._objects: list[object] = []  # Objects of that training, without its loader.
        self._loader: DataLoader[object] | None = None
        self._place: list[object] = []  # Code and line of each call that leads to the training loop.
        self._last_start: object = None  # Source location and `LoopPosition` of the last loop over any loader.
        self._first_weights: weakref.WeakKeyDictionary[torch.nn.Module, list[list[float]]] = (
            weakref.WeakKeyDictionary()
        )
        self._resumed_weights: list[list[list[float]]] = []  # Samples of the trained models after `--resume`.

    @classmethod
    def refuse_late_prepare(cls, session: Session, objects: Sequence[object]) -> None:
        """Raises an error if the script calls `prepare` after it has read a batch from a framework's loader.

        That read has already begun a training. `prepare` would begin a second one, which a worker that missed the
        first could not join.
        """
        if session.components is cls._attached and _has_optimizer_of(session, objects):
            raise InvalidArgument(
                "paceline.prepare() comes after a loop over the framework's loader, so the run has attached by itself",
                "call it before the script takes the first batch, or add --no-attach",
            )

    def add(self, prepared: Sequence[object]) -> None:
        for optimizer in _of_kind(torch.optim.Optimizer, prepared):
            check_early(current().settings, [getattr(optimizer, "optimizer", optimizer)])
        self._waiting += prepared
        for component in prepared:
            if isinstance(component, DataLoader):
                self._watch(component, component)
            elif isinstance(component, torch.nn.Module):
                self._first_weights.setdefault(component, _sample_weights(component))
        self._load_resumed_weights(prepared)

    def _load_resumed_weights(self, prepared: Sequence[object]) -> None:
        """A script may copy its model as soon as the framework has prepared it and its optimizer."""
        optimizers = _of_kind(torch.optim.Optimizer, self._waiting)
        models = _trained_models(list(self._known()), optimizers)
        has_new_part = any(part is obj for part in (*models, *optimizers) for obj in prepared)
        if not (models and has_new_part) or current().has_joined:
            return
        if resume.load_weights(current().setup, models, optimizers):
            self._resumed_weights += map(_sample_weights, models)

    def without_copies(self, trained: Iterable[object]) -> list[object]:
        """Returns the known objects, except the models that had the weights of a trained model when they were
        prepared.

        Such a copy is an average or a target network. It changes, and a worker without the script's checkpoint has an
        older one.
        """
        originals = [
            self._first_weights[model] for model in _of_kind(torch.nn.Module, trained) if model in self._first_weights
        ]
        originals += self._resumed_weights
        copies = [model for model, weights in self._first_weights.items() if weights in originals]
        return [obj for obj in self._known() if obj not in copies]

    def _watch(self, loader: DataLoader[object], whole: DataLoader[object]) -> None:
        """`loader` has some or all batches of `whole`, which the framework has prepared."""
        original = type(loader).__iter__
        _patches.LOADER.override(loader, "__iter__", lambda own: self._start(original, own, whole))
        _patches.LOADER.override(loader, "watch_for_paceline", lambda _, rest: self._watch(rest, whole))

    def _start(
        self,
        original: Callable[[DataLoader[object]], Iterator[object]],
        loader: DataLoader[object],
        whole: DataLoader[object],
    ) -> Iterator[object]:
        if self._has_script_prepared():
            self._waiting, self._objects = [], []
        place: list[object] = [(frame.f_code, frame.f_lineno) for frame in script_frames()]
        # As in zip(a, b). The workers share only one of these loaders.
        is_zipped = self._last_start == (place, current().position)
        if is_zipped and place == self._place:
            self._place = []
        is_next = loader is not self._loader and place == self._place and not self._is_validating()
        if objects := self._objects_to_prepare(whole, is_next):
            if objects is self._objects:  # The optimizer is the same, so its steps count on.
                _continue_training(current())
            self._waiting, self._objects, self._loader, self._place = [], objects, loader, [] if is_zipped else place
            Trainings._attached = None
            current().begin_training()
            # It comes first, because `_prepare` may join the run.
            current().compare_frozen(self.without_copies(objects))
            self._prepare(loader, *objects)
            Trainings._attached = current().components
            original = type(loader).__iter__
            self._watch(loader, whole)  # A sweep prepares another optimizer for the same loader.
        self._last_start = None if self._is_validating() else (place, current().position)
        return original(loader)

    def _has_script_prepared(self) -> bool:
        """The script's own call of `prepare` takes over."""
        session = current()
        if session.components is Trainings._attached or not session.components.models:
            return False
        return not session.has_joined or _has_optimizer_of(session, self._waiting or self._objects)

    def _objects_to_prepare(self, loader: DataLoader[object], is_next: bool) -> list[object]:
        """Returns the objects of the training that a loop over this loader begins, or none."""
        if not torch.is_grad_enabled():
            return []
        if objects := self._new_objects(loader):
            return objects
        return self._objects if is_next else []

    def _new_objects(self, loader: DataLoader[object]) -> list[object]:
        known, waiting = list(self._known()), self._waiting
        optimizers = _of_kind(torch.optim.Optimizer, waiting)
        loaders = _of_kind(DataLoader, waiting) or _of_kind(DataLoader, known) or [loader]
        if not optimizers or loader is not min(loaders, key=_is_in_order):
            return []
        models = _trained_models(known, optimizers)
        if not models:
            raise InvalidArgument(
                "the framework has an optimizer, but not the model that it trains", "give it the model too"
            )
        schedulers = filter(_is_scheduler_wrapper, waiting)
        return [*models, *optimizers, *schedulers, *_of_kind(torch.amp.GradScaler, known)]

    def _is_validating(self) -> bool:
        """Says whether all models are in evaluation mode.

        The same line of a script may loop over training and validation data.
        """
        return {model.training for model in self._objects if isinstance(model, torch.nn.Module)} == {False}


def _continue_training(session: Session) -> None:
    session.leave_epoch()
    steps = session.progress.updates
    session.begin_training()
    session.count_from(steps)


def _has_optimizer_of(session: Session, objects: Iterable[object]) -> bool:
    return any(getattr(obj, "optimizer", obj) in session.components.optimizers for obj in objects)


def _trained_models(objects: list[object], optimizers: list[torch.optim.Optimizer]) -> list[torch.nn.Module]:
    trained = set(parameters_of(*optimizers))
    return [model for model in _of_kind(torch.nn.Module, objects) if trained.intersection(model.parameters())]


def _is_scheduler_wrapper(obj: object) -> bool:
    return hasattr(obj, "scheduler") and not isinstance(obj, torch.nn.Module)


def _sample_weights(model: torch.nn.Module) -> list[list[float]]:
    weights = [
        weight
        for weight in model.parameters()
        if has_values(weight) and weight.is_floating_point() and weight.numel() > 0
    ]
    return [sample_of(weight).tolist() for weight in weights[:2] + weights[-2:]]


def _of_kind(kind: type[T], objects: Iterable[object]) -> list[T]:
    return [obj for obj in objects if isinstance(obj, kind)]


def _is_in_order(loader: DataLoader[object]) -> bool:
    """The training data is that of the first loader that shuffles, or else of the first one."""
    return isinstance(getattr(loader.batch_sampler, "sampler", None), SequentialSampler)
