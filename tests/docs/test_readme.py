"""The README's examples work as they are printed: the table after `make demo`, and the scripts after `make install`.

The tests run the real Makefile in a clone with an empty .venv. To save time, they copy each binary from the tests' own
build instead of compiling it. tests/e2e/test_demo.py runs the demo itself.
"""

import importlib.util
import json
import os
import pathlib
import re
import shutil
import subprocess
import venv

import paceline_docs as docs
import pytest
from conftest import BUILD, DEADLINE, ROOT, wait_for

README = (ROOT / "README.md").read_text()
_examples = README.split("\n## Examples\n")[1].split("\n## ")[0]
SECTIONS = dict(section.split("\n", 1) for section in _examples.split("\n### ")[1:])
INSTALL, SCRIPT_COMMANDS = docs.blocks(SECTIONS["A PyTorch script"], "sh")
NEEDS_LIBTORCH = {"bin/paceline-worker", "bin/paceline-experiments-torch"}  # build/quick has no LibTorch.


def output_of(*command):
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=DEADLINE)


def copy_binaries(goal, clone):
    """Copies only what `make GOAL` links. The tests' own build has more targets, which would hide a missing one."""
    recipe = output_of("make", "--dry-run", goal, "PRESET=quick")
    targets = " ".join(re.findall(r"--build build/quick .*--target ([\w -]+)", recipe)).split()
    built = re.findall(r'label="(.+?)"', output_of("ninja", "-C", BUILD, "-t", "graph", *targets))
    for name in set(built) - NEEDS_LIBTORCH:
        if re.fullmatch(r"bin/[\w-]+|python/paceline/.+\.so", name):
            shutil.copy(BUILD / name, clone / "build/quick" / name)


@pytest.fixture
def clone(tmp_path):
    """A clone after `make demo`."""
    clone = tmp_path / "clone"
    venv.create(clone / ".venv", symlinks=True)
    (packages,) = clone.glob(".venv/lib/*/site-packages")
    (packages / "dependencies.pth").write_text(str(pathlib.Path(importlib.util.find_spec("torch").origin).parents[1]))
    for name in ("examples", "Makefile"):
        (clone / name).symlink_to(ROOT / name)
    for name in ("tools", "build/quick/bin"):
        (clone / name).mkdir(parents=True)
    for name in ("tools/setup", ".venv/bin/cmake"):
        (clone / name).write_text("#!/bin/sh\n")
        (clone / name).chmod(0o755)
    binaries = shutil.ignore_patterns("*.so", "__pycache__")
    shutil.copytree(BUILD / "python/paceline", clone / "build/quick/python/paceline", symlinks=True, ignore=binaries)
    copy_binaries("demo", clone)
    yield clone
    shutil.rmtree(clone / "build")


def in_new_shell(commands, clone):
    """The shell has nothing of the tests' environment, such as their .venv.

    Only the limit of one thread stays, because idle threads spin, and other tests need the cores.
    """
    folders = [folder for folder in os.get_exec_path() if not pathlib.Path(folder).is_relative_to(ROOT)]
    variables = [f"PATH={':'.join(folders)}", f"HOME={clone}", "OMP_NUM_THREADS=1"]
    return ["env", "-i", "-C", clone, *variables, "bash", "-ec", commands]


def run(commands, clone):
    return subprocess.check_output(in_new_shell(commands, clone), text=True, timeout=2 * DEADLINE)


def summary_of(folder):
    return json.loads((folder / "summary.json").read_text())


def test_the_readme_is_short_and_has_no_untested_example():
    assert len(README.split()) <= 900
    assert {title: len(docs.blocks(text, "sh")) for title, text in SECTIONS.items()} == {
        "A table": 1,
        "A PyTorch script": 2,
        "Own data on each host": 1,
    }


@pytest.mark.parametrize("title", ["A PyTorch script", "Own data on each host"])
def test_a_script_has_the_printed_code(title):
    script = (ROOT / re.search(r"paceline run .*(examples/\S+)", SECTIONS[title])[1]).read_text()
    (printed,) = docs.blocks(SECTIONS[title], "python")
    assert printed in script


def test_the_plain_loop_has_only_one_call():
    assert re.findall(r"paceline\.\w+", (ROOT / "examples/plain_loop.py").read_text()) == ["paceline.prepare"]


@pytest.mark.full
def test_a_table_needs_only_the_programs_of_the_demo(clone):
    (commands,) = docs.blocks(SECTIONS["A table"], "sh")
    output = run(commands, clone)
    assert summary_of(clone / "runs/latest")["test_accuracy"] > 0.9
    assert output.count("\n") > (ROOT / "examples/spirals.csv").read_text().count("\n")


@pytest.mark.nightly
def test_a_script_runs_with_and_without_paceline_after_make_install(clone):
    copy_binaries("install", clone)
    run(INSTALL, clone)
    for command in SCRIPT_COMMANDS.splitlines():  # Each training has a deadline of its own.
        run(f"{INSTALL.splitlines()[-1]}\n{command}", clone)
    runs = {path.parent.resolve() for path in clone.glob("runs/*/summary.json")}
    assert len(runs) == 2
    for folder in runs:
        assert summary_of(folder)["train_loss"] < 0.7  # It begins at 2.3.


@pytest.mark.full
@pytest.mark.parametrize("hosts", [2], indirect=True)
def test_two_hosts_train_on_their_own_data(clone, hosts, tmp_path):
    copy_binaries("install", clone)
    run(INSTALL, clone)
    (commands,) = docs.blocks(SECTIONS["Own data on each host"], "sh")
    start, join = (f"{INSTALL.splitlines()[-1]}\n{line}" for line in commands.splitlines())
    first = hosts.start(0, tmp_path, *in_new_shell(start, clone))
    address = wait_for("the address", lambda: re.search(r"paceline join (\S+) ", (tmp_path / "err").read_text()))[1]
    hosts.run(1, *in_new_shell(join.replace("ADDRESS", address), clone))
    assert first.wait(DEADLINE) == 0
    # Either host alone has at most six of the ten classes.
    assert float(re.search(r"test accuracy (\S+)%", (tmp_path / "out").read_text())[1]) > 75
