"""Several hosts train one model. Each test has one case, because the simulator tries the combinations of faults."""

import json
import re
import shutil
import signal
import sys

import calm_runs
import pytest
import safetensors.torch
import torch
from conftest import PACELINE
from open_runs import SCRIPT, OpenRun

POLICY = ["--sync", "elastic_bsp"]
LOCKSTEP = ["--split-batches", "on"]  # With "auto" a host could sit out, because the model is tiny.

ENDLESS_EVALUATION = """
is_main = paceline.is_main()
(folder / f"left-{paceline.rank()}").touch()
if is_main:
    __import__("threading").Event().wait()
"""

# A program that passes connections to the port 40022 on to the host and port in its arguments.
PORT_MAPPING = """
import asyncio, contextlib, sys
async def copy(reader, writer):
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(65536):
            writer.write(data)
async def serve(reader, writer):
    with contextlib.suppress(OSError), contextlib.closing(writer):
        inner = await asyncio.open_connection(sys.argv[1], int(sys.argv[2]))
        await asyncio.gather(copy(reader, inner[1]), copy(inner[0], writer))
async def main():
    await (await asyncio.start_server(serve, "0.0.0.0", 40022)).serve_forever()
asyncio.run(main())
"""


def right(parameters):
    """Returns the share of the script's samples that a model with these parameters has right."""
    torch.manual_seed(0)
    x = torch.randn(960, 8)
    hidden = torch.relu(x @ parameters["0.weight"].T + parameters["0.bias"])
    said = hidden @ parameters["2.weight"].T + parameters["2.bias"]
    return (said.argmax(1) == (x @ torch.arange(-3.0, 5.0) > 0)).float().mean().item()


def wait_for_batches(run, ranks, count=50):
    before = {rank: len(run.trained(rank)) for rank in ranks}
    run.wait_for(
        f"batches of the workers {ranks}",
        lambda: all(len(run.trained(rank)) >= before[rank] + count for rank in ranks),
    )


# ---- scripts ----


@pytest.mark.full
def test_every_batch_is_trained_once_on_whatever_host(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path, *LOCKSTEP, script=SCRIPT, floor=5)
    wait_for_batches(run, [0], 10)
    run.join(1)
    wait_for_batches(run, [1], 250)
    (tmp_path / "enough").touch()
    assert run.exit_codes(0, 1) == [0, 0]
    assert [path.name for path in tmp_path.glob("result-*")] == ["result-0.pt"]
    assert f"(10.77.0.1:7077), in {run.run_folder(0).resolve()}/checkpoints" in run.errors(1)
    epochs = {}
    for line in run.trained(0) + run.trained(1):
        epoch, *indices = map(int, line.split())
        epochs.setdefault(epoch, []).extend(indices)
    assert max(epochs) > 1
    for epoch in range(max(epochs)):
        assert sorted(epochs[epoch]) == list(range(960)), f"epoch {epoch}"
    calm_runs.check_lines(run.errors(0), run.run_folder(0))


@pytest.mark.full
def test_hosts_join_leave_and_come_back(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path, *LOCKSTEP, script=SCRIPT)
    run.admit(1, "-np", 2)
    third = run.admit(2)
    wait_for_batches(run, [0, 1, 2, 3])
    assert re.search(r"0 .* leader +0 .*\n +1 .* 10.77.0.2:7077 +active +1-2 ", run.ask(2, "status").stdout)

    hosts.plug(1, "down")
    run.wait_for("the loss of host 1", lambda: " lost " in run.ask(0, "status").stdout)
    wait_for_batches(run, [0, 3])
    hosts.plug(1, "up")
    wait_for_batches(run, [1, 2])

    (tmp_path / "fails-3").touch()
    run.wait_for("the script's second start", lambda: len(list(tmp_path.glob("pid-3-*"))) == 2)
    assert "no room for this batch; restarting it" in run.errors(2)

    third.send_signal(signal.SIGINT)  # Ctrl+C removes only the machine on which it is typed.
    assert run.exit_codes(2) == [130]
    wait_for_batches(run, [0, 1, 2])

    (tmp_path / "fails-0").touch()  # An exception of the main worker ends the run.
    assert run.exit_codes(0, 1) == [4, 4]
    assert "the script has failed" in run.errors(1)


