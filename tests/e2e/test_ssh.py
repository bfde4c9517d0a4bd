"""`paceline run --on` and `paceline fetch` with a real sshd. `ssh` starts it as a proxy, so it needs no port."""

import contextlib
import json
import os
import pathlib
import pty
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import types

import calm_runs
import launched_models
import pytest
from conftest import DEADLINE, FORCE_SHARING, PACELINE, ROOT, hear_ctrl_c, wait_for

from paceline._launch.ssh import probes
from paceline._launch.ssh.files import Files
from paceline._launch.ssh.host import Host, HostError, Unreachable
from paceline._launch.ssh.member import Ending, Member, Run
from paceline._launch.ssh.settings import Settings
from paceline._launch.ssh.workspace import Workspace

pytestmark = [pytest.mark.full, pytest.mark.cold]

ODD = """#it's "a" $HOME; *"""
SCRIPT = """
import json, os, pathlib, sys, torch, paceline

shared, name = pathlib.Path(sys.argv[1]), sys.argv[2]
text = pathlib.Path(name).read_text()
# A long cut restarts the script, and a file that it writes again counts as a result.
if not os.path.exists("download"):
    pathlib.Path("download").touch()
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
model, optimizer, loader = paceline.prepare(
    model, optimizer, torch.utils.data.DataLoader(torch.ones(80, 4), batch_size=8)
)
for epoch in paceline.epochs(100_000):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        if not paceline.is_main() and paceline.should_step():  # A worker that lacks the model gets dummy batches.
            (shared / "follows").touch()
        optimizer.step()
    (shared / f"trains-{paceline.rank()}").touch()
    if paceline.is_main() and (shared / "enough").exists():
        break
pathlib.Path("result").write_text(json.dumps([name, text, os.environ["SECRET"]]))
"""
SAVES_OUTSIDE = """
torch.save(model.state_dict(), shared / name / "draft")
os.rename(shared / name / "draft", shared / name / "model.pt")
(shared / name / "link").symlink_to("older")
torch.save(0, home := pathlib.Path.home() / "moved.pt")
home.rename(shared / "moved.pt")
"""
SAVES_AFTER_CTRL_C = """
try:
    while True:
        for batch in loader:
            model(batch).mean().backward()
            optimizer.step()
        (shared / "trains").touch()
except KeyboardInterrupt:
    pathlib.Path("saved").touch()
    __import__("threading").Event().wait()
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Returns a working folder.

    The hosts `box` and `twin` have their home in the test's folder. `stranger` has an unknown key.
    """
    server = ROOT / ".venv/openssh-server/usr"
    for name in ("bin", "the home", "project"):
        (tmp_path / name).mkdir()
    if os.getuid() == 0:
        os.makedirs("/run/sshd", exist_ok=True)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / "key"], check=True)
    # From OpenSSH 9.8 on.
    parts = "".join(f"Sshd{path.name[5:]}Path {path}\n" for path in server.glob("lib/openssh/sshd-*"))
    users = f"LD_PRELOAD=libnss_wrapper.so NSS_WRAPPER_PASSWD={tmp_path}/passwd NSS_WRAPPER_GROUP=/etc/group"
    for name, text in {
        "passwd": (
            f"guest:x:{os.getuid()}:{os.getgid()}::{tmp_path}/the home:/bin/sh\nsshd:x:65534:65534::/:/bin/false\n"
        ),
        "known": f"box,twin {(tmp_path / 'key.pub').read_text()}",
        "sshd": f"HostKey {tmp_path}/key\nAuthorizedKeysFile {tmp_path}/key.pub\nStrictModes no\n{parts}",
        "config": f"User guest\nIdentityFile {tmp_path}/key\nUserKnownHostsFile {tmp_path}/known\n"
        f"ProxyCommand env {users} {server}/sbin/sshd -i -f {tmp_path}/sshd\n",
        "bin/ssh": f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/config "$@"\n',
        "project/train.py": SCRIPT,
        f"project/{ODD}": "data",
    }.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "bin/ssh").chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.path.dirname(sys.executable)}", prepend=":")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("SECRET", "top 'secret'")
    yield tmp_path / "project"
    for pid in processes(tmp_path):
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGKILL)


