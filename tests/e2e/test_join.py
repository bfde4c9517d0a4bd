"""Several hosts train one script: network namespaces, each with an address of its own."""

import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import sys

import pytest
import safetensors.torch
import torch
from conftest import BIN, hear_ctrl_c, wait_for

SCRIPT = '''
import os, pathlib, sys
import torch
import paceline

folder, epochs = pathlib.Path(sys.argv[1]), int(sys.argv[2])
os.chdir("/")  # No path of the run may depend on a worker's working directory.
torch.manual_seed(0)
x = torch.randn(960, 8)
y = (x @ torch.arange(-3.0, 5.0) > 0).long()
data = torch.utils.data.TensorDataset(x, y, torch.arange(len(x)))
loader = torch.utils.data.DataLoader(data, batch_size=8, shuffle=True)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.ReLU(), torch.nn.Linear(16, 2))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)

with open(folder / f"seen-{paceline.rank()}", "w", buffering=1) as seen:
    for epoch in paceline.epochs(epochs):
        for inputs, labels, indices in loader:
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(inputs), labels).backward()
            optimizer.step()
            print(epoch, *indices.tolist(), file=seen)
            if (fault := folder / f"fails-{paceline.rank()}").exists():
                fault.unlink()
                raise MemoryError("no room for this batch")
        if paceline.is_main() and (folder / "enough").exists():
            break
'''

ENVIRONMENT = os.environ | {
    "OMP_NUM_THREADS": "1", "PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"}
SHORT_TIMEOUTS = ["--set", "cluster.lost_after=6", "--set", "cluster.host_timeout=8"]
POLICY = ["--sync", "elastic_bsp"]
SPLIT = ["--split-batches", "on"]  # With "auto" a host could sit out, because the model is tiny.


