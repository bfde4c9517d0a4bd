"""sim: the interface's fields, bytes that repeat, and every wrong word refused by name."""

import hashlib
import json
import os
import re
import pty
import select
import subprocess

import pytest
from conftest import PACELINE

SIM = ["sim", "--cluster", "uneven4", "--steps", "50"]
CONFIG = """
[model]
name = "mlp_small"
[data]
name = "synthetic"
[train]
samples = 9600
target_accuracy = 0.5
eval_every_samples = 960
[optimizer]
lr = 0.2
[cluster]
workers = 3
step_floor_ms = [10, 10, 40]
"""
FIELDS = {
    "policy",
    "seconds",
    "pushes",
    "steps",
    "wait_share",
    "wait_share_mean",
    "events",
    "events_per_second",
    "staleness",
    "clock_gap_max",
    "barriers",
    "bytes",
    "seconds_to_target",
    "test_accuracy",
    "spread",
    "decisions_sha256",
}


def test_json_has_the_fields_of_the_interface(paceline):
    done = paceline(*SIM, "--compare", "bsp,asp", "--seeds", 2, "--json")
    assert done.code == 0 and done.err == ""
    out = done.json
    assert (out["cluster"], out["workers"], out["seeds"]) == ("uneven4", 4, 2)
    assert out["report"] is None and out["compute_seconds"] > 0
    bsp, asp = out["policies"]
    assert FIELDS <= set(bsp)
    assert bsp["pushes"] == asp["pushes"] == 200
    assert bsp["clock_gap_max"] == 1 and bsp["barriers"] == 50
    assert bsp["staleness"] == {"mean": 0, "p50": 0, "p95": 0, "max": 0}
    assert asp["wait_share"] == [0, 0, 0, 0] and asp["clock_gap_max"] > 10
    assert bsp["seconds_to_target"] is None and bsp["test_accuracy"] is None
    assert bsp["spread"]["seconds"][0] < bsp["seconds"] < bsp["spread"]["seconds"][1]
    assert len(bsp["steps"]) == len(bsp["wait_share"]) == 4
    assert bsp["events"] > 200 and bsp["events_per_second"] > 0
    assert set(bsp["bytes"]) == {"pushed", "pulled"}


def test_decisions_are_a_file_whose_hash_is_told(paceline, tmp_path):
    words = [*SIM, "--compare", "elastic_bsp", "--json", "--seeds", 2, "--decisions"]
    first = paceline(*words, "a.jsonl").json
    paceline(*words, "b.jsonl")
    content = (tmp_path / "a.jsonl").read_bytes()
    assert content == (tmp_path / "b.jsonl").read_bytes()
    assert hashlib.sha256(content).hexdigest() == first["policies"][0]["decisions_sha256"]
    line = json.loads(content.splitlines()[0])
    assert line["event"] == "joined" and line["reason"]


def test_several_policies_have_a_file_each(paceline, tmp_path):
    out = paceline(*SIM, "--compare", "bsp,ssp:3", "--json", "--decisions", "d.jsonl").json
    assert out["decisions"] == ["d.bsp.jsonl", "d.ssp_3.jsonl"]
    for name, policy in zip(out["decisions"], out["policies"]):
        digest = hashlib.sha256((tmp_path / name).read_bytes()).hexdigest()
        assert digest == policy["decisions_sha256"]


def test_a_table_for_people(paceline):
    out = paceline(*SIM, "--compare", "bsp,elastic_bsp:15,predictor=last").out
    assert "uneven4: 4 workers" in out and "elastic_bsp:15,predictor=last" in out
    assert out.split("\n\n")[-1].startswith("elastic_bsp:15,predictor=last wins on throughput")


def data_of(report):
    """Returns the data inside a report."""
    return json.loads(
        re.search(r'<script id="data" type="application/json">(.*?)</script>', report.read_text(), re.S)[1]
    )