def processes(folder):
    """Returns the command lines of all processes that work in this folder or name it."""
    found = {}
    for entry in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            line = (entry / "cmdline").read_text(errors="replace")
            if f"{folder}/" in line + os.readlink(entry / "cwd"):
                found[int(entry.name)] = line
    return found


def start(project, hosts, name, *options):
    words = [
        PACELINE,
        "run",
        "--on",
        hosts,
        "--remote-python",
        sys.executable,
        "--env",
        "SECRET",
        "--open=127.0.0.1:0",
        *options,
    ]
    words += ["--set", "cluster.lost_after=6", "--step-floor-ms", "20", project / "train.py", project.parent, name]
    errors = project.parent / "errors"
    with errors.open("w") as file:
        return subprocess.Popen(words, cwd=project, stderr=file, preexec_fn=hear_ctrl_c), errors.read_text


def test_train_sends_its_program_and_its_data_and_installs_no_python(project, tmp_path):
    train = launched_models.command(
        project, "--on", "box", "--min-machines", "2", "--open=127.0.0.1:0", data="../rows"
    )
    (project / ".pacelineignore").write_text("worker")
    done = subprocess.run(train, cwd=project, capture_output=True, text=True, timeout=DEADLINE)
    assert json.loads(done.stdout)["error"]["what"] == "the hosts need worker" and not (project / "runs").exists()
    (project / ".pacelineignore").unlink()
    launched_models.check(subprocess.check_output(train, cwd=project, timeout=DEADLINE), workers=4)
    assert {path.name.split("-")[0] for path in tmp_path.glob("the home/.cache/paceline/envs/*")} == {
        "paceline",
        "input",
    }


def test_train_sends_a_table_with_its_validation_data_and_starts_from_an_earlier_model(project):
    (project / "t.csv").write_text("x,size\n" + "1,small\n9,large\n" * 50)
    (project / "v.csv").write_text("x,size\n2,small\n8,large\n")
    train = [PACELINE, "train", "--data", "t.csv", "--validation", "v.csv", "-np", "1", "--json"]
    subprocess.run([*train, "--target", "size"], cwd=project, check=True, timeout=DEADLINE)
    on_box = ["--init-from", "latest", "--on", "box", "--min-machines", "2", "--open=127.0.0.1:0"]
    summary = json.loads(subprocess.check_output([*train, *on_box], cwd=project, timeout=DEADLINE))
    assert (summary["workers"], summary["test_accuracy"]) == (2, 1)


@pytest.mark.parametrize("folder", ["parts", "../parts"])
def test_train_sends_a_host_only_its_own_partitions(project, tmp_path, folder):
    (project / "t.csv").write_text("x,size\n" + "1,small\n9,large\n" * 50)
    partition = [PACELINE, "partition", "t.csv", "--target", "size", "--partitions", "2", "--out", folder]
    subprocess.run(partition, cwd=project, check=True, timeout=DEADLINE)
    train = [PACELINE, "train", "--data", folder, "-np", "1", "--json"]
    train += ["--on", "box", "--min-machines", "2", "--open=127.0.0.1:0"]
    summary = json.loads(subprocess.check_output(train, cwd=project, timeout=DEADLINE))
    assert (summary["workers"], summary["test_accuracy"]) == (2, 1)
    sent = {path.name for path in (tmp_path / "the home").rglob("*-inputs.npy")}
    assert sent == {"partition-1-inputs.npy", "validation-inputs.npy"}


