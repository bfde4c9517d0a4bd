"""Times four jobs on one GPU: under plain PyTorch, under DDP and under Paceline.

    python3 bench/gpu                           all rows; `make bench ARGS=--gpu` does the same
    python3 bench/gpu --only gpt2 paced         some rows
    python3 bench/gpu --match dssp              only the methods with "dssp" in their names, and plain PyTorch
    python3 bench/gpu --json results.json       also saves the results, after each training
    python3 bench/gpu --device cpu --steps 8    tries the benchmark itself with tiny models

It uses the `python3` and the `paceline` on PATH, and builds and downloads nothing. It needs PyTorch, torchvision,
Transformers and PEFT. bench/README.md explains the rows.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import importlib.util
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from typing import NamedTuple

JOB = pathlib.Path(__file__).resolve().with_name("job.py")
MODULES = ["paceline", "torchvision", "transformers", "peft"]


class Method(NamedTuple):
    name: str
    ddp_ranks: int = 0
    run_options: str = ""  # Options of `paceline run`.
    timed_steps: int | None = None  # Default: the second half of the steps.


class Row(NamedTuple):
    job: str  # Arguments of job.py.
    steps: int
    methods: list[Method]  # The first one is the reference.


PLAIN = Method("plain PyTorch")
DDP = Method("DDP, 1 rank", ddp_ranks=1)
LOCKSTEP = Method("lockstep, 1 worker", run_options="-np 1")
DSSP = Method("dssp, 1 worker", run_options="-np 1 --sync dssp")

# Under a policy, the untimed steps must last until the servers have moved to the GPU.
ROWS = {
    "gpt2": Row("gpt2", 60, [PLAIN, DDP, LOCKSTEP]),
    "resnet50": Row("resnet50", 40, [PLAIN, DDP, LOCKSTEP]),
    "lora": Row("lora", 48, [PLAIN, DDP, LOCKSTEP, DSSP._replace(timed_steps=12)]),
    "small": Row("small", 300, [PLAIN, DDP, LOCKSTEP]),
    "accumulated": Row("gpt2 --accumulate 4", 48, [PLAIN, DSSP._replace(timed_steps=16)]),
    "paced": Row(
        "gpt2 --accumulate 4 --pace-ms 1600",
        48,
        [
            PLAIN._replace(timed_steps=3),
            Method("DDP, 4 ranks", ddp_ranks=4, timed_steps=8),
            Method("dssp, 4 workers", run_options="-np 4 --sync dssp"),
            Method("dssp with the codec, 4 workers", run_options="-np 4 --sync dssp --compression lowrank"),
        ],
    ),
}


@dataclasses.dataclass
class Result:
    row: str
    method: str
    seconds: float = 0  # Time of the whole command, with its start.
    step_ms: float | None = None
    loss: float | None = None
    speed: float | None = None  # The reference's step time, divided by this step time.
    loss_ratio: float | None = None  # This loss, divided by the reference's loss.
    device: str | None = None
    torch: str | None = None
    servers: str | None = None  # The run's last word on where its servers compute.
    error: str | None = None

    def compare_with(self, reference: Result) -> None:
        if self.step_ms and self.loss and reference.step_ms and reference.loss:
            self.speed, self.loss_ratio = reference.step_ms / self.step_ms, self.loss / reference.loss


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=ROWS, default=[*ROWS], metavar="ROW", help="any of: %(choices)s")
    parser.add_argument("--match", nargs="+", default=[""], metavar="TEXT", help="only methods with such a name")
    parser.add_argument("--steps", type=int, help="steps of each training, at least 2; the second half is timed")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a key of Paceline's runs")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="saves the results")
    parser.add_argument("--logs", type=pathlib.Path, metavar="FILE", help="saves the output of all trainings")
    parser.add_argument("--timeout", type=float, default=150, help="seconds for one training (default: %(default)s)")
    parser.add_argument("--device", choices=["cuda", "cpu"], default="cuda")
    arguments = parser.parse_args()
    if arguments.steps is not None and arguments.steps < 2:
        parser.error("--steps must be at least 2")
    return arguments


def check_machine(device: str) -> None:
    probe = [sys.executable, "-c", "import torch; assert torch.cuda.is_available()"]
    if device == "cuda" and subprocess.run(probe, stderr=subprocess.DEVNULL).returncode != 0:
        sys.exit(f"This benchmark needs a GPU, and {sys.executable} has no PyTorch that finds one.")
    if missing := [name for name in MODULES if not importlib.util.find_spec(name)]:
        sys.exit(f"This benchmark needs Python modules that {sys.executable} lacks: {', '.join(missing)}.")
    if not shutil.which("paceline"):
        sys.exit("This benchmark needs the command `paceline` on PATH.")


def commands_of(row: Row, method: Method, arguments: argparse.Namespace) -> list[list[str]]:
    """Returns the processes of one training."""
    script = [str(JOB), *row.job.split(), "--device", arguments.device, "--steps", str(arguments.steps or row.steps)]
    if method.timed_steps and not arguments.steps:
        script += ["--timed-steps", str(method.timed_steps)]
    if method.run_options:
        settings = [f"--set={setting}" for setting in arguments.set]
        return [["paceline", "run", "--dashboard", "off", *method.run_options.split(), *settings, *script]]
    if ranks := method.ddp_ranks:
        return [[sys.executable, *script, "--ddp", str(rank), str(ranks)] for rank in range(ranks)]
    return [[sys.executable, *script]]


def execute(commands: list[list[str]], output: pathlib.Path, timeout: float) -> str | None:
    """Runs the commands together, in the folder of `output`. Returns why they have failed, or None."""
    first_gpu = os.environ.get("CUDA_VISIBLE_DEVICES", "0").partition(",")[0]
    environment = os.environ | {"CUDA_VISIBLE_DEVICES": first_gpu, "HF_HUB_OFFLINE": "1"}
    deadline, children = time.monotonic() + timeout, []
    with output.open("w") as log, contextlib.ExitStack() as stack:
        for command in commands:
            children.append(
                subprocess.Popen(
                    command,
                    cwd=output.parent,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
            )
            stack.callback(kill, children[-1])
        while time.monotonic() < deadline:
            codes = [child.poll() for child in children]
            if any(codes):
                return f"exit code {next(filter(None, codes))}"
            if None not in codes:
                return None
            time.sleep(0.1)  # Popen can wait for only one child, and any of them may fail first.
    return f"no end after {timeout:.0f} s"


def kill(child: subprocess.Popen[bytes]) -> None:
    if child.poll() is None:
        os.killpg(child.pid, signal.SIGKILL)
        child.wait()


def measure(name: str, method: Method, arguments: argparse.Namespace) -> Result:
    with tempfile.TemporaryDirectory(prefix="paceline-bench-", ignore_cleanup_errors=True) as folder:
        log, start = pathlib.Path(folder, "output"), time.monotonic()
        error = execute(commands_of(ROWS[name], method, arguments), log, arguments.timeout)
        measured = {} if error else json.loads(log.with_name("result.json").read_text())
        output = log.read_text(errors="replace")
    result = Result(name, method.name, time.monotonic() - start, error=error, **measured)
    if places := re.findall(r"the servers compute on the (GPU|CPU)", output):
        result.servers = places[-1]
    if error:
        print(*output.splitlines()[-30:], sep="\n", file=sys.stderr)
    if arguments.logs:
        with arguments.logs.open("a") as logs:
            print(f"==== {name}: {method.name}\n{output}", file=logs)
    return result


def table_line(*cells: str) -> str:
    return "{:<12} {:<31} {:>9} {:>6} {:>8} {:>10} {:>7} {:>8}".format(*cells)


def describe(result: Result) -> str:
    figures = (result.step_ms, ".1f"), (result.speed, ".3f"), (result.loss, ".4f"), (result.loss_ratio, ".3f")
    cells = ["-" if value is None else format(value, style) for value, style in figures]
    line = table_line(result.row, result.method, *cells, result.servers or "-", f"{result.seconds:.0f}")
    return f"{line}  FAILED: {result.error}" if result.error else line


def main() -> int:
    arguments = parse_arguments()
    check_machine(arguments.device)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The trainings have their own process groups.
    print(table_line("row", "method", "step, ms", "speed", "loss", "loss ratio", "servers", "total, s"), flush=True)
    results: list[Result] = []
    for name in arguments.only:
        reference, *others = ROWS[name].methods
        chosen = [method for method in others if any(text in method.name for text in arguments.match)]
        first = len(results)
        for method in [reference, *chosen] if chosen else []:
            results.append(result := measure(name, method, arguments))
            result.compare_with(results[first])
            print(describe(result), flush=True)
            if arguments.json:
                arguments.json.write_text(json.dumps(list(map(dataclasses.asdict, results)), indent=1) + "\n")
    if not results:
        sys.exit("--match selects no method that these rows compare with plain PyTorch.")
    for device, version in {(result.device, result.torch) for result in results if result.device}:
        print(
            f"All workers shared one {device}, with PyTorch {version}. Speed and loss ratio are against plain PyTorch."
        )
    return int(any(result.error for result in results))


if __name__ == "__main__":
    sys.exit(main())
