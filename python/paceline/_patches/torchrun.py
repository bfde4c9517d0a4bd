"""Runs a script for torchrun as `torchrun --nproc-per-node 1` would: each worker is rank 0 of its own group of one.

So the script's samplers, learning rate and collectives do not depend on the workers, which come and go.
`paceline run --torchrun-env` sets the variables of that group.
"""

from __future__ import annotations

import functools
import os
import urllib.parse
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from torch import distributed
from torch.nn.parallel import DistributedDataParallel

from paceline import _compat, _patches
from paceline._base.backend import Backend, Effect
from paceline._base.environment import Settings
from paceline.errors import InvalidArgument

if TYPE_CHECKING:
    from torch._C._distributed_c10d import Store


def install(settings: Settings) -> None:
    """Stands in for torchrun in this process."""
    if distributed.is_available():
        handlers = _compat.rendezvous_handlers()
        for scheme in _patches.RENDEZVOUS.names.split():
            _patches.RENDEZVOUS.replace(handlers, scheme, functools.partial(_rendezvous, settings, handlers[scheme]))
        _patches.DDP.replace(DistributedDataParallel, "forward", _forward)


def report_batch(backend: Backend, samples: int) -> None:
    """Tells a user who comes from several GPUs that the batch of one process is now the whole batch."""
    if samples and distributed.is_available() and distributed.is_initialized() and distributed.get_world_size() == 1:
        text = (
            f"the script trains as under torchrun with one process, so the workers share a batch of {samples} samples"
        )
        backend.report(
            Effect.NOTE, "torchrun", f"{text}. To train as with N processes, multiply the script's batch size by N"
        )


def _rendezvous(
    settings: Settings, original: Callable[..., Iterator[tuple[Store, int, int]]], url: str, **options: object
) -> Iterator[tuple[Store, int, int]]:
    """A group of one meets in memory, so the workers do not compete for the script's port or file."""
    query = dict(urllib.parse.parse_qsl(urllib.parse.urlparse(url).query))
    size = query.get("world_size") or os.environ.get("WORLD_SIZE")
    if size is None:
        raise InvalidArgument(
            "init_process_group() needs the variables of torchrun, such as WORLD_SIZE", "add --torchrun-env"
        )
    if int(size) != 1:
        return original(url, **options)
    _keep_nccl_on_loopback(settings)
    return iter([(distributed.HashStore(), 0, 1)])  # type: ignore[attr-defined]


def _keep_nccl_on_loopback(settings: Settings) -> None:
    """NCCL chooses its interface once for each process, and the script's group starts it before the run's group."""
    may_have_local_group = settings.locals > 1 and not settings.policy
    if may_have_local_group and not settings.may_spread and distributed.is_nccl_available():
        os.environ["NCCL_SOCKET_IFNAME"] = "lo"


def _forward(self: DistributedDataParallel, *inputs: object, **kwargs: object) -> object:
    """Leaves out DDP's reducer, which would overwrite the run's mean with this worker's own gradient."""
    if (size := self.process_group.size()) > 1:
        raise InvalidArgument(
            f"the script's DistributedDataParallel has {size} processes, but the run exchanges the gradients",
            "give init_process_group() no rank and no world_size, and start the script without torchrun",
        )
    if self.device_ids and (inputs or kwargs):
        (inputs,), (kwargs,) = self.to_kwargs(inputs, kwargs, self.device_ids[0])
    return self.module(*inputs, **kwargs)
