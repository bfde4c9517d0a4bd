"""Starts live runs for the benchmarks, on this machine or on hosts that are network namespaces of it.

With BENCH_LOGS=1 in the environment, a benchmark also prints the output of its runs. BUILD_BIN names the programs of
another build.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence

ROOT = pathlib.Path(__file__).resolve().parents[1]
PACELINE = pathlib.Path(os.environ.get("BUILD_BIN", ROOT / "build/release/bin")).resolve() / "paceline"
ENVIRONMENT = os.environ | {
    "PATH": f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}",
    "OMP_NUM_THREADS": "1",
}
DEADLINE = 1800  # Limit of every wait, in seconds.
NO_TAKEOVER = ["--set", "sync.take_over=false"]  # For scripts that count or time the iterations of their loop.
FORCE_SHARING = ["--set", "sync.force_sharing=true"]  # All workers share each step, even if one alone is faster.
# A chart's colours are those of the text, the grid, the run alone and the run with Paceline.
THEMES = {"light": ("#1f2328", "#e4e7eb", "#818b98", "#0969da"), "dark": ("#e6edf3", "#2a313c", "#9198a1", "#4493f8")}


def call(*words: object) -> None:
    subprocess.run(list(map(str, words)), check=True)


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"Waited {DEADLINE} s for {what}.")
        time.sleep(0.02)  # Other processes give no signal, so this polls.


def limit(space: str, device: str, megabits: float, queue: str) -> None:
    if not megabits:
        return
    burst = max(4096, int(megabits * 320))  # The bytes of 2.5 ms.
    call(
        "tc",
        "-n",
        space,
        "qdisc",
        "add",
        "dev",
        device,
        "root",
        "tbf",
        "rate",
        f"{megabits}mbit",
        "burst",
        burst,
        "latency",
        queue,
    )


def connect(names: Sequence[str], megabits: float, queue: str = "200ms") -> None:
    """Creates hosts from 10.78.0.1 on. The first name is their switch, which buffers `queue` for a full link."""
    switch = names[0]
    call("ip", "netns", "add", switch)
    call("ip", "-n", switch, "link", "add", "switch", "up", "type", "bridge")
    for number, name in enumerate(names[1:], 1):
        port = f"port{number}"
        call("ip", "netns", "add", name)
        call("ip", "link", "add", "eth0", "netns", name, "type", "veth", "peer", port, "netns", switch)
        call("ip", "-n", switch, "link", "set", port, "master", "switch", "up")
        call("ip", "-n", name, "address", "add", f"10.78.0.{number}/24", "dev", "eth0")
        call("ip", "-n", name, "link", "set", "lo", "up")
        call("ip", "-n", name, "link", "set", "eth0", "up")
        # A host holds back what its link cannot carry yet. Only the switch drops packets.
        limit(name, "eth0", megabits, "1s")
        limit(switch, port, megabits, queue)


@contextlib.contextmanager
def process(*words: object, **options: object) -> Iterator[subprocess.Popen]:
    """Runs a program until the block ends."""
    child = subprocess.Popen(list(map(str, words)), **{"env": ENVIRONMENT} | options)
    try:
        yield child
    finally:
        child.terminate()
        try:
            child.wait(20)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()


@contextlib.contextmanager
def connect_sites(names: Sequence[str], megabits: float, round_trip_ms: float, folder: pathlib.Path) -> Iterator[None]:
    """Creates hosts from 10.78.0.1 on, with a latency between each pair. It compiles wan.cc into `folder`."""
    call("c++", "-std=c++20", "-O2", ROOT / "bench/wan.cc", "-o", folder / "wan")
    for name in names:
        call("ip", "netns", "add", name)
    with process(folder / "wan", megabits, round_trip_ms, *names, stdout=subprocess.PIPE) as wan, wan.stdout:
        if not wan.stdout.readline():
            raise OSError("bench/wan.cc could not create its network devices")
        for number, name in enumerate(names, 1):
            call("ip", "-n", name, "address", "add", f"10.78.0.{number}/24", "dev", "eth0")
            call("ip", "-n", name, "link", "set", "lo", "up")
            # wan.cc forwards a packet as a whole. At 100 Mbit/s, the largest one takes 2.6 ms.
            call("ip", "-n", name, "link", "set", "eth0", "up", "txqueuelen", 10000, "gso_max_size", 32768)
            # The congestion control matters on a long link. CUBIC is the default of most distributions.
            call("ip", "-n", name, "route", "replace", "10.78.0.0/24", "dev", "eth0", "congctl", "cubic")
        yield


@contextlib.contextmanager
def hosts(count: int, megabits: float, round_trip_ms: float = 0) -> Iterator[list[list[str]]]:
    """Gives, for each host, the arguments that start a program on it.

    This needs root. With 0 megabits the links have no limit. Links with a round trip need a limit.
    """
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="paceline-")))
        switch, *names = [f"{folder.name}-{number}" for number in range(count + 1)]
        for name in names:
            stack.callback(subprocess.run, ["ip", "netns", "delete", name], check=False)
        if round_trip_ms:
            stack.enter_context(connect_sites(names, megabits, round_trip_ms, folder))
        else:
            stack.callback(subprocess.run, ["ip", "netns", "delete", switch], check=False)
            connect([switch, *names], megabits)
        yield [["ip", "netns", "exec", name] for name in names]


@dataclasses.dataclass
class Machine:
    prefix: Sequence[object] = ()  # Arguments before `paceline`.
    options: Sequence[object] = ()  # Arguments after `run` or `join`.
    workers: int = 1


@dataclasses.dataclass
class Run:
    script: Sequence[object]  # The script calls wait_for_all(), and its first worker calls report().
    machines: Sequence[Machine]


class RunFailed(SystemExit):
    """Ends the benchmark with the end of the run's output, unless the benchmark expects the failure."""

    def __init__(self, child: subprocess.Popen, output: str) -> None:
        super().__init__(f"{output[-4000:]}\n{' '.join(child.args)} ended with {child.returncode}.")
        self.output = output


