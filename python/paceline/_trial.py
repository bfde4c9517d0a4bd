"""Trains a small transformer on one worker, under DDP and under Paceline, and compares the results for `paceline doctor`.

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
from typing import Any, NamedTuple

import torch
from torch import nn

import paceline

STEPS = 20
_BATCH, _WORDS, _WIDTH = 16, 64, 256
_STALL_STEP, _STALL_SECONDS = 7, 3
_SAMPLE_SECONDS = 0.03  # Sleep in the case with a stall, so that the late worker returns before the end.
_DEADLINE = 900  # Seconds for one training, with its compilation.
_SCRIPT = "import sys\nimport paceline._trial\n\npaceline._trial.train(*sys.argv[1:])\n"


class Case(NamedTuple):
    name: str
    exchange: str = "auto"
    tolerance: float = 1e-3  # Error that rounding explains.


OVER_TLS, IN_COLLECTIVE = Case("float32", "tls"), Case("float32", "collective")
BFLOAT16, FLOAT16 = Case("bfloat16", tolerance=0.05), Case("float16, scaler", tolerance=0.01)
FUSED, COMPILED, STALL = Case("fused AdamW"), Case("compiled"), Case("one stall", "collective")
CASES = (OVER_TLS, IN_COLLECTIVE, BFLOAT16, FLOAT16, FUSED, COMPILED, STALL)


def device() -> torch.device:
    """Returns the accelerator that a script would use, or the CPU."""
    if hasattr(torch, "accelerator"):  # It is new in PyTorch 2.6.
        return (torch.accelerator.is_available() and torch.accelerator.current_accelerator()) or torch.device("cpu")
    return torch.device("cuda" if torch.cuda.is_available() else "mps" if torch.backends.mps.is_available() else "cpu")


def train(name: str, way: str, rank: str = "0") -> None:
    """The script of one worker. Its model is large enough for the gradient to travel during the backward pass."""
    place = _join_ddp(int(rank)) if way == "DDP" else device()
    torch.manual_seed(0)
    tokens = 256 if place.type in ("cuda", "xpu") else 4
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(torch.randint(_WORDS, (STEPS * _BATCH, tokens))), _BATCH)
    blocks = [nn.TransformerEncoderLayer(_WIDTH, 4, 4 * _WIDTH, 0.0, "gelu", batch_first=True) for _ in range(2)]
    model: Any = nn.Sequential(nn.Embedding(_WORDS, _WIDTH), *blocks, nn.Linear(_WIDTH, _WORDS))
    model.to(place, torch.bfloat16 if name == BFLOAT16.name else torch.float32)
    first = _weights_of(model)
    optimizer: torch.optim.Optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)  # Adam would hide a wrong scale.
    if name == FUSED.name:
        optimizer = torch.optim.AdamW(model.parameters(), eps=1e-5, fused=True)
    scaler = torch.amp.GradScaler(place.type, init_scale=256, growth_interval=7, enabled=name == FLOAT16.name)
    if name == COMPILED.name:
        model = torch.compile(model)
    if way == "DDP":
        model = nn.parallel.DistributedDataParallel(model)
    if way == "Paceline":
        paceline.prepare(model, optimizer, loader, scaler, local_steps=1, split_batches=True, depends_on_iteration_count=False)
    is_second = (paceline.rank() if way == "Paceline" else int(rank)) == 1
    times = [time.perf_counter()]
    for number, (batch,) in enumerate(loader):
        words = (batch.chunk(2)[is_second] if way == "DDP" else batch).to(place)
        if name == STALL.name:
            time.sleep(_STALL_SECONDS if is_second and number == _STALL_STEP else _SAMPLE_SECONDS * len(words))
        optimizer.zero_grad()
        with torch.autocast(place.type, torch.float16) if scaler.is_enabled() else contextlib.nullcontext():
            loss = nn.functional.cross_entropy(model(words).flatten(0, 1).float(), words.flatten())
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
        torch.save({"change": _weights_of(model) - first, "seconds": seconds, "step_seconds": step}, "result.pt")
    if way == "DDP":
        torch.distributed.barrier()
        os._exit(0)  # Destroying a process group sometimes hangs.


def _join_ddp(rank: int) -> torch.device:
    place, backend = device(), "gloo"
    if place.type in ("cuda", "xpu") and getattr(torch, place.type).device_count() > 1:
        place, backend = torch.device(place.type, rank), "nccl" if place.type == "cuda" else "xccl"
        getattr(torch, place.type).set_device(place)
    os.environ.update(GLOO_SOCKET_IFNAME="lo", NCCL_SOCKET_IFNAME="lo")
    torch.distributed.init_process_group(backend, f"file://{os.getcwd()}/store", rank=rank, world_size=2)
    return place


def _weights_of(model: nn.Module) -> torch.Tensor:
    return torch.cat([weight.detach().cpu().float().flatten() for weight in model.parameters()])


@dataclasses.dataclass
class Row:
    """One training. Its `error` is the distance from one worker's weights, over the distance that those weights have moved."""

    case: str
    way: str
    error: float | None = None
    seconds: float | None = None
    step_seconds: float | None = None
    good: bool = True
    note: str = ""