def test_a_host_survives_a_cut_and_the_first_machine_and_fetch_brings_its_results(project, tmp_path):
    options = ["--min-machines", "2", "--split-batches", "on", "--accept-difference=counter", *FORCE_SHARING]
    first, said = start(project, "box,stranger", ODD, *options)
    # After a long cut, the host first trains a fork, which the first machine may overrule.
    trains = tmp_path / "follows"
    wait_for("an epoch on the host", (tmp_path / "trains-1").exists)
    wait_for("the check of the host key", lambda: "stranger does not train: Host key verification failed" in said())
    token = (project / "runs/latest/join-token").read_text().split()[0].partition("/")[2]
    assert not any(token in line or "top '" in line for line in processes(tmp_path).values())

    (master,) = [pid for pid, line in processes(tmp_path).items() if "ControlMaster=yes" in line]
    os.kill(master, signal.SIGKILL)
    wait_for("a new connection", lambda: "box: connected again" in said())
    trains.unlink()
    wait_for("more steps on the host", trains.exists)

    first.kill()
    wait_for(
        "the end of the first machine",
        lambda: not any("--step-floor-ms" in line for line in processes(tmp_path).values()),
    )
    (tmp_path / "enough").touch()
    wait_for("the end of all processes", lambda: not processes(tmp_path))
    (project / "result").write_text("mine")
    fetched = subprocess.run([PACELINE, "fetch"], cwd=project, capture_output=True, text=True)
    assert "box: the model is in" in fetched.stderr
    (folder,) = project.glob("runs/*-box")
    assert json.loads((folder / "files/result").read_text()) == [ODD, "data", "top 'secret'"]
    assert (folder / "checkpoints/final.safetensors").exists() and (project / "result").read_text() == "mine"
    assert {path.name for path in tmp_path.glob("the home/.cache/paceline/folders/*/work/*")} == {
        ODD,
        "train.py",
        "download",
    }


@pytest.mark.parametrize(("trust", "sleeps"), [("owner", False), pytest.param("all", True, marks=pytest.mark.nightly)])
def test_a_first_machine_without_a_worker_gets_the_output_the_files_and_the_exit_code(
    project, tmp_path, capfd, trust, sleeps
):
    append(project / "train.py", 'print("\\033[1mout"); print("error", file=sys.stderr)')
    append(project / "train.py", SAVES_OUTSIDE)
    (volume := tmp_path / ODD).mkdir()
    (volume / "older").touch()
    first, said = start(project, "box", ODD, "-np", "0", "--trust", trust)
    wait_for("steps on the host", (tmp_path / "trains-0").exists)
    home = [pid for pid in processes(tmp_path) if sleeps and os.path.realpath(f"/proc/{pid}/cwd") == str(project)]
    for pid in home:
        os.kill(pid, signal.SIGSTOP)
    (tmp_path / "enough").touch()
    wait_for("the end on the host", lambda: any(tmp_path.glob("the home/.cache/paceline/folders/*/code")))
    for pid in home:
        os.kill(pid, signal.SIGCONT)
    assert first.wait(60) == 0, said()
    assert capfd.readouterr().out == "out\n" and "\n[box] error\n" in said()
    assert said().count("decide the weights") == int(trust == "owner"), said()
    assert any(project.glob("runs/*-box/files/result")) and any(project.glob("runs/*/checkpoints/final.safetensors"))
    assert (
        next(project.glob("runs/*-box/config.toml")).read_text() == (project / "runs/latest/config.toml").read_text()
    )
    assert not (project / "result").exists() and "may be old" not in said()
    (copy,) = (next(project.glob("runs/*-box/outside")) / volume.relative_to("/")).iterdir()
    assert copy.read_bytes() == (volume / "model.pt").read_bytes()
    assert f"moved or deleted what it saved in {tmp_path}/the home/moved.pt" in said()
    assert sum("-box/files" in line or "-box/outside" in line for line in said().splitlines()) == 1, said()
    wait_for("the end of all processes", lambda: not processes(tmp_path))


def test_a_first_machine_without_a_worker_prints_few_lines(project):
    (project / "train.py").write_text(SCRIPT.replace("epochs(100_000)", "epochs(1)"))
    first, said = start(project, "box", ODD, "-np", "0", "--trust", "owner")
    assert first.wait(120) == 0, said()
    assert said().count("is the main worker") == 1, said()
    calm_runs.check_lines(said(), project / "runs/latest")