@pytest.mark.parametrize("mode", [LOCKSTEP, pytest.param(POLICY, marks=pytest.mark.full)], ids=["lockstep", "policy"])
def test_the_scripts_go_on_when_the_first_host_is_switched_off(hosts, tmp_path, mode):
    run = OpenRun(hosts, tmp_path, *mode, script=SCRIPT)
    run.admit(1)
    run.admit(2)
    wait_for_batches(run, [0, 1, 2], 150)
    epoch = int(run.trained(0)[-1].split()[0])
    hosts.power_off(0)
    leader = run.wait_for("another leader", lambda: run.leader(1))
    wait_for_batches(run, [1, 2], 250)
    assert int(run.trained(1)[-250].split()[0]) >= epoch, "the run does not begin again"
    (tmp_path / "enough").touch()
    assert run.exit_codes(1, 2) == [0, 0]
    assert len(list(tmp_path.glob("pid-*"))) == 3, "no script has started again"
    (result,) = tmp_path.glob("result-*")
    final = safetensors.torch.load_file(run.run_folder(leader) / "checkpoints/final.safetensors")
    assert min(right(torch.load(result)), right(final)) > 0.85  # One hard batch at the end can cost a few points.
    assert "final.safetensors" in run.errors(leader)


@pytest.mark.full
@pytest.mark.parametrize("mode", [LOCKSTEP, [*POLICY, "--set=run.checkpoint_every=0"]], ids=["lockstep", "policy"])
def test_a_run_fails_if_the_main_machine_is_lost_before_its_script_has_saved(hosts, tmp_path, mode):
    script = SCRIPT.replace("epochs(epochs)", "epochs(1)").partition("paceline.save(")[0] + ENDLESS_EVALUATION
    run = OpenRun(hosts, tmp_path, *mode, "--min-machines", 2, script=script, floor=1)
    run.join(1)
    run.wait_for("the end of both loops", lambda: len(list(tmp_path.glob("left-*"))) == 2)
    hosts.power_off(0)
    assert run.exit_codes(1) == [4]
    assert "its files may be missing" in run.errors(1) and "last.safetensors; --resume" in run.errors(1)
    assert json.loads((run.run_folder(1) / "summary.json").read_text())["batches"] == 120


@pytest.mark.full
def test_a_leader_that_nobody_can_reach_sums_up_the_whole_run(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path, *LOCKSTEP, script=SCRIPT)
    wait_for_batches(run, [0])
    run.admit(1, "--no-listen")
    wait_for_batches(run, [0, 1])
    hosts.power_off(0)
    wait_for_batches(run, [1])
    (tmp_path / "enough").touch()
    assert run.exit_codes(1) == [0]
    summary = json.loads((run.run_folder(1) / "summary.json").read_text())
    assert summary["steps"][0] > 0 and summary["ledger"]["before"] == 0


@pytest.mark.nightly
def test_a_host_far_away_hardly_waits_for_the_network(hosts, tmp_path):
    hosts.slow(1, tmp_path, milliseconds=50, megabits=10)
    run = OpenRun(hosts, tmp_path, "--merge", script=SCRIPT, floor=20)
    doctor = hosts.run(1, PACELINE, "doctor", "-", input=run.key).stdout
    assert 0 < float(re.search(r"([\d.]+) Mbit/s", doctor)[1]) < 12, doctor
    run.join(1)
    wait_for_batches(run, [1], 20)
    far = len(run.trained(1))
    wait_for_batches(run, [0], 500)
    assert len(run.trained(1)) - far > 160, "with an exchange after each batch it would be 80"


@pytest.mark.full
def test_a_slow_way_for_a_large_model_is_named_with_its_rate(hosts, tmp_path):
    hosts.limit(1, megabits=4)
    large = SCRIPT.replace(
        "optimizer = torch", "model.large = torch.nn.Parameter(torch.zeros(1_100_000))\noptimizer = torch"
    )
    run = OpenRun(hosts, tmp_path, *POLICY, script=large, floor=20)
    run.join(1)
    said = run.wait_for(
        "a warning", lambda: re.search(r"carries about ([\d.]+) Mbit/s, so sending the model of 4 MB", run.errors(1))
    )
    assert 0 < float(said[1]) < 5


