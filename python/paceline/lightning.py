"""Makes Lightning's `Trainer` a worker of a run."""

from __future__ import annotations

import contextlib
import functools
import importlib
import inspect
import math
import os
import sys
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, cast

import torch
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from paceline import _compat_lightning, _copies, _patches
from paceline._adapters.feeder import LATE_VALIDATION, Feeder, Work, next_multiple, start_lazily
from paceline._adapters.lightning_best import BestCheckpoint
from paceline._adapters.lightning_callbacks import Callbacks, refuse_unsupported
from paceline._adapters.position import LoaderPosition
from paceline._base import environment, saved_folders, saving, versions
from paceline._base.backend import ENDLESS, Effect
from paceline._base.process import logger
from paceline._data import sources
from paceline._data.division import Iteration
from paceline._data.order import can_share, length_of
from paceline._data.stream import is_stream
from paceline._step import telemetry
from paceline._step.session import Session, current
from paceline._step.step import Step
from paceline._step.window import Window
from paceline.errors import InvalidArgument

# Lightning has two packages with the same content.
if TYPE_CHECKING or "lightning.pytorch" in sys.modules or "pytorch_lightning" not in sys.modules:
    from lightning.fabric.utilities.rank_zero import rank_zero_only
    from lightning.pytorch import Trainer
    from lightning.pytorch.callbacks import LambdaCallback
    from lightning.pytorch.strategies import SingleDeviceStrategy
else:
    from lightning_fabric.utilities.rank_zero import rank_zero_only
    from pytorch_lightning import Trainer
    from pytorch_lightning.callbacks import LambdaCallback
    from pytorch_lightning.strategies import SingleDeviceStrategy

__all__ = ["Strategy"]