def test_all_hosts_that_keep_files_share_the_last_of_six_lines(project):
    (project / "train.py").write_text(SCRIPT.replace("epochs(100_000)", "epochs(1)"))
    first, said = start(project, "box,twin", ODD, "--min-machines", "3", "--exact", "--split-batches", "on")
    assert first.wait(120) == 0, said()
    lines = calm_runs.without_delays(said()[said().index("paceline: steps:") :].splitlines())
    assert len(lines) <= 6, said()
    assert re.search(
        "keep download .* of results until you type `paceline fetch`.* below box:/.*, twin:/", lines[-1]
    ), said()
    assert "twin: starts, through the SSH tunnel" in (project / "runs/latest/logs/ssh.log").read_text()
    calm_runs.check_lines(said(), project / "runs/latest")


def test_a_file_that_a_late_host_misses_is_named_and_ctrl_c_ends_everything(project, tmp_path):
    (tmp_path / "outside").touch()
    config = (tmp_path / "config").read_text()
    (tmp_path / "config").write_text("ProxyCommand false")
    first, said = start(project, "box", "../outside")
    wait_for("the first try", lambda: "trying again" in said())
    (tmp_path / "new").write_text(config)
    (tmp_path / "new").replace(tmp_path / "config")
    wait_for("the host's error", lambda: "../outside is outside the working folder" in said())
    assert "Traceback" in said()
    wait_for("steps of the first machine", (tmp_path / "trains-0").exists)
    first.send_signal(signal.SIGINT)
    wait_for("the end of all processes", lambda: not processes(tmp_path))
    assert first.wait() == 130


def test_ctrl_c_lets_a_hosts_main_script_save_and_a_second_one_kills_it(project, tmp_path):
    (project / "train.py").write_text(SCRIPT.partition("for epoch")[0] + SAVES_AFTER_CTRL_C)
    first, said = start(project, "box", ODD, "-np", "0")
    wait_for("steps on the host", (tmp_path / "trains").exists)
    first.send_signal(signal.SIGINT)
    wait_for("the end on this machine", lambda: "waiting for the main script" in said() and "model:" in said())
    wait_for(
        "the end of its agent", lambda: not any("minority_timeout" in line for line in processes(tmp_path).values())
    )
    first.send_signal(signal.SIGINT)
    assert first.wait(120) == 130, said()
    assert "killing what still runs: the main script" in said() and any(project.glob("runs/*-box/files/saved"))
    assert "worker 0 on box" in said() and "the main script saves its files on box" in said()


@pytest.mark.parametrize("holders", [None, {"box"}, {"laptop"}])
def test_only_a_lost_host_with_results_gets_the_advice_to_fetch(project, tmp_path, capfd, holders):
    environment = types.SimpleNamespace(install=lambda *_: ["sh", "-c", "touch ~/joined"])
    run = Run("1", ["127.0.0.1:1"], str, [], {}, Files(project, project / "runs"), environment, {"box": ""})
    member = Member(host := Host("box", tmp_path), run)
    wait_for("the script's end", lambda: (tmp_path / "the home/joined").exists() and not member.is_running)
    run.over.set()
    (tmp_path / "key.pub").write_text("")
    host.disconnect()
    member.finish(Ending(must_end=True, holders=holders))
    assert ("paceline fetch" in capfd.readouterr().err) == (holders != {"laptop"})


def test_ssh_asks_about_a_new_host_key_on_a_terminal(project):
    run = project / "runs/1"
    run.mkdir(parents=True)
    (run / "config.toml").touch()
    (run / "ssh.json").write_text(json.dumps({"run": "1", "key": "key", "hosts": ["stranger"]}))
    keyboard, terminal = pty.openpty()
    with open(keyboard, "r+b", buffering=0) as user, open(terminal) as stdin:
        os.set_blocking(keyboard, False)
        fetch = subprocess.Popen(
            ["setsid", "--ctty", PACELINE, "fetch", "1"], cwd=project, stdin=stdin, stderr=subprocess.PIPE, text=True
        )
        wait_for("the question", lambda: b"?" in (user.read() or b"") or fetch.poll() is not None)
        user.write(b"yes\n")
        assert "stranger: nothing to fetch" in fetch.communicate()[1]


