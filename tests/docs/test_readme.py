"""The README's examples work as they are printed, after nothing but `make build`."""

import json
import os
import pathlib
import re
import shutil
import subprocess

import paceline_docs as docs
import pytest
from conftest import BUILD, DEADLINE, ROOT
from safetensors.numpy import load_file

EXAMPLES = (ROOT / "README.md").read_text().split("\n## Examples\n")[1].split("\n## ")[0]
PREPARATION, *_sections = EXAMPLES.split("\n### ")
SECTIONS = dict(section.split("\n", 1) for section in _sections)


def output_of(*command):
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=DEADLINE)


def binaries_beyond_make_build():
    """Returns the libraries and programs that only other targets build."""
    targets = re.search(r"--target (.+)", output_of("make", "--dry-run", "build"))[1].split()
    built = re.findall(r'label="(.+?)"', output_of("ninja", "-C", BUILD, "-t", "graph", *targets))
    binaries = re.findall(r"^(.+): \w+_LINKER_", output_of("ninja", "-C", BUILD, "-t", "targets", "all"), re.M)
    assert "bin/paceline" in binaries
    return {BUILD / name for name in set(binaries) - set(built)}


@pytest.fixture
def clone(tmp_path):
    """A clone after `make build`. The tests' own build has more targets, which would hide a missing one."""
    extra = binaries_beyond_make_build()

    def ignore(folder, names):
        intermediate = shutil.ignore_patterns("*.dir", "__pycache__", "install_manifest*")(folder, names)
        return intermediate | {name for name in names if pathlib.Path(folder, name) in extra}

    build = shutil.copytree(BUILD, tmp_path / "build/release", symlinks=True, ignore=ignore)
    for script in build.rglob("cmake_install.cmake"):
        script.write_text(script.read_text().replace(str(BUILD), str(build)))
    for name in ("examples", ".venv"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / "Makefile").write_text("build:\n")
    yield tmp_path
    shutil.rmtree(tmp_path / "build")


def check_csv_file(run):
    assert json.loads((run / "summary.json").read_text())["test_accuracy"] > 0.9


def check_cpp(run):
    assert load_file(run / "checkpoints/final.safetensors")["parameters"] == pytest.approx([2, -3, 1], abs=0.01)


def check_pytorch(run):
    losses = json.loads((run / "history.json").read_text())["curves"]["backward_loss"]["values"]
    assert losses[0] > 2 and losses[-1] < 0.6
    assert json.loads((run / "summary.json").read_text())["train_loss"] < 0.6


CHECKS = {"A CSV file": check_csv_file, "C++": check_cpp, "PyTorch": check_pytorch}


@pytest.mark.full
@pytest.mark.parametrize("title", SECTIONS)
def test_an_example_works_as_printed(clone, title):
    commands = "".join(docs.blocks(f"{PREPARATION}\n{SECTIONS[title]}", "sh"))
    environment = {"PATH": os.environ["PATH"], "HOME": clone}
    subprocess.run(["bash", "-ec", commands], cwd=clone, env=environment, check=True, timeout=2 * DEADLINE)
    CHECKS[title](clone / "runs/latest")


def test_the_pytorch_example_has_only_the_printed_call():
    script = (ROOT / re.search(r"paceline run .*(examples/\S+)", SECTIONS["PyTorch"])[1]).read_text()
    (printed,) = docs.blocks(SECTIONS["PyTorch"], "python")
    assert printed in script
    assert re.findall(r"paceline\.\w+", script) == ["paceline.prepare"]