def wait_for_all() -> None:
    """A worker calls this before it trains, so that no other worker's start competes with its steps."""
    if folder := os.environ.get("BENCH_FOLDER"):
        pathlib.Path(folder, f"ready-{os.getpid()}").touch()
        wait_until(pathlib.Path(folder, "go").exists, "the other workers")


def report(**result: object) -> None:
    pathlib.Path("result.json").write_text(json.dumps(result))


@contextlib.contextmanager
def new_folder(name: str, keep_in: pathlib.Path | None = None) -> Iterator[pathlib.Path]:
    """Gives an empty folder. It outlasts the block only below `keep_in`."""
    if keep_in:
        keep_in.mkdir(parents=True, exist_ok=True)
        yield pathlib.Path(tempfile.mkdtemp(prefix=f"{name}-", dir=keep_in)).resolve()
    else:
        with tempfile.TemporaryDirectory(prefix=f"paceline-{name}-") as folder:
            yield pathlib.Path(folder)


def train(runs: Sequence[Run]) -> list[dict]:
    """Trains the runs side by side. Returns what each one has reported, with its "summary" and its "output"."""
    with contextlib.ExitStack() as stack:
        base = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="paceline-")))
        children: dict[pathlib.Path, subprocess.Popen] = {}

        def start(folder: pathlib.Path, run: Run, machine: Machine, *words: str) -> None:
            folder.mkdir()
            log = stack.enter_context((folder / "log").open("w"))
            command = [*machine.prefix, PACELINE, *words, "-np", machine.workers, *machine.options, *run.script]
            environment = ENVIRONMENT | {"BENCH_FOLDER": str(base)}
            children[folder] = stack.enter_context(
                process(*command, cwd=folder, env=environment, stdout=log, stderr=log)
            )

        def are_sound() -> bool:
            for folder, child in children.items():
                if child.poll():
                    raise RunFailed(child, (folder / "log").read_text())
            return True

        firsts = [base / str(number) for number in range(len(runs))]
        for first, run in zip(firsts, runs):
            start(first, run, run.machines[0], "run", *["--open"] * (len(run.machines) > 1))
            for number, machine in enumerate(run.machines[1:]):

                def key() -> list[str]:
                    return re.findall(r"paceline join (\S+) ", (first / "log").read_text())

                wait_until(lambda: are_sound() and key(), "the run's token")
                start(base / f"{first.name}-{number}", run, machine, "join", key()[0])
        workers = sum(machine.workers for run in runs for machine in run.machines)
        wait_until(lambda: are_sound() and len(list(base.glob("ready-*"))) >= workers, "the workers' start")
        (base / "go").touch()
        wait_until(lambda: are_sound() and all(children[first].poll() == 0 for first in firsts), "the runs' end")
        if os.environ.get("BENCH_LOGS"):
            print(*((folder / "log").read_text() for folder in children), sep="\n", file=sys.stderr)
        return [
            json.loads((first / "result.json").read_text())
            | {"summary": json.loads((first / "runs/latest/summary.json").read_text())}
            | {"output": (first / "log").read_text()}
            for first in firsts
        ]


def table(head: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Returns a Markdown table. Floats get two decimals."""
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join(
        "| " + " | ".join(f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in line) + " |"
        for line in lines
    )


def publish(page: str, name: str, text: str) -> None:
    """Replaces what stands between the markers <!-- NAME --> and <!-- end --> of a page."""
    path = ROOT / page
    before, marker, rest = path.read_text().partition(f"<!-- {name} -->\n")
    if not marker:
        sys.exit(f"{page} lacks the line <!-- {name} -->.")
    path.write_text(f"{before}{marker}{text}\n{rest[rest.index('<!-- end -->') :]}")
