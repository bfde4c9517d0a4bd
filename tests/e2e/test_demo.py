"""`paceline demo` trains its script in four ways, and prints their table."""

import gzip
import json
import re
import subprocess
import sys
import venv

import pytest
from conftest import ENVIRONMENT, ROOT


@pytest.mark.full
def test_the_demo_prints_a_row_for_each_way_and_says_what_is_not_real(paceline):
    demo = paceline("demo", "--data", "generated", "--images", 5120, "--step-floor-ms", 10, env={"PACELINE_PYTHON": sys.executable})
    assert demo.code == 0, demo.err
    rows = dict(re.findall(r"^(\w[\w ]*?) +[\d.]+ s +([\d.]+) % +(?:[\d.]+ of a possible [\d.]+|unknown: .*)$", demo.out, re.M))
    assert list(rows) == ["fastest worker alone", "BSP", "ElasticBSP", "default with faults"]
    assert min(map(float, rows.values())) > 15  # Guessing gives 10 %.
    assert "generated data" in demo.out and "imitates their speeds" in demo.out


@pytest.mark.full
def test_the_script_learns_from_files(tmp_path, data):
    for path in data.glob("*-ubyte"):  # The first 1,280 images make ten batches.
        size = 16 + 1280 * 784 if "images" in path.name else 8 + 1280
        (tmp_path / f"{path.name}.gz").write_bytes(gzip.compress(path.read_bytes()[:size], 1))
    variables = ENVIRONMENT | {"PYTHONPATH": f"{ROOT}/python:{ENVIRONMENT['PYTHONPATH']}"}
    subprocess.run([sys.executable, "-m", "paceline._demo.train", "--data", tmp_path], cwd=tmp_path, env=variables, check=True)
    _, accuracy = json.loads((tmp_path / "curve.json").read_text())[-1]
    assert accuracy > 0.15


def test_the_demo_names_what_is_missing(paceline, tmp_path):
    venv.create(tmp_path / "empty", symlinks=True)
    without_torch = {"PACELINE_PYTHON": str(tmp_path / "empty/bin/python")}
    done = paceline("demo", env=without_torch)
    assert done.code == 5 and "pip install torch" in done.err and "Traceback" not in done.err
    done = paceline("demo", "--data", tmp_path, env=without_torch)
    assert done.code == 2 and "has no train-images" in done.err
