"""The newest Python and PyTorch that Paceline supports.

PyPI's build of that PyTorch has CUDA, and takes about 3 GB of downloads.
"""

import importlib.metadata
import subprocess
import sys

import pytest
from conftest import BUILD, ROOT
from other_versions import LIGHTNING, TRANSFORMERS, check_weights, create_environment
from paceline._base.versions import NEWEST_TORCH

# Two processes must not install at once.
pytestmark = [pytest.mark.nightly, pytest.mark.cold, pytest.mark.xdist_group("newest_versions")]

PYTHON = "3.14"
PINNED = [
    "transformers",
    "accelerate",
    "lightning",
    "pytest",
    "pytest-timeout",
    "pytest-xdist",
    "cloudpickle",
    "nanobind-backend",
]
# These files cover the private names of PyTorch, the patches, and the work of a step.
UNIT_TESTS = ["audit", "compat", "group", "loaders", "losses", "parts", "replica", "rounding", "session"]

LOADER_PROCESSES = """
import multiprocessing, os, sys, paceline, safetensors.torch, torch

class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        yield from torch.randn(96, 4)[paceline.rank() :: paceline.size()]

if __name__ == "__main__":
    assert multiprocessing.get_start_method() == "forkserver"
    torch.manual_seed(1)
    model = torch.nn.Linear(4, 4)
    optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
    loader = torch.utils.data.DataLoader({data}, batch_size=8, num_workers=2, persistent_workers={is_persistent})
    model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    for epoch in paceline.epochs(2):
        for batch in loader:
            (model(batch) - batch).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
    if paceline.is_main():
        os.mkdir(sys.argv[1])
        safetensors.torch.save_file(model.state_dict(), os.path.join(sys.argv[1], "model.safetensors"))
"""

# Without a GPU, only a lazy group can be made. Its destructor would end the process.
NCCL_GROUP = """
import datetime, os, torch
from paceline import _compat
from paceline._engines import group

usual_options = _compat.non_blocking_nccl_options

def lazy_options(timeout):
    options = usual_options(timeout)
    options.lazy_init = True
    return options

_compat.non_blocking_nccl_options = lazy_options
backend = group._device_backend(
    group.Invitation(1, 0, 2, "NCCL", True), torch.distributed.HashStore(), torch.device("cuda", 0)
)
assert (backend.options.config.blocking, backend.options._timeout) == (0, datetime.timedelta(minutes=10))
os._exit(0)
"""


@pytest.fixture
def programs():
    """Returns the `bin` of an environment with these versions. It stays in the build folder."""
    folder = BUILD / f"newest-{PYTHON}-{NEWEST_TORCH}"
    if not (folder / "bin/python").exists():
        create_environment(folder, f"python={PYTHON}")
    pins = [f"torch=={NEWEST_TORCH}.*", *(f"{name}=={importlib.metadata.version(name)}" for name in PINNED)]
    subprocess.run(
        [sys.executable, "-m", "uv", "pip", "install", "-q", "--python", folder / "bin/python", *pins], check=True
    )
    return folder / "bin"


@pytest.mark.parametrize("script", [TRANSFORMERS, LIGHTNING], ids=["transformers", "lightning"])
def test_an_unchanged_trainer_gives_the_weights_of_one_machine(programs, tmp_path, script):
    check_weights(script, programs, NEWEST_TORCH, tmp_path)


@pytest.mark.parametrize(
    "data, is_persistent", [("torch.randn(96, 4), shuffle=True", False), ("Stream()", True)], ids=["rows", "stream"]
)
def test_a_loader_with_forkserver_gives_the_weights_of_one_machine(
    programs, tmp_path, monkeypatch, data, is_persistent
):
    monkeypatch.setenv("PYTHONPATH", str(BUILD / "python"))
    check_weights(LOADER_PROCESSES.format(data=data, is_persistent=is_persistent), programs, NEWEST_TORCH, tmp_path)


def test_the_real_nccl_class_takes_the_options_of_a_group(programs):
    subprocess.run([programs / "python", "-c", NCCL_GROUP], cwd=BUILD / "python", check=True)


def test_the_unit_tests_pass(programs):
    files = [f"tests/python/test_{name}.py" for name in UNIT_TESTS]
    subprocess.run([programs / "python", "-m", "pytest", "-q", *files], cwd=ROOT, check=True)