@pytest.mark.parametrize("has_rsync", [False, True])
def test_only_changes_travel_and_results_outlast_transfers_and_the_bound_of_the_cache(
    project, tmp_path, capsys, has_rsync
):
    host = Host("box", tmp_path)
    with host.connected():
        host._has_rsync = has_rsync
        for run in "12":
            (project / "train.py").write_text(run)
            workspace = Workspace(host, "key", run)
            workspace.update(Files(project, project / "runs"))
            workspace.join(["sh", "-c", "ls; cat train.py >>model"], [], "", {})
            assert b"".join(workspace.follow(0)).decode() == f"{ODD}\ntrain.py\n"
        assert "sending train.py (1 bytes)" in capsys.readouterr().err.splitlines()[-1]

        for name in ("edited", "deleted"):
            (project / name).touch()
        files, late = Files(project, project / "runs"), Workspace(host, "late", "3")
        (project / "edited").write_text("after the start")
        (project / "deleted").unlink()
        late.update(files)
        assert (
            sorted(os.listdir(late.folder)) == [ODD, "train.py"]
            and "run began: deleted, edited" in capsys.readouterr().err
        )

        place, envs = pathlib.Path(workspace.path), pathlib.Path(host.cache, "envs")
        for path, time in {envs / "old": (1, 1), envs / "new": None, place: (1, 1)}.items():
            path.mkdir(parents=True, exist_ok=True)
            os.utime(path, time)
        Workspace(host, "other", "3").prune_cache()
    assert os.listdir(envs) == ["new"] and not (place / "work").exists()
    assert [(place / f"results/{run}/files/model").read_text() for run in "12"] == ["1", "2"]


def test_neither_a_transfer_nor_the_bound_of_the_cache_deletes_the_users_files(project, tmp_path):
    host = Host("box", tmp_path)
    with host.connected():
        workspace = Workspace(host, "key", "1")
        place, copy = pathlib.Path(workspace.path), pathlib.Path(workspace.folder)
        (project / "large").touch()
        workspace.update(Files(project, project / "runs"))
        for path in (copy / "data/a", copy / "notes", copy / "clash", place / "results/9; touch HINT/files"):
            path.parent.mkdir(exist_ok=True)
            path.write_text("by hand")
        (project / ".pacelineignore").write_text("data/\nlarge")
        (project / ODD).rename(project / "clash")
        workspace.update(Files(project, project / "runs"))
        assert sorted(os.listdir(copy)) == ["clash", "data", "large", "notes", "train.py"]
        assert (place / "results/1/files/replaced/clash").read_text() == "by hand" and list(workspace.results()) == [
            "1"
        ]
        for result in place.glob("results/*"):
            shutil.rmtree(result)
        os.utime(place, (1, 1))
        Workspace(host, "other", "2").prune_cache()
    assert sorted(os.listdir(copy)) == ["data", "large", "notes"]


def test_a_run_that_installs_keeps_another_run_out_of_its_copy(project, tmp_path, monkeypatch):
    said, installs, installed, over, members = [], [], threading.Event(), threading.Event(), []

    def install(*_):
        installs.append(True)
        installed.wait()
        return ["sh", "-c", 'cat train.py >>"$0"', str(seen)]

    (seen := tmp_path / "seen").touch()
    monkeypatch.setattr("paceline._launch.ssh.terminal.say", said.append)
    for name in "12":
        (project / "train.py").write_text(name)
        files, environment = Files(project, project / "runs"), types.SimpleNamespace(install=install)
        members.append(
            Member(
                Host("box", tmp_path), Run(name, ["127.0.0.1:1"], str, [], {}, files, environment, {"box": ""}, over)
            )
        )
        wait_for("an installation or a wait", lambda: len(installs) == len(members) or "another run" in "".join(said))
    installed.set()
    wait_for("both scripts", lambda: len(seen.read_text()) == 2)
    over.set()
    for member in members:
        member.finish(Ending(must_end=True))
    assert seen.read_text() == "12"


