"""Every command: help that begins with an example, one JSON value, the exit codes of the contract."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from conftest import PACELINE, commands_in

ROOT = Path(__file__).resolve().parents[2]
COMMANDS = [
    "train",
    "run",
    "join",
    "predict",
    "demo",
    "check",
    "partition",
    "watch",
    "status",
    "stop",
    "remove",
    "revoke",
    "doctor",
    "completion",
    "runs",
    "fetch",
    "report",
    "list",
    "sim",
    "zipline",
    "code",
]


def test_help_fits_a_screen_and_begins_with_what_paceline_is(paceline):
    done = paceline("--help")
    lines = done.out.splitlines()
    assert done.code == 0 and done.err == ""
    what, examples, *_ = done.out.split("\n\n")
    assert what.startswith("Paceline is a parameter server")
    assert examples.startswith("Examples:\n  paceline train ") and "\n  paceline run " in examples
    assert len(lines) <= 24 and max(map(len, lines)) <= 80
    assert commands_in(done.out) == COMMANDS, "what train starts is not for people"


@pytest.mark.parametrize("command", COMMANDS)
def test_help_of_each_command(paceline, command):
    done = paceline(command, "--help")
    assert done.code == 0
    label, example, *_ = done.out.splitlines()
    assert label == "Example:" and f"paceline {command}" in example
    assert f"Usage: paceline {command} [OPTIONS]" in done.out


@pytest.mark.parametrize("words", [[], ["train"], ["sim"]])
def test_help_is_also_a_command(paceline, words):
    done = paceline("help", *words)
    assert (done.code, done.out) == (0, paceline(*words, "--help").out)


def test_help_may_follow_options_and_has_the_main_ones_first(paceline):
    _example, _doc, usage, first, *_ = paceline("run", "-np", "2", "--help").out.split("\n\n")
    assert usage == "Usage: paceline run [OPTIONS] SCRIPT [ARGS...]"
    assert first.startswith("Main options:") and "--sync" in first and "--code" in first


def test_a_script_gets_all_later_words_and_our_options_among_them_get_a_warning(paceline, tmp_path):
    (tmp_path / "echo.sh").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "echo.sh").chmod(0o700)
    words = "--help -np 2 [1,2] --job= --code x -- --sync=ssp:3"
    done = paceline("run", "--verbose", "--set=run.seed=7", "--no-python", "echo.sh", *words.split())
    assert done.out == f"{words}\n"
    assert "warning: echo.sh gets -np, --sync. Put" in done.err
    assert "run.seed = 7" in done.err and "worker 0 starts" in done.err and "worker 0 has ended" in done.err


def test_without_words_it_shows_help_and_fails(paceline):
    done = paceline()
    assert done.code == 2 and "paceline run" in done.out


def test_version(paceline):
    assert re.fullmatch(r"paceline \d+\.\d+\.\d+\n", paceline("--version").out)


def test_the_program_does_not_link_libtorch():
    """LibTorch would make every command start slowly, and the wheel does not have it."""
    libraries = subprocess.run(["ldd", PACELINE], capture_output=True, text=True, check=True).stdout
    assert "libtorch" not in libraries and "libc10" not in libraries


def test_a_command_whose_program_is_not_built_says_so(tmp_path):
    alone = shutil.copy(PACELINE, tmp_path)
    done = subprocess.run([alone, "sim", "--json"], capture_output=True, text=True)
    assert done.returncode == 5
    assert json.loads(done.stdout)["error"]["fix"] == "build it: make install"


def test_policies(paceline):
    entries = paceline("list", "policies", "--json").json
    assert {"bsp", "asp", "ssp", "dssp", "dssp_literal", "elastic_bsp"} <= {e["name"] for e in entries}
    table = paceline("list", "policies").out
    for entry in entries:
        assert list(entry) == ["name", "spec", "example", "doc", "source", "file"]
        assert all(entry.values())
        assert (ROOT / entry["file"]).is_file()
        assert entry["spec"] in table and entry["source"] in table


def test_every_example_of_a_policy_is_one(paceline, tmp_path):
    (tmp_path / "a.toml").write_text("train.samples = 10\n")
    for entry in paceline("list", "policies", "--json").json:
        done = paceline("check", "a.toml", "--sync", entry["example"])
        assert done.code in (0, 3), done.err  # 3: the data set is not installed here
        assert f'policy = "{entry["example"]}"' in done.out


def test_models_and_data_sets(paceline):
    models = {m["name"]: m for m in paceline("list", "models", "--json").json}
    data = {d["name"]: d for d in paceline("list", "datasets", "--json").json}
    assert models["lenet"]["parameters"] == 61706
    assert models["resnet20"]["parameters"] == 269722  # He et al.: 0.27 M
    assert data["fashion_mnist"]["train_samples"] == 60000
    for entry in [*models.values(), *data.values()]:
        assert (ROOT / entry["file"]).is_file() and entry["doc"] and entry["source"]
    assert all(m["data"] in data for m in models.values())
    assert all(name in paceline("list", "models").out for name in models)
    assert all(name in paceline("list", "datasets").out for name in data)


@pytest.mark.parametrize(
    "words, near",
    [
        (["trian"], "train"),
        (["lisst"], "list"),
        (["zip-line"], "zipline"),
        (["list", "models", "--jsno"], "--json"),
        (["check", "a.toml", "--sycn=bsp"], "--sync"),
        (["check", "--set", "optimizer.learning_rate=0.1", "--data", "a.csv"], "optimizer.lr"),
        (["train", "--learning-rate", "0.1"], "--lr"),
        (["run", "--nproc-per-node", "2", "train.py"], "-np"),
    ],
)
def test_a_word_misspelt_finds_the_right_one(refused, words, near):
    assert f"did you mean {near}?" in refused(2, *words)["fix"]


@pytest.mark.parametrize(
    "words",
    [
        ["qwerty"],
        ["--qwerty"],
        ["check"],
        ["zipline"],
        ["report"],
        ["list", "models", "extra"],
        ["check", "a.toml", "b.toml"],
        [""],
        ["list"],
        ["list", "runs"],
    ],
)
def test_a_wrong_command_line(refused, words):
    refused(2, *words)


@pytest.mark.parametrize(
    "words, sentence",
    [
        (
            ["join", "host:1/token", "--no-listen", "--listen", "7077"],
            "--no-listen: a machine that does not listen has no address",
        ),
        (["join", "host:1/token", "--listen", "a:b"], "--listen: 'a:b' is not a valid [ADDRESS:]PORT"),
        (["join", "host:1/token", "--advertise", "0.0.0.0:7077"], "--advertise: other machines cannot dial"),
        (["run", "--on=-oProxyCommand=x", "train.py"], "expected [USER@]HOST[:PORT]"),
        (["run", "--env", "HOME", "train.py"], "are only for SSH"),
        (["run", "--on=ray", "--resume", "auto", "train.py"], "--resume: Ray's nodes do not see"),
        (["run", "--job=", "a", "train.py"], "--job: a value is missing"),
        (["run", "-np", "two", "train.py"], "--workers: expected an integer"),
        (["run", "--", "--sync", "bsp", "train.py"], "--sync: this option comes too late; put it before '--'"),
        (["run", "a.toml"], "type: paceline train a.toml"),
        (["train", "a.py"], "type: paceline run a.py"),
        (["train", "a.csv"], "type: paceline train --data a.csv"),
        (["status", "-"], "expected ADDRESS:PORT/TOKEN"),
    ],
)
def test_a_wrong_argument(paceline, words, sentence):
    done = paceline(*words)
    assert (done.code, sentence in done.err) == (2, True), done.err


def test_an_option_without_its_value(paceline):
    done = paceline("status", "--dir")
    assert done.code == 2 and done.err.startswith("paceline: --dir: a value is missing; see: ")


def run_echo(paceline, folder, *options, **variables):
    """Runs a script that prints its worker's settings."""
    (folder / "echo.sh").write_text('#!/bin/sh\necho "$PACELINE_WORKER"\n')
    (folder / "echo.sh").chmod(0o700)
    return paceline("run", "-np", "1", *options, "--no-python", "echo.sh", env=variables)


