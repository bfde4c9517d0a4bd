"""Keeps the callbacks of a Lightning `Trainer` as they would be alone, whichever steps and epochs their worker skips.

Two rules do that, for Lightning's callbacks and for the script's own:

1. Each worker runs `on_train_epoch_start` for every epoch, in order, before it loads a replica that has passed this
   point. These hooks make what no replica can bring, such as unfrozen layers, further groups of parameters, or
   another scheduler.
2. The entries of a callback's `state_dict()` that these hooks or the training batches change belong to the replica.
   All other entries are decisions, which come with the main worker's record (`decisions.py`).

`refuse_unsupported` names the callbacks of Lightning for which these rules are not enough.
"""

from __future__ import annotations

import contextlib
import pathlib
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

import torch

from paceline import _compat, _compat_lightning, _patches
from paceline._adapters.decisions import Decider, Decisions
from paceline._base import advice
from paceline._base.backend import Effect
from paceline._state import state
from paceline._state.replica import Progress
from paceline._step.session import Session
from paceline.errors import InvalidArgument

if TYPE_CHECKING:
    from lightning.pytorch import Callback, Trainer

    from paceline._state.schedules import Scheduler


def refuse_unsupported(trainer: Trainer, is_lockstep: bool) -> None:
    """Raises InvalidArgument for a callback that would fail later, or would change the result in silence."""
    refuse_spike_detection(trainer.callbacks)
    has_batch_norm = any(isinstance(layer, _compat.BatchNorm) for layer in trainer.lightning_module.modules())
    for callback in trainer.callbacks:
        if _is(callback, "GradientAccumulationScheduler") and callback.going_to_accumulate_grad_batches():
            raise InvalidArgument(
                "GradientAccumulationScheduler changes the size of a step, "
                "and the run needs one size for a whole fit()",
                "leave that callback out, and give the Trainer accumulate_grad_batches",
            )
        if _is(callback, "ModelPruning"):
            raise InvalidArgument(
                "ModelPruning adds masks to the model while it trains, "
                "and a worker that is late or resumes would lack them",
                "leave that callback out, and call torch.nn.utils.prune before or after fit()",
            )
        if _is(callback, "StochasticWeightAveraging") and has_batch_norm and trainer.max_epochs != -1:
            raise InvalidArgument(
                "StochasticWeightAveraging adds an epoch without steps for the model's batch norm, "
                "and the workers cannot share it",
                "use WeightAveraging, which averages these statistics too, and needs Lightning 2.6",
            )
        if _is(callback, "BaseFinetuning") and not is_lockstep:
            raise InvalidArgument(
                f"{type(callback).__name__} trains further parameters later, "
                f"but under {advice.SERVER_OPTION} the servers hold one fixed model",
                f"leave {advice.SERVER_OPTION} out",
            )


def refuse_spike_detection(callbacks: Iterable[object]) -> None:
    """Fabric has this callback too."""
    if any(_is(callback, "SpikeDetection") for callback in callbacks):
        raise InvalidArgument(
            "SpikeDetection would see only the loss of one worker's share, "
            "and would stop the training for spikes that it does not have",
            "leave that callback out",
        )


def _is(callback: object, name: str) -> bool:
    """Says whether the callback has this class of Lightning.

    Lightning has several packages, and older versions lack some classes.
    """
    return any(
        kind.__name__ == name and kind.__module__.startswith(("lightning", "pytorch_lightning"))
        for kind in type(callback).__mro__
    )


