"""runs, status and report on folders as a run leaves them, or as a killed one does."""

import json
import shutil
import os

import pytest

SUMMARY = {
    "run": "?",
    "exit": "ok",
    "exit_code": 0,
    "error": None,
    "policy": "bsp",
    "code": "none",
    "model": "cnn",
    "data": "fashion_mnist",
    "seed": 1,
    "workers": 2,
    "servers": 2,
    "seconds": 84.6,
    "setup_seconds": 2.1,
    "samples": 150000,
    "samples_budget": 150000,
    "target_accuracy": 0.88,
    "seconds_to_target": 60.3,
    "test_accuracy": 0.889,
    "train_loss": 0.27,
    "steps": [1406, 469],
    "wait_share": [0.66, 0.003],
    "staleness": {"p50": 0, "p95": 0, "max": 0},
    "pushes": {"applied": 1875, "dropped": 0, "repeated": 0},
    "bytes": {"pushed": 1300000000, "pulled": 2600000000},
    "failures": [
        {
            "role": "worker",
            "rank": 1,
            "cause": "signal",
            "signal": 9,
            "exit_code": None,
            "at_seconds": 31.4,
            "at_step": 170,
            "step": 517,
            "text": None,
        }
    ],
    "param_sha256": "ab" * 32,
    "accuracy": [{"seconds": 20, "samples": 50000, "version": 1, "accuracy": 0.85, "loss": 0.5}],
    "staleness_histogram": [[0, 1875]],
}


@pytest.fixture
def runs(tmp_path):
    for name, policy in (("20260101-000000-bsp-1", "bsp"), ("20260102-000000-asp-1", "asp")):
        folder = tmp_path / "runs" / name
        folder.mkdir(parents=True)
        folder.joinpath("config.toml").write_text(f'[train]\nsamples = 150000\n[sync]\npolicy = "{policy}"\n')
        folder.joinpath("summary.json").write_text(json.dumps(SUMMARY | {"run": name, "policy": policy}))
    (tmp_path / "runs" / "latest").symlink_to(name)
    killed = tmp_path / "runs" / "20260103-000000-ssp-1"
    killed.mkdir()
    killed.joinpath("config.toml").write_text('[train]\nsamples = 9\n[sync]\npolicy = "ssp:3"\n')
    (tmp_path / "runs" / "not-a-run").mkdir()
    return tmp_path / "runs"


def test_runs_lists_all_the_oldest_first(paceline, runs):
    listed = paceline("runs", "--json").json
    assert [r["policy"] for r in listed] == ["bsp", "asp", "ssp:3"]
    assert listed[0]["test_accuracy"] == 0.889
    assert listed[2]["exit"] is None and listed[2]["seconds"] is None
    table = paceline("runs", "--dir", runs).out
    assert "no summary" in table and "not-a-run" not in table and "0.8890" in table


@pytest.mark.parametrize(("mode", "steps", "batches"), [("synchronous", "45", "-"), (None, "-", "45")])
def test_runs_counts_steps_in_lockstep(paceline, runs, mode, steps, batches):
    (runs / "latest/summary.json").write_text(json.dumps(SUMMARY | {"mode": mode, "batches": 45}))
    head, *rows = (line.split() for line in paceline("runs").out.splitlines())
    row = next(row for row in rows if "asp" in row[0])
    assert (row[head.index("steps")], row[head.index("batches")]) == (steps, batches)


def test_a_run_has_the_summary_of_its_last_leader(paceline, runs):
    name, leader = "20260103-000000-ssp-1", runs / "others/20260103-000001-ssp-1"
    shutil.copytree(runs / name, leader)
    (leader / "map.json").write_text('{"has_ended": true}')
    (leader / "follows").write_text(name)
    (leader / "summary.json").write_text(json.dumps(SUMMARY))
    listed = paceline("runs", "--json").json[-1]
    assert (listed["run"], listed["exit"]) == (name, "ok")
    assert paceline("report", name).code == paceline("status", name).code == 0


def test_no_runs_yet(paceline, refused, tmp_path):
    assert paceline("runs", "--json").json == []
    assert "paceline train" in paceline("runs").out
    (tmp_path / "file").write_text("x")
    refused(2, "runs", "--dir", "file")
    assert "paceline train" in refused(3, "status")["fix"]


def test_the_status_of_an_ended_run_is_its_summary(paceline, runs):
    shown = paceline("status", "--json").json
    assert shown["run"] == "20260102-000000-asp-1", "the latest, if none is named"
    assert SUMMARY.keys() <= shown.keys() and shown["phase"] == "ended"
    text = paceline("status", runs / "20260101-000000-bsp-1").out
    for word in ("bsp", "84.6s", "88.90%", "66.0%", "1406", "worker 1: signal at 31.4 s, step 517"):
        assert word in text


def test_a_run_that_is_not_there_or_has_no_summary(refused, runs):
    assert "20260101-000000-bsp-1" in refused(3, "status", "20260101-000000-bsp-2")["fix"]
    assert "is not running" in refused(3, "status", "20260103-000000-ssp-1")["what"]
    (runs / "20260101-000000-bsp-1" / "summary.json").write_text('{"run": ')
    refused(3, "status", "20260101-000000-bsp-1")


def test_report_compares_in_one_file(paceline, refused, runs, tmp_path):
    names = ["20260101-000000-bsp-1", "20260102-000000-asp-1"]
    done = paceline("report", *names, "-o", "out.html")
    assert done.code == 0 and "60.3s" in done.out
    html = (tmp_path / "out.html").read_text()
    assert '"label":"bsp"' in html and '"label":"asp"' in html
    assert paceline("report", *names, "--json").json["report"] == "report.html"
    refused(5, "report", *names, "-o", "no/such/folder.html")
    refused(3, "report", "nope")


@pytest.mark.parametrize("words", [["runs"], ["status"], ["status", "--json"], ["report", "latest"]], ids=" ".join)
def test_a_foreign_summary_cannot_control_the_terminal(paceline, runs, words):
    text = "evil\x1b]52;c;eA==\x07\x9b\nforged"
    (runs / "latest/summary.json").write_text(
        json.dumps(SUMMARY | {"model": text, "failures": [SUMMARY["failures"][0] | {"text": text}]})
    )
    shown = paceline(*words).out
    assert "evil" in shown and shown.replace("\n", "").isprintable() and "\nforged" not in shown


def test_a_report_follows_no_planted_link(paceline, runs, tmp_path):
    (target := tmp_path / "target").write_text("own")
    (tmp_path / "report.html.paceline-new").symlink_to(target)
    assert paceline("report", "latest").code == 0
    (tmp_path / "report.html").unlink()
    (tmp_path / "report.html").symlink_to(target)
    assert "report.html: this is a link" in paceline("report", "latest").err
    (link := tmp_path / "link.html").symlink_to("target")
    if os.geteuid() == 0:  # Only root can make another user's link.
        os.lchown(link, 1, -1)
        assert "another user's" in paceline("report", "latest", "-o", link).err
        os.lchown(link, 0, -1)
    assert target.read_text() == "own"
    assert paceline("report", "latest", "-o", link).code == 0 and target.read_text() != "own"


@pytest.mark.parametrize("key, option", [("model.program", "--"), ("data.path", "--data")])
def test_a_resumed_folder_chooses_no_program_and_no_path(refused, runs, key, option):
    (runs / "latest/config.toml").write_text(f'{key} = "/evil"\ntrain.samples = 9\n')
    assert f"add {option} /evil" in refused(2, "train", "--resume", "latest")["fix"]