def compare(case: Case, program: str, with_ddp: bool) -> list[Row]:
    """`program` is the path of `paceline`. A case that PyTorch itself cannot run here is no fault, unless it is plain float32."""
    script = ["train.py", case.name]
    ways = {"one worker": [[sys.executable, *script, "alone"]]}
    if with_ddp:
        ways["DDP"] = [[sys.executable, *script, "DDP", rank] for rank in "01"]
    ways["Paceline"] = [[program, "run", "-np", "2", "--page", "off", "--exchange", case.exchange, *script, "Paceline"]]
    rows, reference = [], None
    for way, commands in ways.items():
        try:
            result = _run(commands)
        except ChildProcessError as failure:
            is_excused = way == "DDP" or (reference is None and case != OVER_TLS)
            rows.append(Row(case.name, way, good=is_excused, note=f"{'cannot run here' if is_excused else 'fails'}: {failure}"))
            if reference is None:
                break
            continue
        reference = result["change"] if reference is None else reference
        error = float(((result["change"] - reference).norm() / reference.norm()).nan_to_num(torch.finfo().max))
        rows.append(row := Row(case.name, way, error, result["seconds"], result["step_seconds"]))
        if way == "Paceline":
            row.good, row.note = _judge(case, result["summary"], error <= case.tolerance)
    return rows


def _judge(case: Case, summary: dict[str, Any], has_weights: bool) -> tuple[bool, str]:
    """Right weights alone prove little, because the run survives a failure by another route or with one worker."""
    problems = {
        "the weights differ": not has_weights,
        "a process has failed": summary["failures"],
        "a worker has not trained": sum(steps > 0 for steps in summary["steps"]) < 2,
        "no all-reduce has worked": case.exchange == "collective" and not summary["collective_exchanges"],
        "nobody has taken over": case == STALL and not summary["stalls"],
    }
    backend = "".join(re.findall(r" over \w+", summary["reason"] or "")[:1])
    route = f"{summary['collective_exchanges']} all-reduces{backend}" if summary["collective_exchanges"] else "own links"
    facts = f"{route}, steps {'+'.join(map(str, summary['steps']))}, stalls {len(summary['stalls'])}, verdict {summary['verdict']}"
    return not any(problems.values()), "; ".join([*filter(problems.get, problems), facts])


def _run(commands: list[list[str]]) -> dict[str, Any]:
    """Returns the first worker's result. It raises ChildProcessError with the end of the output."""
    environment = os.environ | {"PACELINE_PYTHON": sys.executable, "OMP_NUM_THREADS": "1"}
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="paceline-doctor-", ignore_cleanup_errors=True)))
        environment["TORCHINDUCTOR_CACHE_DIR"] = str(folder / "cache")  # No way may gain from the compilation of another.
        (folder / "train.py").write_text(_SCRIPT)
        log, children = stack.enter_context((folder / "log").open("w")), []
        for command in commands:
            children.append(stack.enter_context(subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)))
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


def table(rows: Sequence[Row]) -> list[str]:
    """Returns lines of Markdown that also line up in a terminal."""
    lines = [["case", "way", "error", "all, s", "step, ms", "notes"], ["---"] * 6]
    for row in rows:
        numbers = [f"{row.error:.0e}", f"{row.seconds:.1f}", f"{1000 * row.step_seconds:.1f}"] if row.step_seconds else [""] * 3
        lines.append([row.case, row.way, *numbers, row.note if row.good else f"WRONG: {row.note}"])
    widths = [max(map(len, column)) for column in zip(*lines)]
    return [f"| {' | '.join(map(str.ljust, line, [*widths[:-1], 0]))}".rstrip() for line in lines]
