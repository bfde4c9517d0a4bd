"""Real job schedulers start `paceline run` or `train` several times, and it becomes one run."""

import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys

import jobs
import launched_models
import pytest
from conftest import BIN, DEADLINE, FORCE_SHARING, ROOT, start_script, wait_for

# Under a job scheduler the first process opens the default port, so these tests run one after the other.
pytestmark = [pytest.mark.xdist_group("default port"), pytest.mark.cold]  # A scheduler tracks its descendants.

SCRIPT = """
import os, sys, torch, paceline
assert "RANK" not in os.environ, "the script takes itself for the only one"
assert os.environ.get("CUDA_VISIBLE_DEVICES") == os.environ.get("GPUS"), "there is no choice of GPUs"
torch.manual_seed(0)
x = torch.randn(960, 8)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, (x.sum(1) > 0).long()), batch_size=8)
model = torch.nn.Linear(8, 2)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)
for epoch in range(10000):
    for inputs, labels in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs), labels).backward()
        optimizer.step()
    steps = [worker["steps"] for worker in paceline.status()["workers"]] if paceline.is_main() else []
    if len(steps) == int(sys.argv[1]) and all(steps):
        print("all have trained;", sum(host["votes"] for host in paceline.status()["hosts"]), "vote", flush=True)
        break
"""

FREEZES = """
import os, pathlib, signal
if os.environ["AGE"] == "old":
    signal.signal(signal.SIGTERM, lambda *_: None)
    print(os.getppid(), flush=True)
    signal.pause()
pathlib.Path("model").write_text(os.environ["AGE"])
"""

# A job finishes only if its script trains.
ONE_STEP = """
import paceline, torch
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters())
for batch in paceline.prepare(model, optimizer, torch.utils.data.DataLoader(torch.ones(1, 1)))[-1]:
    model(batch).sum().backward()
    optimizer.step()
"""

SLURM = """
ClusterName=t
SlurmctldHost={host}(127.0.0.1)
SlurmUser=root
SlurmdUser=root
SlurmctldPort={ports[0]}
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.%n.pid
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool.%n
SlurmctldLogFile={folder}/slurmctld.log
SlurmdLogFile={folder}/slurmd.%n.log
AuthType=auth/none
CredType=cred/none
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
JobAcctGatherType=jobacct_gather/none
AccountingStorageType=accounting_storage/none
MpiDefault=none
GresTypes=gpu
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
SwitchType=switch/none
ReturnToService=2
SlurmdParameters=config_overrides
MailProg=/bin/true
InactiveLimit=0
KillWait=120
AuthInfo=cred_expire=5
SchedulerParameters=sched_interval=1,bf_interval=1,batch_sched_delay=0
{nodes}
PartitionName=p Nodes=ALL Default=YES MaxTime=INFINITE State=UP OverSubscribe=YES
"""


def environment(**more):
    path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
    return os.environ | {"PATH": path, "OMP_NUM_THREADS": "1"} | more


def paceline(folder, workers, *options):
    (folder / "train.py").write_text(SCRIPT)
    return [BIN / "paceline", "run", *FORCE_SHARING, *options, folder / "train.py", str(workers)]


def check(done, workers):
    """One run, in which everybody had a share."""
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("all have trained") == 1
    assert re.search(rf"paceline: steps: .* {workers} workers", done.stderr)


@pytest.mark.full
def test_open_mpi(tmp_path):
    done = subprocess.run(
        ["mpirun", "--allow-run-as-root", "--oversubscribe", "-np", "3", *paceline(tmp_path, 3)],
        cwd=tmp_path,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=600,
    )
    check(done, 3)
    assert json.loads((tmp_path / "runs/latest/summary.json").read_text())["collective_exchanges"] == 0, (
        "Gloo is not encrypted"
    )


