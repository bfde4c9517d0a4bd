"""Six hosts hold a third of a table each. The simulator tries the combinations of faults."""

import json
import re
import shlex
import shutil
import signal
import subprocess

import numpy as np
import pytest
import safetensors.numpy
from conftest import PACELINE
from open_runs import OpenRun

STEP = 6 * 8  # Samples in a step.
TRAINING = ["--set=train.batch_size=8", "--set=optimizer.schedule.name=constant", "--set=optimizer.schedule.warmup=0"]
TRAINING += ["--set=train.patience=0", "--set=train.evaluate=false"]
TRAINING += ["--set=model.name=softmax"]  # A ReLU could turn a rounding error into a large one.
six_hosts = pytest.mark.parametrize("hosts", [6], indirect=True)


class PartitionedRun(OpenRun):
    """Each partition has one class. Host i has the partitions of host i + 3, in a folder of its own."""

    def __init__(self, hosts, folder, *training):
        self.hosts, self.folder, self.processes, self._words = hosts, folder, {}, []
        self.training = [*TRAINING, *training]
        random = np.random.default_rng(0)
        for k in range(6):
            rows = random.normal(np.eye(6)[k], size=(100 + 20 * k, 6))
            lines = ["a,b,c,d,e,f,kind", *(",".join([*map(str, row), f"class{k}"]) for row in rows)]
            (folder / f"{k}.csv").write_text("\n".join(lines))
        files = [f"{k}.csv" for k in range(6)]
        self.command("partition", *files, "--by-file", "--target", "kind", "--out", "all")
        for i in range(6):
            (folder / f"data-{i}").mkdir()
            for pattern in ("manifest.json", f"partition-{i % 3}-*.npy", f"partition-{i % 3 + 3}-*.npy"):
                for path in (folder / "all").glob(pattern):
                    shutil.copy(path, folder / f"data-{i}")

    def command(self, *words):
        done = subprocess.run([PACELINE, *map(str, words)], cwd=self.folder, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def begin(self, others, *options):
        machines = ["--open", "--min-machines", 1 + len(others), "--set=cluster.lost_after=6"]
        self.start(0, "train", *machines, *self.own_options(0), *options)
        self.key = self.wait_for("an invitation", lambda: re.search(r"paceline join (\S+)", self.errors(0)))[1]
        for i in others:
            self.admit(i, *self.own_options(i))

    def begin_endless(self):
        self.begin(range(1, 6), "--code", "frc:s=1", "--set=train.samples=100_000_000", *self.training)
        self.wait_for_steps(0, range(6), count=1)

    def own_options(self, i):
        return ["--data", self.folder / f"data-{i}", "--set=cluster.workers=1", "--set=cluster.step_floor_ms=[20]"]

    def wait_for_updates(self, i):
        before = self.wait_for("the status", lambda: self.status(i).get("version"))
        self.wait_for("more updates", lambda: (self.status(i).get("version") or 0) > before + 10)

    def check_against_one_machine(self, i):
        """Returns the samples that the run has trained."""
        summary = json.loads((self.run_folder(i) / "summary.json").read_text())
        budget = f"--set=train.samples={summary['samples']}"
        options = ["--data", "all", "--set=cluster.workers=1", budget, *self.training]
        alone = json.loads(self.command("train", "--json", *options))
        ours = safetensors.numpy.load_file(self.run_folder(i) / summary["model_file"])
        for name, weights in safetensors.numpy.load_file(self.folder / "runs/latest" / alone["model_file"]).items():
            np.testing.assert_allclose(ours[name], weights, atol=1e-5, err_msg=name)
        return summary["samples"]


@pytest.mark.full
@six_hosts
def test_a_run_ends_at_the_weights_of_one_machine_whoever_comes_and_goes(hosts, tmp_path):
    run = PartitionedRun(hosts, tmp_path, "--set=optimizer.lr=0.0003")
    run.begin_endless()
    for i in (5, 3):
        hosts.send_signal(i, signal.SIGSTOP)
        run.wait_for_updates(0)
        hosts.send_signal(i, signal.SIGCONT)
    hosts.power_off(1)
    run.wait_for("a warning", lambda: "only one host is left with partitions 1, 4" in run.errors(0))
    run.wait_for_updates(0)
    assert re.search(r"\n1, 4 +\d+ +1 +(.+) +\1\n", run.ask(0, "status").stdout)

    checkpoints = run.status(0)["checkpoints"]
    hosts.power_off(4)
    run.wait_for("the wait", lambda: "no host of the run holds partitions 1, 4" in run.errors(0))
    run.wait_for("a checkpoint", lambda: run.status(0).get("checkpoints", 0) > checkpoints)
    run.wait_for("the phase", lambda: run.status(0).get("phase") == "waiting")
    hosts.plug(1, "up")
    run.join(1, *run.own_options(1))
    run.wait_for_updates(0)
    run.processes[0].send_signal(signal.SIGINT)
    assert run.exit_codes(0, 1, 2, 3, 5)[0] == 130
    samples = run.check_against_one_machine(0)

    # Other hosts resume the run, and one group has no second worker.
    run.begin([1, 2, 3], "--resume", run.run_folder(0).resolve(), f"--set=train.samples={samples + 30 * STEP}")
    assert run.exit_codes(0, 1, 2, 3) == [0, 0, 0, 0]
    assert "Fewer have partitions 1, 2, 4, 5" in run.errors(0)
    assert run.check_against_one_machine(0) == samples + 30 * STEP


@pytest.mark.full
@six_hosts
def test_a_run_outlives_its_master(hosts, tmp_path):
    """Plain SGD has no state that the master could take with it."""
    run = PartitionedRun(hosts, tmp_path, "--set=optimizer.name=sgd", "--set=optimizer.lr=0.003")
    run.begin_endless()
    run.wait_for_updates(0)
    hosts.power_off(0)
    leader = run.wait_for("another leader", lambda: run.leader(1))
    run.wait_for_updates(leader)
    run.ask(leader, "stop", "--key", run.run_folder(0) / "owner.key")
    run.exit_codes(1, 2, 3, 4, 5)
    run.check_against_one_machine(leader)


@pytest.mark.full
@six_hosts
def test_a_host_without_a_majority_says_so_and_its_command_resumes_with_the_optimizer_state(hosts, tmp_path):
    """Without checkpoints, only the master's servers have the state of Adam."""
    run = PartitionedRun(hosts, tmp_path, "--set=optimizer.name=adam", "--set=optimizer.lr=0.003")
    endless = ["--set=train.samples=100_000_000", "--set=run.checkpoint_every=0"]
    run.begin([1, 2], "--sync", "bsp", *endless, *run.training)
    run.wait_for_updates(0)
    for i in (1, 2):
        hosts.power_off(i)
    run.wait_for("the partitions", lambda: "no host in reach holds partitions 1, 2, 4, 5" in run.errors(0))
    status = run.status(0)
    assert (status["phase"], status["samples_per_second"]) == ("waiting", None)
    assert [host["presence"] for host in status["hosts"]] == ["active", "silent", "silent"]
    assert [partition["copies"] for partition in status["partitions"]] == [1, 0, 0, 1, 0, 0]

    hosts.plug(1, "up")
    run.join(1, *run.own_options(1))
    run.wait_for("the refusal", lambda: "cannot reach a majority" in run.errors(1))
    run.wait_for("the notice", lambda: "cannot join a run without a majority" in run.errors(0))
    for i in (0, 1):
        run.processes[i].send_signal(signal.SIGINT)
    assert run.exit_codes(0, 1)[0] == 130

    command = re.search(r"to go on, type: paceline (.+)", run.errors(0))[1]
    run.start(0, *shlex.split(command), f"--set=train.samples={(status['version'] + 30) * STEP}")
    run.key = run.wait_for("an invitation", lambda: re.search(r"paceline join (\S+)", run.errors(0)))[1]
    hosts.plug(2, "up")
    for i in (1, 2):
        run.join(i, *run.own_options(i))
    assert run.exit_codes(0, 1, 2) == [0, 0, 0]
    assert "resuming from" in run.errors(0)
    run.check_against_one_machine(0)