def test_an_unknown_variable_of_ours_gets_one_warning(paceline, tmp_path):
    done = run_echo(paceline, tmp_path, PACELINE_WORKERS="4", PACELINE_TORCH="/opt/libtorch")
    assert done.out and done.err.count("PACELINE_") == 1
    assert "warning: the environment variable PACELINE_WORKERS has no effect" in done.err
    assert "PACELINE_WORKERS" not in (tmp_path / "runs/latest/logs/coordinator-0.log").read_text()


def test_each_new_run_of_a_script_draws_a_seed_unless_it_is_given(paceline, tmp_path):
    def seeds(*options, variable=""):
        settings = json.loads(run_echo(paceline, tmp_path, *options, PACELINE_SEED=variable).out)
        return settings["seed"], settings["script_seed"]

    first, second = seeds(), seeds()
    assert first[0] == second[0] == 1 and first[1] != second[1]
    assert f"script_seed = {second[1]}\n" in (tmp_path / "runs/latest/config.toml").read_text()
    assert seeds("--set=run.seed=7", variable="9") == (7, 0) and seeds(variable="9") == (9, 0)
    assert "PACELINE_SEED: expected an integer" in run_echo(paceline, tmp_path, PACELINE_SEED="x").err


def test_what_cannot_be_printed_is_not_done():
    with open("/dev/full", "w") as full:
        done = subprocess.run([PACELINE, "list", "models"], stdout=full, stderr=subprocess.PIPE, text=True)
    assert done.returncode == 5 and "standard output" in done.stderr
