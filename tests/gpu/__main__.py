"""Tests the installed Paceline on a GPU. `make test-gpu` runs this program.

    python3 tests/gpu                      all cases, in parallel
    python3 tests/gpu -k "lstm or nccl"    the arguments are those of pytest
    TEST_DEVICE=cpu python3 tests/gpu      tries the suite itself with CPU tensors, without the cases that need CUDA

It uses the `python3` and the `paceline` on PATH, and builds and downloads nothing. It needs PyTorch, torchvision,
Transformers, Accelerate, PEFT, Lightning, pytest, pytest-xdist and pytest-timeout.
"""

import importlib.util
import os
import pathlib
import shutil
import sys

FOLDER = pathlib.Path(__file__).resolve().parent
MODULES = "paceline torchvision transformers accelerate peft lightning pytest xdist pytest_timeout".split()
MAX_PARALLEL_CASES = 16  # A case needs up to 3 GB of GPU memory.


def has_gpu():
    try:
        import torch
    except ImportError:
        return False
    return torch.cuda.is_available()


def main():
    if os.environ.get("TEST_DEVICE") != "cpu" and not has_gpu():
        sys.exit(f"These tests need a GPU, and {sys.executable} has no PyTorch that finds one.")
    if missing := [name for name in MODULES if not importlib.util.find_spec(name)]:
        sys.exit(f"These tests need Python modules that {sys.executable} lacks: {', '.join(missing)}.")
    if not shutil.which("paceline"):
        sys.exit("These tests need the command `paceline` on PATH.")
    # A case has two workers, but they often wait.
    parallel_cases = min(MAX_PARALLEL_CASES, max(1, len(os.sched_getaffinity(0)) * 3 // 4))
    options = ["-c", FOLDER / "pytest.ini", "-n", str(parallel_cases)]
    os.execv(sys.executable, [sys.executable, "-m", "pytest", FOLDER, *options, *sys.argv[1:]])


main()
