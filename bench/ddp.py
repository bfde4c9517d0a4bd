#!/usr/bin/env python3
"""How long does an exact step take, beside PyTorch's DistributedDataParallel (DDP) over gloo?

Two hosts with a link of 1 Gbit/s train a model of 25 million parameters, with the same global batch
under both tools. The hosts are network namespaces of this machine, so this needs root. The layers
sleep instead of computing, in proportion to their samples: a third of the time in the forward pass,
and two thirds in the backward pass. Gradients, their exchange and the optimizer are real.

    bench/ddp.py                 all cases, about six minutes
    bench/ddp.py exchange        gloo's bare all-reduce, and a whole step of Paceline without sleep or update
    bench/ddp.py equal unequal   a step on speeds 1 and 1, and on speeds 1 and 1/3

--write puts the table into docs/explanation/speedup.md.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Iterable

import live
import torch
from torch import Tensor, nn

FILE = pathlib.Path(__file__).resolve()
LAYERS = 24
BATCH = 64  # of both hosts together
CASES = {"exchange": ("the exchange alone", 0, 0), "equal": ("a step, speeds 1 and 1", 1, 1), "unequal": ("a step, speeds 1 and 1/3", 1, 3)}
# Fresh pages would cost more than the copies, so both tools keep their memory.
KEEP_MEMORY = ["env", "MALLOC_MMAP_MAX_=0", f"MALLOC_TRIM_THRESHOLD_={2**31 - 1}"]


class Sleep(torch.autograd.Function):
    """Imitates a layer whose two passes take `seconds` together."""

    @staticmethod
    def forward(context, x: Tensor, weight: Tensor, seconds: float) -> Tensor:
        context.shape, context.seconds = weight.shape, seconds
        time.sleep(seconds / 3)  # This imitates the forward pass.
        return x.clone()

    @staticmethod
    def backward(context, gradient: Tensor) -> tuple[Tensor, Tensor, None]:
        time.sleep(context.seconds * 2 / 3)  # This imitates the backward pass.
        return gradient, torch.full(context.shape, 1e-3), None


class Model(nn.Module):
    def __init__(self, width: int, sample_seconds: float) -> None:
        super().__init__()
        self.weights = nn.ParameterList(torch.zeros(width, width) for _ in range(LAYERS))
        self.sample_seconds = sample_seconds

    def forward(self, x: Tensor) -> Tensor:
        for weight in self.weights:
            x = Sleep.apply(x, weight, self.sample_seconds * len(x) / LAYERS)
        return x.mean()


class NoUpdate(torch.optim.SGD):
    def step(self, closure: None = None) -> None:
        pass


def time_steps(model: nn.Module, optimizer: torch.optim.Optimizer, batches: Iterable[Tensor]) -> dict:
    """Returns the seconds and the samples of each step."""
    begins, samples = [], []
    for batch in batches:
        if len(batch) == BATCH and isinstance(optimizer, NoUpdate):
            time.sleep(0.5)  # Otherwise the first host ends before the second one has joined.
        begins.append(time.perf_counter())
        samples.append(len(batch))
        optimizer.zero_grad()
        model(batch).backward()
        optimizer.step()
        end = time.perf_counter()
    return {"seconds": [after - before for before, after in zip(begins, [*begins[1:], end])], "samples": samples}


def work(args: argparse.Namespace) -> None:
    """Runs one worker, under DDP if it has a rank."""
    model = Model(args.width, args.slowness * args.compute / (BATCH / 2))
    optimizer = (torch.optim.SGD if args.slowness else NoUpdate)(model.parameters(), lr=0.01)
    if args.rank is None:
        import paceline

        loader = torch.utils.data.DataLoader(torch.zeros(BATCH * args.steps, 1), BATCH)
        live.wait_for_all()
        live.report(**time_steps(*paceline.prepare(model, optimizer, loader)))
    else:
        torch.distributed.init_process_group("gloo", init_method="tcp://10.78.0.1:29500", rank=args.rank, world_size=2)
        if args.slowness:
            wrapped = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True)
            result = time_steps(wrapped, optimizer, torch.zeros(args.steps, BATCH // 2, 1))
        else:
            vector, result = torch.ones(LAYERS * args.width**2), {"seconds": []}
            for _ in range(args.steps):
                begun = time.perf_counter()
                torch.distributed.all_reduce(vector)
                result["seconds"].append(time.perf_counter() - begun)
        live.report(**result)
        torch.distributed.barrier()
        os._exit(0)  # Destroying gloo's process group sometimes hangs.


def measure(args: argparse.Namespace, hosts: list[list[str]], case: str) -> dict:
    name, *slowness = CASES[case]
    script = [FILE, "--width", args.width, "--compute", args.compute, "--worker", "--steps"]
    prefixes = [[*host, *KEEP_MEMORY, "GLOO_SOCKET_IFNAME=eth0", f"SLOWNESS={each}"] for host, each in zip(hosts, slowness)]
    exact = ["--local-steps", 1, "--split-batches", "on", *live.NO_TAKEOVER]
    steps = args.settle + args.steps
    [ours] = live.train([live.Run([*script, steps], [live.Machine(prefixes[0], exact), live.Machine(prefixes[1])])])
    if max(ours["samples"][-args.steps :]) == BATCH:
        sys.exit(f"The first host has trained alone, with the parts {ours['samples']}. Raise --settle.")
    with contextlib.ExitStack() as stack:
        folders = [stack.enter_context(tempfile.TemporaryDirectory()) for _ in hosts]
        # DDP orders its buckets after the first step.
        workers = [stack.enter_context(live.process(*prefix, sys.executable, *script, 1 + args.steps, "--rank", rank, cwd=folder))
                   for rank, (prefix, folder) in enumerate(zip(prefixes, folders))]
        if any(worker.wait(live.DEADLINE) for worker in workers):
            sys.exit("DDP has failed.")
        theirs = json.loads(pathlib.Path(folders[0], "result.json").read_text())
    print(case, "parts", ours["samples"], *(" ".join(f"{each:.2f}" for each in run["seconds"]) for run in (ours, theirs)),
          sep=" | ", file=sys.stderr, flush=True)
    seconds, reference = (statistics.median(run["seconds"][-args.steps :]) for run in (ours, theirs))
    return {"case": name, "Paceline, s": seconds, "gloo or DDP, s": reference, "ratio": seconds / reference}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--width", type=int, default=1021, help=f"of the {LAYERS} square layers (default: 1021)")
    parser.add_argument("--compute", type=float, default=4.5, help="seconds for half the batch at speed 1 (default: 4.5)")
    parser.add_argument("--settle", type=int, default=12, help="steps that find the shares and do not count (default: 12)")
    parser.add_argument("--steps", type=int, default=3, help="steps whose median counts (default: 3)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    parser.add_argument("--write", action="store_true", help="put the table into docs/explanation/speedup.md")
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--rank", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.worker:
        args.slowness = float(os.environ["SLOWNESS"])
        work(args)
        return
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"there is no case {unknown.pop()}; use {', '.join(CASES)}")
    with live.hosts(2, 1000) as hosts:
        rows = [measure(args, hosts, case) for case in args.cases or CASES]
    text = (f"{live.table(list(rows[0]), [list(row.values()) for row in rows])}\n\nThe model has {LAYERS * args.width**2:,} parameters. "
            f"Half the batch takes {args.compute} s at speed 1. Each time is the median of {args.steps} steps.")
    print(json.dumps({"cases": rows}) if args.json else text)
    if args.write:
        live.publish("docs/explanation/speedup.md", "ddp", text)


if __name__ == "__main__":
    main()
