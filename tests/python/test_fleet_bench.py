"""The parts of `make bench` that could publish a wrong result silently."""

import importlib
import json

import pytest
from conftest import ROOT


@pytest.fixture
def load(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "bench")
    monkeypatch.syspath_prepend(ROOT / "bench/fleet")
    return importlib.import_module


def test_the_promise_allows_two_percent_two_steps_alone_and_one_second(load):
    promise = load("overview").promise
    alone = [{"first_to_last_seconds": 100, "median_step_seconds": 3}]
    assert promise(alone, [{"first_to_last_seconds": 108.9}]) == "held"
    assert promise(alone, [{"first_to_last_seconds": seconds} for seconds in (50, 109.5, 110)]) == "missed by 0.5 s"
    six_steps = [{"first_to_last_seconds": 18, "median_step_seconds": 3}]
    assert promise(six_steps, six_steps) == "too few steps to tell"


def test_rows_share_a_run_alone_only_with_the_same_steps_and_first_host(load):
    rows = load("rows")
    fleets = [
        rows.Row("sft", 10, (1, 1)),
        rows.Row("sft", 10, (1, 3)),
        rows.Row("sft", 10, (3, 3)),
        rows.Row("sft", 20, (1, 1)),
    ]
    assert [len(rows.runs_of(fleets, [way])) for way in ("alone", "paceline")] == [3, 4]


def test_the_readme_shows_the_saved_results(load):
    overview = load("overview")
    results = overview.load()
    assert overview.table(overview.shown_rows(results), results) in (ROOT / "README.md").read_text(), (
        "run bench/fleet --repeats 0"
    )


def test_the_first_table_of_the_readme_agrees_with_its_sources(load):
    table = load("front_page").table()
    assert "not run" not in table
    assert table in (ROOT / "README.md").read_text(), "run bench/front_page.py"


def test_the_page_on_scaling_shows_the_saved_results(load):
    scaling = load("system.scaling")
    expected = (
        scaling.table(json.loads(scaling.RESULTS.read_text())) if scaling.RESULTS.exists() else "has not run yet"
    )
    assert expected in (ROOT / scaling.PAGE).read_text(), "run bench/system/scaling.py --redraw"
