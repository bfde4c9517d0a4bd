"""Attaches a worker to the frameworks that its script imports. The script's own call of `paceline.prepare` takes over.

`_startup/sitecustomize.py` calls these functions, perhaps in the middle of this package's import. So they import its
modules late.
"""

from __future__ import annotations

import functools
import os
import re
import sys
import weakref
from collections.abc import Callable
from types import ModuleType
from typing import TYPE_CHECKING, Any

import paceline
from paceline import _patches
from paceline._base import advice, environment
from paceline._base.process import logger
from paceline._base.refusals import refuse_sharding

if TYPE_CHECKING:
    import transformers
    from accelerate import Accelerator
    from accelerate.data_loader import DataLoaderShard
    from lightning import Fabric
    from lightning import pytorch as pl


def to_torch(_: ModuleType) -> None:
    from paceline._adapters.unattached import UnattachedWatch

    def is_attached() -> bool:
        from paceline._step.session import current

        return bool(current().components.models) or (
            "paceline.lightning" in sys.modules and paceline.lightning.is_tuning()
        )

    assert environment.settings
    UnattachedWatch(environment.settings, is_attached).install()


def to_safetensors(module: ModuleType) -> None:
    """Gives the files of a script's own loop the rules of `torch.save`.

    A `Trainer` and Lightning know when to save.
    """
    process = os.getpid()

    def save_file(
        original: Callable[..., None], tensors: object, filename: object, *args: object, **kwargs: object
    ) -> None:
        from paceline._step.session import current, shared_files

        if os.getpid() == process and current().has_joined and current().setup.has_own_loop:
            shared_files().save(original, tensors, filename, *args, **kwargs)
        else:
            original(tensors, filename, *args, **kwargs)

    _patches.SAFETENSORS.wrap(module, "save_file", save_file)


def to_fsdp(module: ModuleType) -> None:
    _forbid("FSDP", module.FullyShardedDataParallel, "__init__")
    _forbid("FSDP", module, "fully_shard")


def to_deepspeed(module: ModuleType) -> None:
    _forbid("DeepSpeed", module, "initialize")
    _forbid("DeepSpeed", module, "init_distributed")


def to_training_arguments(module: ModuleType) -> None:
    def check(original: Callable[..., None], args: transformers.TrainingArguments) -> None:
        if args.deepspeed or args.fsdp:
            refuse_sharding(
                "DeepSpeed" if args.deepspeed else "FSDP", "leave that option out of the TrainingArguments"
            )
        original(args)

    _patches.SHARDING.wrap(module.TrainingArguments, "__post_init__", check)


def to_trainer(module: ModuleType) -> None:
    from paceline._base import saving

    def init(original: Callable[..., None], trainer: transformers.Trainer, *args: object, **kwargs: object) -> None:
        original(trainer, *args, **kwargs)
        trainer.accelerator.belongs_to_trainer = True
        paceline.prepare(trainer)

    _patches.TRAINER.replace(module.TrainingArguments, "main_process_first", lambda *_, **__: saving.preparing_data())
    _patches.TRAINER.wrap(module.Trainer, "__init__", init)


def to_trl(module: ModuleType) -> None:
    from paceline._adapters import trl

    _patches.TRAINER.wrap(module.SFTTrainer, "__init__", trl.init_trainer)


def to_lightning(module: ModuleType) -> None:
    def init(original: Callable[..., None], trainer: pl.Trainer, *args: object, **options: object) -> None:
        if _can_replace_strategy(options):
            options["strategy"] = strategy = paceline.lightning.Strategy()
            strategy.difference = _use_one_device(options)
        original(trainer, *args, **options)

    _patches.LIGHTNING.wrap(module.Trainer, "__init__", init)


def to_fabric(module: ModuleType) -> None:
    from paceline._adapters import accelerator
    from paceline._adapters.lightning_callbacks import refuse_spike_detection
    from paceline._adapters.trainings import Trainings
    from paceline._base.backend import Effect
    from paceline._step.session import current

    def init(original: Callable[..., None], fabric: Fabric, **options: object) -> None:
        def prepare(*objects: object) -> None:
            _begin_own_loop("Fabric", objects)
            if difference:
                current().backend.report(Effect.DIFFERENCE, "devices", difference)

        def collect(_: object, set_up: Callable[[object], object], obj: object) -> object:
            result = set_up(obj)
            known[id(result)] = result
            trainings.add([result])
            return result

        callbacks = options.get("callbacks")
        refuse_spike_detection(callbacks if isinstance(callbacks, list) else [callbacks])
        if not _can_replace_strategy(options):
            return original(fabric, **options)
        difference = _use_one_device(options)
        original(fabric, **options | {"strategy": "auto"})
        known: weakref.WeakValueDictionary[int, object] = weakref.WeakValueDictionary()
        trainings = Trainings(known.values, prepare)
        for name in ("setup_module", "setup_optimizer", "process_dataloader"):
            _patches.FABRIC.override(
                fabric.strategy, name, functools.partialmethod(collect, getattr(fabric.strategy, name))
            )
        accelerator.follow_main_worker_in_fabric(fabric)
        # The loggers ask this.
        _patches.FABRIC.replace(module.utilities.rank_zero_only, "rank", int(not paceline.is_main()))

    _patches.FABRIC.wrap(module.Fabric, "__init__", init)


