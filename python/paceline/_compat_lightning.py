"""Every use of a private name of Lightning."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from paceline import _patches

if TYPE_CHECKING:
    from lightning import pytorch as pl
    from lightning.pytorch.loops.fetchers import _DataFetcher
    from lightning.pytorch.loops.progress import _Progress


class LightningLoop:
    """Steers the training loops of a Lightning `Trainer`, which have no public interface. tests/full/test_lightning.py
    covers it.
    """

    def __init__(
        self, trainer: pl.Trainer, begin_epoch: Callable[[], None], run_epoch: Callable[[Iterator[object]], None]
    ) -> None:
        """Lightning calls `begin_epoch` instead of the hooks of an epoch's start, and `run_epoch` with its batches
        instead of its loop.
        """
        fit = self._fit = trainer.fit_loop
        loop = self._loop = fit.epoch_loop
        self._accumulates = self._is_complete = self._zeroes = self._validates = False
        for owner, name in (
            (fit, "on_advance_start"),
            (loop, "_should_check_val_fx"),
            (loop.automatic_optimization, "_make_zero_grad_fn"),
        ):
            vars(owner).pop(name, None)  # An earlier fit() has replaced these.
        self._is_validation_due = loop._should_check_val_fx
        self._start_epoch, make_zero_grad = fit.on_advance_start, loop.automatic_optimization._make_zero_grad_fn

        def start() -> None:
            fit.on_iteration_done()  # Lightning forgets in which hook its checkpoint was made.
            loop.on_iteration_done()
            loop.reset()
            self._is_complete = False
            begin_epoch()
            fit.epoch_progress.increment_ready()
            fit.epoch_progress.increment_started()

        def batches(fetcher: _DataFetcher) -> Iterator[object]:
            yield from (batch for batch, _, _ in fetcher)

        def zero_grad(_: int, optimizer: object) -> object:
            return make_zero_grad(0, optimizer) if self._zeroes else None

        _patches.LIGHTNING.replace(fit, "on_advance_start", start)
        _patches.LIGHTNING.replace(loop, "run", lambda fetcher: run_epoch(batches(fetcher)))
        _patches.LIGHTNING.replace(loop, "_should_accumulate", lambda: self._accumulates)
        _patches.LIGHTNING.replace(loop, "_num_ready_batches_reached", lambda: self._is_complete)
        _patches.LIGHTNING.replace(loop, "_should_check_val_fx", lambda _: self._validates)
        _patches.LIGHTNING.replace(loop.automatic_optimization, "_make_zero_grad_fn", zero_grad)

    @property
    def total_batches(self) -> int:
        """Batches begun in all epochs."""
        return int(self._loop.batch_progress.total.ready)

    @property
    def batches_of_open_epoch(self) -> int:
        """Batches of the resumed epoch that the checkpoint has completed."""
        is_open = self._fit.epoch_progress.current.started > self._fit.epoch_progress.current.processed
        return int(self._loop.batch_progress.current.ready) if is_open else 0

    @property
    def logged_names(self) -> set[str]:
        """Names that the hooks of the training have logged. Reading `callback_metrics` would compute their values."""
        return {result.meta.name for result in self._loop._results.values()}

    @property
    def saving_periods(self) -> list[int]:
        """Steps between two files of each `ModelCheckpoint` that counts steps."""
        return [
            steps
            for callback in self._fit.trainer.checkpoint_callbacks
            if (steps := getattr(callback, "_every_n_train_steps", 0))
        ]

    @property
    def wants_to_stop(self) -> bool:
        """Whether Lightning has reached `max_steps`, or follows `should_stop`."""
        return bool(self._loop.done)

    def ignore_stops_while(self, is_ignored: Callable[[], bool]) -> None:
        """Callbacks such as `EarlyStopping` set `should_stop` in any hook, so this replaces the attribute itself."""

        def set_stop(trainer: object, value: bool) -> None:
            vars(trainer)["should_stop"] = value and not is_ignored()

        attribute = property(lambda trainer: vars(trainer)["should_stop"], set_stop)
        _patches.LIGHTNING.override(self._fit.trainer, "should_stop", attribute)

    def set_epoch(self, epoch: int) -> None:
        """Sets the number of complete epochs."""
        self._set(self._fit.epoch_progress, epoch, epoch)

    def start_epoch(self, epoch: int) -> None:
        """Runs the hooks of an epoch's start. Afterwards Lightning counts its epochs as before."""
        progress = self._fit.epoch_progress
        before = progress.state_dict()
        self.set_epoch(epoch)
        try:
            self._start_epoch()
        finally:
            progress.load_state_dict(before)

    def set_batches(self, in_epoch: int, total: int, is_last: bool = False) -> None:
        self._set(self._loop.batch_progress, in_epoch, total)
        self._loop.batch_progress.is_last_batch = is_last

    def set_steps(self, global_step: int, loggers_step: int) -> None:
        if self._fit.trainer.lightning_module.automatic_optimization:
            steps = self._loop.automatic_optimization.optim_progress.optimizer.step.total
        else:
            steps = self._loop.manual_optimization.optim_step_progress.total
        steps.ready = steps.completed = global_step
        self._loop._batches_that_stepped = loggers_step

    def discount_step(self) -> None:
        """Call it inside an optimizer's step. Lightning then neither counts nor logs that step."""
        self.set_steps(self._loop.global_step - 1, self._loop._batches_that_stepped)
        self._accumulates = True

    def train(self, batch: object, zeroes: bool, accumulates: bool) -> bool:
        """Runs the hooks and the training step of one batch.

        Returns False if the script wants to skip the rest of the epoch.
        """
        self._zeroes, self._accumulates = zeroes, accumulates
        try:
            self._loop.advance(_OneBatch(batch, self._loop.batch_progress.is_last_batch))
        except StopIteration:
            return False
        finally:
            self._accumulates = False
        return True

    def log_and_save(self, batch_index: int) -> None:
        """Lets the loggers and the checkpoints act after a batch of another worker.

        They get the values of this worker's last batch.
        """
        trainer = self._fit.trainer
        for callback in trainer.checkpoint_callbacks:
            callback.on_train_batch_end(trainer, trainer.lightning_module, None, None, batch_index)
        trainer._logger_connector.update_train_step_metrics()

    def is_validation_due(self) -> bool:
        """Says whether Lightning validates after the batch of `set_batches`."""
        return bool(self._is_validation_due(None))

    def end_step(self, validates: bool) -> None:
        """Validates, steps the schedulers that need a metric, and flushes the loggers."""
        self._validates = validates
        self._loop.on_advance_end(None)

    def decide_again(self, ends_epoch: bool) -> None:
        """Validates after the batch of `set_batches`, and calls the callbacks that stop and save.

        No scheduler steps.
        """
        trainer = self._fit.trainer
        for callback in trainer.checkpoint_callbacks:
            callback._last_global_step_saved = 0  # This worker was not the main one then, and has written nothing.
        if self.is_validation_due():
            trainer.validating = True
            self._loop.val_loop.run()
            trainer.training = True
        for callback in (*trainer.early_stopping_callbacks, *trainer.checkpoint_callbacks) if ends_epoch else ():
            if getattr(callback, "monitor", None) in (None, *trainer.callback_metrics):
                callback.on_train_epoch_end(trainer, trainer.lightning_module)

    def complete_epoch(self) -> None:
        """Steps the schedulers that follow epochs."""
        self._is_complete = True
        self._loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)

    def stop(self) -> None:
        """Ends the training after this epoch, whatever `min_epochs` and `min_steps` say."""
        self._fit.trainer.should_stop = True
        self._fit.min_epochs = self._loop.min_steps = None

    @staticmethod
    def _set(progress: _Progress, current: int, total: int) -> None:
        for tracker, count in ((progress.current, current), (progress.total, total)):
            tracker.ready = tracker.started = tracker.processed = tracker.completed = count


