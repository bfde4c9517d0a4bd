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


def test_the_table_shows_the_median_the_range_and_missing_runs(load):
    overview, row = load("overview"), load("rows").ROWS["equal"]
    results = {
        row.ways["one machine"].key: [{"seconds": seconds, "loss": 2} for seconds in (30, 20, 21)],
        row.ways["Paceline"].key: [{"seconds": 14, "loss": 2.5}, {"error": "timeout"}],
    }
    assert overview.table(row, results).splitlines()[2:] == [
        "| one machine | 21.0 (20.0 to 30.0) | 1.00x | 2.000 | 3 |",
        "| DDP, all hosts | not measured |  |  | only 0 of 3 |",
        '| DDP, best subset | see "DDP, all hosts" |  |  |  |',
        "| Paceline | 14.0 | 1.50x | 2.500 | only 1 of 3, and 1 failed |",
    ]


@pytest.mark.parametrize("name", ["two", "four", "equal"])
def test_no_subset_of_the_hosts_computes_faster_than_the_best_subset(load, name):
    def speed(slowdowns):
        return len(slowdowns) / max(slowdowns)

    ways = load("rows").ROWS[name].ways
    hosts = sorted(ways["Paceline"].slowdowns)
    assert speed(ways["DDP, best subset"].slowdowns) == max(speed(hosts[: last + 1]) for last in range(len(hosts)))


def test_the_page_shows_the_saved_results(load):
    overview = load("overview")
    expected = overview.tables(overview.load())
    assert expected in (ROOT / overview.PAGE).read_text(), "run bench/fleet --resume --rounds 0"


def test_the_page_on_scaling_shows_the_saved_results(load):
    scaling = load("system.scaling")
    expected = (
        scaling.table(json.loads(scaling.RESULTS.read_text())) if scaling.RESULTS.exists() else "has not run yet"
    )
    assert expected in (ROOT / scaling.PAGE).read_text(), "run bench/system/scaling.py --redraw"