class Strategy(SingleDeviceStrategy):  # type: ignore[misc, unused-ignore]
    """Makes a Lightning `Trainer` a worker of `paceline run`. Without a run it trains on one device as usual.

    The workers divide the batches of each optimizer step, by whole batches where `accumulate_grad_batches` allows it.
    `global_step`, `current_epoch` and the schedulers are those of the run. Values that the training logs cover this
    worker's part, and the run names them. The workers cannot divide several loaders, so each worker then trains on
    what it reads.

    The dashboard gets `loss`, which is the mean over all workers, and `learning_rate` in each step, and the metrics
    that a validation logs. With manual optimization, call `paceline.log` for your losses.

    All workers validate, so that early stopping and schedulers decide alike. The main worker logs and saves. The other
    workers wait at the end of `fit()`. They go on only if the main script fits again. On partitioned data they all
    go on, and each host can save. The workers of a machine call `prepare_data` one after another. Before the first
    `fit()`, each worker runs the searches of a `Tuner` by itself.

    Parameters
    ----------
    device
        Where to train. The default is the first device of the `Trainer`'s accelerator. `paceline run` gives each
        worker its own GPU.

    Raises
    ------
    InvalidArgument
        `fit()` raises it before the first step if the `Trainer` reloads a shared loader, or has a callback that cannot
        work in a run. It raises it later if the script changes its accumulation.

    Examples
    --------
    `trainer = Trainer(max_epochs=10, strategy=paceline.lightning.Strategy())`
    """

    def __init__(self, device: torch.device | str | None = None, **options: Any) -> None:
        super().__init__(device or "cpu", **options)
        self._device = None if device is None else torch.device(device)
        self.difference = ""  # How the training differs from that on the devices which the script has asked for.
        self._fit: _Fit | None = None
        self._earlier: dict[str, torch.Tensor] = {}  # Lightning's metrics before the validation.
        self._data_lock = contextlib.ExitStack()
        if environment.settings:
            versions.require(Trainer.__module__.partition(".")[0])
            self.global_rank = 0 if environment.settings.is_main_now else max(1, environment.settings.rank)
            _patches.LIGHTNING.replace(rank_zero_only, "rank", self.global_rank)

    @property
    def root_device(self) -> torch.device:
        if self._device is None and self.accelerator is not None:
            first = self.accelerator.get_parallel_devices(self.accelerator.parse_devices(1))[0]
            self._device = torch.device(first)
        return self._device or torch.device("cpu")

    @property
    def is_global_zero(self) -> bool:
        return self._fit.is_main if self._fit else self.global_rank == 0 or is_tuning()

    def setup_environment(self) -> None:
        """Lightning calls `prepare_data` between this method and its next barrier."""
        super().setup_environment()
        if environment.settings:
            self._data_lock.enter_context(saving.preparing_data())
        if self._takes_part() and self.lightning_module and self.lightning_module.trainer.state.fn == "fit":
            _compat_lightning.allow_missing_checkpoint(self.lightning_module.trainer, current().skips_checkpoint)

    def barrier(self, *args: object, **kwargs: object) -> None:
        self._data_lock.close()

    def process_dataloader(self, dataloader: object) -> object:
        if (
            self._takes_part()
            and isinstance(dataloader, DataLoader)
            and self.lightning_module
            and self.lightning_module.trainer.training
        ):
            start_lazily(dataloader, skips_first=is_stream(dataloader))
        return dataloader

    def on_train_start(self) -> None:
        if self._takes_part() and self.lightning_module:
            self._fit = _Fit(self.lightning_module.trainer, current())
            if self.difference:
                current().backend.report(Effect.DIFFERENCE, "devices", self.difference)

    def backward(
        self, closure_loss: torch.Tensor, optimizer: Optimizer | None, *args: object, **kwargs: object
    ) -> torch.Tensor:
        if self._fit and optimizer:
            self._fit.log_loss(closure_loss, optimizer)
        loss = self._fit.scale(closure_loss) if self._fit else closure_loss
        return cast("torch.Tensor", super().backward(loss, optimizer, *args, **kwargs))

    def optimizer_step(self, *args: object, **kwargs: object) -> object:
        result = super().optimizer_step(*args, **kwargs)
        if self._fit:
            self._fit.after_optimizer_step()
        return result

    def save_checkpoint(
        self, checkpoint: dict[str, object], filepath: str | os.PathLike[str], *args: object, **kwargs: object
    ) -> None:
        if self._fit:
            self._fit.feeder.decisions.note_change()
        saved_folders.note_file(filepath)
        best = self._fit.best if self._fit else None
        if best:
            best.note_step(filepath)
        if best and best.writes_here:
            self.checkpoint_io.save_checkpoint(checkpoint, filepath, *args, **kwargs)
        else:
            super().save_checkpoint(checkpoint, filepath, *args, **kwargs)

    def on_validation_start(self) -> None:
        if self._fit and self.lightning_module:
            self._fit.feeder.decisions.note_change()
            self._earlier = dict(self.lightning_module.trainer.callback_metrics)

    def on_validation_end(self) -> None:
        if self._fit and self.lightning_module:
            metrics = self.lightning_module.trainer.callback_metrics
            self._fit.log_validation(
                {name: value for name, value in metrics.items() if value is not self._earlier.get(name)}
            )

    def on_train_end(self) -> None:
        if self._fit:
            self._fit.callbacks.begin_training_hooks()
            self._fit.name_partial_metrics()
            self._fit.report_decisions()
            self._fit.feeder.end_training()
            if self._fit.best:
                self._fit.best.end_training()
        # This worker may have become the main one. It gets rank 0 only now, because loggers cannot begin in
        # mid-training.
        if self._fit and self._fit.feeder.session.settings.is_main_now:
            self.global_rank = 0
            _patches.LIGHTNING.replace(rank_zero_only, "rank", self.global_rank)

    def _takes_part(self) -> bool:
        """Says whether this `fit()` trains in the run.

        A tuner's search should not, because it needs the loss of whole batches and a checkpoint of its own. But an
        earlier `fit()` has replaced Lightning's own loop, so a later search must train in the run.
        """
        return environment.settings is not None and (self._fit is not None or not is_tuning())


_tuners: list[object] = []  # Objects that search for a learning rate or a batch size now.


def is_tuning() -> bool:
    return bool(_tuners)


def _watch_tuners() -> None:
    def tune(original: Callable[..., object], tuner: object, *args: object, **kwargs: object) -> object:
        _tuners.append(tuner)
        try:
            return original(tuner, *args, **kwargs)
        finally:
            _tuners.pop()

    package = Trainer.__module__.partition(".trainer")[0]  # Lightning has two names.
    tuning = importlib.import_module(f"{package}.tuner.tuning")
    callbacks = importlib.import_module(f"{package}.callbacks")
    for name, finder in ("lr_find", callbacks.LearningRateFinder), ("scale_batch_size", callbacks.BatchSizeFinder):
        _patches.TUNER.wrap(tuning.Tuner, name, tune)
        _patches.TUNER.wrap(finder, name, tune)


