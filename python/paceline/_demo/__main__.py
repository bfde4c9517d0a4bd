"""Trains train.py on one worker, and then in three ways on four workers, one of which is three times slower."""

from __future__ import annotations

import dataclasses
import importlib.util
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from paceline._base import environment
from paceline.errors import Error, InvalidArgument, NotFound

Curve = list[tuple[float, float]]  # Pairs of seconds and test accuracy.

_SCRIPT = str(Path(__file__).with_name("train.py"))
_INSTALLED_DATA = Path("/usr/share/datasets/fashion-mnist")
_DATA_FILES = [f"{part}-{kind}-ubyte.gz" for part in ("train", "t10k") for kind in ("images-idx3", "labels-idx1")]
_SLOWNESS = (1, 1, 1, 3)
_TOTAL_SPEED = sum(1 / factor for factor in _SLOWNESS)


@dataclasses.dataclass(frozen=True)
class Request:
    """The command line, from paceline/cli/cmd_demo.cc."""

    data: str
    images: int
    epochs: int
    step_floor_ms: int
    as_json: bool


@dataclasses.dataclass(frozen=True)
class Way:
    name: str
    description: str
    slowness: tuple[int, ...] = _SLOWNESS  # Time of a batch on each worker, relative to the fastest worker.
    run_options: tuple[str, ...] = ()
    script_options: tuple[str, ...] = ()
    possible_speedup: float = _TOTAL_SPEED


_WAYS = [
    Way("fastest worker alone", "One worker trains alone.", slowness=(1,), possible_speedup=1),
    Way(
        "BSP",
        "Each worker takes a quarter of each batch, and all wait for the straggler.",
        run_options=("--sync", "bsp"),
        possible_speedup=len(_SLOWNESS) / max(_SLOWNESS),
    ),
    Way(
        "ElasticBSP",
        "The fast workers take more quarters, and the barrier is placed where they wait least.",
        run_options=("--sync", "elastic_bsp"),
    ),
    Way(
        "default with faults",
        "The workers split each batch. Two stall for 2 of every 6 seconds, and a third one is killed.",
        run_options=("--set", "cluster.restarts=0"),
        script_options=("--faults",),
    ),
]


def main(request: Request) -> None:
    data = _find_data(request.data)
    if not importlib.util.find_spec("torch"):
        raise NotFound(
            f"the demo needs PyTorch, and {sys.executable} lacks it",
            "activate your environment, or type: pip install torch",
        )
    if not importlib.util.find_spec("paceline._worker"):
        raise NotFound("this build cannot train scripts", "type `make build`, and use build/release/bin/paceline")
    _say(_conditions(request, data))
    if not os.access(".", os.W_OK):
        os.chdir(tempfile.mkdtemp(prefix="paceline-demo-"))
        _say(f"The current folder is read-only, so the runs go to {Path.cwd()}.")
    curves = {}
    for number, way in enumerate(_WAYS, 1):
        _say(f"\n{number} of {len(_WAYS)}, {way.name}: {way.description}")
        curves[way.name] = _train(request, way, data)
    if request.as_json:
        print(json.dumps({"data": "fashion_mnist" if data else "generated", "curves": curves}))
    else:
        print(f"\n{_table(curves)}\n\n{_conditions(request, data)}", flush=True)
        _say("`paceline run --help` shows how to train a script of your own.")


def _say(text: str) -> None:
    print(text, file=sys.stderr)


def _find_data(given: str) -> Path | None:
    """Returns the folder of Fashion-MNIST, or None for generated data."""
    if given == "generated":
        return None
    folder = Path(given or _INSTALLED_DATA).absolute()
    missing = [name for name in _DATA_FILES if not (folder / name).is_file()]
    if missing and given:
        raise InvalidArgument(
            f"{folder} has no {missing[0]}", "name the folder of Fashion-MNIST, or leave this option out", "--data"
        )
    return None if missing else folder


def _conditions(request: Request, data: Path | None) -> str:
    """Says what the reader must know to judge the table."""
    fast, slow = request.step_floor_ms, request.step_floor_ms * max(_SLOWNESS)
    source = (
        "Fashion-MNIST" if data else "generated data. `apt-get install dataset-fashion-mnist` installs real images"
    )
    return (
        "All workers run on this machine, and their speeds are emulated.\n"
        f"A whole batch takes at least {fast} ms on three workers, and {slow} ms on the fourth.\n"
        f"So the four workers are together {_TOTAL_SPEED:.1f} times as fast as the fastest one.\n"
        f"A small network learns {source}."
    )


def _train(request: Request, way: Way, data: Path | None) -> Curve:
    """Shows the progress of one run on standard error."""
    floors = ",".join(str(request.step_floor_ms * factor) for factor in way.slowness)
    with tempfile.TemporaryDirectory(prefix="paceline-demo-") as scratch:
        curve = Path(scratch, "curve.json")
        command = [
            environment.program(),
            "run",
            f"--workers={len(way.slowness)}",
            f"--step-floor-ms={floors}",
            *way.run_options,
        ]
        command += [
            _SCRIPT,
            f"--curve={curve}",
            f"--images={request.images}",
            f"--epochs={request.epochs}",
            *way.script_options,
        ]
        if data:
            command.append(f"--data={data}")
        variables = environment.variables(OMP_NUM_THREADS="1", CUDA_VISIBLE_DEVICES="")
        if code := subprocess.run(command, env=variables, stdout=sys.stderr, check=False).returncode:
            sys.exit(code)  # The run has said why.
        return [(seconds, accuracy) for seconds, accuracy in json.loads(curve.read_text())]


def _speedup(way: Way, seconds: float, seconds_alone: float) -> str:
    """Compares the times for the same samples. The curves end flat, so noise would decide the time to an accuracy."""
    speedup = round(seconds_alone / seconds, 1)
    if speedup > round(way.possible_speedup, 1):
        return "unknown: the first run was too slow to compare"
    return f"{speedup:.1f}x (ideal {way.possible_speedup:.1f}x)"


def _table(curves: dict[str, Curve]) -> str:
    seconds_alone, _ = curves[_WAYS[0].name][-1]
    rows = [("method", "time", "test accuracy", "speed-up")]
    for way in _WAYS:
        seconds, accuracy = curves[way.name][-1]
        rows.append((way.name, f"{seconds:.1f}s", f"{100 * accuracy:.1f}%", _speedup(way, seconds, seconds_alone)))
    widths = [max(map(len, column)) for column in zip(*rows)]
    return "\n".join(
        "   ".join([row[0].ljust(widths[0]), *map(str.rjust, row[1:3], widths[1:3]), row[3]]) for row in rows
    )


if __name__ == "__main__":
    try:
        main(Request(**json.loads(sys.argv[1])))
    except (Error, OSError) as error:
        _say(f"paceline: {error}")
        sys.exit(2 if isinstance(error, InvalidArgument) else 5)
    except KeyboardInterrupt:
        sys.exit(130)
