#!/usr/bin/env python3
"""How much does another machine help over a slow link, under Paceline, under DDP, and under DDP with PowerSGD?

R is the time to send one gradient in float32, over the time of a whole step on one machine. The hosts are network
namespaces whose links are limited to give R, so this needs root. docs/explanation/speedup.md describes the method.

    bench/links.py                               prints the cached results
    bench/links.py 'ddp-*' --jobs 4              measures DDP, with and without PowerSGD
    bench/links.py 'paceline-gpt-*' --jobs 3     these runs mostly sleep, for two to four minutes each
    bench/links.py paceline-cnn-29 --steps 100   a short trial
    bench/links.py --write                       writes the table and the picture from the cache
"""

from __future__ import annotations

import argparse
import concurrent.futures
import dataclasses
import fnmatch
import functools
import json
import os
import pathlib
import shutil
import statistics
import sys
import time
from collections.abc import Iterable

import live
import tasks
import torch
from torch import distributed, nn
from torch.utils.data import DataLoader, Subset

FILE = pathlib.Path(__file__).resolve()
CACHE = tasks.CACHE / "links"
SEED = 1
STEPS = 1500
SLEEP = 0.16  # Seconds for a whole batch at speed 1.
RANKS = (1, 4)  # PowerSGD's ranks. The better one counts.
TOOLS = ["Paceline", "DDP with PowerSGD", "DDP"]
# Trained weights, and the estimated seconds of a step on an RTX 3090 or 4090. The page names the sources.
JOBS = {"8B QLoRA, long texts": (19.7e6, 13.6), "GPT-2": (124e6, 2.4), "ResNet-50": (25.6e6, 0.28), "BERT-base": (110e6, 0.19)}


@dataclasses.dataclass(frozen=True)
class Case:
    task: str
    ratio: float
    round_trip_ms: int = 0
    slowness: tuple[int, ...] = (1, 1)

    def __str__(self) -> str:
        return f"{self.task}-{self.ratio:g}" + "-far" * bool(self.round_trip_ms) + "-four" * (len(self.slowness) == 4)


CURVES = {"gpt": [Case("gpt", ratio) for ratio in (0.15, 1.5, 15, 50, 200)], "cnn": [Case("cnn", ratio) for ratio in (0.29, 2.9, 29, 200)]}
CASES = [*CURVES["gpt"], *CURVES["cnn"], Case("gpt", 15, 40), Case("cnn", 29, 40), *(Case(task, 10, 0, (1, 1, 1, 3)) for task in CURVES)]
RUNS = {f"{tool}-{case}": case for tool in ("paceline", "ddp") for case in CASES}
task_of = functools.cache(tasks.Task)


def set_up(task: tasks.Task, model: nn.Module, steps: int, host: int = 0, hosts: int = 1) -> tuple:
    optimizer = task.optimizer(model)
    loader = DataLoader(Subset(task.train, task.order(SEED, steps)[host::hosts]), task.batch // hosts)
    return model, optimizer, loader, torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: tasks.schedule(step, steps))


def train(model: nn.Module, optimizer: torch.optim.Optimizer, loader: Iterable, scheduler: torch.optim.lr_scheduler.LRScheduler,
          sample_seconds: float = 0, overlap: float = 0) -> list[float]:
    """Returns the seconds of each step. A wait in the backward pass replaces up to `overlap` of the step's sleep."""
    times = []
    for inputs, targets in loader:
        times.append(time.perf_counter())
        sleep = sample_seconds * len(inputs)
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(inputs), targets)
        time.sleep(max(0, times[-1] + (1 - overlap) * sleep - time.perf_counter()))  # This imitates a slower machine.
        idle = time.perf_counter() - time.thread_time()
        loss.backward()
        waited = time.perf_counter() - time.thread_time() - idle
        time.sleep(max(0, overlap * sleep - waited))  # This imitates the rest of the backward pass.
        optimizer.step()
        scheduler.step()
    return [after - before for before, after in zip(times, [*times[1:], time.perf_counter()])]


def timed_alone(name: str) -> dict:
    path = CACHE / f"alone-{name}.json"
    if not path.exists():
        task = task_of(name)
        model = task.model(SEED)
        seconds = train(*set_up(task, model, 50), SLEEP / task.batch)
        weights = sum(parameter.numel() for parameter in model.parameters() if parameter.requires_grad)
        path.write_text(json.dumps({"step": statistics.median(seconds), "weights": weights}))
    return json.loads(path.read_text())