def test_a_report(paceline, tmp_path):
    words = ["sim", "--cluster", "uneven4", "--steps", 40, "--seeds", 2, "--report", "r.html"]
    done = paceline(*words, "--compare", "bsp,ssp:3,asp")
    assert done.code == 0 and "report: r.html" in done.out
    bsp, ssp, asp = data_of(tmp_path / "r.html")["runs"]
    assert ssp["label"] == "ssp:3" and not ssp["curves"], "nothing was trained"
    assert {span[0] for span in bsp["timeline"]["spans"]} == {0, 1, 2, 3}
    assert len(bsp["timeline"]["barriers"]) == 40 and not asp["timeline"]["barriers"]
    assert bsp["status"]["time"]["waiting"] > 0.1 > asp["status"]["time"]["waiting"]


def test_a_report_shows_each_step(paceline, tmp_path):
    paceline("sim", "--cluster", "uneven4", "--steps", 40, "--compare", "bsp,asp,elastic_bsp", "--report", "r.html")
    for run in data_of(tmp_path / "r.html")["runs"]:
        computing = [rank for rank, state, *_ in run["timeline"]["spans"] if state == 0]
        assert [computing.count(rank) for rank in range(4)] == [worker["steps"] for worker in run["status"]["workers"]]


def test_the_report_of_a_training_has_its_curves(paceline, tmp_path):
    (tmp_path / "c.toml").write_text(CONFIG)
    paceline("sim", "--train", "c.toml", "--compare", "bsp,asp", "--seeds", 2, "--report", "r.html")
    for run in data_of(tmp_path / "r.html")["runs"]:
        assert set(run["curves"]) == {"loss", "test_accuracy", "test_loss"}
        assert run["summary"]["target_accuracy"] == 0.5


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "words",
    [
        ["--workers", 1, "--steps", 1],
        ["--workers", 3, "--seconds", 0.001],
        ["--workers", 1000, "--steps", 4],
        ["--cluster", "two_sites", "--steps", 30, "--seeds", 2],
        ["--cluster", "c.json", "--steps", 20],
    ],
)
def test_a_report_of_anything_is_whole_and_small(paceline, tmp_path, words):
    name = '<b>\\u0001&\\"' + 200 * "x"
    (tmp_path / "c.json").write_text(f'{{"name": "{name}", "workers": [{{"step": 1}}]}}')
    many = ",".join(
        [
            "bsp",
            "asp",
            "ssp:1",
            "ssp:3",
            "dssp:1-4",
            "dssp_literal:1-4",
            "elastic_bsp:4",
            "elastic_bsp:30,predictor=last",
            "ssp:30",
        ]
    )
    assert paceline("sim", *words, "--compare", many, "--report", "r.html").code == 0
    page = (tmp_path / "r.html").read_text()
    assert len(data_of(tmp_path / "r.html")["runs"]) == 9
    assert len(page) < 6_000_000 and "<b>\\u0001" not in page and "\x01" not in page


@pytest.mark.parametrize("cluster, gain", [("gpu_generations", 1.3), ("one_slow_of_eight", 3)])
def test_dynamic_ssp_outruns_ssp_on_unequal_workers(paceline, cluster, gain):
    ssp, dssp = paceline("sim", "--cluster", cluster, "--steps", 300, "--compare", "SSP:15,DynamicSSP", "--json").json[
        "policies"
    ]
    assert dssp["batches_per_second"] >= gain * ssp["batches_per_second"]


def test_stalls_leave_fresher_gradients_than_under_asp(paceline):
    out = paceline(
        "sim", "--cluster", "heavy_tail", "--steps", 300, "--compare", "asp,dssp,elastic_bsp,ringmaster", "--json"
    ).json
    asp, dssp, elastic, ringmaster = (policy["staleness"]["max"] for policy in out["policies"])
    assert dssp <= asp / 2
    assert elastic < asp
    assert ringmaster == 4 * out["workers"] - 1


def test_seconds_cut_the_run(paceline):
    out = paceline("sim", "--workers", 2, "--seconds", 25.5, "--compare", "asp", "--json").json
    policy = out["policies"][0]
    assert policy["seconds"] == 25.5 and 46 <= policy["pushes"] <= 54