@pytest.mark.full
def test_each_trouble_of_joining_is_named(hosts, tmp_path):
    hosts.firewall(0, 7077)
    run = OpenRun(hosts, tmp_path, "--set=cluster.servers=65", script=SCRIPT)
    (other := tmp_path / "other.py").write_text(SCRIPT + "\n# another one")
    address, token = run.key.split("/")
    for words, sentence in [
        ([f"{address}/{token[::-1]}"], "does not know this token"),
        ([f"10.77.0.3:7077/{token}"], "nothing listens at 10.77.0.3:7077"),
        ([run.key, other], "its script is not the run's"),
        ([run.key], "script"),
        ([run.key, tmp_path / "train.py"], "allow that with --set cluster.servers=65"),
        (["--set=cluster.servers=2", run.key, tmp_path / "train.py"], "for all machines: 65"),
        (["10.77.0.1"], "expected ADDRESS:PORT/TOKEN"),
    ]:
        run.start(1, "join", "--set", "cluster.join_timeout=0", *words)
        assert run.exit_codes(1) != [0]
        assert sentence in run.errors(1)
    assert "may not join: its script is not the run's" in run.errors(0)
    for i, private in [(2, "10.77.0.3:7077"), (1, "10.77.0.1:7078")]:  # Two containers often have the same address.
        run.start(i, "join", f"{private}/{token}")
        run.wait_for("the ways out, while it waits", lambda i=i: "paceline run --on" in run.errors(i))
    assert "firewall" in run.errors(1)


# ---- C++ workers ----


@pytest.mark.full
@pytest.mark.parametrize("hosts", [4], indirect=True)
def test_a_coded_run_outlasts_a_frozen_host_a_dead_master_and_a_master_that_leaves(hosts, tmp_path):
    """The run has only its early checkpoints."""
    settings = ["optimizer.name=adam", "optimizer.lr=0.001", "run.checkpoint_every=3600", "cluster.lost_after=60"]
    run = OpenRun(
        hosts,
        tmp_path,
        "--code",
        "lowrank(frc:s=1)",
        "--min-machines",
        4,
        *(f"--set={setting}" for setting in settings),
    )
    for i in (1, 2, 3):
        run.admit(i)
    run.wait_for("a copy of the checkpoint", lambda: list(run.run_folder(1).glob("checkpoints/*.json")))
    hosts.send_signal(2, signal.SIGSTOP)
    run.wait_for_steps(0, [3])
    assert run.machines(0)[2]["presence"] == "active"
    hosts.send_signal(2, signal.SIGCONT)

    step = run.status(0)["step"]
    hosts.power_off(0)
    leader = run.wait_for("another leader", lambda: run.leader(1))
    run.wait_for("the restore", lambda: "The run takes that state from its checkpoint" in run.errors(leader))
    assert "goes back" not in run.errors(leader)
    run.wait_for("more steps", lambda: run.status(leader).get("step", 0) > step + 50)

    run.processes[leader].terminate()
    assert run.exit_codes(leader) == [143]
    stays = [i for i in (1, 2, 3) if i != leader]
    run.wait_for("the third leader", lambda: run.leader(stays[0]) in stays)
    step = run.wait_for("its status", lambda: run.status(stays[0]).get("step"))
    run.wait_for("more steps", lambda: run.status(stays[0]).get("step", 0) > step + 20)
    said = "".join(run.errors(i) for i in (1, 2, 3))
    assert said.count("a lost server had") == 1 and "goes back" not in said


@pytest.mark.full
def test_a_run_that_cannot_have_its_port_does_not_hide_the_run_that_has_it(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path)
    second = run.ask(0, "train", "--open=7077", tmp_path / "run.toml", check=False)
    assert run.machines(0)
    assert (second.returncode, "cannot listen at 0.0.0.0:7077" in second.stderr) == (5, True)


