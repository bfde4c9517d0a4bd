#!/usr/bin/env python3
"""Does a run survive when its processes are killed again and again?

Trains a small MLP with `paceline train`, and kills a random process of any role (SIGKILL) every few seconds:
workers, servers, the evaluator and the coordinator.
With --hosts a PyTorch script trains on several hosts, which are network namespaces (needs root).
Prints the longest times without progress and who was killed then, the samples that were trained again, and how the
memory has grown.

    bench/faults/soak.py                       10 minutes, a kill every 5 s on average
    bench/faults/soak.py --minutes 60 --policy bsp --spare server
    bench/faults/soak.py --minutes 60 --hosts 3
"""

import argparse
import collections
import contextlib
import json
import os
import pathlib
import random
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from live import connect

ROOT = pathlib.Path(__file__).resolve().parents[2]
FLOORS = [20, 20, 40, 60]  # ms
_PAUSE = 15  # seconds
_GROWTH = 1.1  # of the memory


def megabytes(pid):
    """Returns the memory of a process."""
    try:
        pages = int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1])
    except (OSError, IndexError):
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


class Watch:
    """Follows metrics.jsonl: when did the model last change?"""

    def __init__(self, folder):
        self.path = folder / "metrics.jsonl"
        self.read = 0
        self.batches = 0
        self.changed = time.monotonic()
        self.pauses = []  # seconds, and when each ended

    def look(self):
        if self.path.exists():
            with self.path.open() as file:
                file.seek(self.read)
                text = file.read()
            whole = text[: text.rfind("\n") + 1]
            self.read += len(whole.encode())
            for line in whole.splitlines():
                batches = json.loads(line).get("batches", self.batches)  # An evaluation's line has none.
                if batches != self.batches:
                    now = time.monotonic()
                    self.pauses.append((now - self.changed, now))
                    self.batches, self.changed = batches, now


class HereRun:
    """Runs `paceline train` on this machine."""

    def __init__(self, args, settings, base):
        self.folder = base / "latest"
        command = [args.paceline / "paceline", "train", ROOT / "examples/demo.toml", "--json", "--sync", args.policy]
        settings |= {
            "run.dir": base,
            "train.samples": 10**12,
            "model.name": "mlp",
            "optimizer.lr": 0.01,
            "cluster.workers": len(FLOORS),
            "cluster.step_floor_ms": FLOORS,
        }
        self.errors = base / "errors"
        self.process = subprocess.Popen(
            command + words_of(settings), stdout=subprocess.DEVNULL, stderr=self.errors.open("w")
        )

    def others(self):
        return []

    def close(self):
        self.process.terminate()
        self.process.wait(120)


class HostsRun:
    """Runs `paceline run --open` on a network namespace, and `paceline join` on others."""

    def __init__(self, args, settings, base):
        self.names = [f"paceline-{os.getpid()}-{i}" for i in range(args.hosts + 1)]
        self.followers = []
        connect(self.names, 1000)
        self.folder = base / "0/runs/latest"
        self.errors = base / "0/err"
        self.paceline = args.paceline / "paceline"
        script = [ROOT / "examples/fashion_mnist.py", "--epochs", 10**6]
        self.process = self.start(
            0,
            base,
            "run",
            "-np",
            2,
            "--open",
            "--sync",
            args.policy,
            "--step-floor-ms",
            "20,20",
            *words_of(settings),
            *script,
        )
        while not (key := re.search(r"paceline join (\S+)", self.errors.read_text())):
            if self.process.poll() is not None:
                self.close()
                sys.exit(f"the run did not begin: {self.errors.read_text()}")
            time.sleep(0.1)  # The token appears only in this file.
        self.followers = [
            self.start(i, base, "join", key[1], "--step-floor-ms", 20 * (i + 1), *script) for i in range(1, args.hosts)
        ]

    def start(self, host, base, *words):
        (base / str(host)).mkdir()
        path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
        return subprocess.Popen(
            ["ip", "netns", "exec", self.names[host + 1], self.paceline, *map(str, words)],
            cwd=base / str(host),
            env=os.environ | {"PATH": path, "OMP_NUM_THREADS": "1"},
            stdout=subprocess.DEVNULL,
            stderr=(base / f"{host}/err").open("w"),
        )

    def others(self):
        """Returns the scripts' processes on the followers."""
        found = []
        for name in self.names[2:]:
            pids = subprocess.run(["ip", "netns", "pids", name], capture_output=True, text=True, check=True).stdout
            for pid in pids.split():
                try:
                    words = pathlib.Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                except OSError:
                    continue
                if "python" in words[0]:
                    found.append({"role": "remote worker", "rank": 0, "pid": int(pid)})
        return found

    def close(self):
        for process in [*self.followers, self.process]:
            process.terminate()
            process.wait(120)
        for name in self.names:
            subprocess.run(["ip", "netns", "delete", name], check=False)


