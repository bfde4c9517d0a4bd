"""Runs that other hosts join. Host i works in the folder `i` of the test's folder."""

import json
import re
import signal

from conftest import PACELINE, wait_for

SCRIPT = """
import os, pathlib, sys
import torch
import paceline

folder, epochs = pathlib.Path(sys.argv[1]), int(sys.argv[2])
os.chdir("/")  # No path of the run may depend on a worker's working directory.
torch.manual_seed(0)
x = torch.randn(960, 8)
y = (x @ torch.arange(-3.0, 5.0) > 0).long()
data = torch.utils.data.TensorDataset(x, y, torch.arange(len(x)))
loader = torch.utils.data.DataLoader(data, batch_size=8, shuffle=True)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.ReLU(), torch.nn.Linear(16, 2))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
session = paceline.Session.current()

(folder / f"pid-{paceline.rank()}-{os.getpid()}").touch()
with open(folder / f"seen-{paceline.rank()}", "w", buffering=1) as seen:
    for epoch in paceline.epochs(epochs):
        for inputs, labels, indices in loader:
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(inputs), labels).backward()
            optimizer.step()
            if session.window.parts and not session.step.is_aborted:
                print(epoch, *indices.tolist(), file=seen)
            if (fault := folder / f"fails-{paceline.rank()}").exists():
                fault.unlink()
                raise MemoryError("no room for this batch")
        if paceline.is_main() and (folder / "enough").exists():
            break
paceline.save(model.state_dict(), folder / f"result-{paceline.rank()}.pt")
"""

# C++ workers start sooner than scripts. This model trains until somebody stops it.
MODEL = """
model.name = "softmax"
data.name = "synthetic"
train = { samples = 100_000_000, evaluate = false }
sync.policy = "bsp"
cluster = { workers = 1, servers = 1, step_floor_ms = [20] }
"""


class OpenRun:
    """Host 0 begins the run. It trains `script`, or else MODEL."""

    def __init__(self, hosts, folder, *options, script=None, floor=10):
        self.hosts, self.folder, self.processes = hosts, folder, {}
        path = folder / ("train.py" if script else "run.toml")
        path.write_text(script or MODEL)
        self._words = ["--step-floor-ms", floor, path, folder, 1000] if script else []
        self.start(
            0,
            "run" if script else "train",
            "--open",
            "--set",
            "cluster.lost_after=6",
            *options,
            *self._words or [path],
        )
        self.key = self.wait_for("an invitation", lambda: re.search(r"paceline join (\S+)", self.errors(0)))[1]

    def start(self, i, *words, **variables):
        self.processes[i] = self.hosts.start(i, self.folder / str(i), PACELINE, *words, **variables)
        return self.processes[i]

    def join(self, i, *options, key=None):
        return self.start(i, "join", key or self.key, *options, *self._words)

    def admit(self, i, *options, key=None):
        """Joins, and returns once the host votes. So the hosts get their numbers in the order of these calls."""
        count = len(self.machines(0))
        process = self.join(i, *options, key=key)
        self.wait_for(f"host {i}", lambda: any(machine["votes"] for machine in self.machines(0)[count:]))
        return process

    def ask(self, i, *words, **options):
        return self.hosts.run(i, PACELINE, *words, cwd=self.folder / str(i), **options)

    def status(self, i):
        """It is empty while the run does not answer."""
        done = self.ask(i, "status", "--json", check=False)
        status = {} if done.returncode else json.loads(done.stdout)
        return {} if status.get("phase") == "ended" else status

    def machines(self, i):
        """Waits for an answer, because a busy host may miss a question."""
        return wait_for(f"an answer of host {i}", lambda: self.status(i).get("hosts"))

    def leader(self, i):
        return next((machine["id"] for machine in self.machines(i) if machine["leader"]), None)

    def errors(self, i):
        return (self.folder / str(i) / "err").read_text()

    def run_folder(self, i):
        return self.folder / str(i) / "runs/latest"

    def trained(self, rank):
        """Returns a line for each batch of that worker's script."""
        path = self.folder / f"seen-{rank}"
        return path.read_text().splitlines() if path.exists() else []

    def wait_for(self, what, look):
        """A failure shows where each host stands."""
        try:
            return wait_for(what, look)
        except BaseException:
            for i in self.processes:
                self._show(i)
            raise

    def _show(self, i):
        """Prints about 25 lines, because CI shows only the end of its output."""
        print(f"--- host {i}, exit code {self.processes[i].poll()}", *self.errors(i).splitlines()[-8:], sep="\n")
        if self.processes[i].poll() == -signal.SIGKILL:
            return
        for log in sorted(self.run_folder(i).glob("logs/*.log")):
            count = 5 if log.name.startswith(("worker", "coordinator")) else 1
            print(*log.read_text().splitlines(keepends=True)[-count:], sep="", end="")
        print(
            "rank, state, steps:",
            [(worker["rank"], worker["state"], worker["steps"]) for worker in self.status(i).get("workers", [])],
        )

    def wait_for_steps(self, i, ranks, count=20):
        """Waits until host i has seen each of these workers make the given number of further steps."""

        def steps():
            status = self.status(i)
            # A host without a leader shows old counts, so old steps would count as new.
            if status.get("phase") in ("waiting", "silent"):
                return []
            made = {worker["rank"]: worker["steps"] for worker in status.get("workers", [])}
            return [made[rank] for rank in ranks] if made.keys() >= set(ranks) else []

        before = self.wait_for(f"the workers {ranks}", steps)
        self.wait_for(
            f"steps of the workers {ranks}", lambda: min((a - b for a, b in zip(steps(), before)), default=0) >= count
        )

    def exit_codes(self, *hosts):
        self.wait_for(
            f"the end of the hosts {hosts}", lambda: all(self.processes[i].poll() is not None for i in hosts)
        )
        print(*(f"--- host {i}\n{self.errors(i)}" for i in hosts), sep="\n")
        return [self.processes[i].returncode for i in hosts]
