"""`paceline demo` compares real runs of a C++ model."""

import json
import pathlib
import re
import signal

import pytest
from conftest import DEADLINE, ROOT, processes_of, start_script, wait_for_file

ROW = re.compile(r"^(\w.*?) +[\d.]+s +[\d.]+x +\d+ +([\d.]+)% ", re.M)


@pytest.mark.full
def test_the_demo_compares_its_runs_and_kills_a_worker(paceline, browser):
    demo = paceline("demo", "--data", "generated", env={"PATH": ""})
    assert demo.code == 0, demo.err
    rows = dict(ROW.findall(demo.out))
    assert list(rows) == ["one fast worker", "BSP", "ASP", "SSP", "DynamicSSP", "ElasticBSP", "gradient code"]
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
    assert ("survived a killed worker" in text) == any(failure["rank"] == 1 for failure in coded["failures"])
    printed = dict(ROW.findall((ROOT / "README.md").read_text()))
    assert list(printed) == list(rows), "run tools/pictures --only demo"

    tab = browser.new_page(viewport={"width": 1280, "height": 800})
    tab.goto(report.as_uri(), timeout=1000 * DEADLINE)
    assert tab.locator("#machines tbody tr").count() == 4
    assert tab.locator("#results .scroll").evaluate("table => table.scrollWidth <= table.clientWidth")
    events = tab.locator("#events ol")
    spared = re.search(r"ended before their stall: (.*?)\.|$", text)[1] or ""
    stalled = [label for label in list(rows)[1:] if label not in spared.split(", ")]
    assert stalled and events.get_by_text("Worker 0 was frozen by the demo").count() == len(stalled)


def test_ctrl_c_ends_all_processes_of_the_demo(tmp_path):
    demo = start_script("--data=generated", "--epochs=10000", command="demo", cwd=tmp_path)
    run = wait_for_file(demo, tmp_path, "runs/demo-1/1/latest/processes.json").resolve().parent
    assert processes_of(run)
    demo.send_signal(signal.SIGINT)
    assert demo.wait(DEADLINE) == 130
    assert not processes_of(run)


def test_the_demo_names_what_is_missing(paceline, tmp_path):
    done = paceline("demo", "--data", tmp_path)
    assert done.code == 3 and "train-images" in done.err
