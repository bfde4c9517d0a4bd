"""Python runs this file at the start of each process of `paceline run`.

It calls `paceline._attach` after the import of each framework.
"""

from __future__ import annotations

import functools
import importlib.util
import json
import os
import random
import re
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType, TracebackType

_HOOKS = {
    "torch": "to_torch",
    "torch.distributed.fsdp": "to_fsdp",
    "safetensors.torch": "to_safetensors",
    "deepspeed": "to_deepspeed",
    "transformers.training_args": "to_training_arguments",
    "transformers.trainer": "to_trainer",
    "trl.trainer.sft_trainer": "to_trl",
    "accelerate": "to_accelerate",
    "lightning.pytorch": "to_lightning",
    "pytorch_lightning": "to_lightning",
    "lightning.fabric": "to_fabric",
    "lightning_fabric": "to_fabric",
}
_TORCHRUN_VARIABLES = {
    "RANK",
    "LOCAL_RANK",
    "GROUP_RANK",
    "WORLD_SIZE",
    "LOCAL_WORLD_SIZE",
    "MASTER_ADDR",
    "MASTER_PORT",
}


class _Finder:
    def __init__(self) -> None:
        random.random()  # The first draw changes the whole state.
        self._first_state = _random_state()

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        others = (
            finder
            for finder in sys.meta_path
            if name in _HOOKS and finder is not self and hasattr(finder, "find_spec")
        )
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in others)), None)
        if spec and spec.loader:
            load = spec.loader.exec_module

            def load_and_attach(module: ModuleType) -> None:
                load(module)
                if module.__name__ == name:
                    _attach(module, self._first_state)

            # This is the entry IMPORTS of `_patches`, which cannot be imported yet.
            spec.loader.exec_module = load_and_attach  # type: ignore[method-assign]
        return spec


def _attach(module: ModuleType, first_state: object) -> None:
    """A launcher such as `trl` trains in a child process.

    So the variable stays until this process uses the package.
    """
    text = os.environ.get("PACELINE_WORKER")
    hooks = importlib.import_module("paceline._attach")
    if text:
        os.environ["PACELINE_WORKER"] = json.dumps(json.loads(text) | {"is_child": True})
    if settings := hooks.environment.settings:
        # `seed_by_default` cannot tell whether the script has seeded it.
        if not settings.is_child and _random_state() == first_state:
            random.seed(settings.default_seed)
        getattr(hooks, _HOOKS[module.__name__])(module)


def _random_state() -> object:
    """Returns the state of Python's generator without its position.

    A seed changes it, but a few further draws do not.
    """
    return random.getstate()[1][:-1]


def _advise_torchrun_env(
    original: Callable[..., None], kind: type[BaseException], error: BaseException, trace: TracebackType | None
) -> None:
    """Adds a line to the traceback if the error concerns a missing variable of torchrun.

    A script may read one before any import.
    """
    original(kind, error, trace)
    words = set(re.findall(r"\w+", str(error)))
    # The error of `int(os.getenv("RANK"))` does not name the variable, but the code does.
    while trace and "NoneType" in words:
        words.update(constant for constant in trace.tb_frame.f_code.co_consts if isinstance(constant, str))
        trace = trace.tb_next
    missing = sorted(name for name in _TORCHRUN_VARIABLES if name in words and name not in os.environ)
    if missing:
        print(
            f"paceline: warning: {missing[0]} is not set. "
            "If the script needs the variables of torchrun, add --torchrun-env",
            file=sys.stderr,
        )


def _keep_old_files(text: str) -> None:
    """A resumed script may overwrite its log before any import. The package needs PyTorch, so this loads one file."""
    try:
        settings = json.loads(text)
    except ValueError:  # The package reports it.
        return
    if isinstance(settings, dict) and settings.get("run_is_resumed"):
        path = os.path.join(os.path.dirname(os.path.dirname(__file__)), "_patches", "old_files.py")
        spec = importlib.util.spec_from_file_location("paceline._patches.old_files", path)
        assert spec and spec.loader
        module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        module.of_run(settings.get("link") or settings["folder"]).watch()


def _run_hidden_file() -> None:
    """This file hides the user's own sitecustomize."""
    sys.path[:] = [folder for folder in sys.path if folder != os.path.dirname(__file__)]
    own = sys.modules.pop(__name__)
    try:
        if importlib.util.find_spec(__name__):
            importlib.import_module(__name__)
    finally:
        sys.modules.setdefault(__name__, own)


if __name__ == "sitecustomize":
    try:
        _run_hidden_file()
    finally:
        if "PACELINE_WORKER" in os.environ:
            sys.meta_path.insert(0, _Finder())
            # This is the entry EXCEPTHOOK of `_patches`.
            sys.excepthook = functools.partial(_advise_torchrun_env, sys.excepthook)
            _keep_old_files(os.environ["PACELINE_WORKER"])