if environment.settings:
    _watch_tuners()


def _declare(metrics: dict[str, torch.Tensor], name: str, value: object, *_: object, **__: object) -> None:
    """Stands in for `LightningModule.log`. It only adds a new name, because a callback may look that name up."""
    if isinstance(value, (int, float, torch.Tensor)):
        metrics.setdefault(name, torch.as_tensor(value).detach())


def _replace_method(stack: contextlib.ExitStack, module: torch.nn.Module, name: str, method: object) -> None:
    stack.callback(_copies.hide(module, name))
    stack.callback(_patches.LIGHTNING.replace(module, name, method))


class _Fit:
    """Runs the epochs of one `Trainer.fit()` instead of Lightning's loop over batches, and keeps Lightning's counters
    true.
    """

    def __init__(self, trainer: Trainer, session: Session) -> None:
        module, loader = trainer.lightning_module, trainer.train_dataloader
        is_shared = can_share(loader)
        session.begin_training()
        refuse_unsupported(trainer, is_lockstep=not session.settings.policy)
        if is_shared and trainer.reload_dataloaders_every_n_epochs:
            raise InvalidArgument(
                "the workers share one loader, and reload_dataloaders_every_n_epochs would replace it",
                "leave that option out, and change the data set in on_train_epoch_end, with the same length",
            )
        if "dataloader_iter" in inspect.signature(module.training_step).parameters:
            raise InvalidArgument(
                "training_step reads its own batches from dataloader_iter", "let training_step take a batch"
            )
        self._trainer, self._session = trainer, session
        self._is_automatic = module.automatic_optimization
        self._loop = _compat_lightning.LightningLoop(trainer, self._begin_epoch, self._run_epoch)
        self._iteration: tuple[Work, int, Step] | None = None
        self._validated: set[str] = set()  # Names of the metrics that a validation has logged.
        self._named: set[str] = set()  # Names that `name_partial_metrics` has printed.
        self._has_validated_late = self._is_muted = False
        self._seen = 0  # Batches of the script's epoch that the loop has passed.
        self._epoch_start = self._loop.total_batches  # Batches before this epoch.
        limit = int(trainer.num_training_batches) if is_shared and trainer.num_training_batches < ENDLESS else None
        self.feeder = Feeder(
            session, loader if is_shared else None, trainer.accumulate_grad_batches, limit, not self._is_automatic
        )
        if session.setup.run_batching:
            trainer.fit_loop.max_batches = self.feeder.length
            if trainer.val_check_batch is not None and trainer.val_check_batch < float("inf"):
                trainer.val_check_batch = max(
                    1, int(trainer.val_check_batch) * self.feeder.length // session.setup.own_batching.length
                )

        scaler = getattr(trainer.precision_plugin, "scaler", None)
        session.add(
            module,
            *trainer.optimizers,
            *(config.scheduler for config in trainer.lr_scheduler_configs),
            *([scaler] if scaler else []),
        )
        self._start_at_checkpoint(loader)
        setup = session.setup
        limits = [
            0 if setup.stream else (trainer.max_epochs or 0) * setup.epoch_steps,
            trainer.max_steps if self._is_automatic else 0,
        ]
        last_step = min((bound for bound in limits if bound > 0), default=0)
        session.configure(last_step=last_step, optimizer_settings={"gradient_clip_val": trainer.gradient_clip_val})
        session.configure(callbacks=lambda: trainer.callbacks, hook_owner=module)  # type: ignore[attr-defined, unused-ignore]
        self.callbacks = Callbacks(trainer, session, self.feeder.decisions, self._loop.start_epoch, self._muted)
        self._has_only_lightnings_averages = {type(average) for average in session.components.averages} == {
            _compat_lightning.LightningAverage
        }
        if is_shared:
            self.feeder.sync_at(self._sync_steps)
            self.feeder.pass_epochs = self.callbacks.pass_epochs
            session.configure(starts_epochs_after_wait=True)
        session.share_framework(self.callbacks)
        self.best = BestCheckpoint(trainer, self.feeder) if session.setup.has_groups else None
        if session.setup.has_groups:
            self._loop.ignore_stops_while(lambda: session.setup.must_continue and not session.cursor.is_done)
        for config in trainer.lr_scheduler_configs if self._is_automatic else ():
            self.feeder.expect(config.scheduler, config.interval if config.frequency == 1 else "other")

    def _start_at_checkpoint(self, loader: Any) -> None:
        """Lightning has loaded its checkpoint, if there is one. It also saves and loads the state of a loader."""
        session, trainer = self._session, self._trainer
        # With manual optimization, global_step counts the calls of all optimizers, and a step of the run is a batch.
        calls, trained = trainer.global_step, self._loop.batches_of_open_epoch
        step, batches = calls if self._is_automatic else self._epoch_start, None
        if session.setup.order and session.setup.order.has_position:
            position = LoaderPosition(session, sources.of_loader(loader), reads_ahead=length_of(loader) is None)
            batches = position.resume_framework(trained)
        if session.setup.stream:  # The step does not tell the epoch of a stream.
            batches = trained
        if batches is None:
            session.start_at(step, calls=calls)
        else:
            session.start_at(step, trainer.current_epoch, -(-batches // self.feeder.accumulation), calls)

    @property
    def is_main(self) -> bool:
        return self.feeder.is_main and not self._is_muted

    def scale(self, loss: torch.Tensor) -> torch.Tensor:
        """Prepares the backward pass of a micro-batch, and returns its loss."""
        if (
            self._iteration is None
            or not self._is_automatic
            or self.feeder.accumulation == len(self._iteration[0].iterations) == 1
        ):
            return loss
        work, number, step = self._iteration
        # This undoes a paceline.weight(). Workers have different numbers of micro-batches, so they cannot exchange
        # after each one.
        step.defer_exchange(0 if work.iterations[number].exchanges else sys.maxsize)
        self._session.weigh(sum(work.shares))
        return loss * work.factor(number)

    def after_optimizer_step(self) -> None:
        """Callbacks and loggers must not take a dummy or an aborted step for a new step."""
        if self._iteration and not self._iteration[2].counts:
            self._loop.discount_step()

    def log_loss(self, loss: torch.Tensor, optimizer: Optimizer) -> None:
        """Lightning has divided the loss of a micro-batch by the accumulation."""
        if self._is_automatic:
            values = {
                "loss": loss.detach() * self.feeder.accumulation,
                "learning_rate": optimizer.param_groups[0].get("lr"),
            }
            self._session.recorder.log(telemetry.usable(values))

    def log_validation(self, metrics: dict[str, torch.Tensor]) -> None:
        """The name "loss" belongs to the training."""
        self._validated.update(metrics)
        self._session.recorder.log(
            telemetry.usable({"val_loss" if name == "loss" else name: value for name, value in metrics.items()})
        )

    def name_partial_metrics(self) -> None:
        """Lightning would have to wait for all workers to combine their values."""
        if not self._session.watchers.loss_report.is_shared:
            return
        names = self._loop.logged_names - self._named
        if names and self.feeder.is_main:
            self._named |= names
            text = (
                "paceline: warning: these logged values cover only one worker's share, even with sync_dist: %s. "
                "Also give them to paceline.log()"
            )
            logger.warning(text, ", ".join(sorted(names)))

    def report_decisions(self) -> None:
        """Lightning may decide otherwise than alone if a metric covers only this worker's share, or comes from another
        step.
        """
        trainer = self._trainer
        watchers = (*trainer.early_stopping_callbacks, *trainer.checkpoint_callbacks, *trainer.lr_scheduler_configs)
        monitored = {getattr(watcher, "monitor", None) for watcher in watchers} & trainer.callback_metrics.keys()
        names = monitored - self._validated
        if self.feeder.is_main and monitored and self._has_validated_late:
            self._session.backend.report(Effect.DIFFERENCE, "late_validation", LATE_VALIDATION)
        if self.feeder.is_main and (names or is_tuning()):
            text = (
                f"{min(names) if names else 'the loss that the Tuner sees'} covers only a worker's share, "
                "and Lightning decides by it"
            )
            fix = "Monitor a metric of the validation" if names else "Tune before the first fit()"
            self._session.backend.report(Effect.DIFFERENCE, "monitor", f"{text}. {fix}")

    def _sync_steps(self, after: int) -> Iterator[int]:
        trainer, first, accumulation = self._trainer, self._session.progress.epoch_start, self.feeder.accumulation
        if self._is_automatic:
            yield from (next_multiple(after, period) for period in self._loop.saving_periods)
        period = trainer.val_check_batch if trainer.enable_validation else None
        if period and period not in (float("inf"), self.feeder.length):
            counts_across_epochs = trainer.check_val_every_n_epoch is None
            earlier = self._batches_before(self._session.progress.epoch) if counts_across_epochs else 0
            batches = next_multiple(earlier + (after - first) * accumulation, int(period)) - earlier
            yield first + math.ceil(batches / accumulation)

    def _batches_before(self, epoch: int) -> int:
        stream = self._session.setup.stream
        return stream.batches_before(self._session.progress.epoch_start) if stream else epoch * self.feeder.length

    def _begin_epoch(self) -> None:
        cursor, feeder = self._session.cursor, self.feeder
        self.callbacks.begin_training_hooks()
        feeder.begin_epoch()
        if feeder.is_shared:
            self._loop.set_epoch(cursor.epoch)
            self._epoch_start = self._batches_before(cursor.epoch)
            self._seen = self._trained_batches()
        else:
            self._epoch_start, self._seen = self._loop.total_batches, 0
        self._set_steps()
        if feeder.is_shared:
            self.callbacks.start(min(cursor.epoch, cursor.progress.epoch))
        else:
            self._loop.start_epoch(self._trainer.current_epoch)

    @contextlib.contextmanager
    def _muted(self) -> Iterator[None]:
        """Makes Lightning treat this worker as one that is not the main one, and drops the values that the module
        logs.
        """
        module, self._is_muted = self._trainer.lightning_module, True
        with contextlib.ExitStack() as stack:
            stack.callback(setattr, self, "_is_muted", False)
            stack.callback(_patches.LIGHTNING.replace(rank_zero_only, "rank", 1))
            _replace_method(stack, module, "log", functools.partial(_declare, self._trainer.callback_metrics))
            yield

    def _run_epoch(self, own_data: Iterator[object]) -> None:
        session, feeder, loop, trainer = self._session, self.feeder, self._loop, self._trainer
        end, is_stopped, passed_steps = self._seen, False, session.progress.step
        while not is_stopped:
            work = feeder.next_work(own_data, self._redo_validation)
            if work is None:
                break
            if feeder.is_shared and work.window.counts:
                # The run may have gone back to a replica from before the epoch's start.
                self.callbacks.start(session.progress.epoch)
            if feeder.is_shared:
                first = min(work.window.index, session.setup.epoch_steps - 1) * feeder.accumulation
            else:
                first = end
            end = min(first + work.accumulation, feeder.length or sys.maxsize)
            is_stopped = not self._train(work, first, end)
            self.name_partial_metrics()
            if not is_stopped and feeder.end_work(work.window) and end < trainer.num_training_batches:
                if not loop.wants_to_stop:
                    self._end_step(end, is_last=False)
                is_stopped = loop.wants_to_stop
            is_stopped = is_stopped or not self._pass_steps_of_others()
            passed_steps = session.progress.step
        if feeder.is_shared:
            session.leave_epoch()
            # Another worker has ended the epoch.
            if session.settings.policy and feeder.is_main and session.progress.step > passed_steps:
                self._log_and_save()
            end = self._trained_batches()
            is_complete = end == feeder.length or session.cursor.epoch < session.progress.epoch
        else:
            is_complete = not is_stopped and not session.cursor.is_done
            if trainer.should_stop or loop.wants_to_stop or trainer.current_epoch + 1 == trainer.max_epochs:
                session.leave_epoch()
        if is_complete:
            loop.complete_epoch()
        if end > self._seen or is_complete:
            self._end_step(end, is_complete)
        is_left_out = session.cursor.is_behind or (session.cursor.is_done and not feeder.is_main)
        if is_left_out and trainer.enable_validation and not self._validated:
            # The hooks at the end of the epoch expect metrics, and `EarlyStopping` fails without them.
            self._close_step(validates=True)
        self._set_steps()
        if self.best:
            self.best.note_step()
        self.callbacks.end_training_hooks()
        if session.cursor.is_done:
            loop.stop()

    def _train(self, work: Work, first: int, end: int) -> bool:
        """Trains this worker's part of the batches from `first` to `end`.

        Returns False if the script skips the rest of the epoch.
        """
        if self._trainer.accumulate_grad_batches != self.feeder.accumulation:
            raise InvalidArgument(
                "accumulate_grad_batches has changed during the training", "use one value for all epochs"
            )
        for number, (one, batch) in enumerate(zip(work.iterations, work.batches)):
            index = end - 1 if one.exchanges else min(first + number, end - 1)
            is_last = (
                one.exchanges
                and work.window.counts
                and end == (self.feeder.length or self._trainer.num_training_batches)
            )
            self._loop.set_batches(index, self._epoch_start + index, is_last)
            self._set_steps()
            step = self._session.begin_iteration(one)
            if one.exchanges and self._is_automatic:
                step.require_exchange()  # The others wait for this worker even if training_step returns None.
            if self._has_only_lightnings_averages:
                # They follow global_step, which an aborted step does not move.
                self._session.watchers.counters.dependencies.on_should_step()
            self._iteration = work, number, step
            with self._hiding(work.window, one):
                if not self._loop.train(batch, zeroes=number == 0, accumulates=not one.exchanges):
                    return False
        self._iteration = None
        return True

    @contextlib.contextmanager
    def _hiding(self, window: Window, one: Iteration) -> Iterator[None]:
        """Hides a dry run from the callbacks, and keeps dry runs and dummies out of the logged values.

        The hooks that may take part in the gradient still run. A window that stands for missed steps stays visible, so
        that callbacks can save there.
        """
        trainer, module = self._trainer, self._trainer.lightning_module
        with contextlib.ExitStack() as stack:
            if window.is_dry_run or (window.assignment and not one.weight):
                _replace_method(stack, module, "log", functools.partial(_declare, trainer.callback_metrics))
            if window.is_dry_run:
                starts = [LambdaCallback(on_train_batch_start=own.on_train_batch_start) for own in trainer.callbacks]  # type: ignore[attr-defined, unused-ignore]
                stack.callback(_patches.LIGHTNING.replace(trainer, "callbacks", starts))
                _replace_method(stack, module, "on_train_batch_end", lambda *_: None)
            yield

    def _end_step(self, end: int, is_last: bool) -> None:
        """Validates if Lightning would have done so after any batch up to `end`, whoever has trained that batch."""
        is_due = False
        for count in range(min(self._seen + 1, end), end + 1):
            self._loop.set_batches(count, self._epoch_start + count, is_last and count == end)
            is_due = is_due or self._loop.is_validation_due()
            self._has_validated_late |= is_due and count < end
        self._seen = end
        self._set_steps(loggers_shift=-1)
        self._close_step(is_due)

    def _close_step(self, validates: bool) -> None:
        with self.callbacks.validating() if validates else contextlib.nullcontext():
            self._loop.end_step(validates)
        if validates and self.best:
            self.best.note_step()

    def _pass_steps_of_others(self) -> bool:
        """Returns False if the training stops after one of these steps."""
        for _ in self.feeder.steps_of_others():
            self._log_and_save()
            self._end_step(self._trained_batches(), is_last=False)
            if self._loop.wants_to_stop:
                return False
        return True

    def _log_and_save(self) -> None:
        self._set_steps(loggers_shift=-1)
        self._loop.log_and_save(self._trained_batches() - 1)

    def _redo_validation(self, ends_epoch: bool) -> bool:
        loop, epoch, batches = self._loop, self._session.cursor.epoch, self._trained_batches()
        loop.set_epoch(epoch - 1 if ends_epoch else epoch)
        loop.set_batches(self.feeder.length if ends_epoch else batches, self._epoch_start + batches, ends_epoch)
        self._set_steps(loggers_shift=-1)
        with self.callbacks.validating():
            loop.decide_again(ends_epoch)
        loop.set_epoch(epoch)
        return not loop.wants_to_stop

    def _trained_batches(self) -> int:
        """Returns how many batches of this epoch the run has trained."""
        progress, feeder = self._session.progress, self.feeder
        if progress.epoch != self._session.cursor.epoch:
            return self._seen if self._session.setup.stream else feeder.length
        return min((progress.step - progress.epoch_start) * feeder.accumulation, feeder.length)

    def _set_steps(self, loggers_shift: int = 0) -> None:
        progress = self._session.progress
        global_step = progress.step if self._is_automatic else progress.calls
        self._loop.set_steps(global_step, max(0, progress.step + loggers_shift))
