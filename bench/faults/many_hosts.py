#!/usr/bin/env python3
"""Trains on several hosts, which are network namespaces of this machine. It needs root.

    bench/faults/many_hosts.py failover  switches off the first of three hosts, and times the others' pause
    bench/faults/many_hosts.py flood     times a join while another machine floods the run's port
    bench/faults/many_hosts.py soak      kills processes and hosts, and cuts the network, for 30 minutes

`failover` takes about five minutes, and `flood` one. All but `failover` train a C++ model.
"""

import argparse
import collections
import contextlib
import itertools
import json
import os
import pathlib
import random
import re
import signal
import statistics
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live

sys.path.append(str(live.ROOT / "tests"))
from hosts import Hosts  # noqa: E402

FAILOVERS = {"lockstep": [], "`--sync bsp`": ["--sync", "bsp"]}
FAILOVER_SCRIPT = """
import os, time, torch, paceline
model = torch.nn.Linear(500, 500)
loader = torch.utils.data.DataLoader(torch.randn(48_000, 500), batch_size=24)
optimizer = torch.optim.AdamW(model.parameters())
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
with open("steps", "a", buffering=1) as steps:
    for inputs in loader:
        optimizer.zero_grad()
        model(inputs).square().mean().backward()
        optimizer.step()
        print(os.getpid(), time.monotonic(), file=steps)
"""
FLOODS = {
    "none": None,
    "1,000 idle connections, renewed every 3 s": 3,
    "1,000 idle connections, renewed without a pause": 0,
}
SOAK_RUN = """
model.name = "softmax"
data.name = "synthetic"
train = { samples = 1_000_000_000, evaluate = false }
optimizer.lr = 0.01
run.checkpoint_every = 10
cluster = { workers = 1, step_floor_ms = [250], restarts = 1000 }
"""
ROLES = {"train": "host", "join": "host", "coordinator": "coordinator", "server": "server"}


class Run:
    """Host 0 starts the run, and all others join it. `text` is the run's configuration, or its script."""

    def __init__(self, hosts, base, text, options, floors, command="train"):
        self.hosts, self.base, self.floors = hosts, base, floors
        self.folders, self.agents = {}, {}
        self._numbers = itertools.count()
        (path := base / ("train.py" if command == "run" else "run.toml")).write_text(text)
        self._script = [path] if command == "run" else []
        self._start(0, command, "--open", "--min-machines", len(floors), *options, path)
        live.wait_until(lambda: self._invitation() or self.agents[0].poll() is not None, "the invitation")
        if not self._invitation():
            sys.exit((self.folders[0] / "err").read_text())
        self.token = self._invitation()[1]
        self.owner_key = base / "owner.key"
        self.owner_key.touch(0o600)
        self.owner_key.write_text((self.folders[0] / "runs/latest/owner.key").read_text())
        for i in range(1, len(floors)):
            self.join(i, 0)
            # The hosts get their ranks in this order.
            live.wait_until(lambda i=i: "joined" in (self.folders[i] / "err").read_text(), f"host {i}")

    def _invitation(self):
        return re.search(r"paceline join \S+/(\w+)", (self.folders[0] / "err").read_text())

    def _start(self, i, command, *words):
        self.folders[i] = self.base / f"{next(self._numbers)}-host-{i}"
        self.agents[i] = self.hosts.start(i, self.folders[i], live.PACELINE, command, "--dashboard", "off", *words)

    def join(self, i, at):
        self._start(
            i,
            "join",
            f"{self.hosts.address(at)}:7077/{self.token}",
            "-np",
            1,
            "--step-floor-ms",
            self.floors[i],
            *self._script,
        )

    def status(self, i):
        done = self.hosts.run(i, live.PACELINE, "status", "--json", cwd=self.folders[i], check=False)
        status = {} if done.returncode else json.loads(done.stdout)
        return {} if status.get("phase") == "ended" else status

    def await_status(self, condition, what):
        def holds():
            time.sleep(0.1)  # Each look starts two programs.
            if self.agents[0].poll() is not None:
                sys.exit(f"{(self.folders[0] / 'err').read_text()}The run has ended before {what}.")
            return condition(self.status(0))

        live.wait_until(holds, what)

    def leader(self):
        for i in self.agents:
            for host in self.status(i).get("hosts", []):
                if host["leader"]:
                    return next(
                        index for index in self.agents if host["address"].startswith(f"{self.hosts.address(index)}:")
                    )
        return None

    def summary(self):
        """Waits for the run's end. The last leader writes the summary."""
        live.wait_until(lambda: all(agent.poll() is not None for agent in self.agents.values()), "the run's end")
        paths = [path for folder in self.folders.values() for path in folder.glob("runs/latest/summary.json")]
        return json.loads(max(paths, key=os.path.getmtime).read_text())


