"""A live run trains, and BSP gives the bits of one thread. The simulator tests the other policies."""

import json
import subprocess

import pytest
from conftest import BIN, QUICK


@pytest.mark.parametrize("worker", [QUICK, pytest.param({}, marks=pytest.mark.full)], ids=["eigen", "libtorch"])
def test_trains_to_the_end_of_its_budget(train, worker):
    policy = "elastic_bsp:15"
    run = train(policy, **worker, train__samples=4000, sync__take_over="false")
    summary = run.finish()
    assert summary["exit"] == "ok"
    assert summary["policy"] == policy
    assert summary["samples"] == 4000
    assert summary["pushes"] == {"applied": 500, "dropped": 0, "repeated": 0, "failed": 0, "cancelled": 0}
    assert sum(summary["steps"]) == 500
    assert summary["failures"] == []
    assert summary["test_accuracy"] > 0.5
    assert len(summary["param_sha256"]) == 64
    assert all(0 <= share <= 1 for share in summary["wait_share"])
    assert 0 < summary["setup_seconds"]
    assert summary["bytes"]["pushed"] > 0 and summary["bytes"]["pulled"] > 0
    folder = run.folder()
    assert "<html" in (folder / "report.html").read_text()
    assert (folder / "metrics.jsonl").read_text().count("\n") >= 2
    applied = sum(len(apply) for d in run.decisions() for apply in d["apply"])
    assert applied == 500
    # The run's folder is a cluster, with its servers and the size of its model.
    simulated = subprocess.run(
        [BIN / "paceline", "sim", "--cluster", folder, "--compare", "asp", "--steps", "20", "--json"],
        capture_output=True,
        text=True,
        check=True,
    )
    simulated = json.loads(simulated.stdout)
    (asp,) = simulated["policies"]
    assert simulated["servers"] == summary["servers"]
    if worker != QUICK:  # The simulator knows only the sizes of built-in models.
        assert asp["bytes"]["pushed"] / asp["pushes"] == summary["bytes"]["pushed"] / 500
    assert run.left_over() == []


@pytest.mark.full
def test_ringmaster_trains_the_samples_of_dropped_pushes_again(train):
    # All workers start from version 0, so only one of their first pushes is fresh enough.
    summary = train("ringmaster:1", **QUICK, train__samples=800).finish()
    assert summary["samples"] == 800
    assert summary["pushes"]["applied"] == 100
    assert summary["pushes"]["dropped"] > 0
    assert summary["staleness"]["max"] == 0


@pytest.mark.full
def test_four_workers_give_the_bits_of_one_thread(train, data):
    """50 steps of four workers against one process that sums their batches in rank order."""
    summary = train(
        "bsp",
        cluster__workers=4,
        train__samples=1600,
        run__seed=3,
        optimizer__lr=0.1,
        optimizer__momentum=0.9,
        optimizer__schedule='{name="cosine", warmup=0.05}',
    ).finish()
    assert summary["steps"] == [50, 50, 50, 50]
    serial = subprocess.run(
        [BIN / "train_serial", "mlp", "3", "0.1", "0.9", "1600", "4", "8", "0.05"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert summary["param_sha256"][:16] == serial.stdout.split()[-1]


@pytest.mark.full
def test_bsp_gives_the_same_bits_live_and_simulated(train):
    settings = {
        "train__samples": 960,
        "model__name": "lenet",
        "optimizer__momentum": 0.5,
        "optimizer__schedule": '{name="cosine"}',
    }
    unequal = {"cluster__step_floor_ms": "[1, 2, 20]"}
    run = train("bsp", **settings)
    first = run.finish()
    again = train("bsp", **settings, **unequal).finish()
    assert first["param_sha256"] == again["param_sha256"]
    command = [BIN / "paceline", "sim", "--train", run.folder() / "config.toml", "--compare", "bsp", "--json"]
    simulated = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    assert simulated["policies"][0]["by_seed"][0]["param_sha256"] == first["param_sha256"]
