"""Trains job.py with a rival for slow links: PyTorch's local SGD, or torchft's Streaming DiLoCo.

Both work through hooks of the optimizer. Both need the default process group, and equal initial weights on all hosts.
"""

import argparse
import os
import socket
from typing import Any

import torch
from rival_settings import DILOCO, FRAGMENTS
from torch import distributed, nn
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager

LIGHTHOUSE_PORT, STORE_PORT = 29510, 29520
LOCAL_WEIGHT = 0.5  # Share of a host's own weights that remains when DiLoCo merges a fragment.


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("local SGD and DiLoCo")
    group.add_argument("--lr", type=float, help="peak learning rate (default: that of the job)")
    group.add_argument("--period", type=int, help="steps between two synchronizations of a weight")
    group.add_argument("--delay", type=int, help="steps that DiLoCo computes while it sends a fragment")
    group.add_argument("--outer-lr", type=float, help="learning rate of DiLoCo's outer SGD")
    group.add_argument("--outer-momentum", type=float, help="Nesterov momentum of DiLoCo's outer SGD")


def attach(tool: str, model: nn.Module, optimizer: torch.optim.Optimizer, args: argparse.Namespace) -> object:
    """Connects the hosts, and hooks the rival into `optimizer.step()`. The caller must keep the result alive."""
    if tool == DILOCO:
        return StreamingDiLoCo(model, optimizer, args)
    averager = PeriodicModelAverager(args.period)
    averager.step = 1  # It counts from 0, so it would average after the first step, and not after the last one.
    return optimizer.register_step_post_hook(lambda *_: averager.average_parameters(model.parameters()))


def fragments_of(model: nn.Module) -> list[nn.Module]:
    """Cuts the weights into consecutive parts of nearly equal size."""
    total = sum(weight.numel() for weight in model.parameters())
    fragments = [nn.ParameterList() for _ in range(FRAGMENTS)]
    offset = 0
    for weight in model.parameters():
        fragments[(offset + weight.numel() // 2) * FRAGMENTS // total].append(weight)
        offset += weight.numel()
    return list(fragments)


class StreamingDiLoCo:
    """Owns torchft's servers, which stop when they lose their last reference. Each host is a replica group."""

    def __init__(self, model: nn.Module, optimizer: torch.optim.Optimizer, args: argparse.Namespace) -> None:
        from torchft.local_sgd import DiLoCo  # Only DiLoCo's processes have torchft on their path.

        self._manager = self._connect()
        self._raise_on_error()
        fragments = fragments_of(model)
        outer_optimizers = [
            torch.optim.SGD(part.parameters(), args.outer_lr, args.outer_momentum, nesterov=args.outer_momentum > 0)
            for part in fragments
        ]
        self._diloco = DiLoCo(
            self._manager,
            fragments,
            optimizer,
            outer_optimizers,
            sync_every=args.period,
            pin_memory=False,
            use_bucketization=True,  # Otherwise each tensor pays the latency of an all-reduce.
            fragment_sync_delay=args.delay,
            fragment_update_alpha=LOCAL_WEIGHT,
        )
        self._diloco.__enter__()  # The hooks stay until the process ends.
        optimizer.register_step_post_hook(self._raise_on_error)

    def _raise_on_error(self, *_: object) -> None:
        """After an error, torchft drops the update and continues. The benchmark would then publish too high a loss."""
        if error := self._manager.errored():
            raise RuntimeError("DiLoCo could not synchronize") from error

    def _connect(self) -> Any:
        """Returns a `torchft.Manager` whose process group has formed."""
        import torchft
        from torchft.coordination import LighthouseServer

        rank, hosts = distributed.get_rank(), distributed.get_world_size()
        address, lighthouse = os.environ["BENCH_ADDRESS"], f"{os.environ['MASTER_ADDR']}:{LIGHTHOUSE_PORT}"
        # torchft gives its host name to the other hosts, but all network namespaces have the same one.
        socket.gethostname = lambda: address
        if rank == 0:
            self._lighthouse = LighthouseServer(bind=lighthouse, min_replicas=hosts, quorum_tick_ms=10)
        self._store = distributed.TCPStore(  # type: ignore[attr-defined]  # PyTorch documents it, but exports no type.
            address, STORE_PORT, is_master=True, wait_for_workers=False
        )
        distributed.barrier()
        manager = torchft.Manager(
            pg=torchft.ProcessGroupGloo(),
            load_state_dict=lambda state: None,  # No host fails, so none recovers.
            state_dict=dict,
            min_replica_size=hosts,
            use_async_quorum=False,  # DiLoCo requires that.
            rank=0,
            world_size=1,
            store_addr=address,
            store_port=STORE_PORT,
            lighthouse_addr=f"http://{lighthouse}",
            replica_id=f"host{rank}",
            hostname=address,
            init_sync=False,
        )
        manager.start_quorum()
        return manager