@pytest.mark.full
def test_a_host_with_wrong_settings_never_enters_the_run(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path)
    for setting, sentence in [
        ("no.such=1", "there is no key"),
        ("optimizer.lr=5", "the run has decided this"),
        ("cluster.election_timeout=1", "the run has decided this"),
    ]:
        run.join(1, "--set", setting)
        assert run.exit_codes(1) == [2]
        assert sentence in run.errors(1)
    assert len(run.machines(0)) == 1
    run.admit(1, "--set", "sync.policy=bsp")  # Under a job scheduler all machines repeat the run's settings.


@pytest.mark.full
@pytest.mark.parametrize("options", [[], ["--code", "grouped:s=1,d=2"]], ids=["bsp", "code"])
def test_workers_of_another_host_train_a_built_in_model(hosts, tmp_path, options):
    run = OpenRun(hosts, tmp_path, "--min-machines", 2, "--set", "train.samples=6400", "--json", *options)
    run.join(1, "-np", 2)
    assert run.exit_codes(0, 1) == [0, 0]
    summary = json.loads((tmp_path / "0/out").read_text())
    assert (summary["workers"], summary["failures"]) == (3, [])
    assert summary["samples"] >= 6400 and any(summary["steps"][1:])
    assert options or all(summary["steps"])  # A code does not wait for its slowest worker.


@pytest.mark.full
@pytest.mark.parametrize("hosts", [5], indirect=True)
def test_only_one_side_of_a_cut_trains_when_a_host_changes_sides(hosts, tmp_path):
    """The hosts 2, 3 and 4 are most of the five.

    But the run has gone on with three, and two of these are on the other side.
    """
    run = OpenRun(hosts, tmp_path)
    for i in range(1, 5):
        run.admit(i)
    run.wait_for_steps(0, range(5))

    def voters():
        return [machine["id"] for machine in run.machines(0) if machine["votes"]]

    hosts.cut([0, 1, 2], [3, 4])
    run.wait_for("three voters", lambda: voters() == [0, 1, 2])
    run.wait_for_steps(0, [0, 1, 2])
    hosts.cut([0, 1], [2, 3, 4])
    run.wait_for("the loss of host 2", lambda: run.machines(0)[2]["presence"] == "lost")
    run.wait_for_steps(0, [0, 1], 200)
    for i in (2, 3, 4):
        assert run.status(i)["phase"] == "waiting"
        assert not (run.run_folder(i) / "logs/coordinator-0.log").exists()
    hosts.heal()
    # The leader must have all hosts back, because it does not wait for a lost host at the end.
    run.wait_for_steps(0, range(5))
    run.ask(0, "stop")
    assert run.exit_codes(0, 1, 2, 3, 4) == [143, 0, 0, 0, 0]


@pytest.mark.full
def test_the_run_takes_the_checkpoint_of_a_host_that_has_rebooted(hosts, tmp_path):
    """Only host 0 has trained, because the other scripts start slowly.

    The other hosts cannot write checkpoints, so they have no copy.
    """
    slow = """
import pathlib, sys, time
while pathlib.Path.cwd().name != "0" and not pathlib.Path(sys.argv[1], "started").exists():
    time.sleep(0.1)
"""
    run = OpenRun(
        hosts, tmp_path, "--set", "run.checkpoint_every=1", "--set", "cluster.rejoin_timeout=600", script=slow + SCRIPT
    )
    for i in (1, 2):
        run.admit(i)
        run.wait_for("its folder", (run.run_folder(i) / "processes.json").exists)
        shutil.rmtree(run.run_folder(i) / "checkpoints")
        (run.run_folder(i) / "checkpoints").touch()

    def checkpoints():
        return {
            int(path.stem.removeprefix("update-")) for path in run.run_folder(0).glob("checkpoints/update-*[0-9].json")
        }

    first = max(run.wait_for("a checkpoint", checkpoints))
    run.wait_for("the other hosts to hear of it", lambda: (run.status(1).get("step") or 0) > first + 100)
    hosts.power_off(0)
    newest = max(checkpoints())
    (tmp_path / "started").touch()
    leader = run.wait_for("the wait", lambda: [i for i in (1, 2) if "which has a checkpoint" in run.errors(i)])[0]
    hosts.plug(0, "up")
    run.join(0, key=run.key.replace(hosts.address(0), hosts.address(leader)))
    assert run.wait_for("the step back", lambda: re.search(r"goes back to step (\d+) and drops", run.errors(leader)))[
        1
    ] == str(newest)
    run.wait_for("training", lambda: (run.status(leader).get("step") or 0) > newest + 10)
    assert len(run.machines(leader)) == 3


