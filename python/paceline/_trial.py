"""Trains small networks on one worker, under DDP and under Paceline, and compares the results for `paceline doctor`.

Each training has its own processes, so a crash or a hang costs one row of the table.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Any, NamedTuple, cast

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

STEPS = 20
_GPUS = {"cuda": "nccl", "xpu": "xccl"}  # Device types, and their backends for DDP.
_BATCH, _WORDS, _WIDTH = 16, 64, 256
# Job of the default case on GPUs. A shorter job would not repay the start of a second GPU.
_LONG_STEPS, _LARGE_BATCH = 300, 128
_FAULT_STEP, _STALL_SECONDS = 7, 3
_SAMPLE_SECONDS = 0.03  # Sleep in the cases with a fault, so that the second worker returns before the end.
# Emulated time of a step under Paceline. The small jobs are so fast that the planner would leave a worker idle.
_STEP_FLOOR_MS = "400"
_RESTART_SECONDS = 5  # Longest wait in each step for a worker that has run out of memory.
_DEADLINE = 900  # Seconds for one training, with its compilation.
_SCRIPT = "import sys\nimport paceline._trial\n\npaceline._trial.train(*sys.argv[1:])\n"


class Case(NamedTuple):
    name: str
    exchange: str = "auto"
    tolerance: float = 1e-3  # Error that rounding explains.


OVER_TLS, IN_COLLECTIVE = Case("float32", "tls"), Case("float32", "collective")
BFLOAT16, FLOAT16 = Case("bfloat16", tolerance=0.05), Case("float16, scaler", tolerance=0.01)
FUSED, COMPILED, STALL = Case("fused AdamW"), Case("compiled"), Case("one stall", "collective")
# Through the ReLUs, emulated TF32 causes an error of 0.03. One lost sample in each batch causes 0.2.
CONVOLUTIONS = Case("convolutions", tolerance=0.08)
OUT_OF_MEMORY, DEFAULTS = Case("out of memory"), Case("default settings")
CASES = (OVER_TLS, IN_COLLECTIVE, BFLOAT16, FLOAT16, FUSED, COMPILED, CONVOLUTIONS, STALL, OUT_OF_MEMORY, DEFAULTS)


def device() -> torch.device:
    """Returns the accelerator that a script would use, or the CPU."""
    if hasattr(torch, "accelerator"):  # It is new in PyTorch 2.6.
        return (torch.accelerator.is_available() and torch.accelerator.current_accelerator()) or torch.device("cpu")
    return torch.device("cuda" if torch.cuda.is_available() else "mps" if torch.backends.mps.is_available() else "cpu")


def gpus() -> list[str]:
    """Returns the name and the memory of each GPU, in PyTorch's order. Any other device counts as one GPU."""
    kind = device().type
    if kind not in _GPUS:
        return [kind]
    module = getattr(torch, kind)
    return [
        f"{gpu.name}, {gpu.total_memory / 2**30:.1f} GiB"
        for gpu in map(module.get_device_properties, range(module.device_count()))
    ]