def test_training_gives_accuracy(paceline, tmp_path):
    (tmp_path / "c.toml").write_text(CONFIG)
    words = ["sim", "--train", "c.toml", "--compare", "bsp,asp", "--json"]
    out = paceline(*words).json
    assert out["workers"] == 3 and out["target_accuracy"] == 0.5
    for policy in out["policies"]:
        assert policy["pushes"] == 300 and policy["test_accuracy"] > 0.5
        assert 0 < policy["seconds_to_target"] <= policy["seconds"]
        evaluations = policy["by_seed"][0]["evaluations"]
        assert [e["samples"] for e in evaluations][:2] == [960, 1920]
    assert out["policies"][1]["seconds"] < 0.6 * out["policies"][0]["seconds"]
    assert (out["winner"]["policies"], out["winner"]["measure"]) == (["asp"], "seconds_to_target")
    same = paceline(*words, "--jobs", 1).json["policies"]
    for a, b in zip(out["policies"], same):
        assert a["test_accuracy"] == b["test_accuracy"]
        assert a["decisions_sha256"] == b["decisions_sha256"]
    short = paceline(*words, "--set", "train.samples=960").json
    assert short["policies"][0]["pushes"] == 30


@pytest.mark.parametrize("policy", ["asp", "lockstep:force_sharing=true"])
def test_validation_and_test_data_are_the_two_halves_of_the_test_set(paceline, tmp_path, policy):
    (tmp_path / "c.toml").write_text(CONFIG)
    words = ["sim", "--train", "c.toml", "--compare", policy, "--json"]
    (whole,) = paceline(*words).json["policies"][0]["by_seed"]
    (halves,) = paceline(*words, "--validate").json["policies"][0]["by_seed"]
    assert whole["validation_accuracy"] is None
    assert halves["validation_accuracy"] != halves["test_accuracy"]
    assert halves["validation_accuracy"] + halves["test_accuracy"] == pytest.approx(2 * whole["test_accuracy"])


def test_lockstep_makes_the_updates_of_bsp_and_pays_for_each_sample(paceline, tmp_path):
    (tmp_path / "c.toml").write_text(CONFIG)
    equal = ["--set", "cluster.workers=3", "--set", "cluster.step_floor_ms=[1000, 1000, 1000]", "--steps", 100]
    out = paceline("sim", "--train", "c.toml", *equal, "--compare", "bsp,lockstep:force_sharing=true", "--json").json
    bsp, lockstep = (policy["by_seed"][0] for policy in out["policies"])
    assert lockstep["evaluations"][-1]["test_loss"] == pytest.approx(bsp["evaluations"][-1]["test_loss"], rel=1e-3)
    assert lockstep["seconds"] == pytest.approx(bsp["seconds"], rel=0.1)  # Virtual time.


def test_the_built_in_task_needs_only_its_data(paceline, refused):
    words = ["sim", "--train", "fashion_mnist", "--steps", 1]
    policies = paceline(*words, "--json").json["policies"]
    assert [policy["policy"].partition(":")[0] for policy in policies] == ["bsp", "asp", "ssp", "dssp", "elastic_bsp"]
    assert all(policy["test_accuracy"] for policy in policies)
    assert "--set data.path=FOLDER" in refused(3, *words, "--set", "data.path=nowhere")["fix"]


def test_two_workers_learn_as_well_without_waiting(paceline, tmp_path):
    (tmp_path / "c.toml").write_text(CONFIG)
    words = ["--set", "cluster.workers=2", "--set", "cluster.step_floor_ms=[10, 20]"]
    bsp, asp = paceline("sim", "--train", "c.toml", *words, "--compare", "bsp,asp", "--seeds", 3, "--json").json[
        "policies"
    ]
    assert asp["test_accuracy"] > bsp["test_accuracy"] - 0.02
    assert asp["staleness"]["max"] > 0


@pytest.mark.parametrize(
    "words, where",
    [
        (["--cluster", "uneven5"], "--cluster"),
        (["--cluster", "uneven4", "--workers", "3"], "--workers"),
        (["--workers", "2", "--seeds", "0"], "--seeds"),
        (["--workers", "0"], "--workers"),
        (["--workers", "1000001"], "--workers"),
        (["--workers", "2", "--compare", "elastic_bsp,bsp,elastic_bsp:15"], "--compare"),
        (["--workers", "2", "--steps", "0"], "--steps"),
        (["--workers", "2", "--seconds", "-1"], "--seconds"),
        (["--workers", "2", "--seconds", "nan"], "--seconds"),
        (["--workers", "2", "--steps", "5", "--seconds", "5"], "--seconds"),
        (["--workers", "2", "--compare", "bsp,bps"], "--compare"),
        (["--workers", "2", "--set", "train.samples=3"], "--set"),
        (["--validate"], "--validate"),
    ],
)
def test_wrong_words(refused, words, where):
    assert where in refused(2, "sim", *words)["where"]


