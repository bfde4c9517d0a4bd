#!/usr/bin/env python3
"""How much memory does each host need beyond the script, and how evenly are the links loaded?

Trains a stack of dense layers with AdamW, first alone and then with `paceline run` on hosts that are network
namespaces. The run writes checkpoints. Of three or more hosts the last one joins after a quarter of the steps, so it
gets the optimizer's state too. A floor under each step makes the hosts equally fast. Without it they compete for this
machine's cores, and some are idle. It needs root. BUILD_BIN may name another build than build/release/bin.

    bench/system/memory.py --hosts 4 --millions 25
    bench/system/memory.py --hosts 2 --millions 150 --steps 40
    bench/system/memory.py --hosts 1 --workers 2 -- --sync bsp

A host's memory is the sum over its processes, sampled 20 times a second: the anonymous and the shared memory as PSS,
and all mapped pages of files. The hosts of this test share their libraries, so each host counts those in full, once
for each program. "At most" adds up the kernel's own peak of each process. It misses no short peak, but counts shared
pages several times. "On disk" are the files without a name that hold replicas. The kernel may cache them, and can take
that memory back.

The limit for the links applies from the first step of the last host to the end, checkpoints included. Before that, the
last link is idle, and the first one sends a replica to each host once. The table also has the ratio for the whole run,
which depends on its length.
"""

import argparse
import collections
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests"))
from hosts import Hosts  # noqa: E402

BIN = pathlib.Path(os.environ.get("BUILD_BIN", ROOT / "build/release/bin")).resolve()
_WIDTH = 1000  # A layer has a million parameters.
_DEADLINE = 3600  # seconds
_MAX_BYTES, _MAX_LINK = 28, 1.3

SCRIPT = f"""
import pathlib, sys
import torch
import paceline

layers, steps, progress = int(sys.argv[1]), int(sys.argv[2]), pathlib.Path(sys.argv[3])
torch.manual_seed(0)
model = torch.nn.Sequential(*(torch.nn.Linear({_WIDTH}, {_WIDTH}, bias=False) for _ in range(layers)))
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
loader = torch.utils.data.DataLoader(torch.randn(8 * steps, {_WIDTH}), batch_size=8)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for inputs in loader:
    optimizer.zero_grad()
    outputs = inputs
    for layer in model:
        outputs = outputs + layer(outputs).tanh() / layers
    outputs.square().mean().backward()
    optimizer.step()
    pathlib.Path("trains").touch()
    if paceline.is_main():
        progress.write_text(str(paceline.steps()))
"""


def fields(path):
    return {name: 1024 * int(size) for name, size in re.findall(r"(\w+):\s+(\d+) kB", path.read_text())}


def unnamed_files(process):
    """Returns the size of each mapped file that has never had a name, by its inode."""
    found = re.findall(r"^(\w+)-(\w+) .* (\d+) +/.*/#\d+ \(deleted\)$", (process / "maps").read_text(), re.MULTILINE)
    return {inode: int(end, 16) - int(begin, 16) for begin, end, inode in found}


@dataclasses.dataclass
class Peaks:
    """These are the peaks of one host, in bytes."""

    memory: int = 0
    disk: int = 0
    of_processes: dict = dataclasses.field(default_factory=dict)

    def sample(self, pids):
        memory, mapped, files = 0, collections.Counter(), {}
        for pid in pids:
            process = pathlib.Path("/proc", str(pid))
            with contextlib.suppress(OSError, KeyError):  # It has ended.
                status, shares, program = (
                    fields(process / "status"),
                    fields(process / "smaps_rollup"),
                    (process / "exe").readlink(),
                )
                memory += shares["Pss_Anon"] + shares["Pss_Shmem"]
                mapped[program] = max(mapped[program], status["RssFile"])
                self.of_processes[pid] = status["VmHWM"]
                files |= unnamed_files(process)
        self.memory = max(self.memory, memory + sum(mapped.values()))
        self.disk = max(self.disk, sum(files.values()))

    @property
    def at_most(self):
        return sum(self.of_processes.values())


class Trial:
    """Starts commands on hosts, and samples their memory while it waits."""

    def __init__(self, hosts, folder):
        self.hosts, self.folder = hosts, folder
        self.peaks = [Peaks() for _ in hosts.names]
        self.processes = {}

    def start(self, i, *command):
        self.processes[i] = self.hosts.start(i, self.folder / str(i), *command, PYTHONPATH=str(BIN.parent / "python"))

    def said(self, i):
        return (self.folder / str(i) / "err").read_text()

    def wait(self, condition):
        deadline = time.monotonic() + _DEADLINE
        while not (result := condition()):
            for i, process in self.processes.items():
                if process.poll() or time.monotonic() > deadline:
                    sys.exit(f"Host {i} has failed, or takes too long:\n{self.said(i)}")
                self.peaks[i].sample(self.hosts.pids(i))
            time.sleep(0.05)  # The interval between two samples of the memory.
        return result

    def has_ended(self):
        return all(process.poll() == 0 for process in self.processes.values())