def append(path, text):
    path.write_text(f"{path.read_text()}{text}\n")


def run_shell(host, project, run, before, after=""):
    """Runs a script that trains between two commands, and returns its workspace."""
    workspace, folder = Workspace(host, "key", run), f"../results/{run}/runs/latest"
    workspace.update(files := Files(project, project / "runs"))
    train = (
        f"mkdir -p {folder}; touch {folder}/training-began; until [ ../tick -nt {folder}/training-began ]; "
        "do touch ../tick; done"
    )
    workspace.join(["bash", "-ec", f"{before}; {train}; {after}"], [], "", {})
    list(workspace.follow(0))
    assert workspace.outcome()[:2] == ["0", ""]
    workspace.keep_downloads(files)
    workspace.results()
    return workspace


def test_downloads_stay_and_outputs_leave(project, tmp_path):
    download = "[ -e data/a ] || { mkdir -p data; echo >>~/downloads; touch data/a; truncate -s 1G large; }"
    (project / "data").mkdir()
    (project / "data/a").touch()
    (project / "runs/0").mkdir(parents=True)  # The script has written data/a here too, in that run.
    for name, time in {"runs/0/config.toml": 1, "data/a": 2, "runs/0/summary.json": 3}.items():
        (project / name).touch()
        os.utime(project / name, (time, time))
    host, results = Host("box", tmp_path), []
    with host.connected():
        for run in "123":
            workspace = run_shell(
                host, project, run, f"{download}; mkdir out; touch out/settings", "touch -d @1 out/model"
            )
            results.append(
                {
                    path.name
                    for path in pathlib.Path(workspace.path).glob(f"results/{run}/files/**/*")
                    if path.is_file()
                }
            )
        assert results == [{"a", "settings", "model"}, {"settings", "model"}, {"settings", "model"}]
        assert (tmp_path / "the home/downloads").read_text() == "\n"
        (project / "data/a").unlink()
        run_shell(host, project, "4", "[ ! -e data/a -a -e large ]")


def test_a_hosts_own_data_is_linked_and_never_overwritten(project, tmp_path):
    for folder, text in {project / "data": "home", tmp_path / "the home/big": "host"}.items():
        folder.mkdir()
        (folder / "a").write_text(text)
    host = Host("box", tmp_path)
    with host.connected():
        for run, text in enumerate(["home", "host", "host", "home"]):
            host.settings = Settings(data={"data": "~/big"} if text == "host" else {})
            run_shell(host, project, str(run), f"grep {text} data/a")
        host.settings = Settings(data={"data": "/absent"})
        with pytest.raises(HostError, match="cannot read /absent"):
            run_shell(host, project, "5", "true")
    assert (tmp_path / "the home/big/a").read_text() == "host"


@pytest.mark.parametrize("rule", ["mine", "mine/*", "*.txt"])
def test_a_hosts_ignored_data_is_never_sent_replaced_moved_or_deleted(project, tmp_path, rule):
    def write(folder, text, *names):
        for name in names:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)

    write(project, "of the first machine", "mine/a.txt", "linked/a.txt")
    write(project, f"{rule}\n{rule.replace('mine', 'linked')}\nout\ncache\nit*", ".pacelineignore")
    write(tmp_path / "disk", "private", "a.txt")
    host = Host("box", tmp_path)
    with host.connected():
        # The first launch fails for lack of the data. The user brings it before anything has cleaned up.
        workspace = Workspace(host, "key", "1")
        workspace.update(Files(project, project / "runs"))
        workspace.join(["false"], [], "", {})
        list(workspace.follow(0))
        place, copy = pathlib.Path(workspace.path), pathlib.Path(workspace.folder)
        write(copy, "private", "mine/a.txt")
        (copy / "mine/empty class").mkdir()
        write(copy, "private", "it's [$(odd)] @*.txt")
        shutil.rmtree(copy / "linked", ignore_errors=True)
        (copy / "linked").symlink_to(tmp_path / "disk")

        prepares = "grep private mine/a.txt linked/a.txt; mkdir -p cache; cp mine/a.txt cache/tokens"
        grows = "echo private >>mine/a.txt; cp mine/a.txt mine/b.txt; mkdir -p out; echo trained >out/model"
        for run in "23":
            run_shell(host, project, run, prepares, grows)
            write(project, run, "mine/a.txt")
        assert {path.read_text() for path in place.glob("results/*/files/**/*") if path.is_file()} == {"trained\n"}
        os.utime(place, (1, 1))
        Workspace(host, "other", "4").prune_cache()
    assert sorted(os.listdir(copy / "mine")) == ["a.txt", "b.txt", "empty class"]
    assert (copy / "mine/a.txt").read_text() == "privateprivate\nprivate\n"
    assert (copy / "linked/a.txt").read_text() == "private" and not (copy / "train.py").exists()