@dataclasses.dataclass
class _OneBatch:
    """Stands in for Lightning's data fetcher."""

    batch: object
    done: bool

    def __next__(self) -> tuple[object, int, int]:
        return self.batch, 0, 0


class LightningAverage:
    """The average of a `WeightAveraging` or a `StochasticWeightAveraging`.

    Their own `load_state_dict` works only before a training.
    """

    def __init__(self, callback: pl.callbacks.WeightAveraging | pl.callbacks.StochasticWeightAveraging) -> None:
        self._callback = callback

    def counters(self) -> dict[str, int]:
        count = getattr(self._callback, "n_averaged", None)  # Only SWA has it, from its first epoch on.
        return {"epoch": self._callback._latest_update_epoch, "count": 0 if count is None else int(count)}

    def state_dict(self) -> dict[str, object]:
        return self.counters() | {"model": self._callback._average_model.state_dict()}

    def load_state_dict(self, values: dict[str, Any]) -> None:
        self._callback._average_model.load_state_dict(values["model"])
        self._callback._latest_update_epoch = int(values["epoch"])
        if (count := getattr(self._callback, "n_averaged", None)) is not None:
            count.fill_(int(values["count"]))


def allow_missing_checkpoint(trainer: pl.Trainer, is_allowed: Callable[[], bool]) -> None:
    """If Lightning does not find the next `ckpt_path`, it asks whether it may go on without one."""

    def resume_start(original: Callable[..., None], *args: object, **kwargs: object) -> None:
        undo()
        try:
            original(*args, **kwargs)
        except FileNotFoundError:
            if not is_allowed():
                raise
            original(None)

    undo = _patches.LIGHTNING.wrap(trainer._checkpoint_connector, "resume_start", resume_start)
