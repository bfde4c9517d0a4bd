"""Processes that are stopped and killed: the run goes on, or ends and says why; nobody is left."""

import fcntl
import os
import signal
import subprocess

import pytest
from conftest import BIN, DEADLINE, ENDLESS, HELD, QUICK, hear_ctrl_c, send, wait_for


@pytest.mark.full
@pytest.mark.parametrize("policy", ["ssp:3"])
def test_a_killed_worker_is_missed_at_once_and_the_others_finish(train, policy):
    run = train(policy, **HELD, cluster__restarts=0)
    run.wait_for_pushes(30)
    os.kill(run.pid("worker", 1), signal.SIGKILL)
    summary = run.finish()
    assert summary["exit"] == "ok"
    assert summary["samples"] == 1920
    (failure,) = summary["failures"]
    assert (failure["role"], failure["rank"], failure["signal"]) == ("worker", 1, 9)
    assert failure["cause"] == "signal"
    assert "worker 1" in run.errors() and "SIGKILL" in run.errors()
    assert "silent" not in failure["text"], "its connection broke, long before a heartbeat could tell"
    events = [d["event"] for d in run.decisions()]
    assert {d["push"][0] for d in run.decisions()[events.index("left") :] if d["event"] == "pushed"} == {0, 2}
    assert run.left_over() == []


@pytest.mark.parametrize("number", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.full)])
def test_a_killed_worker_is_started_again_and_one_that_is_told_to_leave_is_not(train, number):
    run = train("asp", **ENDLESS)
    run.wait_for_pushes(10)
    os.kill(run.pid("worker", 1), number)
    wait_for("the screen to say so", lambda: "worker 1 " in run.errors())
    if number == signal.SIGKILL:
        pushed = len(run.decisions())
        wait_for(
            "its next push",
            lambda: any(d["event"] == "pushed" and d["push"][0] == 1 for d in run.decisions()[pushed:]),
        )
    send(run)
    assert run.end() == 130
    assert len(run.summary()["failures"]) == int(number == signal.SIGKILL), run.errors()
    assert run.summary()["leases_lost"] == int(number == signal.SIGKILL)


@pytest.mark.parametrize(
    "role, sentence", [("coordinator", "another one takes over"), ("server", "goes on from the newest model")]
)
def test_a_death_changes_no_bit(train, role, sentence):
    whole = train("bsp", **QUICK, optimizer__momentum=0.9).finish()
    run = train("bsp", **HELD, optimizer__momentum=0.9)
    run.wait_for_pushes(30)
    os.kill(run.pid(role), signal.SIGKILL)
    subprocess.run([BIN / "paceline", "status", run.folder()], stdout=subprocess.DEVNULL, check=True)  # at any moment
    summary = run.finish()
    assert sentence in run.errors()
    assert summary["param_sha256"] == whole["param_sha256"]
    assert [failure["role"] for failure in summary["failures"]] == [role]
    assert summary["ledger"]["lost"] == 0 and (summary["ledger"]["again"]["server"] > 0) == (role == "server")
    assert run.left_over() == []


@pytest.mark.full
@pytest.mark.parametrize("role", ["server", "coordinator"])
def test_a_frozen_process_is_replaced(train, role):
    """As one that waits for a disk that does not answer."""
    run = train("bsp", **HELD, cluster__server_timeout=4)
    run.wait_for_pushes(20)
    os.kill(run.pid(role), signal.SIGSTOP)
    summary = run.finish()
    assert summary["samples"] == 1920 and summary["ledger"]["lost"] == 0
    assert [failure["role"] for failure in summary["failures"]] == [role]
    assert run.left_over() == []


@pytest.mark.full
def test_without_a_server_the_run_goes_on_from_its_newest_checkpoint(train):
    run = train("bsp", **HELD, run__checkpoint_every=0, run__checkpoint_every_samples=960)
    run.wait_for_pushes(3 * HELD["hold"])  # These have 1,560 samples.
    wait_for("a checkpoint", lambda: list(run.folder().glob("checkpoints/*.json")))
    os.kill(run.pid("server", 1), signal.SIGKILL)
    summary = run.finish()
    assert "goes on from the newest model" in run.errors()
    assert summary["samples"] == 1920
    assert 0 < summary["ledger"]["again"]["server"] < 1000
    assert [failure["role"] for failure in summary["failures"]] == ["server"]
    assert run.left_over() == []