PARTITIONED = """
import pathlib, sys, torch, paceline

data = paceline.partitioned(torch.ones(int(pathlib.Path("mine/size").read_text()), 4))
print("the set has", len(data), "samples", file=sys.stderr)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
model, optimizer, loader = paceline.prepare(model, optimizer, torch.utils.data.DataLoader(data, batch_size=8))
for batch in loader:
    optimizer.zero_grad()
    model(batch).square().mean().backward()
    optimizer.step()
"""


def test_all_hosts_define_a_scripts_partitioned_set(project, tmp_path):
    for folder, size in {project / "mine": "16", tmp_path / "the home/private": "24"}.items():
        folder.mkdir()
        (folder / "size").write_text(size)
    (project / "lab.toml").write_text("[box]\ndata = {mine = '~/private'}")
    (project / "train.py").write_text(PARTITIONED)
    first, said = start(project, "lab.toml", ODD, "--sync", "bsp")
    wait_for("the end of the run", lambda: first.poll() is not None)
    assert first.returncode == 0 and "the set has 40 samples" in said(), said()


def test_fetch_finds_results_at_a_new_address(project, tmp_path, capfd):
    host = Host("box", tmp_path, Settings(cache="~/volume"))
    with host.connected():
        run_shell(host, project, "1", "true", "touch model")
    (run := project / "runs/1").mkdir(parents=True)
    (run / "ssh.json").write_text(
        json.dumps({"run": "1", "key": "key", "hosts": ["box"], "caches": {"box": "~/volume"}})
    )
    (run / "config.toml").touch()
    subprocess.run([PACELINE, "fetch", "1", "--on", "guest@box"], cwd=project, check=True)
    assert (project / "runs/1-guest@box/files/model").exists() and "may be old" in capfd.readouterr().err


def test_a_host_gets_its_settings_and_its_failure_ends_the_wait_for_it(project, tmp_path):
    settings = "cache = '~/volume'\ngpus = []\narguments = ['more']\nenv = {SECRET = 'own'}"
    (project / "lab.toml").write_text(f"[box]\n{settings}")
    (project / "train.py").write_text(
        """import os, sys
if "volume" in os.getcwd():
    seen = sys.argv[-1], os.environ["SECRET"], os.environ["CUDA_VISIBLE_DEVICES"], os.path.exists("lab.toml")
    raise OSError(f"We couldn't connect to 'https://hub.example' {seen}")
"""
        + SCRIPT
    )
    first, said = start(project, "lab.toml", ODD, "--min-machines", "2")
    wait_for("the end of the run", lambda: first.poll() is not None)
    assert first.returncode == 4 and "too few machines" in said()
    assert "('more', 'own', '', False)" in said() and "--hf-cache" in said() and "Traceback" not in said()


