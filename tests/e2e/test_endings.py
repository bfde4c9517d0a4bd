"""However a run ends, its model is kept, and no process is left."""

import os
import pathlib
import resource
import signal
import subprocess
import tempfile

import pytest
from conftest import BIN, ENDLESS, HELD, processes_of, wait_for


@pytest.mark.parametrize(
    "number, code",
    [
        (signal.SIGINT, 130),
        *(pytest.param(number, 143, marks=pytest.mark.full) for number in (signal.SIGHUP, signal.SIGUSR1)),
    ],
)
def test_a_signal_to_all_processes_ends_the_run_with_its_model(train, number, code):
    """Ctrl+C, a service manager's SIGTERM, a closing terminal and a scheduler's warning reach every process of the
    run.
    """
    run = train("bsp", **ENDLESS)
    run.wait_for_pushes(10)
    os.killpg(run.process.pid, number)
    assert run.end() == code
    assert run.saved() == "last.safetensors"
    assert run.left_over() == []


@pytest.mark.full
def test_a_coordinator_that_dies_while_the_run_stops_costs_no_model(train):
    run = train("bsp", **ENDLESS)
    run.wait_for_pushes(10)
    coordinator = run.pid("coordinator")
    os.kill(coordinator, signal.SIGSTOP)  # so it does not hear
    os.kill(run.process.pid, signal.SIGTERM)
    wait_for("the agent to stop", lambda: "stopping" in run.errors())
    os.kill(coordinator, signal.SIGKILL)
    assert run.end() == 143
    assert run.saved() == "last.safetensors"


@pytest.mark.full
def test_the_last_worker_gone_ends_the_run_with_its_model(train):
    run = train("elastic_bsp", **ENDLESS, cluster__restarts=0)
    run.wait_for_pushes(10)
    for rank in range(3):
        os.kill(run.pid("worker", rank), signal.SIGKILL)
    assert run.end() == 4
    assert run.saved() == "last.safetensors"
    assert len(run.summary()["failures"]) == 3


@pytest.mark.full
def test_a_run_under_nohup_outlives_its_terminal(train):
    run = train("bsp", **HELD, ignored=[signal.SIGHUP])
    run.wait_for_pushes(10)
    os.killpg(run.process.pid, signal.SIGHUP)
    assert run.finish()["failures"] == []
    assert run.saved() == "final.safetensors"


@pytest.mark.full
def test_a_full_disk_costs_the_diaries_and_not_the_run(train):
    """Here no file may grow beyond 40 kB, as on a disk that is full. The model has 32 kB."""
    run = train("bsp", **HELD, model__name="softmax", train__samples=4000, limits={resource.RLIMIT_FSIZE: 40_000})
    summary = run.finish()
    assert summary["samples"] == 4000 and run.saved() == "final.safetensors"
    assert summary["left_out"]["decisions.jsonl"] > 0
    assert run.errors().count("cannot write decisions.jsonl") == 1
    assert run.decisions(), "what is there is whole"


@pytest.mark.full
def test_the_older_checkpoint_gives_way_on_a_full_disk(train, tmp_path):
    """A disk with room for two checkpoints and a half."""
    disk = tmp_path / "0/runs"
    disk.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1400k", "tmpfs", disk], check=True)
    try:
        run = train("bsp", **HELD, run__checkpoint_every_samples=240)
        assert run.finish()["samples"] == 1920 and run.saved() == "final.safetensors"
        assert run.log("coordinator").count("a checkpoint is in") > 3
        assert "cannot" not in run.log("coordinator")
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


@pytest.mark.full
def test_a_disk_that_is_read_only_for_a_while(train):
    """Meanwhile the coordinator dies, and the next one can make none of its files."""
    run = train("bsp", **ENDLESS, run__checkpoint_every_samples=240)
    folder = run.folder()
    first = wait_for("a checkpoint", lambda: set(folder.glob("checkpoints/*.json")))
    subprocess.run(["mount", "--bind", folder, folder], check=True)
    try:
        subprocess.run(["mount", "-o", "remount,bind,ro", folder], check=True)
        wait_for("the run to say so", lambda: "without a new checkpoint" in run.errors())
        os.kill(run.pid("coordinator"), signal.SIGKILL)
        wait_for("the next one", lambda: run.must_live() or "cannot write decisions.jsonl" in run.errors())
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)
    wait_for("checkpoints again", lambda: not first & set(folder.glob("checkpoints/*.json")))
    run.process.terminate()
    assert run.end() == 143 and run.saved() == "last.safetensors"


@pytest.mark.full
def test_helpers_of_a_worker_end_with_the_run(train, tmp_path):
    """Data loaders, say: also those that left their process group and their parent."""
    program = tmp_path / "with_helpers"
    program.write_text(f'#!/bin/sh\nsetsid -f tail -f /dev/null "$1"\nexec "{BIN}/quick_worker" "$@"\n')
    program.chmod(0o755)
    run = train("bsp", **ENDLESS, model__program=program)
    run.wait_for_pushes(10)
    wait_for(
        "7 processes of the run, and a helper of each worker and the evaluator",
        lambda: len(processes_of(run.folder())) == 11,
    )
    run.process.kill()
    run.process.wait()
    wait_for("all processes to be gone", lambda: not run.left_over())


@pytest.mark.full
def test_what_lies_in_tmp_does_not_keep_a_run_from_starting(train):
    """A pipe of somebody else, in a folder that looks like one of an older run."""
    folder = pathlib.Path(tempfile.mkdtemp(prefix="paceline-", dir="/tmp"))
    os.mkfifo(folder / "lock")
    try:
        train("bsp", train__samples=400).finish()
    finally:
        (folder / "lock").unlink()
        folder.rmdir()


@pytest.mark.full
def test_an_evaluator_that_died_comes_back_and_measures_the_saved_model(train):
    run = train("bsp", **HELD)
    run.wait_for_pushes(10)
    os.kill(run.pid("evaluator"), signal.SIGKILL)
    wait_for("the run to say so", lambda: "evaluator is lost" in run.errors())
    summary = run.finish()
    assert summary["samples"] == 1920
    assert [f["role"] for f in summary["failures"]] == ["evaluator"]
    assert summary["evaluated_version"] == summary["saved_version"] == summary["versions"]