@pytest.mark.full
def test_train_under_open_mpi_stops_and_resumes_its_job(tmp_path):
    train = launched_models.command(tmp_path, "--resume", "auto", "--job", "a")
    (tmp_path / "run.toml").write_text(f'run.dir = "mine"{launched_models.CONFIG}')
    (tmp_path / "hold").write_text("5")
    with subprocess.Popen(train, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as first:
        decisions = tmp_path / "mine/latest/decisions.jsonl"
        wait_for(
            "some steps", lambda: first.poll() or (decisions.exists() and decisions.read_text().count("pushed") > 4)
        )
        first.terminate()
        assert (
            f"--data '{tmp_path}/my data' -- {tmp_path}/./worker 'an argument'"
            in first.communicate(timeout=DEADLINE)[1]
        )
    (tmp_path / "hold").unlink()
    mpirun = ["mpirun", "--allow-run-as-root", "--oversubscribe", "-np", "3"]
    done = subprocess.run([*mpirun, *train], cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0 and "the job goes on from" in done.stderr, done.stderr
    launched_models.check(done.stdout, workers=3)


@pytest.mark.full
def test_torchrun(tmp_path):
    done = subprocess.run(
        ["torchrun", "--nproc-per-node", "2", "--no-python", *paceline(tmp_path, 2)],
        cwd=tmp_path,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=600,
    )
    check(done, 2)
    assert "; 1 vote" in done.stdout, "a machine has one vote"


@pytest.mark.parametrize(
    "variables, sentence",
    [
        ({"RANK": "2", "WORLD_SIZE": "2"}, "torchrun's variables contradict each other: RANK=2 and WORLD_SIZE=2"),
        ({"PMI_RANK": "0", "PMI_SIZE": "4"}, "an mpirun that is not Open MPI's has started 4 processes"),
    ],
    ids=["contradict each other", "of an unknown mpirun"],
)
def test_variables_that_would_give_a_world_of_one_are_refused(tmp_path, variables, sentence):
    done = subprocess.run(
        paceline(tmp_path, 1), cwd=tmp_path, env=environment(**variables), capture_output=True, text=True, timeout=600
    )
    assert done.returncode == 2
    assert sentence in done.stderr


@pytest.mark.full
@pytest.mark.parametrize(
    "launcher", [{}, {"TORCHELASTIC_RUN_ID": "a", "RANK": "0", "WORLD_SIZE": "1", "ROLE_NAME": "default"}]
)
def test_a_script_misses_only_the_variables_of_its_launcher(tmp_path, launcher):
    own = {"GROUP_SIZE": "16", "ROLE_ARN": "arn", "PMI_THRESHOLD": "2", "RANK": "8", "ROLE_NAME": "teacher"}
    (tmp_path / "names.py").write_text("import os; print(*os.environ)")
    done = subprocess.run(
        [BIN / "paceline", "run", "names.py"],
        cwd=tmp_path,
        env=environment(**own | launcher),
        stdout=subprocess.PIPE,
        text=True,
        timeout=600,
    )
    assert {*own, *launcher} - set(done.stdout.split()) == set(launcher)


@pytest.fixture
def slurm(tmp_path):
    """Three nodes on this host: the environment for its commands."""
    folder = tmp_path / "slurm"
    for name in ["state", "spool.n1", "spool.n2", "spool.n3"]:
        (folder / name).mkdir(parents=True)
    with contextlib.ExitStack() as held:  # so that the ports differ
        sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(4)]
        ports = [listener.getsockname()[1] for listener in sockets]
    host = socket.gethostname().split(".")[0]
    nodes = "\n".join(
        f"NodeName=n{i} NodeHostname={host} NodeAddr=127.0.0.1 Port={ports[i]} CPUs=4 Gres=gpu:4 State=UNKNOWN"
        for i in (1, 2, 3)
    )
    for i in range(4):  # Slurm only checks that a GPU's file exists.
        (folder / f"gpu{i}").symlink_to(["/dev/null", "/dev/zero", "/dev/full", "/dev/random"][i])
    (folder / "gres.conf").write_text(f"Name=gpu File={folder}/gpu[0-3]\n")
    (folder / "slurm.conf").write_text(SLURM.format(host=host, folder=folder, ports=ports, nodes=nodes))
    its = environment(SLURM_CONF=str(folder / "slurm.conf"))
    commands = [["slurmctld", "-D"], *(["slurmd", "-D", "-N", f"n{i}"] for i in (1, 2, 3))]
    daemons = [
        subprocess.Popen(
            [shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin"), *rest],
            env=its,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for name, *rest in commands
    ]
    wait_for(
        "the nodes",
        lambda: (
            subprocess.run(["sinfo", "-h", "-o", "%T %D"], env=its, capture_output=True, text=True).stdout
            == "idle 3\n"
        ),
    )
    yield its
    for daemon in daemons:
        daemon.terminate()
    for daemon in daemons:
        daemon.wait()


@pytest.mark.full
def test_slurm_requeues_a_job_with_unequal_nodes(tmp_path, slurm):
    def ask(*command):
        variables = slurm | {"PATH": f"{BIN}:{slurm['PATH']}"}
        return subprocess.run(
            command, cwd=tmp_path, env=variables, check=True, stdout=subprocess.PIPE, text=True
        ).stdout.strip()

    def state():
        return ask("squeue", "-h", "--states=all", "-o", "%T")

    (tmp_path / "train.py").write_text(jobs.SCRIPT)
    job = ask(
        "sbatch",
        "--parsable",
        "-N2",
        "-n3",
        "-c2",
        "-o",
        "log",
        ROOT / "examples/slurm.sbatch",
        *jobs.OPTIONS,
        "train.py",
    )
    try:
        jobs.wait_for_epochs(tmp_path)
        ask("scontrol", "requeue", job)
        wait_for("the second start", lambda: "the job goes on from" in (tmp_path / "log").read_text())
        jobs.wait_for_epochs(tmp_path)
        (tmp_path / "enough").touch()
        wait_for("the job's end", lambda: state() in ("COMPLETED", "FAILED"))
    finally:
        ask("scancel", "--quiet", job)
        print((tmp_path / "log").read_text())
    assert state() == "COMPLETED"
    assert len(re.findall(r"paceline: steps: .* 3 workers", (tmp_path / "log").read_text())) == 2
    jobs.check_weights(tmp_path)


# Each worker notes what it has got, and waits for the others, because the run ends with the main worker's script.
NOTE_RESOURCES = """#!/bin/sh
echo "$CUDA_VISIBLE_DEVICES $OMP_NUM_THREADS" >> workers
until [ $(wc -l < workers) -ge 4 ]; do sleep 0.1; done
"""


@pytest.mark.full
@pytest.mark.parametrize(
    "command",
    [
        "srun -N1 -n2 --gpus-per-task=2 {run}",
        "srun -N1 -n2 --gpus-per-node=4 {run}",
        "srun -N1 -n4 --gpus-per-node=4 --pty sh -ic '[ $SLURM_PROCID != 0 ] || {run}; exit'",
        "srun -N1 -n4 --gpus-per-node=4 --pty {run}",
        "srun -N1 -n4 --gpus-per-node=4 --pty sh -ic '[ $SLURM_PROCID != 0 ] || srun --overlap {run}; exit'",
    ],
    ids=["bound", "not bound", "typed in a terminal", "with a terminal", "a step from a terminal"],
)
def test_each_gpu_of_a_slurm_job_gets_one_worker(tmp_path, slurm, command):
    (tmp_path / "note.sh").write_text(NOTE_RESOURCES)
    (tmp_path / "note.sh").chmod(0o700)
    del slurm["OMP_NUM_THREADS"]
    line = command.format(run=f"{BIN}/paceline run --dashboard off --no-python note.sh")
    in_terminal = [sys.executable, "-c", "import pty, sys; pty.spawn(sys.argv[1:])", *shlex.split(line)]
    subprocess.run(in_terminal, cwd=tmp_path, env=slurm, stdin=subprocess.PIPE, timeout=DEADLINE)
    gpus, threads = zip(*map(str.split, (tmp_path / "workers").read_text().splitlines()))
    assert sorted(gpus) == ["0", "1", "2", "3"]
    assert all(int(count) <= max(1, os.cpu_count() // 4) for count in threads)


def test_the_tasks_of_a_machine_divide_its_cores(tmp_path):
    tasks = str(os.cpu_count())
    variables = environment(OMPI_COMM_WORLD_RANK="0", OMPI_COMM_WORLD_SIZE=tasks, OMPI_COMM_WORLD_LOCAL_SIZE=tasks)
    del variables["OMP_NUM_THREADS"]
    command = [BIN / "paceline", "run", "--min-machines=1", "--dashboard=off", "printenv", "OMP_NUM_THREADS"]
    done = subprocess.run(command, cwd=tmp_path, env=variables, stdout=subprocess.PIPE, timeout=DEADLINE)
    assert int(done.stdout) == 1


@pytest.fixture
def slurm_on_hosts(tmp_path, hosts):
    """Host 0 is the controller, and the others are nodes. Returns a function that runs a command of Slurm."""
    folder = tmp_path / "slurm"
    (folder / "state").mkdir(parents=True)
    numbers = range(len(hosts.names))
    (folder / "hosts").write_text("".join(f"{hosts.address(i)} n{i}\n" for i in numbers))
    config = SLURM.format(host="n0", folder=folder, ports=[6817], nodes=f"NodeName=n[1-{numbers[-1]}] CPUs=16")
    (folder / "slurm.conf").write_text(config.replace("(127.0.0.1)", "") + "SlurmdTimeout=20\n")
    (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")  # A host does not see /sys/fs/cgroup.
    variables = environment(SLURM_CONF=str(folder / "slurm.conf"), PYTHONPATH=jobs.PATH)
    variables["PATH"] = f"{BIN}:{variables['PATH']}:/usr/sbin"
    named = ["unshare", "--uts", "sh", "-ec", f'hostname $0; mount --bind {folder}/hosts /etc/hosts; exec "$@"']
    for i in numbers:
        hosts.start(i, folder / f"spool.n{i}", *named, f"n{i}", "slurmd" if i else "slurmctld", "-D", **variables)

    def ask(*command):
        return hosts.run(0, *named, "n0", *command, cwd=tmp_path, env=variables).stdout.strip()

    wait_for("the nodes", lambda: ask("sinfo", "-h", "-o", "%T") == "idle")
    return ask


@pytest.mark.full
@pytest.mark.nightly
@pytest.mark.parametrize("hosts", [4], indirect=True)
@pytest.mark.parametrize("end", ["COMPLETED", "CANCELLED"])
def test_a_batch_job_ends_after_its_first_node_loses_power(tmp_path, hosts, slurm_on_hosts, end):
    """The cluster has no spare node. The training finishes, or the user stops it."""
    ask, log = slurm_on_hosts, tmp_path / "log"
    (tmp_path / "train.py").write_text(jobs.SCRIPT)
    ask("sbatch", "-o", log, ROOT / "examples/slurm.sbatch", *jobs.OPTIONS, "--split-batches=on", "train.py")
    try:
        jobs.wait_for_epochs(tmp_path)
        hosts.power_off(1)
        wait_for("a new leader", lambda: "leads the run from now on" in log.read_text())
        jobs.wait_for_epochs(tmp_path)
        if end == "COMPLETED":
            wait_for("Slurm to drop the node", lambda: ask("squeue", "-h", "-o", "%N") == "n[2-3]")
            (tmp_path / "enough").touch()
        else:
            ask("paceline", "stop")
        wait_for("the job's end", lambda: ask("squeue", "-h", "--states=all", "-o", "%T") == end)
    finally:
        print(log.read_text())
    assert "paceline: steps: " in log.read_text() and "no summary" not in ask("paceline", "runs")
    if end == "COMPLETED":
        jobs.check_weights(tmp_path)


@pytest.mark.full
def test_train_forms_one_run_under_slurm_and_loses_its_first_node(tmp_path, slurm):
    train = launched_models.command(tmp_path, "-np", "1", "--resume", "auto")
    (tmp_path / "hold").write_text("5")  # Only the first node looks here.
    job = subprocess.Popen(["srun", "-N3", "--no-kill", *train], cwd=tmp_path, env=slurm, stdout=subprocess.PIPE)
    try:
        launched_models.wait_for_three_machines(tmp_path / "runs/latest")
        child = json.loads((tmp_path / "runs/latest/processes.json").read_text())["processes"][0]["pid"]
        agent = int(pathlib.Path(f"/proc/{child}/stat").read_text().split()[3])
        os.kill(agent, signal.SIGKILL)  # The node's other processes die with it.
        launched_models.check(job.communicate(timeout=DEADLINE)[0], workers=3)
    finally:
        job.terminate()
    assert any(tmp_path.glob("runs/jobs/slurm-1/*.done"))
    other = subprocess.run([*train, "more"], cwd=tmp_path, env=environment(SLURM_JOB_ID="1"), timeout=DEADLINE)
    assert other.returncode == 2, "another training must not pass for finished"


@pytest.mark.full
def test_a_task_of_slurm_knows_its_job_and_its_gpus(tmp_path):
    def start(index, word="first", node="0"):
        variables = environment(
            SLURM_JOB_ID="7",
            SLURM_ARRAY_JOB_ID="7",
            SLURM_ARRAY_TASK_ID=index,
            SLURM_NODEID=node,
            SLURM_PROCID="0",
            SLURM_STEP_NUM_TASKS="6",
            SLURM_STEP_TASKS_PER_NODE="1(x2),4",
            SLURM_GPUS_ON_NODE="4",
            CUDA_VISIBLE_DEVICES="0,1,2,3",
        )
        done = subprocess.run(
            [BIN / "paceline", "run", "-np", "1", "--min-machines", "1", "--resume", "auto", "gpus.py", word],
            cwd=tmp_path,
            env=variables,
            stdout=subprocess.PIPE,
            text=True,
            timeout=600,
        )
        return done.returncode, done.stdout.strip()

    (tmp_path / "gpus.py").write_text("import os; print(os.environ['CUDA_VISIBLE_DEVICES'])" + ONE_STEP)
    assert start("0", node="1") == (0, "0,1,2,3")
    assert start("1", node="2") == (0, "0")
    assert start("1") == (0, ""), "the job has finished"
    assert start("1", "second") == (2, ""), "another training must not pass for finished"


@pytest.mark.full
def test_a_frozen_run_ends_without_saving_once_the_job_has_a_newer_one(tmp_path):
    (tmp_path / "train.py").write_text(FREEZES + ONE_STEP)
    command = [
        BIN / "paceline",
        "run",
        "-np",
        "1",
        "--resume",
        "auto",
        "--job",
        "a",
        "--set",
        "cluster.lost_after=4",
        "train.py",
    ]
    with subprocess.Popen(command, cwd=tmp_path, env=environment(AGE="old"), stdout=subprocess.PIPE) as old:
        host = int(old.stdout.readline())
        os.kill(host, signal.SIGSTOP)
        try:
            new = subprocess.run(command, cwd=tmp_path, env=environment(AGE="new"), timeout=600)
            with contextlib.suppress(ProcessLookupError):  # Its parent is not frozen, and may have ended it already.
                os.kill(host, signal.SIGCONT)
            wait_for("the old run's end", lambda: old.poll() is not None)
        finally:
            old.kill()
    assert (old.returncode, new.returncode, (tmp_path / "model").read_text()) == (143, 0, "new")


# Two machines. Paceline does not use torchrun's store, so there is none.
TORCHRUN = {"TORCHELASTIC_RUN_ID": "none", "WORLD_SIZE": "2", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "1"}


@pytest.mark.parametrize("rank", ["0", "1"])
def test_torchrun_without_a_safe_way_for_the_token_is_refused(tmp_path, rank):
    command = paceline(tmp_path, 2, "--set=cluster.join_timeout=0.2")
    variables = environment(RANK=rank, **TORCHRUN)
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 2 and "do not share the folder runs" in done.stderr, done.stderr
    assert "PACELINE_JOIN=" in done.stderr and "run.dir=" in done.stderr


@pytest.mark.full
@pytest.mark.parametrize("way", ["shared folder", "PACELINE_JOIN"])
def test_the_token_avoids_the_store_of_torchrun(tmp_path, way):
    variables = dict(TORCHRUN)
    if way == "PACELINE_JOIN":
        with socket.create_server(("127.0.0.1", 0)) as free:
            variables[way] = f"127.0.0.1:{free.getsockname()[1]}/{'5' * 32}"
    processes = []
    for rank in ["0", "1"]:
        (folder := tmp_path / ("0" if way == "shared folder" else rank)).mkdir(exist_ok=True)
        processes.append(
            subprocess.Popen(
                paceline(folder, 2),
                cwd=folder,
                env=environment(RANK=rank, **variables),
                text=True,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )
        )
    for process in processes:
        errors = process.communicate(timeout=600)[1]
        assert process.returncode == 0, errors
        assert "torchrun now waits for its other nodes" in errors
    assert {path.name for path in tmp_path.glob("*/runs/.rendezvous-*/*")} == (
        set() if way == "PACELINE_JOIN" else {".gitignore"}
    )


@pytest.mark.nightly
def test_a_resumed_job_names_the_node_with_the_newest_checkpoint(tmp_path):
    """The nodes share no folder. The first one is lost, and the second one trains on and saves."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        variables = TORCHRUN | {"PACELINE_JOIN": f"127.0.0.1:{free.getsockname()[1]}/{'5' * 32}"}
    nodes, script = [tmp_path / "0", tmp_path / "1"], tmp_path / "train.py"
    script.write_text(jobs.SCRIPT)
    for node in nodes:
        node.mkdir()

    def start_job(*options):
        return [
            start_script(script, options=options, cwd=node, RANK=node.name, PYTHONPATH=jobs.PATH, **variables)
            for node in nodes
        ]

    first, second = start_job(
        *jobs.OPTIONS, "--split-batches=on", "--set=cluster.lost_after=6", "--set=run.checkpoint_every_samples=8"
    )
    jobs.wait_for_epochs(tmp_path)
    wait_for("a checkpoint", lambda: any(nodes[0].glob("runs/latest/checkpoints/*.json")))
    first.kill()
    first.communicate(timeout=600)
    last = max(jobs.epochs(tmp_path))
    wait_for("newer epochs on the second node", lambda: jobs.epochs(tmp_path)[-1] > last + 2)
    second.terminate()
    print(second.communicate(timeout=600)[1])
    newest = (nodes[1] / "runs/latest").resolve()

    # This run waits for a third machine, so it never trains.
    options = ["--resume", nodes[0] / "runs/latest", "--open=127.0.0.1:0", "--min-machines=3", "-np", 0]
    first = start_script(script, options=options, cwd=tmp_path)
    assert "may have a newer checkpoint" in first.stderr.readline()
    token = next(line.split()[2] for line in first.stderr if "paceline join" in line)
    shutil.copytree(nodes[1], tmp_path / "copy", symlinks=True)
    second = start_script(script, options=[token], cwd=tmp_path / "copy", command="join")
    assert any("joined the run" in line for line in second.stderr)
    first.terminate()
    assert f"has a newer checkpoint than this run, in {tmp_path}/copy/runs/others/{newest.name}" in first.stderr.read()
    second.kill()