def train_alone(args, folder):
    with Hosts(1) as hosts:
        trial = Trial(hosts, folder / "alone")
        trial.start(0, sys.executable, folder / "train.py", args.millions, args.steps, folder / "alone/step")
        trial.wait(trial.has_ended)
    return trial.peaks[0]


def train_together(args, folder):
    """Returns each host's peaks, the bytes on its link in the whole run and before all hosts trained, and the run's
    summary.
    """
    progress = folder / "step"
    progress.write_text("0")
    script = [folder / "train.py", args.millions, args.steps, progress]
    early = args.hosts - (args.hosts > 2)
    workers = ["-np", args.workers, "--step-floor-ms", ",".join([str(args.step_floor_ms)] * args.workers)]
    options = [*workers, "--set", f"run.checkpoint_every_samples={args.steps // 4}"]
    options += ["--open", "--set", f"cluster.min_machines={early}"] if args.hosts > 1 else []
    with Hosts(args.hosts) as hosts:
        trial = Trial(hosts, folder)
        trial.start(0, BIN / "paceline", "run", *options, *args.options, *script)
        for i in range(1, args.hosts):
            key = trial.wait(lambda: re.search(r"paceline join (10\.77\S+)", trial.said(0)))[1]
            trial.wait(lambda: i < early or int(progress.read_text() or 0) >= args.steps // 4)  # noqa: B023
            trial.start(i, BIN / "paceline", "join", key, *workers, *script)
        trial.wait(lambda: trial.has_ended() or all((folder / f"{i}/trains").exists() for i in range(args.hosts)))
        before = [sum(hosts.traffic(i)) for i in range(args.hosts)]
        trial.wait(trial.has_ended)
        whole = [sum(hosts.traffic(i)) for i in range(args.hosts)]
    return trial.peaks, whole, before, json.loads((folder / "0/runs/latest/summary.json").read_text())


def over_mean(links):
    return [link * len(links) / max(sum(links), 1) for link in links]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosts", type=int, default=4)
    parser.add_argument("--workers", type=int, default=1, help="on each host")
    parser.add_argument("--millions", type=int, default=25, help="of parameters")
    parser.add_argument("--steps", type=int, default=240)
    parser.add_argument("--step-floor-ms", type=int, default=4000, help="minimum time for a whole batch")
    parser.add_argument("--keep", type=pathlib.Path, help="keep the runs in this new folder")
    parser.add_argument(
        "options", nargs="*", default=["--merge"], help="for `paceline run`, after -- (default: --merge)"
    )
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as temporary:  # /tmp may be memory.
        folder = (args.keep or pathlib.Path(temporary)).resolve()
        folder.mkdir(exist_ok=True)
        (folder / "train.py").write_text(SCRIPT)
        alone = train_alone(args, folder)
        peaks, whole, before, summary = train_together(args, folder)

    parameters = args.millions * _WIDTH**2
    extra = [(peak.memory - args.workers * alone.memory) / parameters for peak in peaks]
    together = [end - start for start, end in zip(before, whole)]
    print(f"The script alone needs {alone.memory / 1e6:.0f} MB. The workers made {summary['steps']} steps.\n")
    print(
        "| host | peak, MB | beyond the script, bytes a parameter | at most | on disk | link, "
        "MB | link / mean | in the whole run |"
    )
    print("|---|---|---|---|---|---|---|---|")
    for i, peak in enumerate(peaks):
        at_most = (peak.at_most - args.workers * alone.at_most) / parameters
        memory = f"{peak.memory / 1e6:.0f} | {extra[i]:.1f} | {at_most:.1f} | {peak.disk / parameters:.0f}"
        print(
            f"| {i + 1} | {memory} | {together[i] / 1e6:.0f} | {over_mean(together)[i]:.2f} | "
            f"{over_mean(whole)[i]:.2f} |"
        )
    if min(summary["steps"]) < max(summary["steps"]) / 4:
        sys.exit("A worker has made too few steps for a fair result. Raise --steps or --step-floor-ms.")
    if max(extra) > _MAX_BYTES * args.workers or max(over_mean(together)) > _MAX_LINK:
        sys.exit(
            f"A host needs more than {_MAX_BYTES} bytes a parameter for each worker, "
            f"or a link more than {_MAX_LINK} times the mean."
        )


if __name__ == "__main__":
    main()