@pytest.mark.parametrize(
    "words, where, fix",
    [
        (["--set", "run.dir=elsewhere"], "--set", "leave it out"),
        (["--set", "sync.policy=ssp:3"], "--set", "--compare ssp:3"),
        (["--set", "code.scheme=frc:s=1"], "--set", "--compare frc:s=1"),
        (["--set", "cluster.trust=owner"], "--set", "leave it out"),
        (["--cluster", "uneven4", "--set", "cluster.workers=3"], "--set", "--cluster"),
        (["--workers", "2", "--set", "cluster.workers=3"], "--set", "--workers"),
        (["--workers", "2", "--set", "cluster.step_floor_ms=[1, 2]"], "--set", "--cluster"),
    ],
)
def test_a_setting_that_the_simulator_does_not_read_is_refused(refused, tmp_path, words, where, fix):
    (tmp_path / "c.toml").write_text(CONFIG)
    error = refused(2, "sim", "--train", "c.toml", *words)
    assert error["where"] == where and fix in error["fix"], error
    assert words[-1].split("=")[0] in error["what"]


def test_a_configuration_with_a_code_is_trained_under_what_is_compared(paceline, tmp_path):
    words = ["sim", "--train", "c.toml", "--compare", "bsp,asp", "--json"]
    (tmp_path / "c.toml").write_text(CONFIG)
    plain = paceline(*words).json
    (tmp_path / "c.toml").write_text(CONFIG + '[sync]\npolicy = "bsp"\n[code]\nscheme = "uncoded"\n')
    coded = paceline(*words).json
    for a, b in zip(plain["policies"], coded["policies"]):
        assert a["decisions_sha256"] == b["decisions_sha256"]


def test_the_configuration_is_the_cluster_and_may_be_set(paceline, tmp_path):
    (tmp_path / "c.toml").write_text(CONFIG)
    out = paceline(
        "sim",
        "--train",
        "c.toml",
        "--set",
        "cluster.workers=2",
        "--set",
        "cluster.servers=3",
        "--set",
        "cluster.step_floor_ms=[10, 20]",
        "--set",
        "train.samples=960",
        "--compare",
        "asp",
        "--json",
    ).json
    assert (out["workers"], out["servers"]) == (2, 3)
    assert out["policies"][0]["steps"] == [20, 10]


@pytest.mark.parametrize("option", ["--report", "--cluster", "--train", "--compare"])
def test_an_empty_word_is_not_one_left_out(refused, option):
    assert refused(2, "sim", "--workers", 2, option, "")["where"] == option


@pytest.mark.parametrize("option", ["--seed", "--seeds", "--workers", "--steps", "--jobs"])
@pytest.mark.parametrize("value", ["-1", "1.5", "x", "99999999999999999999"])
def test_a_number_that_cannot_be_one(refused, option, value):
    error = refused(2, "sim", f"{option}={value}")
    assert error["where"] == option and value in error["what"]


def test_missing_files(refused):
    assert "no.json" in refused(3, "sim", "--cluster", "no.json")["what"]
    assert "no.toml" in refused(2, "sim", "--train", "no.toml")["where"]
    refused(5, "sim", "--workers", 2, "--steps", 5, "--report", "no/such/folder/r.html")


def test_a_bad_cluster_is_refused_with_line_and_field(refused, tmp_path):
    (tmp_path / "c.json").write_text('{"name": "x",\n "workers": [\n  {"step": -1}]}\n')
    error = refused(2, "sim", "--cluster", "c.json")
    assert error["where"].startswith("c.json:3") and "workers[0].step" in error["what"]


def test_a_torn_record_is_refused_with_its_line(paceline, refused, tmp_path):
    paceline(*SIM, "--compare", "bsp", "--decisions", "d.jsonl")
    whole = (tmp_path / "d.jsonl").read_bytes()
    lines = whole.count(b"\n")
    (tmp_path / "d.jsonl").write_bytes(whole[:-20])
    error = refused(3, "sim", "--cluster", "d.jsonl")
    assert error["where"] == f"d.jsonl:{lines}" and "torn" in error["what"]
    (tmp_path / "d.jsonl").write_bytes(whole[: whole.rindex(b"\n", 0, -1) + 1])
    assert paceline("sim", "--cluster", "d.jsonl").code == 0


