"""Lightning's `Trainer` as a worker of a run."""

from __future__ import annotations

from typing import Any

import torch
from lightning.fabric.utilities.rank_zero import rank_zero_only
from lightning.pytorch.accelerators import CPUAccelerator
from lightning.pytorch.callbacks import Callback
from lightning.pytorch.strategies import SingleDeviceStrategy
from lightning.pytorch.trainer.states import TrainerFn

from paceline import script

__all__ = ["Strategy"]


class _StopTogether(Callback):
    """A `Trainer` counts only its own steps and epochs. This stops it by those of all workers."""

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        trainer.should_stop |= script.is_done()

    def on_train_epoch_end(self, trainer: Any, *_: Any) -> None:
        trainer.should_stop |= script.is_done()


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
        self._is_shared = False

    def setup_environment(self) -> None:
        if self._chooses and not isinstance(self.accelerator, CPUAccelerator):
            self._root_device = torch.device("cuda:0")
        super().setup_environment()

    @property
    def is_global_zero(self) -> bool:
        return script.is_main()

    def setup(self, trainer: Any) -> None:
        super().setup(trainer)
        if script.in_run() and trainer.state.fn == TrainerFn.FITTING:
            schedulers = [each.scheduler for each in self.lr_scheduler_configs if each.interval == "step"]
            script.prepare(self.lightning_module, *self.optimizers, *schedulers)
            trainer.callbacks.insert(0, _StopTogether())

    def process_dataloader(self, dataloader: Any) -> Any:
        """Lightning asks for the loader of the training set before those that validate while it trains."""
        module = self.lightning_module
        is_training = module is not None and module.trainer.state.fn == TrainerFn.FITTING
        if is_training and not module.trainer.sanity_checking and not self._is_shared:
            self._is_shared = True
            dataloader = script.Sampler(dataloader)
            if script.in_run():
                self._plan_steps(module.trainer, len(dataloader))
        return dataloader

    def _plan_steps(self, trainer: Any, length: int) -> None:
        """The run counts batches, `length` in an epoch. Lightning counts the steps of each optimizer."""
        if trainer.max_steps <= 0:
            script.plan_steps(trainer.current_epoch * length, max(trainer.max_epochs or 0, 0) * length)
            return
        batches, optimizers = trainer.accumulate_grad_batches, len(self.optimizers)
        script.plan_steps(trainer.global_step * batches // optimizers, -(-trainer.max_steps * batches // optimizers))

    def on_train_start(self) -> None:
        """Nobody knows how many batches of an epoch this worker gets: so one is read ahead, to see the last one."""
        if not script.in_run():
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