class Hosts:
    """Network namespaces on one switch. Host i has the address 10.77.0.i+1."""

    def __init__(self, count):
        self.names = [f"paceline-{os.getpid()}-{i}" for i in range(count)]
        self.programs = []
        self.switch = f"{self.names[0]}-switch"
        ip("netns", "add", self.switch)
        inside(self.switch, "ip", "link", "add", "switch", "type", "bridge")
        inside(self.switch, "ip", "link", "set", "switch", "up")
        for i, name in enumerate(self.names):
            ip("netns", "add", name)
            ip("link", "add", "eth0", "netns", name, "type", "veth", "peer", f"port{i}", "netns", self.switch)
            inside(self.switch, "ip", "link", "set", f"port{i}", "master", "switch", "up")
            inside(name, "ip", "address", "add", f"10.77.0.{i + 1}/24", "dev", "eth0")
            for device in ["lo", "eth0"]:
                inside(name, "ip", "link", "set", device, "up")

    def plug(self, i, state):
        """Pulls the cable of host i, with "down", or puts it back, with "up"."""
        inside(self.switch, "ip", "link", "set", f"port{i}", state)

    def kill(self, i):
        """All processes of host i. The machine itself stays, and refuses connections."""
        pids = subprocess.run(["ip", "netns", "pids", self.names[i]], check=True, capture_output=True, text=True).stdout
        for pid in map(int, pids.split()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def slow(self, i, folder, milliseconds, megabits):
        """Another cable for host i: that much delay in each direction, and no more bandwidth."""
        self.plug(i, "down")
        inside(self.names[i], "ip", "link", "delete", "eth0")
        for name, device in ((self.switch, f"slow{i}"), (self.names[i], "eth0")):
            self.program("ip", "netns", "exec", name, "vde_switch", "-s", folder / device, "-t", device)
            wait_for(device, lambda: subprocess.run(["ip", "-n", name, "link", "show", device], capture_output=True).returncode == 0)
        self.program("wirefilter", "-v", f"{folder / f'slow{i}'}:{folder / 'eth0'}", "-d", milliseconds,
                     "-b", int(megabits * 125_000))
        inside(self.switch, "ip", "link", "set", f"slow{i}", "master", "switch", "up")
        inside(self.names[i], "ip", "address", "add", f"10.77.0.{i + 1}/24", "dev", "eth0")
        inside(self.names[i], "ip", "link", "set", "eth0", "up")

    def program(self, *command):
        """It ends with its standard input."""
        self.programs.append(subprocess.Popen(
            list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))

    def start(self, i, folder, *command):
        folder.mkdir(exist_ok=True)
        return subprocess.Popen(
            ["ip", "netns", "exec", self.names[i], *map(str, command)], cwd=folder, env=ENVIRONMENT,
            stdout=(folder / "out").open("w"), stderr=(folder / "err").open("w"),
            preexec_fn=hear_ctrl_c)

    def close(self):
        for program in self.programs:
            program.kill()
            program.wait()
        for name in [*self.names, self.switch]:
            subprocess.run(["ip", "netns", "delete", name], check=False)


def ip(*words):
    subprocess.run(["ip", *words], check=True)


def inside(name, *words):
    ip("netns", "exec", name, *words)


@pytest.fixture
def hosts():
    made = Hosts(3)
    yield made
    made.close()


@contextlib.contextmanager
def open_run(hosts, folder, epochs=1000, workers=1, floor="5", options=(), script=SCRIPT, mode=POLICY):
    """A run on host 0: its process, and what the others have to type."""
    (folder / "train.py").write_text(script)
    run = hosts.start(0, folder / "0", BIN / "paceline", "run", "-np", workers, "--open", "--step-floor-ms", floor,
                      *SHORT_TIMEOUTS, *mode, *options, folder / "train.py", folder, epochs)
    line = wait_for("an invitation", lambda: re.search(
        r"paceline join (10.77.0.1:7077/\w+) ", (folder / "0/err").read_text()))
    try:
        yield run, line.group(1)
    finally:
        run.terminate()
        run.wait(300)


def join(hosts, i, folder, key, *options, script=None, floor="5"):
    return hosts.start(i, folder / str(i), BIN / "paceline", "join", key, "--step-floor-ms", floor, *options,
                       script or folder / "train.py", folder, 1000)


def trained(folder, rank):
    path = folder / f"seen-{rank}"
    return path.read_text().splitlines() if path.exists() else []


def status_of(hosts, i, folder):
    return json.loads(subprocess.run(["ip", "netns", "exec", hosts.names[i], BIN / "paceline", "status", "--json"],
                                     cwd=folder / str(i), check=True, capture_output=True, text=True).stdout)


@pytest.mark.full
def test_hosts_join_leave_and_come_back(hosts, tmp_path):
    with open_run(hosts, tmp_path, mode=SPLIT) as (run, key):
        wait_for("the first batches", lambda: len(trained(tmp_path, 0)) > 10)
        second = join(hosts, 1, tmp_path, key, "-np", "2")
        wait_for("the second host", lambda: trained(tmp_path, 2))
        third = join(hosts, 2, tmp_path, key)
        wait_for("all of them", lambda: all(len(trained(tmp_path, rank)) > 200 for rank in range(4)))
        status = status_of(hosts, 2, tmp_path)
        assert [worker["rank"] for worker in status["workers"]] == [0, 1, 2, 3]
        assert status["phase"] == "training"

        # The cable is pulled: the others go on, and when it is back, so does the host.
        hosts.plug(1, "down")
        wait_for("the loss of worker 1 or 2", lambda: "worker 1 is out" in (tmp_path / "0/err").read_text())
        before = len(trained(tmp_path, 0))
        wait_for("the others", lambda: len(trained(tmp_path, 0)) > before + 100)
        hosts.plug(1, "up")
        before = len(trained(tmp_path, 1))
        wait_for("its return", lambda: len(trained(tmp_path, 1)) > before + 100)

        # An exception ends the only script of a host, and the host starts it again.
        (tmp_path / "seen-3").unlink()
        (tmp_path / "fails-3").touch()
        wait_for("its next incarnation", lambda: trained(tmp_path, 3) or third.poll() is not None)
        assert "no room for this batch; it is started again" in (tmp_path / "2/err").read_text()

        # Others on a machine do not see the token.
        token = key.split("/")[1]
        lines = [path.read_bytes() for path in pathlib.Path("/proc").glob("[0-9]*/cmdline") if path.exists()]
        assert any(b"paceline" in line for line in lines)
        assert not any(token.encode() in line for line in lines)

        # Ctrl+C removes the machine on which it is typed.
        third.send_signal(signal.SIGINT)
        assert third.wait(300) == 130
        before = len(trained(tmp_path, 0))
        wait_for("the others", lambda: len(trained(tmp_path, 0)) > before + 100)

        # `paceline stop` ends the run from any of its machines.
        subprocess.run(["ip", "netns", "exec", hosts.names[1], BIN / "paceline", "stop"],
                       cwd=tmp_path / "1", check=True)
        assert run.wait(300) == 143
        assert second.wait(300) == 0
    assert list((tmp_path / "0/runs/latest/checkpoints").iterdir()), "the model is kept"


def right(parameters):
    """The share of the script's samples that a model with these parameters has right."""
    torch.manual_seed(0)
    x = torch.randn(960, 8)
    hidden = torch.relu(x @ parameters["0.weight"].T + parameters["0.bias"])
    said = hidden @ parameters["2.weight"].T + parameters["2.bias"]
    return (said.argmax(1) == (x @ torch.arange(-3.0, 5.0) > 0)).float().mean().item()


@pytest.mark.full
@pytest.mark.parametrize("returns, is_killed", [(False, False), (False, True), (True, False)],
                         ids=["for good", "with all its processes", "for a while"])
def test_the_others_go_on_when_the_first_host_is_lost(hosts, tmp_path, returns, is_killed):
    """If it returns, it has trained more than they have. But they are the majority."""
    every = 3 if returns else 60
    options = ["--set", f"run.checkpoint_every={every}", "--set", "cluster.servers=3", *["--local-steps", "1"] * is_killed]
    with open_run(hosts, tmp_path, floor="10", options=options, mode=SPLIT if is_killed else POLICY) as (run, key):
        wait_for("the first batches", lambda: len(trained(tmp_path, 0)) > 10)
        second = join(hosts, 1, tmp_path, key, floor="10")
        wait_for("the second host", lambda: trained(tmp_path, 1))
        third = join(hosts, 2, tmp_path, key, floor="10")
        wait_for("its copy of a checkpoint", lambda: list((tmp_path / "1").glob("runs/latest/checkpoints/update*.json")))
        wait_for("the third host", lambda: trained(tmp_path, 2))
        if not returns:  # the copy is old by then
            wait_for("more batches", lambda: len(trained(tmp_path, 2)) > 500)
        before = sum(len(trained(tmp_path, rank)) for rank in range(1 if is_killed else 3))
        hosts.kill(0) if is_killed else hosts.plug(0, "down")
        wait_for("the second host to lead", lambda: "this one leads the run from now on, from its newest checkpoint"
                 in (tmp_path / "1/err").read_text())
        (tmp_path / "seen-1").unlink()
        wait_for("the third host to follow", lambda: trained(tmp_path, 1))
        if returns:
            wait_for("the first host to wait", lambda: "This one saves the model and waits" in (tmp_path / "0/err").read_text())
            (tmp_path / "seen-2").unlink()
            hosts.plug(0, "up")
            wait_for("the first host to follow", lambda: trained(tmp_path, 2))
            assert "is back, and follows this one from now on" in (tmp_path / "1/err").read_text()
            (tmp_path / "enough").touch()
            assert run.wait(300) == 0, (tmp_path / "0/err").read_text()
        else:
            wait_for("eight epochs", lambda: int(trained(tmp_path, 0)[-1].split()[0]) >= 8)
            (tmp_path / "enough").touch()
        assert second.wait(300) == 0, (tmp_path / "1/err").read_text()
        assert third.wait(300) == 0, (tmp_path / "2/err").read_text()
    if not returns:
        assert "2 workers trained" in (tmp_path / "1/err").read_text()
        spec = (tmp_path / "1/runs/latest/config.toml").read_text()
        assert ("local_steps = 1\n" in spec) == is_killed and "servers = 3\n" in spec
        log = (tmp_path / "1/runs/latest/logs/coordinator-0.log").read_text()
        assert int(re.search(r"(?:it goes on after|training begins at step) (\d+)", log).group(1)) > before / 2, "the last merged model"
        saved = safetensors.torch.load_file(tmp_path / "1/runs/latest/checkpoints/final.safetensors")
        assert right(saved) > 0.85  # One hard batch at the end can cost a few points.


@pytest.mark.full
def test_of_two_hosts_both_go_on_when_the_cable_is_pulled(hosts, tmp_path):
    """Nobody can tell who is cut off. When they reconcile, the one that has trained less steps down."""
    with open_run(hosts, tmp_path, floor="10", options=["--set", "run.checkpoint_every=3"]) as (run, key):
        wait_for("the first batches", lambda: len(trained(tmp_path, 0)) > 10)
        second = join(hosts, 1, tmp_path, key, floor="200")
        wait_for("its copy of a checkpoint", lambda: list((tmp_path / "1").glob("runs/latest/checkpoints/update*.json")))
        hosts.plug(1, "down")
        wait_for("the second host to lead", lambda: "this one leads the run" in (tmp_path / "1/err").read_text())
        hosts.plug(1, "up")
        wait_for("the second host to help", lambda: trained(tmp_path, 2))
        assert "has trained more" in (tmp_path / "1/err").read_text()
        run.send_signal(signal.SIGINT)
        assert run.wait(300) == 130
        assert second.wait(300) == 0, (tmp_path / "1/err").read_text()


@pytest.mark.full
def test_the_first_host_saves_and_waits_while_it_reaches_no_majority(hosts, tmp_path):
    with open_run(hosts, tmp_path) as (run, key):
        wait_for("the first batches", lambda: len(trained(tmp_path, 0)) > 10)
        second, third = join(hosts, 1, tmp_path, key), join(hosts, 2, tmp_path, key)
        wait_for("the other hosts to know of each other", lambda: all(len(trained(tmp_path, rank)) > 1200 for rank in (1, 2)))
        hosts.plug(1, "down")
        hosts.plug(2, "down")
        wait_for("it to wait", lambda: status_of(hosts, 0, tmp_path)["phase"] == "waiting")
        wait_for("it to stand still", lambda: status_of(hosts, 0, tmp_path)["steps_per_second"] == 0)
        status = status_of(hosts, 0, tmp_path)
        assert (tmp_path / f"0/runs/latest/checkpoints/update-{status['version']:09}.json").exists()
        hosts.plug(1, "up")  # two of three
        wait_for("it to go on", lambda: status_of(hosts, 0, tmp_path)["batches"] > status["batches"] + 240)
        third.terminate()
        (tmp_path / "enough").touch()
        assert run.wait(300) == 0
        assert (second.wait(300), third.wait(300)) == (0, 143), (tmp_path / "1/err").read_text()


@pytest.mark.full
def test_a_host_that_is_cut_off_for_long_waits_and_joins_again(hosts, tmp_path):
    with open_run(hosts, tmp_path, options=["--set", "cluster.server_timeout=12"]) as (run, key):
        wait_for("the first batches", lambda: len(trained(tmp_path, 0)) > 10)
        second = join(hosts, 1, tmp_path, key)
        wait_for("the second host", lambda: trained(tmp_path, 1))
        third = join(hosts, 2, tmp_path, key)
        wait_for("the third host", lambda: trained(tmp_path, 2))
        hosts.plug(2, "down")
        wait_for("the third host to wait", lambda: "This machine waits until" in (tmp_path / "2/err").read_text())
        assert "leads the run" not in (tmp_path / "2/err").read_text(), "most machines are on the other side"
        hosts.plug(2, "up")
        wait_for("its help", lambda: trained(tmp_path, 3))
        (tmp_path / "enough").touch()
        assert run.wait(300) == 0
        assert (second.wait(300), third.wait(300)) == (0, 0), (tmp_path / "2/err").read_text()


def test_every_batch_is_trained_once_on_whatever_host(hosts, tmp_path):
    with open_run(hosts, tmp_path, mode=SPLIT) as (run, key):
        wait_for("the first batches", lambda: len(trained(tmp_path, 0)) > 10)
        second = join(hosts, 1, tmp_path, key)
        wait_for("the second host", lambda: len(trained(tmp_path, 1)) > 100)
        (tmp_path / "enough").touch()
        assert run.wait(300) == 0
        assert second.wait(300) == 0
    epochs = {}
    for rank in range(2):
        for line in trained(tmp_path, rank):
            epoch, *indices = map(int, line.split())
            epochs.setdefault(epoch, []).extend(indices)
    last = max(epochs)
    assert last > 1
    for epoch in range(last):
        assert sorted(epochs[epoch]) == list(range(960)), f"epoch {epoch}"


@pytest.mark.full
@pytest.mark.parametrize("starts_again", [False, True], ids=["while it trains", "while its script starts again"])
def test_a_follower_hears_that_the_run_has_failed(hosts, tmp_path, starts_again):
    with open_run(hosts, tmp_path) as (run, key):
        second = join(hosts, 1, tmp_path, key)
        wait_for("the second host", lambda: trained(tmp_path, 1))
        if starts_again:
            (tmp_path / "fails-1").touch()
            wait_for("its exception", lambda: "it is started again" in (tmp_path / "1/err").read_text())
        (tmp_path / "fails-0").touch()
        assert (run.wait(300), second.wait(300)) == (4, 4)
    assert "the run has failed: the script has failed" in (tmp_path / "1/err").read_text()


@pytest.mark.full
def test_one_open_port_is_enough_and_each_trouble_is_named(hosts, tmp_path):
    inside(hosts.names[0], "nft", "add table inet t; add chain inet t in { type filter hook input priority 0; }; "
           "add rule inet t in tcp dport 7077 accept; add rule inet t in ct state established accept; "
           "add rule inet t in iif lo accept; add rule inet t in drop")
    with open_run(hosts, tmp_path) as (_, key):
        other = tmp_path / "other.py"
        other.write_text(SCRIPT + "\n# another one")
        address, token = key.split("/")
        for wrong, script, sentence in [
            (f"{address}/{token[::-1]}", None, "does not know this token"),
            (f"10.77.0.1:7078/{token}", None, "does the firewall there let this port through"),
            (f"10.77.0.2:7077/{token}", None, "nobody listens at 10.77.0.2:7077"),
            (key, other, "its script is not the run's"),
            ("10.77.0.1", None, "this is no ADDRESS:PORT/TOKEN"),
        ]:
            machine = join(hosts, 1, tmp_path, wrong, "--set", "cluster.join_timeout=0", script=script)
            assert machine.wait(300) != 0
            assert sentence in (tmp_path / "1/err").read_text()
        assert "may not join: its script is not the run's" in (tmp_path / "0/err").read_text()
        # The key stays off the command line.
        hosts.start(1, tmp_path / "1", "sh", "-c", f"echo {key} | exec {BIN}/paceline join - {tmp_path}/train.py {tmp_path} 1000")
        wait_for("the second host", lambda: len(trained(tmp_path, 1)) > 20)
        doctor = subprocess.run(["ip", "netns", "exec", hosts.names[1], BIN / "paceline", "doctor", key],
                                env=ENVIRONMENT, capture_output=True, text=True)
        assert doctor.returncode == 0, doctor.stdout
        assert "Mbit a second" in doctor.stdout


@pytest.mark.full
def test_a_host_far_away_hardly_waits_for_the_network(hosts, tmp_path):
    hosts.slow(1, tmp_path, milliseconds=50, megabits=10)
    with open_run(hosts, tmp_path, floor="20") as (_, key):
        wait_for("the first batches", lambda: len(trained(tmp_path, 0)) > 10)
        doctor = subprocess.run(["ip", "netns", "exec", hosts.names[1], BIN / "paceline", "doctor", key],
                                env=ENVIRONMENT, capture_output=True, text=True)
        assert 0 < int(re.search(r"(\d+) Mbit a second", doctor.stdout).group(1)) < 12, doctor.stdout
        join(hosts, 1, tmp_path, key, floor="20")
        wait_for("the far host", lambda: len(trained(tmp_path, 1)) > 20)
        near, far = len(trained(tmp_path, 0)), len(trained(tmp_path, 1))
        wait_for("both", lambda: len(trained(tmp_path, 0)) > near + 500)
        assert len(trained(tmp_path, 1)) - far > 160, "with an exchange after each batch it would be 80"


@pytest.mark.full
def test_a_slow_way_for_a_large_model_is_named_with_its_rate(hosts, tmp_path):
    inside(hosts.names[1], "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", "4mbit", "burst", "16kb", "latency", "100ms")
    large = SCRIPT.replace("optimizer = torch", "model.large = torch.nn.Parameter(torch.zeros(1_100_000))\noptimizer = torch")
    with open_run(hosts, tmp_path, floor="20", script=large) as (_, key):
        wait_for("training", lambda: status_of(hosts, 0, tmp_path)["batches"] > 0)
        second = join(hosts, 1, tmp_path, key)
        wait_for("the second host", lambda: trained(tmp_path, 1))
        said = re.search(r"carries about ([\d.]+) Mbit a second, so the model of 4 MB", (tmp_path / "1/err").read_text())
        assert 0 < float(said.group(1)) < 5
        second.kill()


@pytest.mark.full
def test_hosts_with_only_ipv6_use_the_line_that_the_run_prints(hosts, tmp_path):
    for i, name in enumerate(hosts.names):
        inside(name, "ip", "-4", "address", "flush", "dev", "eth0")
        inside(name, "ip", "address", "add", f"fd77::{i + 1}/64", "dev", "eth0", "nodad")
    (tmp_path / "train.py").write_text(SCRIPT)
    run = hosts.start(0, tmp_path / "0", BIN / "paceline", "run", "--open", "--min-machines", 2, *SPLIT, tmp_path / "train.py", tmp_path, 1)
    try:
        key = wait_for("an invitation", lambda: re.search(r"paceline join (\S+) ", (tmp_path / "0/err").read_text())).group(1)
        assert key.startswith("[fd77::1]:7077/")
        other = hosts.start(1, tmp_path / "1", BIN / "paceline", "join", key, tmp_path / "train.py", tmp_path, 1)
        assert (other.wait(300), run.wait(300)) == (0, 0)
        assert trained(tmp_path, 1)
    finally:
        run.terminate()
