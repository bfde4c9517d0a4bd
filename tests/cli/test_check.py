"""check: what a configuration says, completed; and each way it can be wrong."""

import re
from pathlib import Path

import pytest
import tomli

FASHION = Path("/usr/share/datasets/fashion-mnist")
CONFIG = """[train]
samples = 150000
target_accuracy = 0.88
[optimizer]
lr = 0.4
schedule = { name = "cosine" }
[cluster]
step_floor_ms = [60, 60, 60, 180]
"""


@pytest.fixture
def config(tmp_path):
    def write(text):
        (tmp_path / "demo.toml").write_text(text)
        return "demo.toml"

    return write


def test_prints_a_configuration_that_says_the_same_again(paceline, config, tmp_path):
    done = paceline("check", config(CONFIG))
    assert done.code == 0, done.err
    completed = tomli.loads(done.out)
    assert completed["train"]["samples"] == 150000
    assert completed["cluster"]["workers"] == 4
    assert completed["data"]["path"] == str(FASHION)
    for word in ("4 workers", "2 servers", "4688 pushes", "109386 parameters", "elastic_bsp"):
        assert word in done.out
    assert paceline("check", config(done.out)).out == done.out


@pytest.mark.parametrize("given, ours", [("DynamicSSP", "dssp"), ("ElasticBSP:4", "elastic_bsp:4")])
def test_a_name_from_the_thesis_gives_the_same_run(paceline, config, given, ours):
    plan = paceline("check", config(CONFIG), "--sync", given, "--json").json
    assert plan["config"]["sync"]["policy"] == ours


def test_json_has_the_plan(paceline, config):
    plan = paceline("check", config(CONFIG), "--set", "train.epochs=0.5", "--sync", "ssp:3", "--json").json
    assert plan["samples"] == 30000 and plan["epochs"] == 0.5 and plan["pushes"] == 938
    assert plan["config"]["sync"]["policy"] == "ssp:3"
    assert plan["config"]["train"]["epochs"] is None
    assert tomli.loads(plan["toml"])["sync"] | {"compression": None} == plan["config"]["sync"]
    assert plan["processes"] == {"coordinator": 1, "servers": 2, "workers": 4, "evaluator": 1}
    assert plan["policy"]["file"] == "paceline/sync/ssp.cc"
    assert plan["memory_bytes"]["servers"] == 80e6 + 4 * plan["parameters"] * (2 + 4 + 1), (
        "model, snapshot, pushes, checkpoint"
    )


@pytest.mark.parametrize(
    "line, where, what",
    [
        ("[trian]\nlr = 1", "demo.toml:9", "[trian]"),
        ("wrokers = 4", "demo.toml:9", "cluster.wrokers"),
        ("workers = 0", "demo.toml:9", "cluster.workers = 0"),
        ("workers = 3", "demo.toml:8", "4 numbers for 3 workers"),
        ("workers = 4\nservers = 2.5", "demo.toml:10", "cluster.servers"),
        ("trust = 1", "demo.toml:9", "cluster.trust"),
        ('trust = "nobody"', "demo.toml:9", "nobody"),
        ('[sync]\npolicy = "eslatic_bsp"', "demo.toml:10", "eslatic_bsp"),
        ('[sync]\npolicy = "dssp:5-3"', "demo.toml:10", "dssp:5-3"),
        ('[sync]\npolicy = "backup:4"', "demo.toml:10", "none of 4 workers"),
        ('[code]\nscheme = "frc:s=1"', "demo.toml:10", "goes with bsp"),
        ('[model]\nname = "cnnn"', "demo.toml:10", "cnnn"),
        ('[data]\nname = "fashion"', "demo.toml:10", "fashion"),
        ('[data]\nname = "cifar10"\n', "demo.toml", "cifar10"),
        ('[model]\nname = "vgg16"', "demo.toml:10", "vgg16"),  # made for larger images
        ("[run]\nseed = -1", "demo.toml:10", "run.seed"),
        ("[run", "demo.toml:9", "TOML"),
        ("workers = 4\nworkers = 4", "demo.toml:10", "TOML"),
    ],
)
def test_what_is_wrong_is_named_with_its_line(refused, config, line, where, what):
    error = refused(2, "check", config(CONFIG + line + "\n"))
    assert what in error["what"]
    assert error["where"] == where


@pytest.mark.parametrize(
    "words, where",
    [
        (["--sync", "sspp:3"], "--sync"),
        (["--code", "frc:s=1", "--sync", "asp"], "--code"),
        (["--code", "frc:s=1", "--set", "sync.policy=asp"], "--code"),
        (["--set", "cluster.workers=0"], "--set cluster.workers"),
        (["--set", "x"], "--set"),
        (["--set", "model.name=x"], "--set model.name"),
        (["--sync", ""], "--sync"),
    ],
)
def test_what_is_wrong_in_an_option_is_named_with_it(refused, config, words, where):
    assert refused(2, "check", config(CONFIG), *words)["where"] == where


