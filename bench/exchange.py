#!/usr/bin/env python3
"""How long does an exchange take on eight hosts, beside PyTorch's all_reduce over gloo?

The hosts are network namespaces of this machine, so this needs root. Each link carries 100 Mbit/s in each direction.
Paceline's time is that of a whole step, whose two passes compute nothing. gloo only adds up a tensor of the same size.
The cases take turns, so that a busy moment of the machine does not hit only one of them.

    bench/exchange.py            all cases, about ten minutes
    bench/exchange.py split      only split batches, which a script gets by default
    bench/exchange.py bsp bsp-backups

bench/exchange_table.cc simulates up to 1,000 hosts.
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

import live
import torch
from ddp import KEEP_MEMORY, LAYERS, Model

FILE = pathlib.Path(__file__).resolve()
CASES = {
    "split": ("split batches", ["--split-batches", "on"]),
    "bsp": ("`--sync bsp`, backups off", ["--sync", "bsp", "--set", "cluster.backups=0"]),
    "bsp-backups": ("`--sync bsp`, backups on", ["--sync", "bsp", "--set", "cluster.backups=1"]),
}


def sent_bytes() -> int:
    return int(pathlib.Path("/sys/class/net/eth0/statistics/tx_bytes").read_text())


def report(marks: list[tuple[float, int]]) -> None:
    """Each mark has the time and the host's bytes between two exchanges."""
    steps = [(after[0] - before[0], after[1] - before[1]) for before, after in zip(marks, marks[1:])]
    pathlib.Path(os.environ["EXCHANGE_FOLDER"], f"{os.environ['EXCHANGE_HOST']}.json").write_text(json.dumps(steps))
    live.report()


def train(args: argparse.Namespace) -> None:
    import paceline

    model = Model(args.width, 0)
    # The hosts divide a batch, or each of them takes a whole one.
    loader = torch.utils.data.DataLoader(torch.zeros(args.hosts * args.steps, 1), args.hosts if args.worker == "split" else 1)
    live.wait_for_all()
    model, optimizer, loader = paceline.prepare(model, torch.optim.SGD(model.parameters(), lr=0.01), loader)
    marks = []
    for batch in loader:
        marks.append((time.perf_counter(), sent_bytes()))
        optimizer.zero_grad()
        model(batch).backward()
        optimizer.step()
    report(marks)


def all_reduce(args: argparse.Namespace) -> None:
    rank = int(os.environ["EXCHANGE_HOST"])
    torch.distributed.init_process_group("gloo", init_method="tcp://10.78.0.1:29500", rank=rank, world_size=args.hosts)
    vector, marks = torch.zeros(LAYERS * args.width**2), []
    for _ in range(args.steps):
        torch.distributed.all_reduce(vector)
        marks.append((time.perf_counter(), sent_bytes()))
    report(marks)
    torch.distributed.barrier()
    os._exit(0)  # Destroying gloo's process group sometimes hangs.


def measure(args: argparse.Namespace, hosts: list[list[str]], case: str) -> list[tuple[float, float]]:
    """Returns the seconds of each exchange, and what the busiest host has sent in all of them over the mean."""
    steps = 1 + args.steps + (0 if case == "gloo" else args.settle)
    script = [FILE, "--hosts", args.hosts, "--width", args.width, "--steps", steps, "--worker", case]
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        prefixes = [[*host, *KEEP_MEMORY, "GLOO_SOCKET_IFNAME=eth0", f"EXCHANGE_FOLDER={folder}", f"EXCHANGE_HOST={number}"]
                    for number, host in enumerate(hosts)]
        if case == "gloo":
            workers = [stack.enter_context(live.process(*prefix, sys.executable, *script, cwd=folder)) for prefix in prefixes]
            if any(worker.wait(live.DEADLINE) for worker in workers):
                sys.exit("gloo has failed.")
        else:
            first = live.Machine(prefixes[0], ["--min-machines", args.hosts, "--local-steps", 1, *live.NO_TAKEOVER, *CASES[case][1]])
            live.train([live.Run(script, [first, *map(live.Machine, prefixes[1:])])])
        paths = [pathlib.Path(folder, f"{number}.json") for number in range(args.hosts)]
        results = [json.loads(path.read_text()) if path.exists() else [] for path in paths]
    print(case, *(f"{seconds:.2f}" for seconds, _ in results[0]), file=sys.stderr, flush=True)
    if min(map(len, results)) < args.steps:  # The hosts share the cores, so one may seem slow and sit out.
        print(f"This turn does not count. The hosts have timed {list(map(len, results))} exchanges.", file=sys.stderr)
        return []
    sent = [sum(count for _, count in result[-args.steps :]) for result in results]
    return [(seconds, max(sent) / statistics.mean(sent)) for seconds, _ in results[0][-args.steps :]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--hosts", type=int, default=8, help="(default: 8)")
    parser.add_argument("--megabits", type=float, default=100, help="of each link, in a second (default: 100)")
    parser.add_argument("--congestion", default="cubic", help="TCP's congestion control, also for gloo (default: cubic, as in Linux)")
    parser.add_argument("--width", type=int, default=500, help=f"of the {LAYERS} square layers (default: 500)")
    parser.add_argument("--settle", type=int, default=1, help="first steps of a run that do not count (default: 1)")
    parser.add_argument("--steps", type=int, default=5, help="exchanges that count in each turn (default: 5)")
    parser.add_argument("--turns", type=int, default=2, help="runs of each case (default: 2)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    parser.add_argument("--worker", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.worker:
        (all_reduce if args.worker == "gloo" else train)(args)
        return
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"there is no case {unknown.pop()}; use {', '.join(CASES)}")
    samples: dict[str, list[tuple[float, float]]] = {case: [] for case in ["gloo", *(args.cases or CASES)]}
    with live.hosts(args.hosts, args.megabits) as hosts:
        for host in hosts:
            live.call(*host, "ip", "route", "replace", "10.78.0.0/24", "dev", "eth0", "congctl", args.congestion)
        for _ in range(args.turns):
            for case, measured in samples.items():
                measured += measure(args, hosts, case)
    if not all(samples.values()):
        sys.exit("In each turn of one case a host sat out. Raise --turns.")
    medians = {case: [statistics.median(column) for column in zip(*measured)] for case, measured in samples.items()}
    rows = [{"case": CASES[case][0] if case in CASES else "gloo's all_reduce", "an exchange, s": seconds,
             "over gloo": seconds / medians["gloo"][0], "busiest link over the mean": busiest}
            for case, (seconds, busiest) in medians.items()]
    text = (f"{live.table(list(rows[0]), [list(row.values()) for row in rows])}\n\n{args.hosts} hosts at {args.megabits:g} Mbit/s "
            f"exchange {LAYERS * args.width**2:,} floats. Each time is the median of at least {min(map(len, samples.values()))} exchanges.")
    print(json.dumps({"cases": rows}) if args.json else text)


if __name__ == "__main__":
    main()
