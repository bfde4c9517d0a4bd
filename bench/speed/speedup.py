#!/usr/bin/env python3
"""How much sooner does a run reach the loss that its fastest machine reaches alone?

The speed-up is the time that the fastest machine needs for the run's last loss, over the run's time
from its first step to its last. The machine alone trains with several budgets of steps, each with a
complete schedule, and the budgets are interpolated. The best possible speed-up is the sum of the
speeds over the highest one.

A floor on the time of a batch imitates slow machines. So the small tasks train alone without a
floor, and their time is the steps times the floor. Their losses are cached in ~/.cache/paceline.

    bench/speed/speedup.py baselines     fills the cache; it times nothing
    bench/speed/speedup.py four          default settings, speeds 1, 1, 1 and 1/3
    bench/speed/speedup.py two --jobs 4  default settings, speeds 1 and 1/3
    bench/speed/speedup.py harm          a second machine that is 50 times slower; needs root

bench/speed/life_size.py measures slow links.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import pathlib
import statistics
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import tasks
import torch
from torch.utils.data import DataLoader, Subset

FILE = pathlib.Path(__file__).resolve()
HEAD = ["task", "speeds", "possible", "measured", "seconds", "loss", "loss alone", "the run's choice"]


def train_small(name: str, steps: int, seed: int) -> None:
    """Trains one of the small tasks as a user's script would."""
    import paceline

    task = tasks.Task(name)
    model = task.model(seed)
    optimizer = task.optimizer(model)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: tasks.schedule(step, steps))
    loader = DataLoader(Subset(task.train, task.order(seed, steps)), task.batch)
    live.wait_for_all()
    model, optimizer, loader, scheduler = paceline.prepare(
        model, optimizer, loader, scheduler, depends_on_iteration_count=False
    )
    begun = None
    for inputs, targets in loader:
        begun = begun or time.perf_counter()
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs), targets).backward()
        optimizer.step()
        scheduler.step()
    if paceline.is_main():
        live.report(seconds=time.perf_counter() - begun, loss=task.loss(model))


def row_of(name: str, speeds: str, possible: float, result: dict, seconds_alone: float, loss_alone: float) -> dict:
    """`seconds_alone` is the time that one machine needs for the result's loss."""
    summary = result["summary"]
    row = [
        name,
        speeds,
        possible,
        seconds_alone / result["seconds"],
        result["seconds"],
        result["loss"],
        loss_alone,
        summary["reason"].partition(", because")[0],
    ]
    print(*row, file=sys.stderr, flush=True)
    return dict(zip(HEAD, row))


def measure(args: argparse.Namespace, cases: list[tuple[str, str, float, list[live.Machine]]]) -> list[dict]:
    """Each case has a small task, the name of its cluster, the possible speed-up, and the machines."""
    rows = []
    for begin in range(0, len(cases), args.jobs):
        group = cases[begin : begin + args.jobs]
        for name, *_ in group:  # This also trains the base model, which the workers load.
            tasks.Task(name).loss_alone(args.seed, args.steps)
        script = [FILE, "worker", "--steps", args.steps, "--seed", args.seed, "--tasks"]
        results = live.train([live.Run([*script, name], machines) for name, *_, machines in group])
        for (name, speeds, possible, _), result in zip(group, results):
            task = tasks.Task(name)
            steps = tasks.equivalent_steps(
                result["loss"], args.steps, lambda budget: task.loss_alone(args.seed, budget)
            )
            rows.append(
                row_of(
                    name,
                    speeds,
                    possible,
                    result,
                    steps * args.floor_ms / 1000,
                    task.loss_alone(args.seed, args.steps),
                )
            )
    return rows


def on_one_host(args: argparse.Namespace, slowness: list[int]) -> list[dict]:
    floors = ",".join(str(args.floor_ms * factor) for factor in slowness)
    machine = live.Machine(options=["--step-floor-ms", floors], workers=len(slowness))
    speeds = ", ".join("1" if factor == 1 else f"1/{factor}" for factor in slowness)
    return measure(
        args, [(name, speeds, sum(1 / factor for factor in slowness), [machine]) for name in args.tasks or tasks.NAMES]
    )


def harm(args: argparse.Namespace) -> list[dict]:
    with contextlib.ExitStack() as stack:
        cases = []
        for name in args.tasks or ["gpt"]:
            first, second = stack.enter_context(live.hosts(2, 1000))
            machines = [
                live.Machine(first, ["--step-floor-ms", args.floor_ms]),
                live.Machine(second, ["--step-floor-ms", args.floor_ms * 50]),
            ]
            cases.append((name, "1, 1/50", 1 + 1 / 50, machines))
        return measure(args, cases)


def baselines(args: argparse.Namespace) -> None:
    for task in map(tasks.Task, args.tasks or tasks.NAMES):
        tasks.equivalent_steps(float("inf"), args.steps, lambda budget: task.loss_alone(args.seed, budget))


def text_of(args: argparse.Namespace, case: str, rows: list[dict]) -> str:
    cells = [[f"{value:.4f}" if key.startswith("loss") else value for key, value in row.items()] for row in rows]
    text = f"{live.table(HEAD, cells)}\n\nAlone, the script makes {args.steps} steps of {args.floor_ms} ms."
    if case in ("four", "two"):
        text += f" The mean speed-up is {statistics.mean(row['measured'] for row in rows):.2f}."
    return text


CASES = {
    "four": lambda args: on_one_host(args, [1, 1, 1, 3]),
    "two": lambda args: on_one_host(args, [1, 3]),
    "harm": harm,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=[*CASES, "baselines", "worker"], metavar="CASE")
    parser.add_argument("--tasks", nargs="+", choices=tasks.NAMES, help="default: the four small ones; gpt for `harm`")
    parser.add_argument("--steps", type=int, default=300, help="of a small task (default: 300)")
    parser.add_argument(
        "--floor-ms", type=int, default=160, help="the time of a whole batch at speed 1 (default: 160)"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=1, help="runs of a case that train side by side (default: 1)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of tables")
    args = parser.parse_args()
    torch.set_num_threads(1)
    results = {}
    for case in args.cases:
        if case == "worker":
            train_small(args.tasks[0], args.steps, args.seed)
        elif case == "baselines":
            baselines(args)
        else:
            results[case] = CASES[case](args)
            if not args.json:
                print(f"{case}:\n\n{text_of(args, case, results[case])}\n", flush=True)
    if args.json:
        print(json.dumps(results))


if __name__ == "__main__":
    main()
