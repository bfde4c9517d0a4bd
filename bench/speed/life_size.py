#!/usr/bin/env python3
"""How much time does a second machine save in jobs with their real number of weights and the step time of a consumer
GPU?

Paceline runs with --merge, and DDP makes exact steps.
The script sleeps where a GPU would compute: a third in the forward pass, and the rest between the layers of the
backward pass. Its gradients are noise, so it measures the time of the same steps, and says nothing about learning.
"Steady" is the second half of a run. The two hosts are network namespaces, so this needs root, and two idle cores. The
cache keeps each last result.

    bench/speed/life_size.py alone paceline ddp                  measures everything in about 20 minutes
    bench/speed/life_size.py paceline --job lora --megabits 100  measures one run
    bench/speed/life_size.py --cluster                           compares exact steps over Gloo with DDP, on an unlimited link
    bench/speed/life_size.py --starts 10 --job lora --megabits 1000
    bench/speed/life_size.py                                     prints the cached results
"""

from __future__ import annotations

import argparse
import ctypes
import itertools
import json
import os
import pathlib
import sys
import time
from typing import NamedTuple

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import tasks
import torch
from torch import Tensor, distributed, nn
from torch.utils.data import DataLoader


class Job(NamedTuple):
    title: str
    millions: float
    tensors: int
    batch: int
    step_seconds: float


FILE = pathlib.Path(__file__).resolve()
CACHE = tasks.CACHE / "life_size"
JOBS = {
    "resnet": Job("ResNet-50", 25.6, 64, 256, 0.28),
    "lora": Job("8B QLoRA", 42, 128, 8, 0.85),
    "gpt2": Job("GPT-2", 124, 64, 256, 2.4),
}
# Length of a run, as one GPU's time. Only Paceline's steps change over time.
SECONDS = {"alone": 12, "paceline": 120, "ddp": 3}
START_STEPS = 20
CLUSTER_CASES = [(name, slowdown) for slowdown in (1, 3) for name in ("lora", "gpt2")]
CLUSTER_STEPS = {"ddp": 8, "paceline": 24}


class Layer(torch.autograd.Function):
    """Passes its input on. The gradient is a multiple of `noise`, and the gradients of a batch's parts add up."""

    @staticmethod
    def forward(context, inputs: Tensor, weight: Tensor, noise: Tensor, due: float) -> Tensor:
        context.inputs, context.noise, context.due = inputs, noise, due
        return inputs.clone()

    @staticmethod
    def backward(context, upstream: Tensor) -> tuple:
        gradient = context.noise * (upstream * context.inputs).sum()
        time.sleep(max(0.0, context.due - time.perf_counter()))  # A GPU would compute this layer.
        return upstream, gradient.view(256, -1), None, None


