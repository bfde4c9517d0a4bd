"""Lightning's `Trainer` as a worker of a run."""

from __future__ import annotations

import math
import warnings
from typing import Any

import torch
from lightning.fabric.utilities.rank_zero import rank_zero_only
from lightning.pytorch.accelerators import CPUAccelerator
from lightning.pytorch.callbacks import Callback
from lightning.pytorch.strategies import SingleDeviceStrategy
from lightning.pytorch.trainer.states import TrainerFn
from torch.optim.lr_scheduler import LRScheduler

from paceline import script
from paceline.errors import InvalidArgument

__all__ = ["Strategy"]


class _FollowTheRun(Callback):
    """A `Trainer` counts only its own steps and epochs. This makes it follow those of all workers."""

    def __init__(self) -> None:
        self._loaded: int | None = None  # batches of all workers, as a checkpoint says
        self._last = 0  # batch; 0: unknown
        self._epoch = -1  # the last one that this worker has trained in

    def plan(self, trainer: Any, length: int) -> None:
        """Tells the run at which batch the `Trainer` begins and ends. length: of a shared epoch, or 0."""

        def batches(steps: int) -> int:
            if length == 0:
                return steps * trainer.accumulate_grad_batches
            epochs, rest = divmod(steps, math.ceil(length / trainer.accumulate_grad_batches))
            return epochs * length + rest * trainer.accumulate_grad_batches

        first, limits = trainer.current_epoch * length, [(trainer.max_epochs or 0) * length]
        # With manual optimization nobody knows how many steps a batch has.
        if trainer.max_steps > 0 and trainer.lightning_module.automatic_optimization:
            first = batches(trainer.global_step)
            limits.append(batches(trainer.max_steps))
        self._last = min((each for each in limits if each > 0), default=0)
        epoch = trainer.fit_loop.epoch_progress.current.processed  # current_epoch is one less after a checkpoint
        self._epoch = epoch - 1
        script.plan_steps(first if self._loaded is None else self._loaded, self._last, epoch)

    def on_save_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        checkpoint["paceline_batches"] = self._last if script.is_done() else script.first_step() + script.steps()

    def on_load_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        self._loaded = checkpoint.get("paceline_batches")

    def on_train_batch_start(self, trainer: Any, module: Any, batch: Any, number: int) -> None:
        worker, loop = script.current_worker(), trainer.fit_loop
        worker.begin_batch(number == 0, trainer.is_last_batch)
        # We count the missed epochs ourselves: after a checkpoint, each of Lightning's counters may be off by one.
        before, self._epoch = self._epoch, max(self._epoch, worker.first_epoch + worker.epoch)
        for _ in range(self._epoch - before - 1):
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", "Detected call")  # before optimizer.step(): other workers called that
                loop.epoch_loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)
            loop.epoch_progress.increment_ready()
            loop.epoch_progress.increment_started()
            loop.epoch_progress.increment_processed()
            loop.epoch_progress.increment_completed()

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        script.current_worker().end_batch()
        self.on_train_epoch_end(trainer)

    def on_train_epoch_end(self, trainer: Any, *_: Any) -> None:  # a worker that joins at the end gets no batch
        if script.is_done():
            trainer.should_stop = True
            trainer.fit_loop.min_epochs = trainer.fit_loop.epoch_loop.min_steps = None


class Strategy(SingleDeviceStrategy):
    """Makes a Lightning `Trainer` a worker of `paceline run`.

    All workers validate, with the same model, so that early stopping and the like decide alike. The first one logs
    and saves; on the others `fit()` ends the process. Without `paceline run` it trains on one device as usual.

    Parameters
    ----------
    device
        Where to train. By default the GPU that `paceline run` gives to this worker; or the CPU, if there is none or
        the `Trainer` says `accelerator="cpu"`.

    Examples
    --------
    `trainer = Trainer(max_epochs=10, strategy=paceline.lightning.Strategy())`
    """

    def __init__(self, device: Any = None, **options: Any) -> None:
        super().__init__(device or "cpu", **options)
        self._chooses = device is None
        if script.in_run():
            rank_zero_only.rank = self.global_rank = script.rank()
        self._has_loader = self._is_shared = False
        self._callback = _FollowTheRun()

    def setup_environment(self) -> None:
        if self._chooses and not isinstance(self.accelerator, CPUAccelerator):
            self._root_device = torch.device("cuda:0")
        super().setup_environment()
        callbacks = self.lightning_module.trainer.callbacks
        if script.in_run() and self._callback not in callbacks:
            callbacks.insert(0, self._callback)

    @property
    def is_global_zero(self) -> bool:
        return script.is_main()

    def setup(self, trainer: Any) -> None:
        super().setup(trainer)
        if script.in_run() and trainer.state.fn == TrainerFn.FITTING:
            configs = self.lr_scheduler_configs
            if self.lightning_module.automatic_optimization:  # the callback repeats missed epochs
                schedulers = [each.scheduler for each in configs if each.interval == "step"]
            else:  # the script steps them, whatever their interval says
                schedulers = [each.scheduler for each in configs if isinstance(each.scheduler, LRScheduler)]
            script.prepare(self.lightning_module, *self.optimizers, *schedulers)
            worker = script.current_worker()
            worker.has_trainer, worker.steps_by_hand = True, not self.lightning_module.automatic_optimization

    def process_dataloader(self, dataloader: Any) -> Any:
        """Lightning asks for the loader of the training set before those that validate while it trains."""
        module = self.lightning_module
        is_training = module is not None and module.trainer.state.fn == TrainerFn.FITTING
        if script.in_run() and is_training and not module.trainer.sanity_checking and not self._has_loader:
            self._has_loader, self._is_shared = True, script.can_share(dataloader)
            if self._is_shared and module.trainer.reload_dataloaders_every_n_epochs:
                raise InvalidArgument(
                    "the workers share one loader, and reload_dataloaders_every_n_epochs would replace it",
                    "leave that option out, and change the data set in on_train_epoch_end, with the same length",
                )
            self._callback.plan(module.trainer, len(script.Sampler(dataloader)) if self._is_shared else 0)
        return dataloader

    def on_train_start(self) -> None:
        """Nobody knows how many batches of an epoch this worker gets: so one is read ahead, to see the last one."""
        if not self._is_shared:
            return
        trainer = self.lightning_module.trainer
        if trainer.val_check_batch == trainer.num_training_batches:
            trainer.val_check_batch = float("inf")  # at the last batch, whichever it is
        fetcher = trainer.fit_loop._data_fetcher
        usual = fetcher.reset

        def reset() -> None:
            usual()
            fetcher.length = None
            fetcher.done = False

        fetcher.reset = reset
        iter(fetcher)

    def on_train_end(self) -> None:
        if script.rank() > 0:
            raise SystemExit(0)  # what follows in the script is for one process