def test_a_failure_says_when_and_who(refused, tmp_path):
    (tmp_path / "c.json").write_text('{"workers": [{"step": 1, "leaves": 5}, {"step": 1, "dies": 7}]}')
    error = refused(4, "sim", "--cluster", "c.json", "--compare", "asp", "--seed", 3)
    assert error["where"] == "c, asp, seed 3" and "leaves" in error["fix"]
    for words in (
        "after 7.0 s of virtual time",
        "no worker is left",
        "worker 0 at 5.0 s (step",
        "worker 1 at 7.0 s (step",
    ):
        assert words in error["what"], error
    (tmp_path / "c.json").write_text('{"workers": [{"step": 1}], "network": {"latency": 100}}')
    error = refused(4, "sim", "--cluster", "c.json", "--compare", "asp")
    assert "worker 0 missing" in error["what"] and "latency" in error["fix"]


def test_a_policy_that_fails_leaves_the_others_their_metrics(paceline, refused, tmp_path):
    """All workers leave after 70 s. Only the code is not done by then, because it computes each batch twice."""
    (tmp_path / "c.json").write_text('{"workers": [{"step": 1, "leaves": 70, "count": 4}]}')
    words = ["sim", "--cluster", "c.json", "--steps", 50, "--compare"]
    out = paceline(*words, "bsp,grouped:s=1,asp", "--json", "--report", "r.html").json
    assert [policy["policy"] for policy in out["policies"]] == ["bsp", "asp"]
    assert [failed["policy"] for failed in out["failed"]] == ["grouped:s=1,d=2"]
    assert out["failed"][0]["error"]["code"] == 4
    assert "no worker is left" in out["failed"][0]["error"]["what"]
    assert "No metrics of grouped" in (tmp_path / "r.html").read_text()
    assert "no metrics of grouped" in paceline(*words, "bsp,grouped:s=1").out
    refused(4, *words, "grouped:s=1")


def test_files_are_tried_before_the_work_that_is_for_them(refused, tmp_path):
    long = ["sim", "--workers", 4, "--steps", 10**8, "--compare", "bsp"]
    assert "no/where/r.html" in refused(5, *long, "--report", "no/where/r.html")["where"]
    (tmp_path / "file").write_text("mine")
    refused(5, *long, "--decisions", "file", "--report", "no/where/r.html")
    assert (tmp_path / "file").read_text() == "mine"


def test_the_first_seed_is_the_configurations(paceline, tmp_path):
    (tmp_path / "c.toml").write_text("[run]\nseed = 7\n" + CONFIG)
    words = ["sim", "--train", "c.toml", "--compare", "bsp", "--json"]
    assert paceline(*words).json["seed"] == 7
    assert paceline(*words, "--set", "run.seed=8").json["seed"] == 8
    assert paceline(*words, "--seed", 9).json["seed"] == 9


def test_a_target_that_was_never_measured_is_not_missed(paceline, tmp_path):
    (tmp_path / "c.toml").write_text(CONFIG)
    words = ["--train", "c.toml", "--compare", "bsp,asp", "--seconds", 0.05]
    assert paceline("sim", *words).out.count("never measured") == 2


OFFICE = {
    "parameters": 5_000_000,
    "network": {"latency": 0.02, "bandwidth": 12.5e6},
    "workers": [{"step": 0.3, "count": 3}, {"step": 0.9}],
}


def test_a_slow_network_is_seen(paceline, tmp_path):
    """Pushes and models of 20 MB: the network is nearly all there is."""
    (tmp_path / "office.json").write_text(json.dumps(OFFICE))
    words = ["--cluster", "office.json", "--json"]
    out = paceline("sim", *words, "--steps", 8000, "--compare", "bsp").json
    bsp = out["policies"][0]["batches_per_second"]
    joint = 3 / 0.3 + 1 / 0.9
    assert bsp < 0.1 * joint