@pytest.mark.full
@pytest.mark.parametrize("role", ["server", "coordinator"])
def test_a_server_or_coordinator_that_never_comes_back_ends_the_run_and_is_named(train, role):
    run = train("bsp", **ENDLESS, cluster__restarts=0)
    run.wait_for_pushes(10)
    os.kill(run.pid(role), signal.SIGKILL)
    assert run.end() == 4
    assert role in run.errors() and "SIGKILL" in run.errors()
    assert f"{role}-0.log" in run.errors()
    assert "the last line of its log" not in run.errors(), "a line of a log where all went well explains nothing"
    assert run.summary()["exit"] == "process"
    assert run.left_over() == []


@pytest.mark.full
@pytest.mark.parametrize("number, code", [(signal.SIGTERM, 143)])
def test_a_signal_in_mid_step_ends_all_at_once(train, number, code):
    run = train("bsp", **QUICK, hold=0)
    wait_for("training to begin", lambda: "training begins" in run.log("coordinator"))
    send(run, number)
    assert run.end() == code
    assert run.summary()["steps"] == [0, 0, 0]
    assert run.left_over() == []
    assert run.summary()["exit"] == ("interrupted" if code == 130 else "terminated")


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_signal_before_the_run_has_a_folder_is_no_failure(tmp_path, number, code):
    reader, writer = os.pipe()
    words = [BIN / "paceline", "train", "/dev/stdin"]
    process = subprocess.Popen(words, stdin=reader, stderr=subprocess.PIPE, cwd=tmp_path, preexec_fn=hear_ctrl_c)
    os.close(reader)
    with open(writer, "wb", buffering=0) as config:
        config.write(b"#" * 2 * fcntl.fcntl(config, fcntl.F_GETPIPE_SZ))  # It returns once the command reads.
        process.send_signal(number)
        _, errors = process.communicate(timeout=DEADLINE)
    assert (process.returncode, errors) == (code, b"")


@pytest.mark.full
def test_ctrl_c_before_training_begins(train, tmp_path):
    """A full pipe holds the command at its first line: the run has a folder then, and no process yet."""
    os.mkfifo(tmp_path / "errors")
    with open(tmp_path / "errors", "r+b", buffering=0) as errors:
        size = errors.write(bytes(fcntl.fcntl(errors, fcntl.F_GETPIPE_SZ)))
        run = train("bsp", wrap=["sh", "-c", 'exec "$@" 2>"$0"', errors.name], **ENDLESS)
        run.folder()
        os.killpg(run.process.pid, signal.SIGINT)  # as a terminal does
        errors.read(size)
        assert run.end() == 130
    assert run.left_over() == []
    assert run.summary()["steps"] in ([], [0, 0, 0])


@pytest.mark.full
def test_what_a_program_of_ones_own_prints_goes_to_its_log(train, tmp_path):
    program = tmp_path / "talkative"
    program.write_text(f'#!/bin/sh\necho hello\nexec "{BIN}/quick_worker" "$@"\n')
    program.chmod(0o755)
    run = train("bsp", **HELD, model__program=program)
    run.wait_for_pushes(10)
    for role, rank in [("worker", 1), ("evaluator", 0)]:
        files = f"/proc/{run.pid(role, rank)}/fd"
        assert os.readlink(f"{files}/1") == os.readlink(f"{files}/2")
        assert "hello" in run.log(role, rank).splitlines()
    assert run.finish()["failures"] == []


@pytest.mark.full
def test_programs_that_are_no_workers_are_not_waited_for(train):
    run = train("bsp", model__program="/bin/true")
    assert run.end() == 4
    assert "no worker is left; worker" in run.errors() and "exit code 0" in run.errors()
