"""Whoever does not know the job's secret changes nothing but a counter."""

import contextlib
import random
import re
import socket

import pytest
from conftest import HELD


def open_socket(address):
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(60)
    connection.connect(address.removeprefix("unix:"))
    return connection


def pester(address):
    """Random bytes, a foreign protocol, half a greeting, silence. Returns what stays open."""
    chance = random.Random(1)
    for data in [chance.randbytes(5000), b"GET / HTTP/1.1\r\n\r\n", b"PCL1" + bytes(200), b"PCL"]:
        with open_socket(address) as connection:
            try:
                connection.sendall(data)
                connection.shutdown(socket.SHUT_WR)
                while connection.recv(4096):
                    pass
            except OSError:
                pass  # it threw us out
    return [open_socket(address) for _ in range(3)]  # say nothing


def unauthenticated_peers(run):
    return int(re.search(r"(\d+) unauthenticated peers", run.log("coordinator")).group(1))


def test_unauthenticated_peers_at_every_socket_change_only_a_counter(train):
    quiet = train("bsp", **HELD)
    calm = quiet.finish()
    assert unauthenticated_peers(quiet) == 0
    run = train("bsp", **HELD)
    run.wait_for_pushes(10)
    held = []
    for role, rank in [("coordinator", 0), ("server", 0), ("server", 1)]:
        held += pester(run.address(role, rank))
    summary = run.finish()
    for connection in held:
        connection.close()
    assert unauthenticated_peers(run) >= 4
    assert summary["param_sha256"] == calm["param_sha256"]
    assert summary["failures"] == []


@pytest.mark.full
def test_the_secret_stands_in_no_command_line_environment_or_file(train):
    run = train("bsp", **HELD)
    run.wait_for_pushes(10)
    secret, checksum = re.compile(rb"[0-9a-f]{64}"), re.compile(rb'"sha256": "[0-9a-f]{64}"')
    for role, rank in [("coordinator", 0), ("server", 1), ("worker", 2), ("evaluator", 0)]:
        pid = run.pid(role, rank)
        for name in ("cmdline", "environ"):
            with open(f"/proc/{pid}/{name}", "rb") as shown:
                assert not secret.search(shown.read()), (role, name)
    for path in run.folder().rglob("*"):
        if path.name == "owner.key":  # This is another secret, which belongs into the folder.
            assert path.stat().st_mode & 0o077 == 0
        elif path.is_file() and path.name != "decisions.jsonl":
            with contextlib.suppress(FileNotFoundError):  # The run has renamed a temporary file.
                assert not secret.search(checksum.sub(b"", path.read_bytes())), path
    run.finish()