def to_accelerate(module: ModuleType) -> None:
    from paceline import _compat_huggingface
    from paceline._adapters import accelerator
    from paceline._adapters.trainings import Trainings
    from paceline._step.session import current

    def prepare(loader: DataLoaderShard, *objects: object) -> None:
        loader.set_epoch(loader.iteration)
        _begin_own_loop("Accelerate", (*objects, loader))

    def collect(original: Callable[..., object], owner: Accelerator, *args: object, **kwargs: object) -> object:
        result = original(owner, *args, **kwargs)
        if not hasattr(owner, "belongs_to_trainer"):
            owner.project_configuration.save_on_each_node |= current().setup.has_groups  # Each host wants the model.
            trainings = Trainings(lambda: [*_compat_huggingface.models_and_loaders_of(owner), owner.scaler], prepare)
            vars(owner).setdefault("paceline_trainings", trainings).add(
                result if isinstance(result, tuple) else (result,)
            )
        return result

    _forbid("FSDP", module.FullyShardedDataParallelPlugin, "__post_init__")
    _forbid("DeepSpeed", module.DeepSpeedPlugin, "__post_init__")
    accelerator.follow_main_worker(module.PartialState)
    _patches.ACCELERATE.wrap(module.Accelerator, "prepare", collect)
    _patches.ACCELERATE.wrap(module.Accelerator, "save_state", accelerator.save_state)
    _patches.ACCELERATE.wrap(module.Accelerator, "save_model", accelerator.save_model)
    _patches.ACCELERATE.wrap(module.Accelerator, "load_state", accelerator.load_state)
    for owner in (module, module.accelerator, module.data_loader):
        _patches.ACCELERATE.wrap(owner, "skip_first_batches", accelerator.skip_first_batches)


def _begin_own_loop(caller: advice.Caller, objects: tuple[object, ...]) -> None:
    from paceline._interface.arguments import Arguments
    from paceline._interface.own_loop import script
    from paceline._step.session import current

    environment.claim_worker()
    script.begin_training(current(), caller, Arguments.sort(objects))


def _forbid(library: str, owner: object, name: str) -> None:
    if hasattr(owner, name):
        _patches.SHARDING.wrap(owner, name, lambda *_, **__: refuse_sharding(library))


def _can_replace_strategy(options: dict[str, object]) -> bool:
    strategy = options.get("strategy", "auto")
    name = strategy if isinstance(strategy, str) else type(strategy).__name__.lower()
    if re.search("deepspeed|fsdp|modelparallel", name):
        refuse_sharding("DeepSpeed" if "deepspeed" in name else "FSDP", "leave the strategy out")
    return name.startswith(("auto", "ddp", "single"))


def _use_one_device(options: dict[str, Any]) -> str:
    """Changes the options of Lightning's `Trainer` or `Fabric`.

    Returns the difference that this makes to the training, if any.
    """
    devices, nodes = options.get("devices", "auto"), options.get("num_nodes", 1)
    options.update(devices=1, num_nodes=1)
    numbers = re.findall(r"-?\d+", str(devices))  # Lightning takes a count as 2 or "2", and a choice as [2] or "2,".
    is_choice = not isinstance(devices, (int, str)) or "," in str(devices)
    if is_choice and numbers != ["0"] and paceline.is_main():
        text = (
            "paceline: warning: the run ignores devices=%s, and gives each worker a GPU. "
            "To choose GPUs, start it with CUDA_VISIBLE_DEVICES=%s"
        )
        logger.warning(text, devices, ",".join(numbers))
    count = nodes * (len(numbers) if is_choice else max([1, *map(int, numbers)]))
    text = (
        f"the script asks for {count} devices, but the workers share the batch of one. "
        f"Ask for one, with {count} times the batch size"
    )
    return text if count > 1 else ""