def train(name: str, way: str, gpu: str = "0") -> None:
    """The script of one worker.

    Under DDP, `gpu` is also the rank. Under Paceline, each worker sees its own GPU as GPU 0.
    """
    place = _use_gpu(int(gpu))
    if way == "DDP":
        _join_ddp(int(gpu))
    torch.manual_seed(0)
    model, loader = _convolutional_job() if name == CONVOLUTIONS.name else _transformer_job(name)
    model.to(place, torch.bfloat16 if name == BFLOAT16.name else torch.float32)
    first = _weights_of(model)
    # With ReLUs, a high learning rate lets rounding grow from step to step.
    learning_rate = 0.001 if name == CONVOLUTIONS.name else 0.05
    # Adam would hide a wrong scale.
    optimizer: torch.optim.Optimizer = torch.optim.SGD(model.parameters(), lr=learning_rate, momentum=0.9)
    if name == FUSED.name:
        optimizer = torch.optim.AdamW(model.parameters(), eps=1e-5, fused=True)
    scaler = torch.amp.GradScaler(place.type, init_scale=256, growth_interval=7, enabled=name == FLOAT16.name)
    if name == COMPILED.name:
        model = cast("nn.Module", torch.compile(model))
    if way == "DDP":
        model = nn.parallel.DistributedDataParallel(model)
    if way == "Paceline" and name == DEFAULTS.name:
        paceline.prepare(model, optimizer, loader)
    elif way == "Paceline":
        paceline.prepare(model, optimizer, loader, scaler, depends_on_iteration_count=False)
    is_second = paceline.rank() > 0 if way == "Paceline" else (way, gpu) == ("DDP", "1")
    small_gpu = _SmallGpu(place, is_second) if (name, way) == (OUT_OF_MEMORY.name, "Paceline") else None
    half = 1 if is_second else 0  # Under DDP, each rank trains one half of each batch.
    times = [time.perf_counter()]
    for number, batch in enumerate(loader):
        inputs, labels = ((tensor.chunk(2)[half] if way == "DDP" else tensor).to(place) for tensor in batch)
        if name == STALL.name:
            time.sleep(_STALL_SECONDS if is_second and number == _FAULT_STEP else _SAMPLE_SECONDS * len(inputs))
        if small_gpu:
            small_gpu.take(len(inputs))
        optimizer.zero_grad()
        with torch.autocast(place.type, torch.float16) if scaler.is_enabled() else contextlib.nullcontext():
            loss = nn.functional.cross_entropy(model(inputs).flatten(0, -2).float(), labels.flatten())
        torch.autograd.backward(scaler.scale(loss))
        scaler.unscale_(optimizer)
        nn.utils.clip_grad_norm_(model.parameters(), 2.0)
        scaler.step(optimizer)
        scaler.update()
        loss.item()  # The clock must wait for the device.
        times.append(time.perf_counter())
    seconds = time.perf_counter() - times[0]
    step = statistics.median(end - begin for begin, end in itertools.pairwise(times))
    if not is_second:
        result = {"change": _weights_of(model) - first, "seconds": seconds, "step_seconds": step}
        torch.save(result | {"has_recovered": _SmallGpu.RECOVERED.exists()}, "result.pt")
    if way == "DDP":
        torch.distributed.barrier()
        os._exit(0)  # Destroying a process group sometimes hangs.


def _transformer_job(name: str) -> tuple[nn.Module, DataLoader[tuple[torch.Tensor, ...]]]:
    """The model is large enough to send its gradient during the backward pass."""
    is_gpu = device().type in _GPUS
    steps, batch = (_LONG_STEPS, _LARGE_BATCH) if is_gpu and name == DEFAULTS.name else (STEPS, _BATCH)
    if name == OUT_OF_MEMORY.name:
        steps *= 2  # The second worker misses about ten steps.
    words = torch.randint(_WORDS, (steps * batch, 256 if is_gpu else 4))
    blocks = [nn.TransformerEncoderLayer(_WIDTH, 4, 4 * _WIDTH, 0.0, "gelu", batch_first=True) for _ in range(2)]
    model = nn.Sequential(nn.Embedding(_WORDS, _WIDTH), *blocks, nn.Linear(_WIDTH, _WORDS))
    return model, DataLoader(TensorDataset(words, words), batch)


def _convolutional_job() -> tuple[nn.Module, DataLoader[tuple[torch.Tensor, ...]]]:
    """The model has group norm, because batch norm would give other weights on a divided batch."""
    channels, side, classes = 32, 8, 10
    images, labels = torch.randn(STEPS * _BATCH, 3, side, side), torch.randint(classes, [STEPS * _BATCH])
    layers: list[nn.Module] = []
    for inputs in (3, channels, channels, channels):
        layers += [nn.Conv2d(inputs, channels, 3, padding=1), nn.GroupNorm(4, channels), nn.ReLU()]
    model = nn.Sequential(*layers, nn.Flatten(), nn.Linear(channels * side**2, classes))
    return model, DataLoader(TensorDataset(images, labels), _BATCH)


class _SmallGpu:
    """Lets the second worker run out of memory once. Files mark its progress, because its process starts again."""

    FULL, RECOVERED = pathlib.Path("full"), pathlib.Path("recovered")

    def __init__(self, place: torch.device, is_second: bool) -> None:
        self._place, self._is_second = place, is_second

    def take(self, samples: int) -> None:
        time.sleep(_SAMPLE_SECONDS * samples)
        if paceline.steps() < _FAULT_STEP:  # This also holds for a new process, until it has the model.
            return
        if not self._is_second:
            self._await_recovery()
        elif self.FULL.exists():
            self.RECOVERED.touch()
        elif samples > 1:
            try:
                torch.empty(self._too_many_bytes(), dtype=torch.uint8, device=self._place)
            except RuntimeError:
                self.FULL.touch()
                raise

    def _await_recovery(self) -> None:
        """Otherwise the first worker would finish alone, while the second one imports PyTorch and warms up."""
        deadline = time.monotonic() + _RESTART_SECONDS
        while self.FULL.exists() and not self.RECOVERED.exists() and time.monotonic() < deadline:
            time.sleep(0.1)

    def _too_many_bytes(self) -> int:
        """A request just above the GPU's size also shows whether the driver spills into the host's memory, as under
        WSL2.
        """
        if self._place.type == "cuda":
            gpu = torch.cuda.get_device_properties(self._place)
            if not gpu.is_integrated:
                return int(gpu.total_memory) + 2**20
        return 2**60