def pause_after_power_off(base, options):
    """Returns the seconds until both other scripts have made three steps, because a script may finish an open step by
    itself.
    """
    with Hosts(3) as hosts:
        run = Run(hosts, base, FAILOVER_SCRIPT, ["--step-floor-ms", 150, *options], floors=[150] * 3, command="run")

        def steps(i, since=0.0):
            path = run.folders[i] / "steps"
            lines = map(str.split, path.read_text().split("\n")[:-1] if path.exists() else [])
            return [(pid, float(at) - since) for pid, at in lines if float(at) > since]

        run.await_status(lambda _: all(len(steps(i)) > 100 for i in range(3)), "the first steps")
        hosts.plug(0, "down")
        since = time.monotonic()
        hosts.kill(0)
        live.wait_until(lambda: all(len(steps(i, since)) >= 3 for i in (1, 2)), "the next steps")
        if any(len({pid for pid, _ in steps(i)}) > 1 for i in (1, 2)):
            sys.exit("A script has started again.")
        return max(steps(i, since)[2][1] for i in (1, 2))


def failover(base, _):
    rows = [
        [name, *(pause_after_power_off(pathlib.Path(tempfile.mkdtemp(dir=base)), options) for _ in range(3))]
        for name, options in FAILOVERS.items()
    ]
    print(live.table(["seconds to the next steps", "run 1", "run 2", "run 3"], rows))


def flood(base, _):
    """The time runs from the start of `paceline join` to the first step of its worker."""
    rows = []
    for name, pause in FLOODS.items():
        (base / name).mkdir()
        with Hosts(3) as hosts:
            run = Run(hosts, base / name, SOAK_RUN, [], floors=[250])
            run.await_status(lambda status: status.get("samples"), "the first step")
            if pause is not None:
                folder = base / name / "flood"
                hosts.start(2, folder, sys.executable, live.ROOT / "tests/flood.py", hosts.address(0), pause)
                live.wait_until((folder / "out").read_text, "the flood")
            since = time.monotonic()
            run.floors.append(250)
            run.join(1, 0)
            run.await_status(
                lambda status: any(worker["rank"] and worker["steps"] for worker in status.get("workers", [])),
                "the join",
            )
            rows.append([name, time.monotonic() - since])
    print(live.table(["flood", "seconds to the new worker's first step"], rows))


def memory_of_roles(hosts):
    """Returns the MB of each role's largest process, and of all processes together.

    Pages of programs and libraries do not count.
    """
    found = collections.Counter()
    for pid in itertools.chain(*map(hosts.pids, range(len(hosts.names)))):
        with contextlib.suppress(OSError, KeyError, ValueError):  # It has ended, or is just starting.
            status, words = (pathlib.Path(f"/proc/{pid}/{name}").read_text() for name in ("status", "cmdline"))
            program, command = words.split("\0")[:2]
            role = "worker" if program.endswith("worker") else ROLES[command]
            size = sum(map(int, re.findall(r"Rss(?:Anon|Shmem):\s+(\d+)", status))) * 1024 / 1e6
            found[role] = max(found[role], size)
            found["all processes"] += size
    return found


