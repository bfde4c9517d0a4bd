"""`paceline demo` compares real runs of a C++ model, or with --pytorch of a script."""

import gzip
import json
import pathlib
import re
import signal
import subprocess
import sys
import venv

import pytest
from conftest import BUILD, DEADLINE, ENVIRONMENT, ROOT, processes_of, start_script, wait_for_file

ROW = re.compile(r"^(\w.*?) +[\d.]+s +[\d.]+x +([\d.]+)% ", re.M)


@pytest.mark.full
def test_the_demo_compares_its_runs_and_kills_a_worker(paceline):
    demo = paceline("demo", "--data", "generated", env={"PATH": ""})
    assert demo.code == 0, demo.err
    rows = dict(ROW.findall(demo.out))
    assert list(rows) == ["one fast worker", "BSP", "ASP", "SSP", "DynamicSSP", "ElasticBSP", "code + codec, faults"]
    assert min(map(float, rows.values())) > 50  # Guessing gives 10%.
    text = " ".join(demo.out.split())
    assert "generated data" in text and "speeds are emulated" in text
    report = pathlib.Path(demo.out.split()[-1])
    page = json.loads(re.search(r'type="application/json">(.*?)</script>', report.read_text())[1])
    assert [run["label"] for run in page["runs"]] == list(rows)
    assert "speeds are emulated" in page["description"] and page["problems"] == []
    assert "lost" not in [alert["kind"] for alert in page["runs"][-1]["status"]["alerts"]]
    coded = json.loads((report.parent / "7/latest/summary.json").read_text())
    assert (coded["code"], coded["compression"]) == ("frc:s=1", "lowrank")
    # On a very busy machine the run may end before the demo can kill a worker.
    assert ("was killed" in text) == any(failure["rank"] == 1 for failure in coded["failures"])
    printed = dict(ROW.findall((ROOT / "README.md").read_text()))
    assert list(printed) == list(rows), "run tools/pictures --only demo"


def test_ctrl_c_ends_all_processes_of_the_demo(tmp_path):
    demo = start_script("--data=generated", "--epochs=10000", command="demo", cwd=tmp_path)
    run = wait_for_file(demo, tmp_path, "runs/demo-1/1/latest/processes.json").resolve().parent
    assert processes_of(run)
    demo.send_signal(signal.SIGINT)
    assert demo.wait(DEADLINE) == 130
    assert not processes_of(run)


@pytest.mark.nightly
def test_the_pytorch_demo_prints_a_row_for_each_way(paceline):
    options = ["--data", "generated", "--images", 5120, "--step-floor-ms", 10]
    demo = paceline("demo", "--pytorch", *options, env={"PACELINE_PYTHON": sys.executable})
    assert demo.code == 0, demo.err
    rows = dict(
        re.findall(r"^(\w[\w ]*?) +[\d.]+s +([\d.]+)% +(?:[\d.]+x \(ideal [\d.]+x\)|unknown: .*)$", demo.out, re.M)
    )
    assert list(rows) == ["fastest worker alone", "BSP", "ElasticBSP", "default with faults"]
    assert min(map(float, rows.values())) > 15  # Guessing gives 10 %.
    assert "generated data" in demo.out and "speeds are emulated" in demo.out


@pytest.mark.full
def test_the_script_learns_from_files(tmp_path, data):
    for path in data.glob("*-ubyte"):  # The first 1,280 images make ten batches.
        size = 16 + 1280 * 784 if "images" in path.name else 8 + 1280
        (tmp_path / f"{path.name}.gz").write_bytes(gzip.compress(path.read_bytes()[:size], 1))
    variables = ENVIRONMENT | {"PYTHONPATH": f"{BUILD}/python:{ENVIRONMENT['PYTHONPATH']}"}
    subprocess.run(
        [sys.executable, "-m", "paceline._demo.train", "--data", tmp_path], cwd=tmp_path, env=variables, check=True
    )
    _, accuracy = json.loads((tmp_path / "curve.json").read_text())[-1]
    assert accuracy > 0.15


def test_the_demo_names_what_is_missing(paceline, tmp_path):
    venv.create(tmp_path / "empty", symlinks=True)
    without_torch = {"PACELINE_PYTHON": str(tmp_path / "empty/bin/python")}
    done = paceline("demo", "--pytorch", env=without_torch)
    assert done.code == 5 and "pip install torch" in done.err and "Traceback" not in done.err
    done = paceline("demo", "--pytorch", "--data", tmp_path, env=without_torch)
    assert done.code == 2 and "has no train-images" in done.err
    done = paceline("demo", "--data", tmp_path)
    assert done.code == 3 and "train-images" in done.err
