"""The budget of `make test` counts real runs, across pytest's processes."""

import os
import subprocess
import sys

import pytest
from conftest import PACELINE, ROOT

CONFTEST = """
import run_budget
def pytest_configure(config):
    config.pluginmanager.register(run_budget.RunBudget(most={most}))
"""
TESTS = f"""
import os, pathlib, subprocess, threading, pytest, run_budget

def start(folder, script):
    (folder / "train.sh").write_text(script)
    return subprocess.Popen(["{PACELINE}", "run", "-np", "1", "train.sh"], cwd=folder)

def test_short(tmp_path):
    start(tmp_path, "exit 1").wait()

def test_elsewhere(monkeypatch):
    seen, look = threading.Event(), run_budget.has_coordinator
    monkeypatch.setattr(run_budget, "has_coordinator", lambda pid: look(pid) and not seen.set())
    run = start(pathlib.Path(), "exec tail -f /dev/null")
    seen.wait(180)
    run.terminate()
    run.wait()

@pytest.mark.full
def test_marked(tmp_path):
    test_short(tmp_path)

def test_refused(tmp_path):
    subprocess.run(["{PACELINE}", "run", "missing.py"], cwd=tmp_path)
"""


@pytest.mark.full
@pytest.mark.parametrize("most, exit_code", [(2, 0), (1, 1)])
def test_one_run_too_many_fails_the_session(tmp_path, most, exit_code):
    (tmp_path / "conftest.py").write_text(CONFTEST.format(most=most))
    (tmp_path / "test_runs.py").write_text(TESTS)
    environment = os.environ | {"PYTHONPATH": str(ROOT / "tests"), "PACELINE_PYTHON": "/bin/sh"}
    command = [sys.executable, "-m", "pytest", "-n", "2", "--basetemp", tmp_path / "temporary"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == exit_code and "4 passed" in done.stdout and "2 tests of `make test`" in done.stdout, done.stdout
