"""Makes one run of a cell, on hosts that are network namespaces."""

import contextlib
import json
import math
import os
import pathlib
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Callable

import live
import rows
from rows import Cell

HERE = pathlib.Path(__file__).resolve().parent
FIRST_HOST = "10.78.0.1"
TIMEOUT = 240  # Seconds until a run counts as failed.
WIDE_BATCH = 64  # Global batch of wide.toml.
# With the defaults, torchrun would wait 30 s for further hosts, and 15 s for a missing heartbeat.
RENDEZVOUS = "last_call_timeout=1,keep_alive_interval=1,keep_alive_max_attempt=8"


class RunError(Exception):
    pass


def measure(cell: Cell, steps: int) -> dict:
    """Returns an entry for results.json. The entry of a failed run has only an "error"."""
    with live.new_folder(cell.tool.replace(" ", "-"), live.ROOT / "build/fleet") as folder:
        print(f"{cell.key}: logs in {folder}", flush=True)
        try:
            with live.hosts(len(cell.slowdowns), cell.megabits) as hosts:
                Run(cell, steps, folder, [prefix[-1] for prefix in hosts]).train()
            return entry_of(cell, folder)
        except (RunError, OSError, ValueError, subprocess.SubprocessError) as error:
            return {"error": str(error).replace(f"{live.ROOT}/", "")}
        finally:
            for checkpoint in [*folder.rglob("*.safetensors"), *folder.rglob("*.pt")]:
                checkpoint.unlink(missing_ok=True)


def entry_of(cell: Cell, folder: pathlib.Path) -> dict:
    if cell.tool == "paceline train":
        summary = read_summary(folder)
        entry = {"seconds": summary["seconds"], "loss": summary["test_loss"]}
        entry |= {direction: summary["bytes"][direction] for direction in ("pushed", "pulled")}
    else:
        entry = json.loads((folder / "result.json").read_text())
    if cell.tool == "paceline run":
        summary = read_summary(folder)
        entry |= {field: summary[field] for field in ("mode", "verdict", "speedup", "share")}
    if entry["loss"] is None or not math.isfinite(entry["loss"]):
        raise RunError("the run has no finite loss")
    return entry


def read_summary(folder: pathlib.Path) -> dict:
    return json.loads((folder / "0/runs/latest/summary.json").read_text())


def signal_host(namespace: str, number: signal.Signals) -> None:
    for pid in subprocess.check_output(["ip", "netns", "pids", namespace]).split():
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), number)