def with_ddp(task: tasks.Task, rank: int) -> nn.Module:
    """Rank 0 means plain DDP."""
    from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import PowerSGDState, powerSGD_hook

    model = nn.parallel.DistributedDataParallel(task.model(SEED), forward_sync_buffers=False, init_sync=False)
    if rank:
        model.register_comm_hook(PowerSGDState(None, rank, start_powerSGD_iter=2, orthogonalization_epsilon=1e-8), powerSGD_hook)
    return model


def powersgd_loss(name: str, rank: int, steps: int) -> float:
    """PowerSGD gives the same update for any number of workers (Vogels et al., 2019), so one process finds its loss."""
    if not distributed.is_initialized():
        distributed.init_process_group("gloo", store=distributed.HashStore(), rank=0, world_size=1)
    task = task_of(name)
    model = with_ddp(task, rank)
    train(*set_up(task, model, steps))
    return task.loss(model)


def work(run: str, steps: int, host: int) -> None:
    case = RUNS[run]
    task, hosts = task_of(case.task), len(case.slowness)
    sample_seconds = SLEEP / task.batch * case.slowness[host]
    if run.startswith("ddp"):
        distributed.init_process_group("gloo")
        medians = {}
        for rank in (0, *RANKS):
            count = 40 if rank or case.ratio < 5 else 5
            # A tiny model has one bucket. A large one would travel during the backward pass, which is two thirds of a step.
            seconds = train(*set_up(task, with_ddp(task, rank), count, host, hosts), sample_seconds, overlap=2 / 3)
            medians[rank] = statistics.median(seconds[2:])
        if host == 0:
            live.report(step=medians)
        distributed.barrier()
        os._exit(0)  # Destroying gloo's process group sometimes hangs.
    import paceline

    model, *others = set_up(task, task.model(SEED), steps)
    live.wait_for_all()
    seconds = train(*paceline.prepare(model, *others, keeps_count=False), sample_seconds)
    if paceline.is_main():
        live.report(seconds=sum(seconds), loss=task.loss(model))


def megabits_of(case: Case) -> float:
    alone = timed_alone(case.task)
    return 32e-6 * alone["weights"] / (case.ratio * alone["step"])


