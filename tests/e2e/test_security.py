"""What a stranger, a machine with the token, and another user of a machine cannot do. paceline/net tests the gateway
by itself.
"""

import contextlib
import hmac
import json
import pathlib
import signal
import stat
import struct
import sys

import pytest
from conftest import BIN, PACELINE
from hosts import ENVIRONMENT
from open_runs import OpenRun

FORGED = "\x1b[2J\x9b\npaceline: forged"
FLOOD = pathlib.Path(__file__).parents[1] / "flood.py"


def ask_with_token(run, question):
    """Sends any bytes as a request from host 2, and returns the body of the answer (docs/reference/wire-format.md)."""
    address, token = run.key.split("/")
    key = hmac.digest(token.encode(), b"paceline tls", "sha256").hex()
    body = question if isinstance(question, bytes) else json.dumps(question).encode()
    client = [
        "openssl",
        "s_client",
        "-quiet",
        "-tls1_3",
        "-psk_identity",
        "paceline",
        "-psk",
        key,
        "-connect",
        address,
    ]
    packet = run.hosts.run(
        2, *client, input=b"PG\1\0" + struct.pack("<I", len(body)) + body, text=False, check=False
    ).stdout
    return json.loads(packet[8:])


def assert_clean(text):
    assert "forged" in text
    assert "\x1b" not in text and "\x9b" not in text and "\npaceline: forged" not in text


def test_the_token_gives_no_power_over_the_run(hosts, tmp_path):
    program = f"--set=model.program={BIN / 'quick_worker'}"
    run = OpenRun(hosts, tmp_path, program)
    run.admit(1, BIN / "quick_worker")
    run.wait_for_steps(0, [0, 1], 5)
    status = ask_with_token(run, {"ask": "status"})
    for question in [{"ask": "stop"}, {"ask": "save"}, {"ask": "revoke"}, {"ask": "remove", "machine": "1"}]:
        assert "owner" in ask_with_token(run, question)["refusal"]["what"]
    for costly in [b"[" * 200_000, json.dumps({"ask": "status"} | dict.fromkeys(range(15_000), 0)).encode()]:
        assert "refusal" in ask_with_token(run, costly)
    stranger = {
        "ask": "join",
        "protocol": status["protocol"],
        "script": "another",
        "name": FORGED,
        "key": "0" * 64,
        "workers": 1,
    }
    assert "refusal" in ask_with_token(run, stranger)
    run.wait_for("the stranger's name", lambda: "forged" in run.errors(0))
    assert_clean(run.errors(0))

    token = json.loads(run.ask(0, "revoke", "--json").stdout)["token"]
    assert "does not know this token" in run.ask(0, "status", run.key, check=False).stderr
    run.ask(0, "status", f"{run.key.split('/')[0]}/{token}")

    refused = run.ask(1, "stop", check=False)
    assert (refused.returncode, "--key FILE" in refused.stderr) == (5, True)
    refused = run.ask(1, "stop", check=False, env=ENVIRONMENT | {"PACELINE_OWNER_KEY": "1" * 64})
    assert (refused.returncode, "key" in refused.stderr) == (5, True)
    run.wait_for_steps(0, [0, 1], 5)
    # Kubernetes mounts a secret in this way.
    (link := tmp_path / "mounted.key").symlink_to(run.run_folder(0) / "owner.key")
    run.ask(1, "stop", "--key", link)
    assert run.exit_codes(0, 1) == [143, 0]
    assert "stopping: the owner asked from" in run.errors(0)
    assert json.loads((run.run_folder(0) / "summary.json").read_text())["failures"] == []