def words_of(settings):
    return [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--paceline", type=pathlib.Path, default=ROOT / "build/release/bin", help="folder of the programs"
    )
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--every", type=float, default=5, help="seconds between two kills, on average")
    parser.add_argument("--policy", default="elastic_bsp")
    parser.add_argument("--spare", action="append", default=[], help="a role that is not killed; may come again")
    parser.add_argument("--hosts", type=int, default=1, help="number of hosts; with more than 1, a script trains")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--keep", type=pathlib.Path, metavar="FOLDER", help="a new folder that keeps the run and its logs"
    )
    args = parser.parse_args()
    if args.keep:
        args.keep.mkdir(parents=True)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the run ends with this script
    chance = random.Random(args.seed)
    settings = {"run.checkpoint_every": 5, "cluster.restarts": 100_000}
    kills = []  # role, and when
    with contextlib.nullcontext(args.keep.resolve()) if args.keep else tempfile.TemporaryDirectory() as base:
        started = (HostsRun if args.hosts > 1 else HereRun)(args, settings, pathlib.Path(base))
        try:
            run, folder = started.process, started.folder
            while not (folder / "metrics.jsonl").exists() or not (folder / "metrics.jsonl").stat().st_size:
                if run.poll() is not None:
                    sys.exit(f"the run did not begin: {started.errors.read_text()}")
                time.sleep(0.1)  # Only the run's files show that it trains.
            watch = Watch(folder)
            begun = time.monotonic()
            next_kill = begun + args.every
            memory = []
            while run.poll() is None and time.monotonic() - begun < 60 * args.minutes:
                time.sleep(0.1)  # The run trains meanwhile.
                watch.look()
                if time.monotonic() < next_kill:
                    continue
                next_kill += chance.expovariate(1 / args.every)
                listed = json.loads((folder / "processes.json").read_text())["processes"] + started.others()
                # the list may be older than a death
                processes = [process for process in listed if megabytes(process["pid"])]
                memory.append(megabytes(run.pid) + sum(megabytes(process["pid"]) for process in processes))
                victims = [process for process in processes if process["role"] not in args.spare]
                with contextlib.suppress(IndexError, ProcessLookupError):  # they are being started again
                    victim = chance.choice(victims)
                    os.kill(victim["pid"], signal.SIGKILL)
                    kills.append((victim["role"], time.monotonic()))
            ended_early = run.poll()
            watch.pauses.append((time.monotonic() - watch.changed, time.monotonic()))
            if ended_early is None:
                run.send_signal(signal.SIGTERM)
            run.wait(120)
            summary = json.loads((folder / "summary.json").read_text())
        finally:
            started.close()
    print(
        f"{args.policy}, {(time.monotonic() - begun) / 60:.1f} minutes, killed: "
        f"{dict(collections.Counter(role for role, _ in kills))}"
    )
    for length, end in sorted(watch.pauses, reverse=True)[:5]:
        killed = (
            ", ".join(f"{role} at {at - end + length:.1f} s" for role, at in kills if -5 < at - end + length < length)
            or "nobody"
        )
        print(f"no progress for {length:.1f} s, {(end - begun) / 60:.1f} minutes after the start. Killed: {killed}")
    if ended_early is not None:
        sys.exit(f"the run ended by itself with {ended_early}: {summary.get('error')}")
    print(f"ledger                         {summary['ledger']}")
    third = max(len(memory) // 3, 1)
    first, last = statistics.median(memory[:third]), statistics.median(memory[-third:])
    print(f"memory                         {first:.0f} MB at first, {last:.0f} MB at the end")
    if max(watch.pauses)[0] > _PAUSE or summary["ledger"]["lost"] or last > _GROWTH * first:
        sys.exit(f"it lost samples, paused for more than {_PAUSE} s, or its memory grew")


if __name__ == "__main__":
    main()
