"""A script that the tests fork from a warm Python behaves like one in a new Python."""

import contextlib
import os
import select
import signal
import subprocess
import sys

import pytest
import warm_python
from conftest import DEADLINE
from hosts import ENVIRONMENT
from warm_client import FOLDER_VARIABLE

START = """
import atexit, os, random, resource, signal, sys, threading
print("warm" if "torch" in sys.modules else "cold", os.getpid(), flush=True)
import numpy, torch
"""
DESCRIBES_ITSELF = """
print(sys.argv, sys.path, __file__, os.getcwd(), os.getppid(), os.umask(0), os.environ["COLOR"], input())
print(resource.getrlimit(resource.RLIMIT_NOFILE), os.listdir("/proc/self/fd"), signal.getsignal(signal.SIGHUP))
os.write(7, b"an inherited file")
atexit.register(print, "exit handler")
threading.Thread(target=lambda: (threading.main_thread().join(), print("last thread"))).start()
sys.exit(3)
"""


@pytest.fixture(scope="module")
def address():
    """With COLD=1, the session has no servers."""
    with contextlib.nullcontext({}) if FOLDER_VARIABLE in ENVIRONMENT else warm_python.servers(ENVIRONMENT) as found:
        yield found


@pytest.fixture
def start(tmp_path, address):
    """Starts a script, and checks whether it is warm. Returns the process, and the id that the script sees."""
    processes = []

    def start(code, expected="warm", wrap=(), **variables):
        (tmp_path / "script.py").write_text(START + code)
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        command = [*wrap, sys.executable, "script.py", "an argument"]
        environment = ENVIRONMENT | address | variables
        processes.append(subprocess.Popen(command, cwd=tmp_path, env=environment, bufsize=0, **streams))
        kind, pid = processes[-1].stdout.readline().decode().split()
        assert kind == expected
        return processes[-1], int(pid)

    yield start
    for process in processes:
        process.kill()


def test_a_script_starts_and_ends_as_in_a_new_python(start):
    wrap = ["sh", "-c", 'umask 027; ulimit -n 500; trap "" HUP; exec "$@" 7>&2', "sh"]
    warm, _ = start(DESCRIBES_ITSELF, "warm", wrap, COLOR="red")
    cold, _ = start(DESCRIBES_ITSELF, "cold", wrap, COLOR="red", **{FOLDER_VARIABLE: ""})
    assert warm.communicate(b"input", DEADLINE) == cold.communicate(b"input", DEADLINE)
    assert warm.returncode == cold.returncode == 3


def test_each_script_has_its_own_random_numbers(start):
    code = "print(random.random(), numpy.random.rand(), torch.rand(1, dtype=float).item())"
    assert len({number for _ in range(2) for number in start(code)[0].stdout.read().split()}) == 6


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_signal_ends_the_client_and_its_script(start, number):
    client, pid = start("signal.pause()")
    with open(os.pidfd_open(pid), "rb", buffering=0) as script:
        client.send_signal(number)
        assert client.wait(DEADLINE) == -number and select.select([script], [], [], DEADLINE)[0]


def test_a_script_lives_on_the_host_of_its_client(start, hosts):
    _, pid = start("signal.pause()", "cold" if os.geteuid() else "warm", hosts.prefix(1))
    assert pid in hosts.pids(1)


def test_a_variable_that_an_import_reads_causes_a_cold_start(start):
    start("", "cold", OMP_NUM_THREADS="2")
