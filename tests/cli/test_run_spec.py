"""Tests that a run's description is saved and read whole. Shell scripts stand in for the workers."""

import json

import pytest
import tomli

# Each key has a value here that is not the default of `train`, and not that of a script.
SETTINGS = {
    "run.seed": 7, "run.dir": "elsewhere", "run.save_timeout": 11, "run.checkpoint_every": 12,
    "run.checkpoint_every_samples": 13, "run.checkpoints": 3, "run.script_seed": 8,
    "data.name": "mnist", "data.path": "/data", "data.ignore": "id", "data.task": "regression",
    "data.validation": 0.25, "data.numeric": "a", "data.categorical": "b", "data.header": False, "data.separator": ";",
    "data.decimal": ",", "data.missing": "-", "data.max_categories": 5, "data.clip_outliers": False,
    "data.date_order": "dmy", "data.encoding": "latin1", "data.image_size": 8, "data.schema": "{}",
    "train.samples": 1000, "train.target_accuracy": 0.5, "train.stop_at_target": True,
    "train.eval_every_samples": 14, "train.evaluate": True,
    "optimizer.lr": 0.25, "optimizer.weight_decay": 0.125, "optimizer.lr_scale": "per_update",
    "optimizer.momentum_scale": "none", "optimizer.schedule.name": "step", "optimizer.schedule.at": [0.5],
    "optimizer.schedule.factor": 0.75, "optimizer.schedule.warmup": 0.25,
    "sync.policy": "ssp:2", "cluster.processor": "cpu",
    "cluster.servers": 3, "cluster.server_hosts": 2, "cluster.attach_timeout": 32,
    "cluster.step_floor_ms": [3, 4], "cluster.start_timeout": 21, "cluster.lost_after": 22, "cluster.hang_after": 31,
    "cluster.give_up_after": 23, "cluster.server_timeout": 24, "cluster.minority_timeout": 25, "cluster.restarts": 0,
    "cluster.join_timeout": 32, "cluster.accept_difference": "data,counter,batch_norm", "run.id": "mine",
    "cluster.election_timeout": 4, "cluster.trust": "owner", "cluster.two_hosts": "first",
    "cluster.token_lifetime": 3600, "cluster.data_machines": 2,
    "cluster.rejoin_timeout": 26, "cluster.main_first": True, "cluster.torchrun_env": True,
}  # fmt: skip
LOCKSTEP = {"sync.split_batches": "on", "sync.merge": True, "sync.compression": "bf16", "sync.take_over": False}
LOCKSTEP |= {"sync.exchange": "tls"}
SGD = {"optimizer.momentum": 0.5, "optimizer.nesterov": True, "optimizer.clip_spikes": 2.5, "train.max_steps": 7}
ADAM = {"optimizer.name": "adamw", "optimizer.beta1": 0.5, "optimizer.beta2": 0.75, "optimizer.eps": 0.125}
ADAM |= {"optimizer.amsgrad": True}
ADAGRAD = {"optimizer.name": "adagrad", "optimizer.lr_decay": 0.5, "optimizer.initial_accumulator_value": 0.25}
RADAM = {"optimizer.name": "radam", "optimizer.decoupled_weight_decay": True}
ADADELTA = {"optimizer.name": "adadelta", "optimizer.rho": 0.5, "optimizer.eps": 1e-8}
RMSPROP = {"optimizer.name": "rmsprop", "optimizer.alpha": 0.5, "optimizer.centered": True}
# The command line sets the first five in other ways, a script has no train.epochs, and a code excludes other keys.
OTHERS = {
    "run.resume",
    "model.name",
    "model.program",
    "model.script",
    "cluster.workers",
    "train.epochs",
    "code.scheme",
}
OTHERS |= {"cluster.min_machines"}  # With more than one machine the run would wait.
OTHERS |= {"train.batch_size"}  # A script allows only 1.
# A script has no table. tests/e2e/test_tables.py resumes one.
OTHERS |= {"data.target", "data.validation_path", "data.validation_target", "data.prepared"}
OTHERS |= {"data.partitions"}  # tests/e2e/test_partitioned_faults.py resumes partitioned data.
OTHERS |= {"sync.exact", "sync.force_sharing"}  # They exclude merges.
OTHERS |= {"train.patience", "model.init_from"}  # They are not for scripts. See tests/e2e/test_early_stopping.py.
SHELL = {"PACELINE_PYTHON": "/bin/sh"}


