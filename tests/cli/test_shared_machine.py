"""Other users may write to the working directory, and read command lines."""

import os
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


def test_a_job_deletes_nothing_through_a_link(paceline, tmp_path):
    (tmp_path / "runs/jobs/a").mkdir(parents=True)
    (tmp_path / "runs/jobs/a/hosts").symlink_to(tmp_path)
    (tmp_path / "t.csv").write_text("x,y\n" + "1,a\n2,b\n" * 50)
    words = ["train", "--data=t.csv", "--target=y", "--resume=auto", "--job=a", "--set=cluster.lost_after=1"]
    assert "hosts: this is a link" in paceline(*words).err


@pytest.mark.parametrize(
    ("pipe", "words"),
    [
        ("run.toml", ["train", "run.toml"]),
        ("x.npy", ["check", "--data", "x.npy"]),
        ("runs/a/config.toml", ["train", "--resume", "a"]),
        ("runs/a/checkpoints/best.safetensors", ["predict", "a", "new.csv"]),
        ("runs/a/decisions.jsonl", ["sim", "--cluster", "runs/a"]),
    ],
    ids=lambda value: value[0] if isinstance(value, list) else value,
)
def test_a_pipe_in_place_of_a_file_is_named(paceline, tmp_path, pipe, words):
    (tmp_path / "runs/a/checkpoints").mkdir(parents=True)
    os.mkfifo(tmp_path / pipe)
    if not (config := tmp_path / "runs/a/config.toml").exists():
        config.write_text("train.samples = 9")
    errors = paceline(*words).err
    assert pipe in errors and "a pipe" in errors
