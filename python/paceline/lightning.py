"""Lightning's `Trainer` as a worker of a run."""

from __future__ import annotations

import math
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

    def __init__(self) -> None:
        self._loaded: int | None = None  # batches of all workers, as a checkpoint says
        self._last = 0  # batch; 0: unknown

    def plan(self, trainer: Any, length: int) -> None:
        """Tells the run at which batch the `Trainer` begins and ends. length: batches in an epoch."""

        def batches(steps: int) -> int:
            epochs, rest = divmod(steps, math.ceil(length / trainer.accumulate_grad_batches))
            return epochs * length + rest * trainer.accumulate_grad_batches

        first, limits = trainer.current_epoch * length, [(trainer.max_epochs or 0) * length]
        # With manual optimization nobody knows how many steps a batch has.
        if trainer.max_steps > 0 and length > 0 and trainer.lightning_module.automatic_optimization:
            first = batches(trainer.global_step)
            limits.append(batches(trainer.max_steps))
        self._last = min((each for each in limits if each > 0), default=0)
        script.plan_steps(first if self._loaded is None else self._loaded, self._last)

    def on_save_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        checkpoint["paceline_batches"] = self._last if script.is_done() else script.first_step() + script.steps()

    def on_load_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        self._loaded = checkpoint.get("paceline_batches")

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        if script.is_done():
            trainer.should_stop = True
            trainer.fit_loop.min_epochs = trainer.fit_loop.epoch_loop.min_steps = None

    on_train_epoch_end = on_train_batch_end  # a worker that joins at the end gets no batch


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
        self._stop = _StopTogether()

    def setup_environment(self) -> None:
        if self._chooses and not isinstance(self.accelerator, CPUAccelerator):
            self._root_device = torch.device("cuda:0")
        super().setup_environment()
        callbacks = self.lightning_module.trainer.callbacks
        if script.in_run() and self._stop not in callbacks:
            callbacks.insert(0, self._stop)

    @property
    def is_global_zero(self) -> bool:
        return script.is_main()

    def setup(self, trainer: Any) -> None:
        super().setup(trainer)
        if script.in_run() and trainer.state.fn == TrainerFn.FITTING:
            schedulers = [each.scheduler for each in self.lr_scheduler_configs if each.interval == "step"]
            script.prepare(self.lightning_module, *self.optimizers, *schedulers)

    def process_dataloader(self, dataloader: Any) -> Any:
        """Lightning asks for the loader of the training set before those that validate while it trains."""
        module = self.lightning_module
        is_training = module is not None and module.trainer.state.fn == TrainerFn.FITTING
        if is_training and not module.trainer.sanity_checking and not self._is_shared:
            self._is_shared = True
            dataloader = script.Sampler(dataloader)
            if script.in_run():
                self._stop.plan(module.trainer, len(dataloader))
        return dataloader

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
