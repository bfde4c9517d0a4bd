#!/usr/bin/env python3
"""How much CPU time and how many messages does a push cost, from 2 to 128 hosts?

    bench/system/scaling.py                           measures all sizes, and writes docs/explanation/scaling.md
    bench/system/scaling.py --hosts 2 4 --seconds 4   makes a trial, and only prints its table
    bench/system/scaling.py --redraw                  writes the page and the chart from scaling.json

The hosts are network namespaces, so this needs root. It fails unless each run trains without a failure and stops
cleanly.
"""

import argparse
import array
import contextlib
import json
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence

import matplotlib
from matplotlib.figure import Figure

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live

RESULTS = pathlib.Path(__file__).with_suffix(".json")
PAGE = "docs/explanation/scaling.md"
SIZES = [2, 4, 8, 16, 32, 64, 128]
STEP_MS = 2000
TIMEOUT = 180  # Seconds for a run's start, and for its stop.
MESSAGE_TYPES = 256  # As in count_messages.c.
CONFIG = f"""
model.name = "mlp"
data.name = "synthetic"
train = {{ samples = 1_000_000_000, evaluate = false, batch_size = 8 }}
optimizer.lr = 0.01
cluster = {{ workers = 1, step_floor_ms = [{STEP_MS}] }}
"""
PANELS = {"cpu_ms": "CPU time per push (ms)", "messages": "messages per push"}
COLUMNS = {
    "hosts": "hosts",
    **PANELS,
    "pushes_per_second": "pushes/s",
    "start_seconds": "start (s)",
    "stop_seconds": "stop (s)",
}