class Run:
    def __init__(self, cell: Cell, steps: int, folder: pathlib.Path, namespaces: list[str]) -> None:
        self._cell = cell
        self._steps = steps
        self._folder = folder
        self._namespaces = namespaces
        self._invitation = f"{FIRST_HOST}:7077/{secrets.token_hex(16)}"
        self._deadline = time.monotonic() + TIMEOUT
        self._processes: list[subprocess.Popen] = []

    def train(self) -> None:
        live.call("cc", "-O2", "-shared", "-fPIC", HERE / "throttle.c", "-o", self._folder / "throttle.so")
        try:
            for host in range(len(self._namespaces)):
                self._launch(host)
            if self._cell.tool != "paceline train":
                start = self._start_together()
                if self._cell.has_fault:
                    self._inject_fault(start)
            self._wait_until(self._has_ended, "the end of the run")
        finally:
            for namespace in self._namespaces:
                signal_host(namespace, signal.SIGKILL)
            for process in self._processes:
                process.kill()
                process.wait()

    def _launch(self, host: int) -> None:
        folder = self._folder / str(host)
        folder.mkdir()
        command = ["ip", "netns", "exec", self._namespaces[host], *map(str, self._command(host))]
        with (folder / "log").open("w") as log:
            process = subprocess.Popen(command, cwd=folder, env=self._environment(host), stdout=log, stderr=log)
        self._processes.append(process)

    def _environment(self, host: int) -> dict[str, str]:
        variables = {
            "BENCH_FOLDER": self._folder,
            "BENCH_HOST": host,
            "BENCH_SLOWDOWN": self._cell.slowdowns[host],
            "GLOO_SOCKET_IFNAME": "eth0",
            "PACELINE_JOIN": self._invitation,
        }
        if self._cell.tool == "ddp":
            variables |= {"MASTER_ADDR": FIRST_HOST, "MASTER_PORT": 29500}
            variables |= {"RANK": host, "WORLD_SIZE": len(self._namespaces)}
        if self._cell.tool == "torchrun":
            # In a shared store, a restarted worker can read the addresses of the previous attempt.
            variables["TORCH_DISABLE_SHARE_RDZV_TCP_STORE"] = 1
        return live.ENVIRONMENT | {name: str(value) for name, value in variables.items()}

    def _command(self, host: int) -> list[object]:
        cell, count = self._cell, len(self._namespaces)
        job = [HERE / "job.py", cell.tool, self._steps]
        join = [live.PACELINE, "join", self._invitation]
        match cell.tool:
            case "python":
                return [sys.executable, *job]
            case "ddp":
                return [sys.executable, *job, *(["--fp16"] if cell.megabits < rows.GIGABIT else [])]
            case "torchrun":
                return [
                    *(sys.executable, "-m", "torch.distributed.run", f"--nnodes={count - 1}:{count}"),
                    *("--max-restarts=3", "--rdzv-backend=c10d", f"--rdzv-endpoint={FIRST_HOST}:29400"),
                    *(f"--rdzv-conf={RENDEZVOUS},is_host={host == 0}", f"--local-addr=10.78.0.{host + 1}", *job),
                ]
            case "paceline run" if host == 0:
                return [live.PACELINE, "run", "--open", *cell.options, *job]
            case "paceline run":
                return [*join, *job]
            case "paceline train" if host == 0:
                return [
                    *(live.PACELINE, "train", HERE / "wide.toml", "-n", 1, "--open", "--min-machines", count),
                    *("--set", f"train.batch_size={WIDE_BATCH // count}"),
                    *("--set", f"train.samples={WIDE_BATCH * self._steps}", *cell.options),
                ]
            case "paceline train" if host == count - 1:
                return [*join, "--step-floor-ms", rows.STRAGGLER_MS]
            case _:
                return join

    def _start_together(self) -> float:
        self._wait_until(lambda: len(list(self._folder.glob("ready-*"))) == len(self._namespaces), "all hosts")
        start = time.monotonic()
        (self._folder / "start.new").write_text(str(start))
        (self._folder / "start.new").replace(self._folder / "start")
        return start

    def _inject_fault(self, start: float) -> None:
        def wait_for(second: float) -> None:
            self._wait_until(lambda: time.monotonic() > start + second * self._steps / rows.STEPS, "the fault")
            if (self._folder / "result.json").exists():
                raise RunError("the job ended before the fault")

        victim = self._namespaces[-1]
        wait_for(rows.STALL_BEGINS)
        signal_host(victim, signal.SIGSTOP)
        wait_for(rows.STALL_ENDS)
        signal_host(victim, signal.SIGCONT)
        wait_for(rows.HOST_DIES)
        # The link goes down first, because a host that loses power does not close its connections.
        live.call("ip", "-n", victim, "link", "set", "eth0", "down")
        signal_host(victim, signal.SIGKILL)

    def _has_ended(self) -> bool:
        if self._cell.tool == "torchrun":  # Its shutdown is slow, and is not part of the measurement.
            result = self._folder / "result.json"
            return result.exists() and result.stat().st_size > 0
        return self._processes[0].poll() == 0

    def _wait_until(self, condition: Callable[[], bool], what: str) -> None:
        while not condition():
            if code := self._processes[0].poll():
                raise RunError(f"the first host exited with code {code}")
            if time.monotonic() > self._deadline:
                raise RunError(f"timeout after {TIMEOUT} s while waiting for {what}")
            time.sleep(0.05)