class _State(Decider):
    """The `state_dict()` of one callback, divided by rule 2."""

    def __init__(self, callback: Callback, trainer: Trainer) -> None:
        self._callback = callback
        self._trained: set[str] = set()  # Keys that belong to the replica.
        self._checksums: dict[str, int] = {}  # Of the other entries, at the last `compare`.
        owners = (callback, trainer.checkpoint_callback)
        self.folder = str(next(filter(None, (getattr(owner, "dirpath", None) for owner in owners)), "checkpoints"))
        # By default each process saves in NAME/VERSION/checkpoints, with a new version of its logger.
        path = pathlib.PurePath(self.folder)
        if (
            path.name == "checkpoints"
            and trainer.logger
            and path.parent.name.removeprefix("version_") == str(trainer.logger.version)
        ):
            self.folder = self.folder.rsplit("/", 2)[0]

    def state_dict(self) -> dict[str, object]:
        return dict(self._callback.state_dict())

    def load_state_dict(self, values: dict[str, object]) -> None:
        """Takes a record's entries. The record may be older than the replica."""
        self._load(values | self.trained_entries())

    def compare(self, has_trained: bool) -> None:
        """With `has_trained`, only the hooks of rule 2 have run since the last call."""
        entries = self.state_dict()
        before = self._checksums
        self._checksums = {key: state.checksum(entries[key]) for key in entries.keys() - self._trained}
        if has_trained:
            self._trained.update(key for key, checksum in self._checksums.items() if checksum != before.get(key))

    def trained_entries(self) -> dict[str, object]:
        self.compare(has_trained=True)
        return {key: value for key, value in self.state_dict().items() if key in self._trained}

    def load_trained_entries(self, received: dict[str, object]) -> None:
        if received:
            self.compare(has_trained=True)
            own = self.state_dict()
            self._load(own | state.fill_in(received, own, "the state"))
            self._trained.update(received)

    def _load(self, values: dict[str, object]) -> None:
        self._callback.load_state_dict(values)
        self.compare(has_trained=False)


class _Checkpoints(_State):
    """Each change of a `ModelCheckpoint` is a decision, also one after a batch.

    It would ignore a state with another `dirpath`.
    """

    path_keys = ("best_model_path", "kth_best_model_path", "last_model_path", "best_k_models")

    def state_dict(self) -> dict[str, object]:
        return super().state_dict() | {"dirpath": None}

    def load_state_dict(self, values: dict[str, object]) -> None:
        self._callback.load_state_dict(values | {"dirpath": self._callback.dirpath})

    def best(self) -> tuple[float | None, str | None]:
        score = self._callback.best_model_score
        return (None, None) if score is None else (float(score), self._callback.best_model_path)