def _use_gpu(index: int) -> torch.device:
    if len(gpus()) == 1:
        return device()
    place = torch.device(device().type, index)
    getattr(torch, place.type).set_device(place)
    return place


def _join_ddp(rank: int) -> None:
    backend = _GPUS[device().type] if len(gpus()) > 1 else "gloo"
    os.environ.update(GLOO_SOCKET_IFNAME="lo", NCCL_SOCKET_IFNAME="lo")
    torch.distributed.init_process_group(backend, f"file://{os.getcwd()}/store", rank=rank, world_size=2)


def _weights_of(model: nn.Module) -> torch.Tensor:
    return torch.cat([weight.detach().cpu().float().flatten() for weight in model.parameters()])


@dataclasses.dataclass
class Row:
    """One training.

    Its `error` is the distance from one worker's weights, over the distance that those weights have moved.
    """

    case: str
    way: str
    error: float | None = None
    seconds: float | None = None
    step_seconds: float | None = None
    good: bool = True
    note: str = ""


def compare(case: Case, program: str, with_ddp: bool) -> list[Row]:
    """`program` is the path of `paceline`.

    A case that PyTorch itself cannot run here is no fault, unless it is plain float32.
    """
    rows, reference = [], None
    for way, commands in _ways(case, program, with_ddp).items():
        try:
            result = _run(commands)
        except ChildProcessError as failure:
            may_fail = way == "DDP" or (reference is None and case not in (OVER_TLS, DEFAULTS))
            rows.append(
                Row(case.name, way, good=may_fail, note=f"{'cannot run here' if may_fail else 'fails'}: {failure}")
            )
            if reference is None:
                break
            continue
        reference = result["change"] if reference is None else reference
        error = float(((result["change"] - reference).norm() / reference.norm()).nan_to_num(torch.finfo().max))
        rows.append(row := Row(case.name, way, error, result["seconds"], result["step_seconds"]))
        if way == "Paceline":
            row.good, row.note = _judge(case, result, error <= case.tolerance)
        elif way.startswith("GPU") and error > case.tolerance:
            row.good, row.note = False, "the weights differ from those of GPU 0, without Paceline"
    return rows


def _ways(case: Case, program: str, with_ddp: bool) -> dict[str, list[list[str]]]:
    """Returns the commands of each training. The first training is the reference."""
    script, count = ["train.py", case.name], len(gpus())
    if case == DEFAULTS:
        ways = {f"GPU {index}": [[sys.executable, *script, "alone", str(index)]] for index in range(count)}
        options = [] if count > 1 else ["-np", "2"]
    else:
        ways = {"one worker": [[sys.executable, *script, "alone"]]}
        options = ["-np", "2", "--dashboard", "off", "--exchange", case.exchange, "--step-floor-ms", _STEP_FLOOR_MS]
    if with_ddp and case != OUT_OF_MEMORY:
        ways["DDP"] = [[sys.executable, *script, "DDP", rank] for rank in "01"]
    return ways | {"Paceline": [[program, "run", *options, *script, "Paceline"]]}


