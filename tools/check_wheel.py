#!/usr/bin/env python3
"""Installs a wheel of Paceline into a clean environment, and trains on two workers.

    tools/check_wheel.py dist/x86_64/*.whl --python python3.10 --torch 2.4

Each worker must compute only a part of the samples, and still end with the weights of plain Python.
That is possible only if both workers train, and exchange their gradients.
"""

import argparse
import json
import math
import os
import pathlib
import re
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[1]
SCRIPT = """
import json, pathlib, platform, sys
import paceline, torch

torch.manual_seed(1)
data = torch.utils.data.TensorDataset(torch.randn(640, 4), torch.randn(640, 1))
loader = torch.utils.data.DataLoader(data, batch_size=16)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
samples = 0
for inputs, targets in loader:
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(inputs), targets).backward()
    optimizer.step()
    samples += len(inputs)

versions = f"Python {platform.python_version()}, PyTorch {torch.__version__}"
result = {"samples": samples, "weights": model.weight[0].tolist(), "versions": versions}
pathlib.Path(f"{sys.argv[1]}-{paceline.rank()}.json").write_text(json.dumps(result))
"""
# One worker would train so small a model fastest. These options make the run divide its batches, even on a busy
# machine.
DIVIDE_BATCHES = [
    "--split-batches",
    "on",
    "--set",
    "sync.force_sharing=true",
    "--step-floor-ms",
    "60",
    "--set",
    "sync.take_over=false",
]


def run(*command, **options):
    if status := subprocess.run(command, timeout=1800, **options).returncode:
        sys.exit(f"check_wheel: `{' '.join(map(str, command))}` ended with {status}")


def install(wheel, python, torch, environment):
    if not (environment / "bin/python").exists():
        run(python, "-m", "venv", environment)
    pip = [
        environment / "bin/python",
        "-I",
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-compile",
    ]
    run(*pip, wheel, f"torch=={torch}.*")
    # A kept environment may have another build of the same version.
    run(*pip, "--force-reinstall", "--no-deps", wheel)


def check_training(environment, folder):
    # Without the caller's variables, the programs cannot find a build tree or its libraries.
    variables = {name: os.environ[name] for name in ("HOME", "TMPDIR") if name in os.environ} | {
        "PATH": "/usr/bin:/bin"
    }
    (folder / "train.py").write_text(SCRIPT)
    # It loads the compiled Python module.
    run(environment / "bin/python", "-c", "import paceline.sim", cwd=folder, env=variables)
    run(environment / "bin/python", "train.py", "alone", cwd=folder, env=variables)
    run(
        environment / "bin/paceline",
        "run",
        "-np",
        "2",
        *DIVIDE_BATCHES,
        "train.py",
        "worker",
        cwd=folder,
        env=variables,
    )

    alone = json.loads((folder / "alone-0.json").read_text())
    workers = [json.loads(path.read_text()) for path in sorted(folder.glob("worker-*.json"))]
    samples = [worker["samples"] for worker in workers]
    if len(workers) != 2 or not all(0 < count < alone["samples"] for count in samples):
        sys.exit(
            f"check_wheel: two workers should share {alone['samples']} samples, but the workers computed {samples}"
        )
    for worker in workers:
        if not math.isclose(math.dist(worker["weights"], alone["weights"]), 0, abs_tol=1e-5):
            sys.exit(
                f"check_wheel: a worker has the weights {worker['weights']}, but plain Python has {alone['weights']}"
            )
    print(
        f"check_wheel: {alone['versions']}: two workers computed {samples} samples, "
        "and have the weights of plain Python"
    )


def main():
    pinned_torch = re.search(r'"torch==([\d.]+)"', (ROOT / "pyproject.toml").read_text())[1]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("wheel")
    parser.add_argument("--python", default=sys.executable, help="the interpreter of a new environment (this one)")
    parser.add_argument(
        "--torch", default=pinned_torch, help="the version of PyTorch; 2 means the newest 2.x (%(default)s)"
    )
    parser.add_argument(
        "--environment",
        type=pathlib.Path,
        help="a venv or conda environment to use or create, and keep (a temporary one)",
    )
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        folder = pathlib.Path(scratch)
        environment = (args.environment or folder / "environment").resolve()
        install(args.wheel, args.python, args.torch, environment)
        check_training(environment, folder)


if __name__ == "__main__":
    main()
