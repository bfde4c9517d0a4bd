"""Runs a script for torchrun as `torchrun --nproc-per-node 1` would: each worker is rank 0 of its own group of one.

So the script's samplers, learning rate and collectives do not depend on the workers, which come and go.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import os
import sys
import traceback
import urllib.parse
from collections.abc import Callable, Iterator
from types import CodeType, TracebackType
from typing import Any

from torch import distributed
from torch.nn.parallel import DistributedDataParallel

from paceline import _compat, _patches
from paceline._base import environment
from paceline._base.backend import Backend, Effect
from paceline._base.process import logger
from paceline.errors import InvalidArgument

_VARIABLES = {"RANK": "0", "LOCAL_RANK": "0", "GROUP_RANK": "0", "WORLD_SIZE": "1", "LOCAL_WORLD_SIZE": "1"}
_VARIABLES |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "0"}

_offer = contextlib.ExitStack()  # Undoes the patch of `os.environ`.
_askers: dict[CodeType, str] = {}  # Functions that have got None for one of the variables, each with that name.


def install() -> None:
    """Stands in for torchrun in this process."""
    if distributed.is_available():
        if _VARIABLES.keys() - os.environ.keys():
            _offer_variables()
            _patches.EXCEPTHOOK.wrap(sys, "excepthook", functools.partial(_restart_if_needed, _VARIABLES | dict(os.environ), os.getcwd()))
        handlers = _compat.rendezvous_handlers()
        for scheme in _patches.RENDEZVOUS.names.split():
            _patches.RENDEZVOUS.replace(handlers, scheme, functools.partial(_rendezvous, handlers[scheme]))
        _patches.DDP.replace(DistributedDataParallel, "forward", _forward)


def report_batch(backend: Backend, samples: int) -> None:
    """Tells a user who comes from several GPUs that the batch of one process is now the whole batch."""
    if samples and distributed.is_available() and distributed.is_initialized() and distributed.get_world_size() == 1:
        text = f"the script trains as under torchrun with one process, so the workers share a batch of {samples} samples"
        backend.report(Effect.NOTE, "torchrun", f"{text}. To train as with N processes, multiply the script's batch size by N")


def _offer_variables() -> None:
    """Only `os.environ[name]` finds a missing variable. Frameworks ask with `get` or `in`, and would start their own distributed mode."""
    real = copy.copy(os.environ)  # The copy shares its variables with the original.

    def read(_: object, name: str) -> str:
        return real.get(name, _VARIABLES[name]) if name in _VARIABLES else real[name]

    def get(_: object, key: str, default: object = None) -> object:
        if (value := real.get(key, default)) is None and key in _VARIABLES:
            callers = (frame.f_code for frame, _ in traceback.walk_stack(sys._getframe(1)) if frame.f_globals is not vars(os))
            _askers[next(callers)] = key
        return value

    unchanged = {name: staticmethod(getattr(real, name)) for name in ("__contains__", "pop", "setdefault")}  # These would call `read`.
    for name, method in {"__getitem__": read, "get": get, **unchanged}.items():
        _offer.callback(_patches.TORCHRUN.override(os.environ, name, method))


def _restart_if_needed(
    variables: dict[str, str], folder: str, usual: Callable[..., None], kind: type, error: BaseException, trace: TracebackType | None
) -> None:
    """Many scripts ask `os.getenv("RANK")` whether torchrun has started them. Only one that fails on the answer needs the variables."""
    names = [_askers[frame.f_code] for frame, _ in traceback.walk_tb(trace) if frame.f_code in _askers]
    if names and kind is TypeError and str(error).startswith("int()") and "NoneType" in str(error) and environment.can_restart():
        logger.warning("paceline: the script fails without %s, so it starts again with the variables of torchrun", names[-1])
        environment.restart(variables, folder)
    usual(kind, error, trace)


def _rendezvous(usual: Callable[..., Iterator[Any]], url: str, **options: Any) -> Iterator[Any]:
    """A group of one meets in memory, so the workers do not compete for the script's port or file."""
    query = dict(urllib.parse.parse_qsl(urllib.parse.urlparse(url).query))
    if int(query.get("world_size") or os.environ["WORLD_SIZE"]) != 1:
        return usual(url, **options)
    for name, value in _VARIABLES.items():
        os.environ.setdefault(name, value)
    _offer.close()
    return iter([(distributed.HashStore(), 0, 1)])  # type: ignore[attr-defined]


def _forward(self: DistributedDataParallel, *inputs: Any, **kwargs: Any) -> Any:
    """Leaves out DDP's reducer, which would overwrite the run's mean with this worker's own gradient."""
    if (size := self.process_group.size()) > 1:
        raise InvalidArgument(
            f"the script's DistributedDataParallel has {size} processes, but the run exchanges the gradients",
            "give init_process_group() no rank and no world_size, and start the script without torchrun",
        )
    if self.device_ids and (inputs or kwargs):
        (inputs,), (kwargs,) = self.to_kwargs(inputs, kwargs, self.device_ids[0])
    return self.module(*inputs, **kwargs)