def test_k_sync_makes_the_pushes_that_its_formula_says(paceline, tmp_path):
    """Dutta et al. 2018: of 8 workers with exponential steps, K of 4 take H(8) - H(4) of their mean."""
    (tmp_path / "c.json").write_text(
        json.dumps({"workers": [{"step": {"distribution": "exponential", "mean": 1}, "count": 8}]})
    )
    out = paceline("sim", "--cluster", "c.json", "--steps", 5000, "--compare", "k_sync:4", "--json").json
    wanted = 4 / sum(1 / left for left in (8, 7, 6, 5))
    assert wanted == pytest.approx(6.30, abs=0.005)
    assert out["policies"][0]["batches_per_second"] == pytest.approx(wanted, rel=0.02)


def test_nobodys_last_slow_step_counts(paceline, tmp_path):
    """The one slow worker may end its last step long after the others have nothing left to do."""
    (tmp_path / "c.json").write_text(json.dumps({"workers": [{"step": 1, "count": 3}, {"step": 50}]}))
    words = ["sim", "--cluster", "c.json", "--json", "--compare"]
    asp = paceline(*words, "asp", "--steps", 40).json["policies"][0]
    assert asp["batches_per_second"] == pytest.approx(3 + 1 / 50, rel=0.03)
    # A push of a code stands for a whole superstep: two steps for all eight partitions.
    (tmp_path / "c.json").write_text(json.dumps({"workers": [{"step": 1, "count": 8}]}))
    bsp, code = paceline(*words, "bsp,frc:s=1", "--steps", 40).json["policies"]
    assert bsp["batches_per_second"] == pytest.approx(8, rel=0.01)
    assert code["batches_per_second"] == pytest.approx(4, rel=0.01)


def test_a_stall_counts_until_the_run_is_cut(paceline, tmp_path):
    workers = [{"step": 1, "count": 3}, {"step": 1, "slow": {"factor": 1000, "from": 100}}]
    (tmp_path / "c.json").write_text(json.dumps({"workers": workers}))
    told = paceline("sim", "--cluster", "c.json", "--compare", "bsp,asp", "--seconds", 1000, "--json").json
    assert [policy["batches_per_second"] for policy in told["policies"]] == pytest.approx([0.4, 3.1], rel=0.02)


@pytest.mark.nightly
def test_preemptions_go_on_or_the_run_is_refused(paceline, tmp_path):
    """The second worker is away half of the time, two thousand times."""
    workers = [{"step": 1000}, {"step": 10, "preempted": {"every": 100, "lasts": 100}}]
    (tmp_path / "c.json").write_text(json.dumps({"workers": workers}))
    words = ["sim", "--cluster", "c.json", "--compare", "asp", "--json"]
    assert paceline(*words, "--seconds", 400_000).json["policies"][0]["steps"][1] == pytest.approx(20_000, rel=0.15)
    assert "--seconds" in paceline(*words, "--steps", 10_000).json["error"]["fix"]


def test_a_long_run_says_how_far_it_is(tmp_path):
    """On a terminal, and in one line."""
    mine, its = pty.openpty()
    words = ["sim", "--workers", "50", "--steps", "10000000", "--compare", "asp"]
    env = os.environ | {"TERM": "xterm"}
    run = subprocess.Popen([PACELINE, *words], cwd=tmp_path, env=env, stdout=subprocess.DEVNULL, stderr=its)
    try:
        said = b""
        while b"% simulating 1 run" not in said:
            assert select.select([mine], [], [], 100)[0], "nothing for 100 s"
            said += os.read(mine, 1000)
        assert said.startswith(b"\r") and b"\n" not in said
    finally:
        run.kill()
        run.wait()
        os.close(mine)
        os.close(its)


def test_a_report_replaces_neither_links_nor_devices(paceline, refused, tmp_path):
    (tmp_path / "old.html").write_text("old")
    (tmp_path / "link.html").symlink_to("old.html")
    paceline("sim", "--workers", 2, "--steps", 5, "--report", "link.html")
    assert (tmp_path / "link.html").is_symlink() and "<html" in (tmp_path / "old.html").read_text()
    os.mkfifo(tmp_path / "pipe")
    refused(5, "sim", "--workers", 2, "--steps", 5, "--report", "pipe")
    assert (tmp_path / "pipe").is_fifo()
