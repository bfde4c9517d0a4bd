"""`paceline run --on` and `paceline fetch` with a real sshd. `ssh` starts it as a proxy, so it needs no port."""

import contextlib
import json
import os
import pathlib
import pty
import shutil
import signal
import subprocess
import sys
import threading
import types

import pytest
from conftest import PACELINE, ROOT, hear_ctrl_c, wait_for

from paceline._ssh.files import Files
from paceline._ssh.host import Host
from paceline._ssh.member import Member, Run
from paceline._ssh.workspace import Workspace

pytestmark = pytest.mark.full

ODD = """#it's "a" $HOME; *"""
SCRIPT = """
import json, os, pathlib, sys, torch, paceline

shared, name = pathlib.Path(sys.argv[1]), sys.argv[2]
text = pathlib.Path(name).read_text()
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
model, optimizer, loader = paceline.prepare(model, optimizer, torch.utils.data.DataLoader(torch.ones(80, 4), batch_size=8))
for epoch in paceline.epochs(100_000):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        optimizer.step()
    (shared / f"trains-{paceline.rank()}").touch()
    if paceline.is_main() and (shared / "enough").exists():
        break
pathlib.Path("result").write_text(json.dumps([name, text, os.environ["SECRET"]]))
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Returns a working folder. The host `box` has its home in the test's folder. `stranger` has an unknown key."""
    server = ROOT / ".venv/openssh-server/usr"
    for name in ("bin", "the home", "project"):
        (tmp_path / name).mkdir()
    if os.getuid() == 0:
        os.makedirs("/run/sshd", exist_ok=True)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / "key"], check=True)
    parts = "".join(f"Sshd{path.name[5:]}Path {path}\n" for path in server.glob("lib/openssh/sshd-*"))  # From OpenSSH 9.8 on.
    users = f"LD_PRELOAD=libnss_wrapper.so NSS_WRAPPER_PASSWD={tmp_path}/passwd NSS_WRAPPER_GROUP=/etc/group"
    for name, text in {
        "passwd": f"guest:x:{os.getuid()}:{os.getgid()}::{tmp_path}/the home:/bin/sh\nsshd:x:65534:65534::/:/bin/false\n",
        "known": f"box {(tmp_path / 'key.pub').read_text()}",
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
    words = [PACELINE, "run", "--on", hosts, "--remote-python", sys.executable, "--env", "SECRET", "--open=127.0.0.1:0", *options]
    words += ["--set", "cluster.lost_after=6", "--step-floor-ms", "20", project / "train.py", project.parent, name]
    errors = project.parent / "errors"
    with errors.open("w") as file:
        return subprocess.Popen(words, cwd=project, stderr=file, preexec_fn=hear_ctrl_c), errors.read_text


def test_a_host_survives_a_cut_and_the_first_machine_and_fetch_brings_its_results(project, tmp_path):
    first, said = start(project, "box,stranger", ODD, "--min-machines", "2", "--split-batches", "on", "--local-steps", "1")
    trains = tmp_path / "trains-1"
    wait_for("steps on the host", trains.exists)
    wait_for("the check of the host key", lambda: "stranger does not train: Host key verification failed" in said())
    token = (project / "runs/latest/join-token").read_text().split()[0].partition("/")[2]
    assert not any(token in line or "top '" in line for line in processes(tmp_path).values())

    (master,) = [pid for pid, line in processes(tmp_path).items() if "ControlMaster=yes" in line]
    os.kill(master, signal.SIGKILL)
    wait_for("a new connection", lambda: "box: connected again" in said())
    trains.unlink()
    wait_for("more steps on the host", trains.exists)

    first.kill()
    wait_for("the end of the first machine", lambda: not any("--step-floor-ms" in line for line in processes(tmp_path).values()))
    (tmp_path / "enough").touch()
    wait_for("the end of all processes", lambda: not processes(tmp_path))
    (project / "result").write_text("mine")
    fetched = subprocess.run([PACELINE, "fetch"], cwd=project, capture_output=True, text=True)
    assert "box: the model is in" in fetched.stderr
    (folder,) = project.glob("runs/*-box")
    assert json.loads((folder / "files/result").read_text()) == [ODD, "data", "top 'secret'"]
    assert (folder / "checkpoints/final.safetensors").exists() and (project / "result").read_text() == "mine"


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


def test_ssh_asks_about_a_new_host_key_on_a_terminal(project):
    run = project / "runs/1"
    run.mkdir(parents=True)
    (run / "config.toml").touch()
    (run / "ssh.json").write_text(json.dumps({"run": "1", "key": "key", "hosts": ["stranger"]}))
    keyboard, terminal = pty.openpty()
    with open(keyboard, "r+b", buffering=0) as user, open(terminal) as stdin:
        os.set_blocking(keyboard, False)
        fetch = subprocess.Popen(["setsid", "--ctty", PACELINE, "fetch", "1"], cwd=project, stdin=stdin, stderr=subprocess.PIPE, text=True)
        wait_for("the question", lambda: b"?" in (user.read() or b"") or fetch.poll() is not None)
        user.write(b"yes\n")
        assert "stranger: nothing to fetch" in fetch.communicate()[1]


@pytest.mark.parametrize("has_rsync", [False, True])
def test_only_changes_travel_and_results_outlast_transfers_and_the_bound_of_the_cache(project, tmp_path, capsys, has_rsync):
    host = Host("box", tmp_path)
    with host.connected():
        host._has_rsync = has_rsync
        for run in "12":
            (project / "train.py").write_text(run)
            workspace = Workspace(host, "key", run)
            workspace.update(Files(project, project / "runs"))
            workspace.join(["sh", "-c", "ls; cat train.py >>model"], [], "", {})
            assert list(workspace.follow(0)) == [f"{ODD}\n".encode(), b"train.py\n"]
        assert "sending train.py (1 bytes)" in capsys.readouterr().err.splitlines()[-1]

        for name in ("edited", "deleted"):
            (project / name).touch()
        files, late = Files(project, project / "runs"), Workspace(host, "late", "3")
        (project / "edited").write_text("after the start")
        (project / "deleted").unlink()
        late.update(files)
        assert sorted(os.listdir(late.folder)) == [ODD, "train.py"] and "run began: deleted, edited" in capsys.readouterr().err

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
        assert (place / "results/1/files/replaced/clash").read_text() == "by hand" and list(workspace.results()) == ["1"]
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
    monkeypatch.setattr("paceline._ssh.terminal.say", said.append)
    for name in "12":
        (project / "train.py").write_text(name)
        files, environment = Files(project, project / "runs"), types.SimpleNamespace(install=install)
        members.append(Member(Host("box", tmp_path), Run(name, ["127.0.0.1:1"], str, [], {}, files, environment, {"box": ""}, over)))
        wait_for("an installation or a wait", lambda: len(installs) == len(members) or "another run" in "".join(said))
    installed.set()
    wait_for("both scripts", lambda: len(seen.read_text()) == 2)
    over.set()
    for member in members:
        member.finish(True, False)
    assert seen.read_text() == "12"
