"""A run on a GPU survives its faults with the weights of plain Python, also if its workers use NCCL."""

import contextlib
import ipaddress
import os
import pathlib
import signal
import struct

import pytest

from .runs import BSP, DEVICE, ENGINES, LOCKSTEP, NO_TAKEOVER, SERVERS_ON_DEVICE

FLOOR = ["--step-floor-ms", 50]  # It keeps an endless run from taking the whole GPU.
OPTIONS = {"lockstep": [*ENGINES["lockstep"], *FLOOR], "bsp": [*BSP, *SERVERS_ON_DEVICE, *FLOOR]}
COLLECTIVE = [*LOCKSTEP, "--exchange", "collective", *FLOOR]
BACKEND = "Gloo" if DEVICE == "cpu" else "NCCL"


def wait_for_more(run, what, count_in):
    """Waits until a counter of the status has grown by ten."""
    first = count_in(run.wait_for("a status of the training", lambda: training_status(run)))
    run.wait_for(what, lambda: (status := training_status(run)) and count_in(status) >= first + 10)


def training_status(run):
    status = run.status()
    return status if status.get("phase") == "training" and len(status["workers"]) == 2 else None


def wait_for_shared_steps(run):
    wait_for_more(run, "steps of the second worker", lambda status: status["workers"][1]["steps"])


def wait_for_all_reduces(run):
    wait_for_more(run, f"all-reduces over {BACKEND}", lambda status: status["collective_exchanges"])
    run.wait_for(f"a status that names {BACKEND}", lambda: f"over {BACKEND}" in str(run.status().get("reason")))


def wait_for_successor(run, role, rank, pid):
    def has_successor():
        with contextlib.suppress(StopIteration):
            return run.pid(role, rank) != pid

    run.wait_for(f"a new {role}", has_successor)


def kill(run, role, rank):
    os.kill(pid := run.pid(role, rank), signal.SIGKILL)
    wait_for_successor(run, role, rank, pid)


def finish_as_plain_python(run, plain, *arguments):
    """Returns the role and the rank of each failed process."""
    (run.folder / "enough").touch()
    summary, result = run.finish(), run.result()
    reference = plain("endless.py", "--epochs", result["epochs"], *arguments)
    largest_error = float((result["change"] - reference["change"]).abs().max())
    assert largest_error < 0.1, "a step moves a weight by 0.5 or more"
    return [(failure["role"], failure["rank"]) for failure in summary["failures"]]


@pytest.mark.parametrize("engine", OPTIONS)
def test_a_killed_worker_returns(start, plain, engine):
    run = start(OPTIONS[engine], "endless.py")
    wait_for_shared_steps(run)
    kill(run, "worker", 1)
    wait_for_shared_steps(run)
    assert finish_as_plain_python(run, plain) == [("worker", 1)]


@pytest.mark.parametrize("engine", OPTIONS)
@pytest.mark.parametrize("error", ["out_of_memory", "device_assert"])
def test_a_worker_returns_after_an_error(start, plain, error, engine):
    run = start(OPTIONS[engine], "endless.py")
    wait_for_shared_steps(run)
    pid = run.pid("worker", 1)
    (run.folder / error).touch()
    wait_for_successor(run, "worker", 1, pid)
    wait_for_shared_steps(run)
    assert finish_as_plain_python(run, plain) == [("worker", 1)]
    blames_gpu = "device has failed" in run.output()
    assert not blames_gpu


def test_a_killed_server_costs_no_step(start, plain):
    no_momentum = ["--momentum", 0]  # The optimizer's state would roll back to a checkpoint.
    run = start(OPTIONS["bsp"], "endless.py", *no_momentum)
    wait_for_shared_steps(run)
    kill(run, "server", 0)
    wait_for_shared_steps(run)
    assert finish_as_plain_python(run, plain, *no_momentum) == [("server", 0)]


@pytest.mark.parametrize("engine", OPTIONS)
def test_a_resume_keeps_the_weights_and_the_momentum(start, plain, engine):
    first = start(OPTIONS[engine], "endless.py")
    wait_for_shared_steps(first)
    first.send(signal.SIGTERM)
    assert first.wait() == 128 + signal.SIGTERM
    first_name = first.summary()["run"]
    second = start(["--resume", "latest"], "endless.py", folder=first.folder)
    wait_for_shared_steps(second)
    assert finish_as_plain_python(second, plain) == []
    assert second.summary()["resumed"].endswith(first_name)


def start_with_nccl(start, *options):
    return start([*COLLECTIVE, *options], "endless.py", "--nccl", NCCL_SOCKET_IFNAME="lo")


def test_nccl_gives_the_weights_of_plain_python(start, plain):
    run = start_with_nccl(start, *NO_TAKEOVER)
    wait_for_all_reduces(run)
    assert finish_as_plain_python(run, plain) == []


def test_nccl_forms_a_new_group_after_a_killed_worker(start, plain):
    run = start_with_nccl(start, *NO_TAKEOVER)
    wait_for_all_reduces(run)
    kill(run, "worker", 1)
    wait_for_all_reduces(run)
    assert finish_as_plain_python(run, plain) == [("worker", 1)]


def test_nccl_does_not_block_the_main_worker_while_the_other_one_is_frozen(start, plain):
    run = start_with_nccl(start)
    wait_for_all_reduces(run)
    os.kill(pid := run.pid("worker", 1), signal.SIGSTOP)
    try:
        wait_for_more(
            run, "steps of the main worker alone", lambda status: status["step"] - status["collective_exchanges"]
        )
    finally:
        with contextlib.suppress(ProcessLookupError):  # The run may have replaced the worker.
            os.kill(pid, signal.SIGCONT)
    wait_for_all_reduces(run)
    assert set(finish_as_plain_python(run, plain)) <= {("worker", 1)}


def listening_addresses(pid):
    """Returns the IP addresses of a process's listening TCP sockets."""
    process, targets, addresses = pathlib.Path(f"/proc/{pid}"), set(), []
    for descriptor in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            targets.add(os.readlink(descriptor))
    for table in process.glob("net/tcp*"):
        for line in table.read_text().splitlines()[1:]:
            fields = line.split()
            address, state, inode = fields[1].partition(":")[0], fields[3], fields[9]
            if state == "0A" and f"socket:[{inode}]" in targets:
                words = [int(address[at : at + 8], 16) for at in range(0, len(address), 8)]
                addresses.append(ipaddress.ip_address(struct.pack(f"={len(words)}I", *words)))
    return addresses


def test_nccl_listens_only_on_loopback_although_the_script_has_started_it(start, monkeypatch):
    """NCCL chooses its network interface once for each process."""
    monkeypatch.delenv("NCCL_SOCKET_IFNAME", raising=False)
    run = start([*COLLECTIVE, *NO_TAKEOVER], "endless.py", "--nccl", "--own-group")
    wait_for_all_reduces(run)
    addresses = [address for rank in range(2) for address in listening_addresses(run.pid("worker", rank))]
    assert addresses and all(address.is_loopback for address in addresses), addresses