def flatten(table, prefix=""):
    keys = {}
    for name, value in table.items():
        keys |= flatten(value, f"{prefix}{name}.") if isinstance(value, dict) else {prefix + name: value}
    return keys


def newest_spec(runs):
    return flatten(tomli.loads((runs / "latest/config.toml").read_text()))


def test_the_round_trip_covers_every_key(paceline):
    keys = {key["key"] for key in paceline("check", "--keys", "--json").json}
    assert keys == {*SETTINGS, *SGD, *ADAM, *ADAGRAD, *RADAM, *ADADELTA, *RMSPROP, *LOCKSTEP, *OTHERS}


def test_adadelta_has_the_eps_of_pytorch(paceline, tmp_path):
    (tmp_path / "run.toml").write_text('[train]\nsamples = 64\n[optimizer]\nname = "adadelta"\n')
    assert tomli.loads(paceline("check", "run.toml", "--json").json["toml"])["optimizer"]["eps"] == 1e-6


@pytest.mark.parametrize(
    "settings",
    [SETTINGS | SGD, SETTINGS | ADAGRAD, LOCKSTEP]
    + [pytest.param(SETTINGS | rule, marks=pytest.mark.full) for rule in (ADAM, RADAM, ADADELTA, RMSPROP)],
    ids=["sgd", "adagrad", "lockstep", "adam", "radam", "adadelta", "rmsprop"],
)
def test_a_resumed_script_keeps_every_key_but_the_paths(paceline, tmp_path, settings):
    (tmp_path / "train.sh").write_text("exit 1")
    runs = tmp_path / settings.get("run.dir", "runs")
    options = [word for key, value in settings.items() for word in ("--set", f"{key}={json.dumps(value)}")]
    paceline("run", "-np", 2, *options, "train.sh", "--epochs", 3, env=SHELL)
    first, folder = newest_spec(runs), (runs / "latest").resolve()
    assert first.items() >= (settings | {"cluster.workers": 2, "model.script": "train.sh"}).items()
    assert "--epochs" not in (folder / "config.toml").read_text(), "arguments may hold secrets"
    assert first["cluster.start_timeout"] == settings.get("cluster.start_timeout", 7200)

    paceline("run", "--resume", folder, "train.sh", "--epochs", 3, env=SHELL)
    assert newest_spec(tmp_path / "runs") == first | {"run.resume": str(folder), "run.dir": "runs", "data.path": ""}
    assert (folder / ".gitignore").read_text() == "*\n" and not folder.stat().st_mode & 0o077

    done = paceline(
        "run",
        "--resume",
        folder,
        "--set=sync.policy=" if first["sync.policy"] else "--sync=bsp",
        "train.sh",
        env=SHELL,
    )
    assert done.code == 2 and ("needs --sync" if "train.max_steps" in first else "leave out --sync") in done.err
    done = paceline("train", "--resume", folder)
    assert done.code == 2 and "paceline run --resume" in done.err


@pytest.mark.full
def test_a_worker_program_finds_the_run_and_its_data_from_any_folder(paceline, tmp_path):
    worker = tmp_path / "worker.sh"
    worker.write_text(f'#!/bin/sh\ncd /\ncp "$1/config.toml" "{tmp_path}/seen.toml"\nexit 1\n')
    worker.chmod(0o755)
    (tmp_path / "run.toml").write_text(
        'model.program = "./worker.sh"\ndata.path = "data"\ntrain = { samples = 1, evaluate = false }\n'
        "cluster = { workers = 1, restarts = 0 }\n"
    )
    paceline("train", "run.toml")
    assert tomli.loads((tmp_path / "seen.toml").read_text())["data"]["path"] == str(tmp_path.resolve() / "data")


@pytest.mark.parametrize(
    "option", ["--exact", "--set=sync.force_sharing=true", "--code=lowrank", "--sync=bsp", "--exchange=collective"]
)
def test_merge_refuses_a_way_without_merges(paceline, tmp_path, option):
    (tmp_path / "train.sh").touch()
    done = paceline("run", "--merge", option, "train.sh", env=SHELL)
    assert done.code == 2 and "merges" in done.err and option.partition("=")[0] in done.err