class Cluster:
    """A live run with one worker on each host. Its processes end with `stack`."""

    def __init__(self, count: int, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self._folder = stack.enter_context(live.new_folder("scaling"))
        self._hosts = stack.enter_context(live.hosts(count, 0))
        self._agents: list[subprocess.Popen] = []
        self._run = self._folder / "0/runs/latest"
        self._counts = self._folder / "counts"
        self._counts.write_bytes(bytes(8 * MESSAGE_TYPES))
        (self._folder / "run.toml").write_text(CONFIG)
        live.call(
            "cc", "-O2", "-shared", "-fPIC", RESULTS.with_name("count_messages.c"), "-o", self._folder / "count.so"
        )
        # Without the LibTorch worker beside it, paceline starts the Eigen worker, which needs far less memory.
        for name in ("paceline", "paceline-eigen-worker"):
            shutil.copy(live.PACELINE.with_name(name), self._folder)

    def start(self) -> None:
        """Returns when the run trains, and its map has settled."""
        count = len(self._hosts)
        self._start_agent("train", "--open", "--min-machines", count, "--sync", "asp", "../run.toml")
        self._wait(self._tokens, "the token")
        for _ in range(1, count):
            self._start_agent("join", self._tokens()[0], "-np", 1, "--step-floor-ms", STEP_MS)
        self._wait(lambda: self.messages()["Progress"] >= count, "the first pushes")
        self._wait(lambda: all(host["votes"] for host in self._read("map.json")["hosts"]), "the last voter")

    def stop(self) -> None:
        subprocess.run([*self._hosts[0], live.PACELINE, "stop"], cwd=self._folder / "0", check=True, timeout=TIMEOUT)
        codes = {agent.wait(TIMEOUT) for agent in self._agents}
        if not codes <= {0, 128 + signal.SIGTERM} or self._read("summary.json")["failures"]:
            sys.exit(f"{self._log()[-4000:]}\nThe run had failures. Its exit codes are {codes}.")

    def messages(self) -> dict[str, int]:
        """Returns the number of messages so far, by type. A worker sends one Progress with each push."""
        header = (live.ROOT / "paceline/protocol/messages.h").read_text()
        names = re.findall(r"MessageVariant =\s+std::variant<([^>]*)>", header)[0].split(",")
        return dict(zip(map(str.strip, names), array.array("Q", self._counts.read_bytes())[1:]))

    def pids(self) -> list[int]:
        return [
            int(pid)
            for *_, name in self._hosts
            for pid in subprocess.check_output(["ip", "netns", "pids", name]).split()
        ]

    def _start_agent(self, command: str, *words: object) -> None:
        number = len(self._agents)
        folder = self._folder / str(number)
        folder.mkdir()
        log = self._stack.enter_context((folder / "log").open("w"))
        counter = ["env", f"LD_PRELOAD={self._folder / 'count.so'}", f"MESSAGE_COUNTS={self._counts}"]
        line = [*self._hosts[number], *counter, self._folder / "paceline", command, "--dashboard", "off", *words]
        agent = self._stack.enter_context(live.process(*line, cwd=folder, stdout=log, stderr=log))
        self._stack.callback(agent.kill)  # After an error, the hosts would otherwise leave one by one.
        self._agents.append(agent)

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            if time.monotonic() > deadline or any(agent.poll() is not None for agent in self._agents):
                sys.exit(f"{self._log()[-4000:]}\nA host has ended, or the wait for {what} has timed out.")
            time.sleep(0.1)  # The hosts give no signal, so this polls.

    def _log(self) -> str:
        return (self._folder / "0/log").read_text()

    def _tokens(self) -> list[str]:
        return re.findall(r"paceline join (\S+)\s", self._log())

    def _read(self, name: str) -> dict:
        return json.loads((self._run / name).read_text())


def cpu_seconds(pids: Sequence[int]) -> float:
    """Reads the clocks of clock_getcpuclockid(3), because /proc counts only in steps of 10 ms."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def timed(action: Callable[[], None]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def measure(count: int, seconds: float) -> dict:
    with contextlib.ExitStack() as stack:
        cluster = Cluster(count, stack)
        start_seconds = timed(cluster.start)
        pids = cluster.pids()
        time.sleep(STEP_MS / 2000)  # The workers push at about the same time, so the window begins between two steps.
        cpu_before, before = cpu_seconds(pids), cluster.messages()
        time.sleep(seconds)
        cpu_after, after = cpu_seconds(pids), cluster.messages()
        stop_seconds = timed(cluster.stop)
    pushes = after["Progress"] - before["Progress"]
    result = {
        "hosts": count,
        "cpu_ms": 1000 * (cpu_after - cpu_before) / pushes,
        "messages": (sum(after.values()) - sum(before.values())) / pushes,
        "pushes_per_second": pushes / seconds,
        "start_seconds": start_seconds,
        "stop_seconds": stop_seconds,
    }
    return {key: round(value, 2) for key, value in result.items()}


def table(results: Sequence[dict]) -> str:
    return live.table(list(COLUMNS.values()), [[result[key] for key in COLUMNS] for result in results])


def draw(results: Sequence[dict], path: pathlib.Path) -> None:
    _, grid, _, colour = live.THEMES["light"]
    sizes = [result["hosts"] for result in results]
    with matplotlib.rc_context({"svg.hashsalt": "paceline"}):
        figure = Figure(figsize=(9, 3), layout="constrained")
        for axes, (key, title) in zip(figure.subplots(1, len(PANELS)), PANELS.items()):
            values = [result[key] for result in results]
            axes.plot(sizes, values, marker="o", color=colour)
            axes.set_xscale("log", base=2)
            axes.set_xticks(sizes, list(map(str, sizes)))
            axes.set(title=title, xlabel="hosts", ylim=(0, 1.15 * max(values)))
            axes.spines[:].set_visible(False)
            axes.tick_params(length=0)
            axes.grid(color=grid)
        figure.savefig(path, metadata={"Date": None})


def publish() -> None:
    results = json.loads(RESULTS.read_text())
    draw(results, live.ROOT / "docs/pictures/scaling.svg")
    picture = "![CPU time and messages per push, by the number of hosts](../pictures/scaling.svg)"
    live.publish(PAGE, "scaling", f"{picture}\n\n{table(results)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosts", type=int, nargs="+", help="sizes of a trial, which saves no result")
    parser.add_argument("--seconds", type=float, default=30, help="length of each measurement (default: 30)")
    parser.add_argument("--redraw", action="store_true", help="measure nothing")
    args = parser.parse_args()
    if args.redraw:
        return publish()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The hosts must end too.
    results = []
    for count in args.hosts or SIZES:
        results.append(measure(count, args.seconds))
        print(json.dumps(results[-1]), flush=True)
    print(table(results))
    if not args.hosts:
        RESULTS.write_text(json.dumps(results, indent=1) + "\n")
        publish()


if __name__ == "__main__":
    main()
