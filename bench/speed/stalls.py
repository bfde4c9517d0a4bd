#!/usr/bin/env python3
"""How much sooner do three workers end than one, under Paceline, DDP and torchft, if two of them stall?

A small network trains with the same global batches under each tool. The workers sleep instead of computing, 240 ms for
a whole batch. In the case `stall`, all workers but the first pause inside a step for 2 s, after every 3 s of work on
average. Each tool has its default timeouts. torchft needs an old opentelemetry, so it gets a folder of its own:

    .venv/bin/pip install --target build/torchft opentelemetry-sdk==1.39.0
    opentelemetry-exporter-otlp-proto-http==1.39.0 .venv/bin/pip install --target build/torchft --no-deps
    torchft==0.2.0
    PYTHONPATH=build/torchft .venv/bin/python bench/speed/stalls.py      about four minutes
"""

import argparse
import contextlib
import importlib.util
import json
import os
import pathlib
import random
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import torch
from torch import distributed, nn
from torch.utils.data import DataLoader, TensorDataset

FILE = pathlib.Path(__file__).resolve()
TOOLS = ["Paceline", "DDP", "torchft"]
CASES = {"calm": "no stalls", "stall": "two workers stall"}
WORKERS, BATCH, EPOCHS = 3, 24, 4
SAMPLE_SECONDS, STALL_SECONDS, SECONDS_BETWEEN_STALLS = 0.01, 2, 3


def work(args: argparse.Namespace) -> None:
    torch.manual_seed(0)
    x = torch.randn(args.steps * BATCH, 32)
    data = TensorDataset(x, torch.tanh(x @ torch.randn(32, 16)) @ torch.randn(16, 4))
    model = network = nn.Sequential(nn.Linear(32, 64), nn.Tanh(), nn.Linear(64, 4))
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3)
    loader = DataLoader(data, BATCH, shuffle=True)
    rank, part = args.rank, slice(None)
    if args.tool == "Paceline":
        import paceline

        live.wait_for_all()
        model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
        rank = paceline.rank()
    elif args.tool != "alone":
        distributed.init_process_group(
            "gloo", init_method=pathlib.Path("store").resolve().as_uri(), rank=rank, world_size=WORKERS
        )
        if args.tool == "DDP":
            model = nn.parallel.DistributedDataParallel(model)
        else:
            import torchft

            store = distributed.TCPStore("localhost", 0, is_master=True)
            manager = torchft.Manager(
                torchft.ProcessGroupGloo(),
                model.load_state_dict,
                model.state_dict,
                min_replica_size=1,
                rank=0,
                world_size=1,
                store_addr="localhost",
                store_port=store.port,
                hostname="localhost",
                init_sync=False,
            )
            model, optimizer = torchft.DistributedDataParallel(manager, model), torchft.Optimizer(manager, optimizer)
        part = slice(rank, None, WORKERS)
        distributed.barrier()

    chance, began = random.Random(rank), None
    for _ in range(EPOCHS):
        for inputs, targets in loader:
            began = began or time.perf_counter()
            optimizer.zero_grad()
            seconds = SAMPLE_SECONDS * len(inputs[part])
            stalls = args.case == "stall" and rank > 0 and chance.random() < seconds / SECONDS_BETWEEN_STALLS
            time.sleep(seconds + (STALL_SECONDS if stalls else 0))  # This imitates the machine.
            nn.functional.mse_loss(model(inputs[part]), targets[part]).backward()
            optimizer.step()
    if rank == 0:
        live.report(
            seconds=time.perf_counter() - began, weights=nn.utils.parameters_to_vector(network.parameters()).tolist()
        )
    if distributed.is_initialized():
        distributed.barrier()
        os._exit(0)  # Destroying gloo's process group sometimes hangs.


def train(tool: str, case: str, steps: int) -> dict:
    print(f"{tool}, {CASES[case]}", file=sys.stderr)
    script = [FILE, "--tool", tool, "--case", case, "--steps", steps]
    if tool == "Paceline":
        return live.train([live.Run(script, [live.Machine(workers=WORKERS)])])[0]
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        environment = live.ENVIRONMENT | {"PYTHONPATH": os.pathsep.join(sys.path)}
        if tool == "torchft":
            environment["RUST_LOG"] = os.environ["RUST_LOG"] = "error"
            from torchft.coordination import LighthouseServer

            lighthouse = LighthouseServer("[::]:0", min_replicas=WORKERS)
            stack.callback(lighthouse.shutdown)
            environment["TORCHFT_LIGHTHOUSE"] = lighthouse.address()
        workers = [
            stack.enter_context(live.process(sys.executable, *script, "--rank", rank, cwd=folder, env=environment))
            for rank in range(1 if tool == "alone" else WORKERS)
        ]
        if any(worker.wait(live.DEADLINE) for worker in workers):
            sys.exit(f"{tool} has failed.")
        return json.loads((folder / "result.json").read_text())


def speedup(result: dict, alone: dict) -> float:
    weights, expected = torch.tensor(result["weights"]), torch.tensor(alone["weights"])
    difference = (weights - expected).norm() / expected.norm()
    if not difference < 1e-5:
        sys.exit(f"The weights differ by {difference:.1e} from those of one worker, so the times are not comparable.")
    return alone["seconds"] / result["seconds"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=40, help=f"in each of the {EPOCHS} epochs (default: 40)")
    parser.add_argument("--tool", help=argparse.SUPPRESS)
    parser.add_argument("--case", help=argparse.SUPPRESS)
    parser.add_argument("--rank", type=int, default=0, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.tool:
        work(args)
        return
    if not importlib.util.find_spec("torchft"):
        parser.error("torchft is missing; --help says how to install it")
    alone = train("alone", "calm", args.steps)
    rows = [[name, *(speedup(train(tool, case, args.steps), alone) for tool in TOOLS)] for case, name in CASES.items()]
    text = live.table(["speed-up over one worker", *TOOLS], rows)
    print(text)


if __name__ == "__main__":
    main()