@pytest.mark.full
def test_of_two_hosts_both_go_on_when_the_cable_is_pulled(hosts, tmp_path):
    """Neither can tell who is cut off. When they meet again, the one that has trained less follows."""
    run = OpenRun(hosts, tmp_path)
    run.admit(1, "--step-floor-ms", 200)
    run.wait_for_steps(0, [0, 1], 5)
    hosts.plug(1, "down")
    run.wait_for("two leaders", lambda: (run.leader(0), run.leader(1)) == (0, 1))
    run.wait_for_steps(1, [1], 5)
    run.wait_for_steps(0, [0], 200)
    hosts.plug(1, "up")
    run.wait_for("one leader", lambda: (run.leader(0), run.leader(1)) == (0, 0))
    run.wait_for_steps(0, [0, 1], 5)
    run.processes[0].send_signal(signal.SIGINT)
    assert run.exit_codes(0, 1) == [130, 0]


@pytest.mark.full
@pytest.mark.parametrize("hosts", [4], indirect=True)
def test_hosts_that_nobody_can_reach_only_compute(hosts, tmp_path):
    """Host 1 is behind a firewall, and host 2 refuses to listen. So only host 3 can hold a shard, and lead."""
    hosts.firewall(1)
    run = OpenRun(hosts, tmp_path, "--set", "cluster.server_hosts=2")
    run.admit(1)
    run.admit(2, "--no-listen")
    run.admit(3, "--listen", 7100)
    run.wait_for_steps(0, range(4))
    run.wait_for("a shard to move", lambda: any(machine["shards"] for machine in run.machines(0)[1:]))
    machines = run.machines(0)
    assert [machine["address"] for machine in machines[1:]] == [None, None, "10.77.0.4:7100"]
    assert [bool(machine["shards"]) for machine in machines] == [True, False, False, True]
    assert "0.0.0.0" not in hosts.run(2, "ss", "-Hltn", "not", "src", "127.0.0.1").stdout
    hosts.power_off(0)
    run.wait_for("host 3 to lead", lambda: run.leader(1) == 3)
    run.wait_for_steps(2, [1, 2, 3])


@pytest.mark.full
def test_hosts_behind_mapped_ports_advertise_them(hosts, tmp_path):
    """As in Docker, each host's own port is hidden, and another port leads to it."""
    for i in range(2):
        hosts.firewall(i, 40022)
        hosts.start(i, tmp_path / f"mapping-{i}", sys.executable, "-c", PORT_MAPPING, "127.0.0.1", 7077)
    run = OpenRun(hosts, tmp_path, "--advertise", "10.77.0.1:40022", "--set", "cluster.server_hosts=2")
    assert run.key.startswith("10.77.0.1:40022/")
    run.admit(1, "--listen", 7077, "--advertise", "10.77.0.2:40022")
    run.wait_for_steps(1, [0, 1])
    assert [machine["address"] for machine in run.machines(1)] == ["10.77.0.1:40022", "10.77.0.2:40022"]
    run.wait_for("a shard on host 1", lambda: any(machine["shards"] for machine in run.machines(0)[1:]))
    run.wait_for_steps(0, [0, 1])


@pytest.mark.full
def test_hosts_with_only_ipv6_use_the_line_that_the_run_prints(hosts, tmp_path):
    for i in range(2):
        hosts.run(i, "ip", "-4", "address", "flush", "dev", "eth0")
        hosts.run(i, "ip", "address", "add", f"fd77::{i + 1}/64", "dev", "eth0", "nodad")
    run = OpenRun(hosts, tmp_path)
    assert run.key.startswith("[fd77::1]:7077/")
    run.admit(1)
    run.wait_for_steps(1, [0, 1])
    assert run.machines(0)[1]["address"] == "[fd77::2]:7077"