class Callbacks:
    """The callbacks' part of the replica (`replica.Framework`). Make it before the session joins the run.

    `start_epoch` runs the hooks of an epoch's start. Inside `muted`, Lightning neither logs nor saves.
    """

    def __init__(
        self,
        trainer: Trainer,
        session: Session,
        decisions: Decisions,
        start_epoch: Callable[[int], None],
        muted: Callable[[], contextlib.AbstractContextManager[object]],
    ) -> None:
        self._trainer, self._session, self._start_epoch, self._muted = trainer, session, start_epoch, muted
        self._started = session.progress.epoch  # Number of epochs whose start the hooks have seen.
        # Whether the hooks of the last start have changed something that a replica overwrites.
        self._has_start_changed_replica = False
        self._states: dict[str, _State] = {}
        self._timers = [callback for callback in trainer.callbacks if _is(callback, "Timer")]
        for number, callback in enumerate(trainer.callbacks):
            is_swa = _is(callback, "StochasticWeightAveraging")  # Its state is its average and its scheduler.
            if is_swa or _is(callback, "WeightAveraging"):
                session.add_average(_compat_lightning.LightningAverage(callback))
            if _has_state(callback) and not is_swa and callback not in self._timers:
                name = type(callback).__name__
                if _is(callback, "ModelCheckpoint"):
                    decisions.add(name, _Checkpoints(callback, trainer))
                else:
                    key = f"{name} {number}" if name in self._states else name
                    self._states[key] = _State(callback, trainer)
                    decisions.add(name, self._states[key])
        self.begin_training_hooks()

    # ---- rule 1 ----

    def pass_epochs(self, epoch: int) -> int:
        """Starts the epochs that the loop skips on its way to `epoch`. Returns the epoch that it should enter.

        That is an earlier one if further parameters train from there on, because the run may still be in that epoch.
        """
        first, model = self._started, self._session.replica.model
        while self._started < epoch and not model.has_grown():
            self._start_next(is_skipped=True)
        if self._started == first:
            return min(epoch, first)
        return self._started - 1 if model.has_grown() else epoch

    def start(self, epoch: int) -> None:
        """The loop trains this epoch now. Its hooks have run already if the replica has come from the middle of it."""
        while self._started <= epoch:
            self._start_next(is_skipped=self._started < epoch)

    def _start_next(self, is_skipped: bool) -> None:
        epoch, before, schedulers = self._started, self._checksum(), self._schedulers()
        self._started += 1
        with self._skipping(epoch) if is_skipped else contextlib.nullcontext(), torch.enable_grad():
            self._start_epoch(epoch)
        self._session.swap_schedulers(schedulers, self._schedulers())
        self._has_start_changed_replica = before != self._checksum()

    @contextlib.contextmanager
    def _skipping(self, epoch: int) -> Iterator[None]:
        """The hooks get a model that is not that of their epoch, and no metrics.

        So they must not save it, and may fail.
        """
        with contextlib.ExitStack() as stack, self._muted():
            stack.callback(_patches.SAVE.replace(torch, "save", lambda *_, **__: None))
            try:
                yield
            except Exception as problem:
                text = (
                    f"on_train_epoch_start has raised {problem!r:.200} for epoch {epoch + 1}, "
                    "which a worker has skipped"
                )
                self._session.backend.report(Effect.UNCHECKED, "skipped_epoch", text)

    def _schedulers(self) -> list[Scheduler]:
        return [config.scheduler for config in self._trainer.lr_scheduler_configs]

    def _checksum(self) -> int:
        replica = self._session.replica
        groups = [
            group | {"params": len(group["params"])}
            for optimizer in replica.optimizers
            for group in optimizer.param_groups
        ]
        counters = [
            average.counters()
            for average in replica.registered_averages
            if isinstance(average, _compat_lightning.LightningAverage)
        ]
        return state.checksum(
            [groups, counters, replica.model.sample(), [own.trained_entries() for own in self._states.values()]]
        )

    # ---- rule 2 ----

    def begin_training_hooks(self) -> None:
        """A validation or an epoch has ended. Its changes are decisions."""
        for own in self._states.values():
            own.compare(has_trained=False)

    def end_training_hooks(self) -> None:
        """A validation or the end of an epoch follows."""
        for own in self._states.values():
            own.compare(has_trained=True)

    @contextlib.contextmanager
    def validating(self) -> Iterator[None]:
        self.end_training_hooks()
        yield
        self.begin_training_hooks()

    # ---- the replica calls these ----

    def state_dict(self) -> dict[str, object]:
        return {
            "started": min(self._started, self._session.progress.epoch + 1),
            "states": {name: own.trained_entries() for name, own in self._states.items()},
            "seconds": max((timer.time_elapsed() for timer in self._timers), default=0.0),
        }

    def load_state_dict(self, values: dict[str, Any], progress: Progress, load_weights: Callable[[], None]) -> None:
        started = min(int(values["started"]), progress.epoch + 1)
        if self._session.setup.order and self._started < started:
            load_weights()
            while self._started < started:
                self._start_next(is_skipped=self._started != self._trainer.current_epoch)
        elif self._has_start_changed_replica:
            # A replica from before the last start undoes its hooks, so they must run again.
            self._started = started
        for name, own in self._states.items():
            try:
                own.load_trained_entries(values["states"].get(name, {}))
            except Exception as problem:  # Values from a peer can make a callback raise anything.
                text = f"a worker lacks the state of {name:.200}: {problem!s:.300}"
                self._session.backend.report(Effect.UNCHECKED, "callback_state", text)
        for timer in self._timers:  # It adds the loaded time to that of its own process.
            timer.load_state_dict({})
            timer.load_state_dict(
                {"time_elapsed": {"train": max(0.0, float(values["seconds"])) - timer.time_elapsed()}}
            )


def _has_state(callback: object) -> bool:
    """Says whether it overrides the empty `state_dict` of Lightning's base class."""
    definers = [kind for kind in type(callback).__mro__ if "state_dict" in vars(kind)]
    return len(definers) > 1
