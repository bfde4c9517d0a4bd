#!/usr/bin/env python3
"""Measures how much CPU time one open page costs a run.

    bench/page_cost.py [--workers 3] [--step-ms 20] [--seconds 20] [--rounds 3]

One run trains at a fixed pace. In every second period a client asks for the data as the page does.
Only the agent serves the page, so its column is the exact one. The sum of all processes shows
that the cost does not move elsewhere, and has the noise of training in it. Exits 1 if the page costs
the agent 2 % of a core or more. Run it with the Python that has PyTorch, after `make build`.
"""

import argparse
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

BIN = pathlib.Path(os.environ.get("BUILD_BIN", pathlib.Path(__file__).resolve().parents[1] / "build/release/bin"))
LIMIT_PERCENT = 2
SCRIPT = """
import torch
import paceline

model = torch.nn.Linear(32, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
loader = torch.utils.data.DataLoader(torch.randn(48_000, 32), batch_size=48)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)
for epoch in paceline.epochs(10_000):
    for batch in loader:
        optimizer.zero_grad()
        loss = (model(batch) - batch[:, :1].sin()).square().mean()
        loss.backward()
        optimizer.step()
        paceline.log({"loss": loss})
"""


def children(pid: int) -> list[int]:
    return [int(word) for word in pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def family(pid: int) -> list[int]:
    return [pid] + [descendant for child in children(pid) for descendant in family(child)]


def cpu_seconds(pids: list[int]) -> float:
    """Adds the time of all threads. Fields 14 and 15 of proc(5) are user and system time."""
    fields = [pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(stat[11]) + int(stat[12]) for stat in fields) / os.sysconf("SC_CLK_TCK")


def fetch(url: str, since: float | None = None) -> dict:
    target = url.replace("/?", "/data?" if since is None else f"/data?since={since}&")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(target, timeout=30) as response:
        return json.load(response)["runs"][0]


def measure(groups: list[list[int]], seconds: int, url: str | None) -> list[float]:
    """Returns the percent of one core that each group of processes takes. With `url`, a page is open."""
    before, began, since = [cpu_seconds(group) for group in groups], time.monotonic(), None
    for _ in range(seconds):
        if url:
            since = fetch(url, since)["seconds"]
        time.sleep(1)  # A page asks once a second.
    took = time.monotonic() - began
    return [100 * (cpu_seconds(group) - first) / took for group, first in zip(groups, before, strict=True)]


def await_training(run: subprocess.Popen, log: pathlib.Path) -> str:
    """Returns the page's address once the run has trained for a while."""
    for _ in range(300):
        found = re.search(r"watch the run at (\S+=)", log.read_text())
        if run.poll() is not None:
            break
        url = found and found[1] + (log.parent / "runs/latest/action-token").read_text()
        if url and (fetch(url)["seconds"] or 0) > 10:
            return url
        time.sleep(1)  # Only the log and the page show that the run trains.
    sys.exit(f"the run does not train:\n{log.read_text()}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in [("--workers", 3), ("--step-ms", 20), ("--seconds", 20), ("--rounds", 3)]:
        parser.add_argument(name, type=int, default=default)
    args = parser.parse_args()
    command = [str(BIN.resolve() / "paceline"), "run", "-n", str(args.workers), "--split-batches", "on", "--local-steps", "1",
               "--step-floor-ms", str(args.step_ms * args.workers), "train.py"]
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    closed, opened = [], []
    with tempfile.TemporaryDirectory() as folder, (log := pathlib.Path(folder, "log")).open("w") as errors:
        pathlib.Path(folder, "train.py").write_text(SCRIPT)
        run = subprocess.Popen(command, cwd=folder, stderr=errors, env=os.environ | {"PATH": path})
        try:
            url = await_training(run, log)
            groups = [children(run.pid), family(run.pid)]
            for _ in range(args.rounds):
                closed.append(measure(groups, args.seconds, None))
                opened.append(measure(groups, args.seconds, url))
        finally:
            run.terminate()
            run.wait()
    without, with_page = ([statistics.mean(column) for column in zip(*rows, strict=True)] for rows in (closed, opened))
    cost = [b - a for a, b in zip(without, with_page, strict=True)]
    print(f"{'% of one core':<14}{'agent':>10}{'all processes':>15}")
    for name, row in [("no page", without), ("one open page", with_page), ("difference", cost)]:
        print(f"{name:<14}{row[0]:>10.2f}{row[1]:>15.2f}")
    return int(cost[0] >= LIMIT_PERCENT)


if __name__ == "__main__":
    sys.exit(main())
