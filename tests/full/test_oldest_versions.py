"""Trainers on the oldest Python, PyTorch and frameworks that Paceline supports. conda-forge has a small build of that
PyTorch.
"""

import subprocess

import pytest
from conftest import BUILD
from other_versions import LIGHTNING, TRANSFORMERS, check_weights, create_environment
from paceline._base.versions import SUPPORTED

# Two processes must not install at once.
pytestmark = [pytest.mark.nightly, pytest.mark.cold, pytest.mark.xdist_group("oldest_versions")]


@pytest.fixture
def programs():
    """Returns the `bin` of an environment with these versions. It stays in the build folder."""
    pytorch = SUPPORTED["torch"][0]
    frameworks = {name: SUPPORTED[name][0] for name in ("transformers", "accelerate", "lightning")}
    folder = BUILD / "-".join(["oldest", pytorch, *frameworks.values()])
    if not (folder / "installed").exists():
        create_environment(folder, "python=3.10", f"pytorch={pytorch}.*=cpu_*", "pip")
        pins = [f"{name}=={version}.*" for name, version in frameworks.items()] + ["nanobind-backend"]
        subprocess.run([folder / "bin/pip", "install", "-q", "--no-compile", *pins], check=True)
        (folder / "installed").touch()
    return folder / "bin"


@pytest.mark.parametrize(
    "script, exchange", [(TRANSFORMERS, "auto"), (LIGHTNING, "collective")], ids=["transformers", "lightning"]
)
def test_an_unchanged_trainer_gives_the_weights_of_one_machine(programs, tmp_path, script, exchange):
    check_weights(script, programs, SUPPORTED["torch"][0], tmp_path, exchange)