def model_of(job: Job) -> nn.Module:
    torch.manual_seed(0)
    size = int(job.millions * 1e6 / job.tensors / 256) * 256
    noise = torch.randn(4 * size) * torch.rand(4 * size)

    class Model(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.weights = nn.ParameterList(noise[i : i + size].view(256, -1) * 0.02 for i in range(job.tensors))

        def forward(self, indices: Tensor) -> Tensor:
            begin, seconds = time.perf_counter(), job.step_seconds * len(indices) / job.batch
            step, values = int(indices[0]) // job.batch, 1 + indices % 7 / 7
            for i, weight in enumerate(self.weights):
                offset = (7919 * step + 104729 * i) % (3 * size)
                values = Layer.apply(
                    values, weight, noise[offset : offset + size], begin + seconds * (1 - 2 / 3 * i / job.tensors)
                )
            time.sleep(max(0.0, begin + seconds / 3 - time.perf_counter()))  # A GPU would compute the forward pass.
            return values

    return Model()


def work(tool: str, job: Job, steps: int, stop: int) -> None:
    """Plans for `steps` steps, and ends after `stop` steps."""
    for option, limit in ((-1, 2**31 - 1), (-3, 2**25)):  # The allocator keeps freed memory, as that of a GPU does.
        ctypes.CDLL(None).mallopt(option, limit)
    model, samples = model_of(job), range(steps * job.batch)
    optimizer, loader = torch.optim.SGD(model.parameters(), lr=1e-4), DataLoader(samples, job.batch)
    steps_done = itertools.count().__next__
    if tool == "ddp":
        distributed.init_process_group("gloo")
        model = nn.parallel.DistributedDataParallel(model, init_sync=False)
        loader = DataLoader(samples[distributed.get_rank() :: 2], job.batch // 2)
    elif tool == "paceline":
        import paceline

        live.wait_for_all()
        model, optimizer, loader = paceline.prepare(model, optimizer, loader)
        steps_done = paceline.steps
    first = middle = None
    for indices in loader:
        step = steps_done()
        if not first:
            pathlib.Path("began").touch()
            first = time.perf_counter()
        if not middle and step >= stop // 2:
            middle, rest, received = time.perf_counter(), stop - step, live.received_bytes()
        if step >= stop:
            break
        model(indices).mean().backward()
        optimizer.step()
        optimizer.zero_grad()
    end = time.perf_counter()
    if middle:  # A host that sits out has made no step.
        bits = 8e-6 * (live.received_bytes() - received) / job.millions
        live.report(steps=stop, seconds=end - first, steady=(end - middle) / max(1, rest), bits=bits / max(1, rest))
    if tool == "ddp":
        distributed.barrier()
        os._exit(0)  # Destroying gloo's process group sometimes hangs.


def measure(tool: str, name: str, megabits: int, folder: pathlib.Path, stop: int | None = None) -> dict:
    steps = max(4, round(SECONDS[tool] / JOBS[name].step_seconds))
    script = [FILE, tool, "--job", name, "--work", steps, stop or steps]
    if tool == "alone":
        return live.train_plain(script, [[]], folder)
    with live.hosts(2, megabits) as hosts:
        if tool == "ddp":
            return live.train_plain(script, hosts, folder)
        [result] = live.train(
            [live.Run(script, [live.Machine(hosts[0], ["--merge"]), live.Machine(hosts[1])])], keep_in=folder
        )
    print(f"{name} at {megabits} Mbit/s: {result['summary']['reason']}", file=sys.stderr)
    # The metrics have one line a second, so this step is an upper bound.
    lines = map(json.loads, (folder / "0/runs/latest/metrics.jsonl").read_text().splitlines())
    return result | {"both": next((line["batches"] for line in lines if any(line.get("steps", [])[1:])), "never")}


def busy_start(name: str, megabits: int, folder: pathlib.Path) -> str:
    spin = ["sh", "-c", 'until [ -e "$0" ]; do :; done', folder / "0/began"]
    with live.process(*spin), live.process(*spin):
        result = measure("paceline", name, megabits, folder, START_STEPS)
    return f"both train by step {result['both']}; the workers' steps are {result['summary']['steps']}"


def measure_cluster(tool: str, name: str, slowdown: int, folder: pathlib.Path) -> dict:
    """Each host has one core."""
    script, cores = [FILE, tool, "--job", name, "--work", *[CLUSTER_STEPS[tool]] * 2], sorted(os.sched_getaffinity(0))
    with live.hosts(2, 0) as hosts:
        first, second = (
            [*host, "taskset", "-c", cores[i], "env", f"BENCH_SLOWDOWN={slowdown**i}"] for i, host in enumerate(hosts)
        )
        run = live.Run(script, [live.Machine(first, ["--exchange", "collective", "--exact"]), live.Machine(second)])
        return live.train_plain(script, [first, second], folder) if tool == "ddp" else live.train([run], folder)[0]


def cluster_row(name: str, slowdown: int) -> dict:
    row = {"job": JOBS[name].title}
    row["second machine"] = "equal" if slowdown == 1 else f"{slowdown}× slower"
    paths = [path_of(tool, name, f"cluster-{slowdown}") for tool in SECONDS]
    if all(path.exists() for path in paths):
        alone, ours, ddp = (json.loads(path.read_text())["steady"] for path in paths)
        row |= {"DDP": alone / ddp, "Paceline, steady": alone / ours, "our step over DDP's": ours / ddp}
    return row


def path_of(tool: str, name: str, link: object) -> pathlib.Path:
    return CACHE / (f"alone-{name}.json" if tool == "alone" else f"{tool}-{name}-{link}.json")


def row_of(name: str, megabits: int) -> dict:
    """Returns the cells for which the cache has a result."""
    job, paths = JOBS[name], [path_of(tool, name, megabits) for tool in SECONDS]
    alone, ours, ddp = (path.exists() and json.loads(path.read_text()) for path in paths)
    row = {"job": job.title, "step": f"{job.step_seconds} s", "Mbit/s": megabits}
    if alone and ddp:
        row["DDP"] = alone["steady"] / ddp["steady"]
    if alone and ours:
        row["Paceline, steady"] = alone["steady"] / ours["steady"]
        row["with its start"] = (alone["seconds"] + (ours["steps"] - alone["steps"]) * alone["steady"]) / ours[
            "seconds"
        ]
    if ours:
        row |= {"claimed": ours["summary"]["speedup"], "steps a merge": ours["summary"]["local_steps"]}
        row |= {"bits a weight": ours["bits"], "both train by step": ours["both"]}
    return row


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tools", nargs="*", metavar="TOOL", help=f"what to measure anew: {', '.join(SECONDS)}")
    parser.add_argument("--job", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument(
        "--megabits", nargs="+", type=int, default=[1000, 100], help="the link's Mbit/s (default: 1000 100)"
    )
    parser.add_argument(
        "--starts", type=int, default=0, help=f"runs of {START_STEPS} steps that start beside two spinning processes"
    )
    parser.add_argument(
        "--cluster", action="store_true", help="compare with DDP on an unlimited link, also with a slow host"
    )
    parser.add_argument("--keep", type=pathlib.Path, metavar="FOLDER", help="keep the runs' folders there")
    parser.add_argument("--work", nargs=2, type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    torch.set_num_threads(1)
    if args.work:
        job = JOBS[args.job[0]]
        return work(
            args.tools[0],
            job._replace(step_seconds=job.step_seconds * int(os.environ.get("BENCH_SLOWDOWN", 1))),
            *args.work,
        )
    if set(args.tools) - set(SECONDS):
        parser.error(f"the tools are {', '.join(SECONDS)}")
    CACHE.mkdir(parents=True, exist_ok=True)
    cases = [(name, megabits) for megabits in args.megabits for name in args.job]
    for path, run in {path_of(tool, *case): (tool, *case) for tool in args.tools for case in cases}.items():
        with live.new_folder(path.stem, args.keep) as folder:
            path.write_text(json.dumps(measure(*run, folder)))
    for case, number in itertools.product(cases, range(1, args.starts + 1)):
        with live.new_folder(f"start-{number}", args.keep) as folder:
            print(f"start {number}: {busy_start(*case, folder)}", flush=True)
    for (name, slowdown), tool in itertools.product(CLUSTER_CASES if args.cluster else (), CLUSTER_STEPS):
        with live.new_folder(f"{tool}-{name}-{slowdown}", args.keep) as folder:
            path_of(tool, name, f"cluster-{slowdown}").write_text(
                json.dumps(measure_cluster(tool, name, slowdown, folder))
            )
    speedups = ["DDP", "Paceline, steady"]
    details = ["with its start", "claimed", "steps a merge", "bits a weight", "both train by step"]
    limited, unlimited = [row_of(*case) for case in cases], [cluster_row(*case) for case in CLUSTER_CASES]
    for head, rows in (
        (["job", "step", "Mbit/s", *speedups, *details], limited),
        (["job", "second machine", *speedups, "our step over DDP's"], unlimited),
    ):
        print(live.table(head, [[row.get(key, "not run") for key in head] for row in rows]), end="\n\n")


if __name__ == "__main__":
    main()