def _judge(case: Case, result: dict[str, Any], has_weights: bool) -> tuple[bool, str]:
    """Correct weights alone prove little, because the run survives a failure by another route or with one worker."""
    summary = result["summary"]
    may_choose = case == DEFAULTS  # The run may then leave a worker idle.
    must_share = case not in (DEFAULTS, OUT_OF_MEMORY)  # A worker with little memory may no longer pay.
    was_full = case == OUT_OF_MEMORY and any(failure["cause"] == "memory" for failure in summary["failures"])
    expected_failures = 1 if was_full else 0
    trained_workers = [steps for steps in summary["steps"] if steps > 0]
    problems = {
        "the weights differ": not has_weights,
        "an audit has failed": summary["audits"]["failed"],
        "a process has failed": len(summary["failures"]) > expected_failures,
        "a worker has not trained": not may_choose and len(trained_workers) < 2,
        "the workers have stopped sharing": must_share and summary["mode"] != "synchronous",
        "the run has seen no out-of-memory error": case == OUT_OF_MEMORY and not was_full,
        "the worker has not come back": was_full and not result["has_recovered"],
        "no all-reduce has worked": case.exchange == "collective" and not summary["collective_exchanges"],
        "nobody has taken over": case == STALL and not summary["stalls"],
    }
    backend = "".join(re.findall(r" over \w+", summary["reason"] or "")[:1])
    all_reduces = summary["collective_exchanges"]
    route = f"{all_reduces} all-reduces{backend}" if all_reduces else "own links"
    steps, audits = "+".join(map(str, summary["steps"])), summary["audits"]["passed"]
    facts = [f"{route}, steps {steps}, stalls {len(summary['stalls'])}, audits {audits}, verdict {summary['verdict']}"]
    if summary["reason"] and (may_choose or any(problems.values())):
        facts.append(summary["reason"])
    return not any(problems.values()), "; ".join([*filter(problems.get, problems), *facts])


def _run(commands: list[list[str]]) -> dict[str, Any]:
    """Returns the first worker's result. It raises ChildProcessError with the end of the output."""
    environment = os.environ | {"PACELINE_PYTHON": sys.executable, "OMP_NUM_THREADS": "1"}
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="paceline-doctor-", ignore_cleanup_errors=True))
        )
        # No way may gain from the compilation of another.
        environment["TORCHINDUCTOR_CACHE_DIR"] = str(folder / "cache")
        (folder / "train.py").write_text(_SCRIPT)
        log, children = stack.enter_context((folder / "log").open("w")), []
        for command in commands:
            children.append(
                stack.enter_context(subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log))
            )
            stack.callback(children[-1].kill)
        deadline = time.monotonic() + _DEADLINE
        while children[0].poll() is None and not children[-1].poll() and time.monotonic() < deadline:
            time.sleep(0.1)
        output = (folder / "log").read_text(errors="replace")
        if children[0].poll() != 0 or not (folder / "result.pt").exists():
            cause = f"no end after {_DEADLINE} s. " if time.monotonic() >= deadline else ""
            raise ChildProcessError(cause + " ".join(output.split())[-600:])
        result: dict[str, Any] = torch.load(folder / "result.pt", weights_only=True)
        if (summary := folder / "runs/latest/summary.json").exists():
            result["summary"] = json.loads(summary.read_text())
        return result


def gain(rows: Sequence[Row]) -> list[str]:
    """Returns sentences that say what the GPUs can gain together, from the trainings with default settings."""
    timed = {
        row.way: (row.step_seconds, row.seconds)
        for row in rows
        if row.case == DEFAULTS.name and row.step_seconds and row.seconds
    }
    alone = {way: times for way, times in timed.items() if way.startswith("GPU")}
    if not alone:
        return []
    lines = [
        "Alone, a step takes " + ", ".join(f"{1000 * step:.1f} ms on {way}" for way, (step, _) in alone.items()) + "."
    ]
    if len(alone) == 1:
        return [*lines, "Sharing needs a second GPU or another machine to gain time."]
    fastest = min(alone, key=alone.__getitem__)
    best_step, best_seconds = alone[fastest]
    speeds = [best_step / step for step, _ in alone.values()]
    by_speed, equal = sum(speeds), len(speeds) * min(speeds)
    lines.append(
        f"Shares by speed can reach {by_speed:.2f} times the speed of {fastest}, and equal shares {equal:.2f}."
    )
    if "Paceline" in timed:
        _, seconds = timed["Paceline"]
        lines.append(
            f"Paceline has reached {best_seconds / seconds:.2f} on this small job, with its start and its audits."
        )
    return lines


def table(rows: Sequence[Row]) -> list[str]:
    """Returns lines of Markdown that also line up in a terminal."""
    lines = [["case", "way", "error", "all, s", "step, ms", "notes"], ["---"] * 6]
    for row in rows:
        numbers = [""] * 3
        if row.step_seconds:
            numbers = [f"{row.error:.0e}", f"{row.seconds:.1f}", f"{1000 * row.step_seconds:.1f}"]
        lines.append([row.case, row.way, *numbers, row.note if row.good else f"WRONG: {row.note}"])
    widths = [max(map(len, column)) for column in zip(*lines)]
    return [f"| {' | '.join(map(str.ljust, line, [*widths[:-1], 0]))}".rstrip() for line in lines]