def measure(run: str, steps: int, megabits: float) -> None:
    case, folder = RUNS[run], CACHE / f"{run}-{steps}"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    script = [FILE, run, "--steps", steps]
    with live.hosts(len(case.slowness), megabits, case.round_trip_ms // 2) as hosts:
        hosts = [[*host, "env", f"BENCH_HOST={number}"] for number, host in enumerate(hosts)]
        if run.startswith("ddp"):
            result = live.train_plain(script, hosts, folder)
        else:
            [result] = live.train([live.Run(script, list(map(live.Machine, hosts)))], keep_in=folder)
    (folder / "result.json").write_text(json.dumps(result))
    print(f"{run} is in {folder}", file=sys.stderr)


def row_of(case: Case, steps: int) -> dict:
    """Returns the cells for which the cache has a result."""

    def speedup(loss: float, seconds: float) -> float:
        equivalent = tasks.equivalent_steps(loss, steps, lambda budget: task_of(case.task).loss_alone(SEED, budget))
        return equivalent * timed_alone(case.task)["step"] / seconds

    speeds = ", ".join("1" if factor == 1 else f"1/{factor}" for factor in case.slowness)
    row = {"task": f"`{case.task}`", "R": f"{case.ratio:g}", "speeds": speeds, "round trip, ms": case.round_trip_ms}
    if (path := CACHE / f"paceline-{case}-{steps}/result.json").exists():
        result = json.loads(path.read_text())
        row |= {"Paceline": speedup(result["loss"], result["seconds"]), "same steps": speedup(0, result["seconds"])}
        print(f"{case}: loss {result['loss']:.4f} after {result['seconds']:.1f} s; {result['summary']['reason']}", file=sys.stderr)
    if (path := CACHE / f"ddp-{case}-{steps}/result.json").exists():
        plain, *compressed = json.loads(path.read_text())["step"].values()
        losses = [tasks.cached(f"{case.task}-powersgd{rank}-{steps}", lambda: powersgd_loss(case.task, rank, steps)) for rank in RANKS]
        best = max(speedup(loss, 2 * plain + (steps - 2) * step) for loss, step in zip(losses, compressed))
        row |= {"DDP": speedup(0, steps * plain), "DDP with PowerSGD": best}
    return row


def draw(rows: dict[Case, dict], theme: str) -> None:
    import matplotlib.pyplot as plt

    text, grid, grey, blue = live.THEMES[theme]
    plt.rcParams.update(dict.fromkeys(["text.color", "axes.labelcolor", "xtick.color", "ytick.color"], text) | {"svg.hashsalt": "paceline"})
    figure, (curves, jobs) = plt.subplots(2, figsize=(9, 4.8), sharex=True, height_ratios=(3, 1), layout="constrained")
    for tool, colour in zip(TOOLS, (blue, "#d9730d", grey)):
        for (task, cases), style in zip(CURVES.items(), ("o-", "s--")):
            speedups = [rows[case].get(tool, torch.nan) for case in cases]
            curves.plot([case.ratio for case in cases], speedups, style, color=colour, markersize=4, label=f"{tool}, {task}")
    curves.axhline(1, color=text, linewidth=0.8, linestyle=":", label="one machine alone")
    curves.set_title("What a second, equal machine gains (measured on small models)", loc="left", weight="bold")
    curves.set(xscale="log", ylim=(0, 2.1), yticks=(0, 0.5, 1, 1.5, 2), ylabel="speed-up to the same loss")
    for link, bits, fill in (("Ethernet, 1 Gbit/s", 1e9, text), ("Wi-Fi, 100 Mbit/s", 1e8, "none")):
        ratios = [32 * weights / bits / step for weights, step in JOBS.values()]
        jobs.plot(ratios, list(JOBS), "D", color=text, markerfacecolor=fill, label=link)
    jobs.set_title("Where jobs on consumer GPUs lie (estimates)", loc="left", weight="bold")
    jobs.set(ylim=(len(JOBS) - 0.5, -0.5), xlabel="R = time to send one gradient in float32 / time of a step on one machine")
    jobs.xaxis.set_major_formatter("{x:g}")
    for axes in (curves, jobs):
        axes.spines[:].set_visible(False)
        axes.tick_params(which="both", length=0)
        axes.grid(color=grid)
        axes.legend(frameon=False, loc="upper left", bbox_to_anchor=(1, 1))
    figure.savefig(live.ROOT / f"docs/pictures/links-{theme}.svg", transparent=True, metadata={"Date": None})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("runs", nargs="*", metavar="RUN", help="names or patterns of the runs to measure anew")
    parser.add_argument("--jobs", type=int, default=1, help="runs that train side by side (default: 1)")
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--steps", type=int, default=STEPS, help=f"default: {STEPS}")
    size.add_argument("--write", action="store_true", help="write the table and the picture")
    args = parser.parse_args()
    torch.set_num_threads(1)
    if "BENCH_HOST" in os.environ:
        return work(args.runs[0], args.steps, int(os.environ["BENCH_HOST"]))
    CACHE.mkdir(parents=True, exist_ok=True)
    if unknown := [pattern for pattern in args.runs if not fnmatch.filter(RUNS, pattern)]:
        parser.error(f"there is no run {unknown[0]}; use {', '.join(RUNS)}")
    chosen = {run: RUNS[run] for pattern in args.runs for run in fnmatch.filter(RUNS, pattern)}
    plans = [(run, args.steps, megabits_of(case)) for run, case in chosen.items()]
    # The runs of a group start together, so no run imports PyTorch while another one is timed.
    for begin in range(0, len(plans), args.jobs):
        with concurrent.futures.ThreadPoolExecutor(args.jobs) as pool:
            list(pool.map(lambda plan: measure(*plan), plans[begin : begin + args.jobs]))
    rows = {case: row_of(case, args.steps) for case in CASES if args.write or not chosen or case in chosen.values()}
    head = ["task", "R", "speeds", "round trip, ms", "same steps", *TOOLS]
    table = live.table(head, [[row.get(key, "not run") for key in head] for row in rows.values()])
    print(table)
    if args.write:
        live.publish("docs/explanation/speedup.md", "links", table)
        for theme in live.THEMES:
            draw(rows, theme)


if __name__ == "__main__":
    main()