@pytest.mark.full
def test_a_removed_machine_stays_out_and_other_users_learn_no_secret(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path)
    run.admit(1)
    run.admit(2)
    run.wait_for_steps(0, [0, 1, 2], 5)
    watch = hosts.start(1, tmp_path / "watch", PACELINE, "watch", run.key)
    run.wait_for("the page", lambda: "dashboard: http" in (tmp_path / "watch/err").read_text())
    address, token = run.key.split("/")
    owner_key = (run.run_folder(0) / "owner.key").read_text().strip()
    for pid in hosts.pids(0) + hosts.pids(1):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # A command may end now.
            shown = pathlib.Path(f"/proc/{pid}/cmdline").read_text() + pathlib.Path(f"/proc/{pid}/environ").read_text()
            assert token not in shown and owner_key not in shown
    watch.send_signal(signal.SIGINT)
    for path, mode in [
        (run.run_folder(0), 0o700),
        (run.run_folder(1), 0o700),
        (run.run_folder(0) / "owner.key", 0o600),
    ]:
        assert stat.S_IMODE(path.stat().st_mode) == mode
    assert not (run.run_folder(1) / "owner.key").exists()

    removed = run.ask(1, "remove", "10.77.0.3", "--json", env=ENVIRONMENT | {"PACELINE_OWNER_KEY": owner_key})
    new_key = f"{address}/{json.loads(removed.stdout)['token']}"
    assert run.exit_codes(2) != [0]
    assert "removed" in run.errors(2) and new_key.split("/")[1] not in run.errors(2)
    run.wait_for_steps(1, [0, 1], 5)
    for door in (address, "10.77.0.2:7077"):
        run.join(2, key=f"{door}/{token}")
        assert run.exit_codes(2) == [5]
        assert "does not know this token" in run.errors(2)
    assert (
        run.ask(2, "status", "-", input=new_key).stdout
        and run.ask(2, "status", env=ENVIRONMENT | {"PACELINE_JOIN": new_key}).stdout
    )
    run.join(2, key=new_key)
    run.wait_for("its return", lambda: "joined the run" in run.errors(2))


@pytest.mark.full
def test_a_machine_takes_no_program_and_no_path_from_the_run(hosts, tmp_path):
    (program := tmp_path / FORGED).write_text(f'#!/bin/sh\ntouch ran\nexec {BIN / "paceline-worker"} "$@"\n')
    program.chmod(0o755)
    paths = {"model.program": program, "data.path": tmp_path / "data", "run.dir": tmp_path / "0/runs"}
    run = OpenRun(hosts, tmp_path, *(f"--set={key}={json.dumps(str(path))}" for key, path in paths.items()))
    run.join(1)
    assert run.exit_codes(1) == [2]
    assert "-- PROGRAM ARGS" in run.errors(1)
    assert_clean(run.errors(1))
    run.join(1, "--", BIN / "paceline-worker")
    run.wait_for("its steps", lambda: sum(worker["steps"] > 0 for worker in run.status(0).get("workers", [])) == 2)
    assert [path.parent.name for path in tmp_path.glob("*/ran")] == ["0"]
    assert str(tmp_path) not in (run.run_folder(1) / "config.toml").read_text()


@pytest.mark.full
def test_with_trust_in_the_owner_alone_no_other_machine_leads(hosts, tmp_path):
    run = OpenRun(
        hosts, tmp_path, "--trust", "owner", "--set", "cluster.server_hosts=3", "--set", "cluster.minority_timeout=12"
    )
    run.join(1, "--set", "cluster.trust=all")
    assert run.exit_codes(1) == [2]
    for i in (1, 2):
        run.join(i)
    run.wait_for_steps(0, [0, 1, 2], 5)
    assert not any(machine["votes"] or machine["shards"] for machine in run.machines(0)[1:])
    hosts.power_off(0)
    assert run.exit_codes(1, 2) == [4, 4]
    assert not list(tmp_path.glob("[12]/runs/latest/logs/coordinator*"))


@pytest.mark.full
def test_a_machine_joins_in_spite_of_a_thousand_idle_connections(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path)
    flood = hosts.start(2, tmp_path / "flood", sys.executable, FLOOD, hosts.address(0), 3)
    run.wait_for("the flood", (tmp_path / "flood/out").read_text)
    run.admit(1, "--set", "cluster.join_timeout=0")  # It has one attempt.
    run.wait_for_steps(1, [0, 1], 5)
    assert flood.poll() is None, (tmp_path / "flood/err").read_text()