def test_the_learning_rate_and_the_batch_size_have_options(refused, paceline, config):
    completed = paceline("check", config(CONFIG), "--lr", "3e-4", "--batch-size", "48", "--json").json["config"]
    assert (completed["optimizer"]["lr"], completed["train"]["batch_size"]) == (3e-4, 48)
    assert refused(2, "train", config(CONFIG), "--batch-size", "0")["where"] == "--batch-size"


def test_the_codec_given_as_a_code_names_both(refused, config):
    fix = refused(2, "check", config(CONFIG), "--code", "lowrank:4")["fix"]
    assert "--compression lowrank:4" in fix and "'lowrank(frc:s=1)'" in fix


def test_a_code_replaces_the_policy_of_the_file(paceline, config):
    def policy_with(code):
        return paceline("check", config(CONFIG), "--code", code, "--json").json["policy"]["spec"]

    assert policy_with("grouped:s=1") == "bsp" != policy_with("none")


def test_a_rank_that_no_layer_has_is_refused(refused, paceline, config):
    words = ["check", config(CONFIG), "--sync", "bsp", "--code"]
    error = refused(2, *words, "lowrank(frc:s=1),rank=5000")
    assert error["where"] == "--code" and "rank=5000" in error["what"]
    most = error["fix"].split()[-1]
    assert refused(2, *words, f"lowrank(frc:s=1),rank={int(most) + 1}")["fix"] == error["fix"]
    assert f"rank={most}" in paceline(*words, f"lowrank(frc:s=1),rank={most}").out


def test_a_model_that_cannot_be_cut_is_refused(refused, paceline, config):
    words = ["check", config(CONFIG), "--set", "model.name=softmax", "--set", "data.name=synthetic"]
    error = refused(2, *words, "--set", "cluster.servers=700")
    assert error["where"] == "--set cluster.servers" and "650 parameters" in error["what"]
    assert paceline(*words, "--set", "cluster.servers=650").code == 0
    # A low-rank code cuts between tensors, and here there are two.
    error = refused(2, *words, "--set", "cluster.servers=3", "--sync", "bsp", "--code", "lowrank(frc:s=1)")
    assert error["where"] == "--set cluster.servers" and "2 tensors" in error["what"]


def test_files_that_are_no_configuration(refused, tmp_path):
    assert refused(2, "check", "none.toml")["where"] == "none.toml"
    assert "folder" in refused(2, "check", tmp_path)["what"]
    (tmp_path / "binary.toml").write_bytes(bytes(range(256)))
    refused(2, "check", "binary.toml")
    (tmp_path / "empty.toml").write_text("")
    assert "budget" in refused(2, "check", "empty.toml")["what"]


def test_a_data_file_that_is_missing_or_cut_short(refused, config, tmp_path):
    folder = tmp_path / "data"
    words = ["check", config(CONFIG), "--set", f"data.path={folder}"]
    error = refused(3, *words)
    assert str(folder) in error["what"] and error["where"] == "--set data.path"
    told = config(CONFIG + f'[data]\npath = "{folder}"\n')
    for command in ("check", "train"):
        assert refused(3, command, told)["where"] == "demo.toml:10"
    folder.mkdir()
    assert "images" in refused(3, *words)["what"]
    for name in (
        "train-images-idx3-ubyte",
        "train-labels-idx1-ubyte",
        "t10k-images-idx3-ubyte",
        "t10k-labels-idx1-ubyte",
    ):
        (folder / name).write_bytes(b"\0\0\10\3")
    refused(3, *words)


def test_the_table_of_keys_is_the_same_in_both_forms(paceline):
    keys = paceline("check", "--keys", "--json").json
    table = paceline("check", "--keys").out
    assert [k["key"] for k in keys] == re.findall(r"^\| `([a-z_.0-9]+)` \|", table, re.M)
    assert {k["key"] for k in keys} >= {"run.seed", "optimizer.schedule.name", "cluster.workers"}


def test_a_scripts_code_may_need_more_workers_than_this_machine_has(paceline, config):
    text = '[model]\nprogram = "python3"\nscript = "a.py"\n[train]\nsamples = 0\nbatch_size = 1\n[sync]\npolicy = ""\n'
    done = paceline("check", config(text + '[code]\nscheme = "grouped:s=1"\n[cluster]\nworkers = 1\n'))
    assert tomli.loads(done.out)["code"]["scheme"] == "grouped:s=1"
    assert done.code == 2 and "paceline run --resume" in done.err, "`train` does not take a script's configuration"
