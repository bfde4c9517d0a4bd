"""Other users may write to the working directory, and read command lines."""

import subprocess
import sys

import pytest
from conftest import PACELINE


@pytest.mark.parametrize(
    "words", [["run", "missing.py"], ["run", "--on=ray", "-np=0", "shlex.py"], ["doctor"]], ids=" ".join
)
def test_a_helper_imports_nothing_from_the_working_directory(paceline, tmp_path, words):
    for name in ("torch", "shlex", "json"):
        (tmp_path / f"{name}.py").write_text("open('imported', 'w')")
    # Without PyTorch it is quick.
    (python := tmp_path / "python").write_text(f'#!/bin/sh\ntouch started\nexec {sys.executable} -S "$@"')
    python.chmod(0o755)
    paceline(*words, env={"PACELINE_PYTHON": str(python), "HIP_VISIBLE_DEVICES": "0", "PYTHONPATH": ""})
    assert (tmp_path / "started").exists() and not (tmp_path / "imported").exists()


def test_a_wrapper_that_shows_the_token_gets_a_warning(paceline):
    words, warning = ["join", "127.0.0.1:1/" + "a" * 32, "missing.py"], "other users can read the token"
    assert warning in subprocess.run(["timeout", "180", PACELINE, *words], capture_output=True, text=True).stderr
    assert warning not in paceline(*words).err