def medians_of_parts(values, parts=5):
    return [
        statistics.median(values[i * len(values) // parts : (i + 1) * len(values) // parts] or values)
        for i in range(parts)
    ]


def soak(base, args):
    chance = random.Random(args.seed)
    faults, memory, stalls = collections.Counter(), [], []
    with Hosts(5) as hosts:
        run = Run(hosts, base, SOAK_RUN, [], floors=[250] * 5)

        def await_all():
            """Waits until five hosts vote and train."""

            def is_whole():
                leader = run.leader()
                status = {} if leader is None else run.status(leader)
                active = [host for host in status.get("hosts", []) if host["presence"] == "active" and host["votes"]]
                time.sleep(1)  # Each look starts two programs.
                return len(active) == 5 and status["phase"] == "training" and status["steps_per_second"]

            since = time.monotonic()
            live.wait_until(is_whole, "five hosts that train")
            stalls.append(time.monotonic() - since)

        await_all()
        end = time.monotonic() + 60 * args.minutes
        for fault in itertools.cycle(
            ["cut off the leader", "kill a process", "kill the leader's host", "cut off a follower"]
        ):
            time.sleep(args.every)  # The run trains meanwhile.
            memory.append(memory_of_roles(hosts))
            if time.monotonic() >= end:
                break
            leader = run.leader()
            other = chance.choice([i for i in range(5) if i != leader])
            if fault.startswith("cut"):
                side = [leader, other] if "leader" in fault else [other]
                hosts.cut(side, [i for i in range(5) if i not in side])
                time.sleep(25)  # The majority gives these hosts up.
                hosts.heal()
            elif fault == "kill a process":
                processes = json.loads((run.folders[leader] / "runs/latest/processes.json").read_text())["processes"]
                os.kill(chance.choice(processes)["pid"], signal.SIGKILL)
            else:
                hosts.kill(leader)
                run.join(leader, other)
            faults[fault] += 1
            await_all()
            sizes = ", ".join(f"{role} {size:.1f}" for role, size in sorted(memory[-1].items()))
            print(f"{fault}: whole again after {stalls[-1]:.0f} s. MB before: {sizes}", file=sys.stderr, flush=True)
        hosts.run(0, live.PACELINE, "stop", "--key", run.owner_key, cwd=run.folders[0])
        ledger = run.summary()["ledger"]
    curves = {role: medians_of_parts([sample[role] for sample in memory]) for role in sorted(memory[-1])}
    print(f"faults  {dict(faults)}\nledger  {ledger}\n")
    rows = [[role, *(f"{size:.1f}" for size in curve)] for role, curve in curves.items()]
    print(live.table(["MB of the largest process, in each fifth of the time", *"12345"], rows))
    grown = [role for role, curve in curves.items() if curve[-1] > 1.05 * curve[2] + 1]  # Histories fill at the start.
    if ledger["lost"] or grown:
        sys.exit(
            f"The run lost {ledger['lost']} samples. The memory of these roles still grew in the second half: {grown}"
        )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    benchmarks = {benchmark.__name__: benchmark for benchmark in (failover, flood, soak)}
    parser.add_argument("what", choices=benchmarks)
    parser.add_argument("--minutes", type=float, default=30, help="soak: (default: 30)")
    parser.add_argument(
        "--every", type=float, default=60, help="soak: seconds of training between two faults (default: 60)"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--keep", type=pathlib.Path, metavar="FOLDER", help="a new folder that keeps the runs and their logs"
    )
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # The hosts then end with this script.
    if args.keep:
        args.keep.mkdir(parents=True)
    with contextlib.nullcontext(args.keep.resolve()) if args.keep else tempfile.TemporaryDirectory() as base:
        benchmarks[args.what](pathlib.Path(base), args)


if __name__ == "__main__":
    main()