def test_the_users_control_master_is_used_and_left_as_it_was(project, tmp_path):
    def is_open(port):
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with tempfile.TemporaryDirectory() as short:
        append(tmp_path / "config", f"ControlPath {short}/%C\nForwardAgent yes")
        master = subprocess.Popen(["ssh-agent", "ssh", "-MN", "box"])
        wait_for("the user's login", lambda: subprocess.run(["ssh", "-O", "check", "box"]).returncode == 0)
        (tmp_path / "key").unlink()
        host, port = Host("box", tmp_path), 0
        for _ in range(2):
            with host.connected():
                assert host.run("echo $SSH_AUTH_SOCK") == "\n"
                assert is_open(port := host.tunnel(port, "127.0.0.1:1"))
                with pytest.raises(Unreachable), host.stream("echo $$; sleep infinity") as output:
                    pid = int(output.readline())
                    host.disconnect()
                    output.read()
            wait_for(
                "the end of the command and the tunnel",
                lambda: not os.path.exists(f"/proc/{pid}/cwd") and not is_open(port),
            )
        assert master.poll() is None


def test_failing_logins_stop(project, tmp_path, monkeypatch):
    said, host = [], Host("box", tmp_path)
    monkeypatch.setattr("paceline._launch.ssh.terminal.say", said.append)
    monkeypatch.setattr("paceline._launch.ssh.member._RETRY_SECONDS", 0)

    def install(*_):
        (tmp_path / "key.pub").write_text("")
        raise Unreachable("cut")

    run = Run(
        "1",
        ["127.0.0.1:1"],
        str,
        [],
        {},
        Files(project, project / "runs"),
        types.SimpleNamespace(install=install),
        {"box": ""},
    )
    wait_for("the last login", Member(host, run).never_joins)
    assert "Permission denied" in said[-1] and "stops trying" in said[-1]


def test_a_main_script_whose_files_cannot_come_home_has_failed(project, tmp_path):
    last = json.dumps({"main_worker": 0, "self": 1, "hosts": [{"id": 1, "first_worker": 0, "workers": 1}]})
    saves = r'touch -d @1 $0/config.toml; printf "%s\0" ~ >$0/saved-folders; touch ~/joined'
    join = ["sh", "-c", f'mkdir -p $0; echo "$1" >$0/map.json; {saves}', "../results/1/runs/latest", last]
    files, environment = Files(project, project / "runs"), types.SimpleNamespace(install=lambda *_: join)
    run = Run("1", ["127.0.0.1:1"], str, [], {}, files, environment, {"box": ""}, has_own_worker=False)
    member = Member(host := Host("box", tmp_path), run)
    wait_for("the script's end", lambda: (tmp_path / "the home/joined").exists() and not member.is_running)
    run.over.set()
    (tmp_path / "key.pub").write_text("")
    host.disconnect()
    member.finish(Ending(must_end=True, fetches_beside=project / "runs/1"))
    assert member.script_code == 4 and str(tmp_path / "the home") in member.unfetched


def test_a_private_address_counts_only_if_it_leads_to_this_machine(project, tmp_path, monkeypatch):
    host = Host("box", tmp_path)  # As behind a jump host, it does not see our address.
    with host.connected(), socket.create_server(("127.0.0.1", 0)) as server:
        address = f"0.0.0.0:{server.getsockname()[1]}"  # Every machine has this private address.
        assert probes.find_direct_address(host, [address]) == address
        monkeypatch.setattr(probes, "Path", lambda _: tmp_path)  # Our kernel lists no connection.
        assert probes.find_direct_address(host, [address]) is None
        assert "/usr/lib/wsl/lib" in host.run("echo $PATH")


@pytest.mark.parametrize(
    "setting, line",
    [
        ("", "good   box: .* free in .* Mbit/s.* GPU"),
        ("MaxSessions 1", "wrong  box: .*raise MaxSessions"),
        ("ForceCommand echo No PTY", 'wrong  box: .*"No PTY".*direct address'),
        ("ForceCommand echo No PTY >&2; exit 1", 'wrong  box: .*"No PTY".*direct address'),
    ],
)
def test_doctor_prints_one_line_for_each_host(project, tmp_path, setting, line):
    append(tmp_path / "sshd", setting)
    done = subprocess.run([PACELINE, "doctor", "--on", "box,stranger"], capture_output=True, text=True)
    assert done.returncode == 5 and re.fullmatch(f"{line}.*\nwrong  stranger: Host key.*\n", done.stdout), done
