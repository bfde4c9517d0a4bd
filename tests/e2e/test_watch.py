"""The page's server: who may use it, what it survives, and `paceline watch`."""

import contextlib
import http.client
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
import urllib.parse

import pytest
from conftest import DEADLINE, PACELINE, endless_script, hear_ctrl_c, wait_for

SCRIPT = endless_script().replace("optimizer, loader)", "optimizer, loader, depends_on_iteration_count=False)")
SLOWLY = ["-n", "1", "--step-floor-ms", "100"]


class Command:
    """A command of `paceline` in the background, and a client of its page."""

    def __init__(self, folder, words, environment):
        self.folder, self.token = folder, environment.get("PACELINE_DASHBOARD_TOKEN")
        self.log = folder / f"{len(list(folder.glob('*.log')))}.log"
        path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [PACELINE, *words],
                cwd=folder,
                stderr=log,
                preexec_fn=hear_ctrl_c,
                env=os.environ | {"PATH": path} | environment,
            )

    def said(self, pattern):
        def look():
            is_alive = self.process.poll() is None
            found = re.search(pattern, self.log.read_text())
            assert found or is_alive, self.log.read_text()
            return found

        return wait_for(pattern, look)[1]

    def connect(self):
        url = urllib.parse.urlsplit(self.said(r"dashboard: (.+)\n"))
        self.token = self.token or url.query.removeprefix("token=")
        self.address = (url.hostname, url.port)
        return self

    def ask(self, target, method="GET", **headers):
        with contextlib.closing(http.client.HTTPConnection(*self.address, timeout=DEADLINE)) as connection:
            connection.request(method, target, headers=headers)
            response = connection.getresponse()
            response.text = response.read().decode()
            return response

    def data(self):
        return json.loads(self.ask("/data", Authorization=f"Bearer {self.token}").text)

    def losses(self):
        """Returns the steps at which the curve of the loss has points."""
        return self.data()["runs"][0]["curves"].get("loss", {}).get("steps", [])

    def last_data(self):
        return wait_for("the end on the page", lambda: not (data := self.data())["live"] and data)


@pytest.fixture
def start(tmp_path):
    commands = []

    def run(*words, machine="first", **environment):
        (tmp_path / machine).mkdir(exist_ok=True)
        (tmp_path / machine / "train.py").write_text(SCRIPT)
        commands.append(Command(tmp_path / machine, words, environment))
        return commands[-1].connect()

    yield run
    for command in commands:
        command.process.kill()
        command.process.wait()


def check_who_may_ask(page, join_token):
    own = f"?token={page.token}"
    assert page.address[0] == "127.0.0.1"
    for path in ["/", "/data", "/metrics"]:
        assert page.ask(path + own).status == 200
        assert page.ask(path).status == 401
        assert page.ask(f"{path}?token={join_token}").status == 401
        assert page.ask(path + own, Host="evil.example").status == 403
        assert page.ask(path + own, Origin="http://evil.example").status == 403
    assert page.ask("/stop", "POST").status == 401
    assert page.ask("/stop" + own, "POST", Origin="null").status == 403
    assert page.ask("/stop" + own).status == 405
    health = page.ask("/healthz", Host="evil.example")
    assert (health.status, health.text) == (200, "ok\n")
    headers = page.ask("/" + own).headers
    assert headers["Content-Security-Policy"] == "frame-ancestors 'none'"
    assert (headers["Referrer-Policy"], headers["Access-Control-Allow-Origin"]) == ("no-referrer", None)


def check_that_bad_clients_do_no_harm(page):
    garbage = [
        b"\xff\0" * 99,
        b"GET /" + b"a" * 99_999,
        b"POST /stop HTTP/1.1\r\nContent-Length: 99999999999\r\n\r\n",
        b"GET /data?token=%\xff%f HTTP/1.1\r\nHost: [\r\n\r\n",
        b"GET /he",
    ]
    with contextlib.ExitStack() as stack:
        for text in garbage + [b""] * 100:
            with contextlib.suppress(ConnectionError):
                stack.enter_context(socket.create_connection(page.address)).sendall(text)
        for since in ["nan", "-1e999", "x", ""]:
            assert json.loads(page.ask(f"/data?since={since}&token={page.token}").text)["live"]


def test_the_page_lasts_from_the_start_to_the_end(start):
    run = start("run", *SLOWLY, "--set", "run.checkpoint_every=0", "train.py")
    wait_for("a loss", run.losses)
    folder = (run.folder / "runs/latest").resolve()
    check_who_may_ask(run, (folder / "join-token").read_text().split()[0].split("/")[1])
    check_that_bad_clients_do_no_harm(run)

    watch = start("watch")
    assert wait_for("a loss in `watch`", watch.losses)[0] <= run.losses()[0]
    assert run.data()["actions"] == [] and run.ask(f"/stop?token={run.token}", "POST").status == 403, (
        "the log shows this token"
    )
    run.token = (folder / "action-token").read_text()
    assert run.token not in run.log.read_text()
    assert (run.data()["actions"], watch.data()["actions"]) == (["save", "stop"], [])
    assert watch.ask(f"/stop?token={watch.token}", "POST").status == 403
    assert not run.data()["runs"][0]["status"]["checkpoints"]
    assert run.ask(f"/save?token={run.token}", "POST").status == 200
    wait_for("the checkpoint", lambda: run.data()["runs"][0]["status"]["checkpoints"])

    history = folder / "history.json"
    wait_for("a saved loss", lambda: history.exists() and "loss" in json.loads(history.read_text())["curves"])
    processes = json.loads((folder / "processes.json").read_text())["processes"]
    os.kill(next(process["pid"] for process in processes if process["role"] == "coordinator"), signal.SIGKILL)
    later = run.losses()[-1] + 20
    for page in [run, watch]:
        wait_for("steps under the next coordinator", lambda page=page: page.losses()[-1] > later)
        assert page.losses()[0] <= later - 20
    key = (folder / "join-token").read_text().split()[0]
    elsewhere = start("watch", key, machine="second")  # The new coordinator has none of the first frames.
    assert wait_for("a loss on another machine", elsewhere.losses)[0] <= run.losses()[0]

    assert run.ask(f"/stop?token={run.token}", "POST").status == 200
    last = run.last_data()["runs"][0]
    assert run.process.wait(DEADLINE) == 143
    assert (last["summary"], last["stale_seconds"]) == (json.loads((folder / "summary.json").read_text()), None)
    assert last["table"] and list(folder.glob("tensorboard/events.out.tfevents.*"))
    for page in [watch, start("watch", folder.name)]:
        shown = page.last_data()["runs"][0]
        assert (shown["summary"], shown["curves"]["loss"]["steps"]) == (
            last["summary"],
            last["curves"]["loss"]["steps"],
        )
        page.process.send_signal(signal.SIGINT)
        assert page.process.wait(DEADLINE) == 0

    (folder / "summary.json").unlink()  # The folder now looks as if the machine had crashed long ago.
    (folder / "join-token").write_text(key + "\n")
    os.utime(history, (1e9, 1e9))
    watch = start("watch", folder.rename(folder.with_name("crashed")).name)
    wait_for("the run's folder", lambda: watch.data()["runs"][0]["name"] == "crashed")
    crashed = watch.data()
    assert not crashed["live"] or crashed["runs"][0]["stale_seconds"] > 1e6, "a dead run never looks healthy"


@pytest.mark.full
def test_a_follower_shows_the_run_and_keeps_its_page_as_the_leader(start):
    token = "known-to-prometheus"
    run = start(
        "run",
        "--open=127.0.0.1:0",
        "--dashboard",
        "0.0.0.0:0",
        "--split-batches",
        "on",
        *SLOWLY,
        "train.py",
        PACELINE_DASHBOARD_TOKEN=token,
        PACELINE_DASHBOARD_HOSTS="trainer.svc",
    )
    assert token not in run.log.read_text()
    for host, status in [("10.1.2.3:9090", 200), ("trainer.svc", 200), ("evil.example", 403)]:
        assert run.ask("/metrics", Host=host, Authorization=f"Bearer {token}").status == status
    wait_for("a loss", run.losses)
    for process in json.loads((run.folder / "runs/latest/processes.json").read_text())["processes"]:
        assert token.encode() not in pathlib.Path(f"/proc/{process['pid']}/environ").read_bytes()
    key = run.said(r"paceline join (\S+)")
    follower = start("join", key, *SLOWLY, "train.py", machine="second")
    assert wait_for("a loss on the follower", follower.losses)[0] <= run.losses()[0]
    follower.token = (follower.folder / "runs/latest/action-token").read_text()
    assert follower.data()["actions"] == [] and follower.token not in follower.log.read_text()
    wait_for(
        "the follower's steps",
        lambda: any(worker["steps"] > 20 for worker in follower.data()["runs"][0]["status"]["workers"][1:]),
    )

    watch = start("watch", key, machine="third")
    wait_for("both machines in `watch`", lambda: len((watch.data()["runs"][0]["status"] or {}).get("hosts", [])) == 2)

    history = run.folder / "runs/latest/history.json"
    wait_for("the history", history.exists)
    wait_for(
        "both machines in the history",
        lambda: len((json.loads(history.read_text()).get("status") or {}).get("hosts", [])) == 2,
    )

    before = follower.data()["runs"][0]
    os.kill(int(pathlib.Path(f"/proc/{run.process.pid}/task/{run.process.pid}/children").read_text()), signal.SIGKILL)
    wait_for("the follower to lead", lambda: follower.data()["runs"][0]["status"]["hosts"][1]["leader"])
    now = follower.data()["runs"][0]["seconds"]
    late = start("watch")  # Only the history on the first machine tells it of the second one.
    wait_for("the history's losses", late.losses)
    for page in [follower, watch, late]:
        wait_for(
            "the new leader's losses",
            lambda page=page: page.data()["runs"][0]["curves"]["loss"]["seconds"][-1] > now + 1,
        )
        assert page.data()["runs"][0]["curves"]["loss"]["seconds"][0] < before["seconds"]
    assert follower.data()["actions"] == [], "it has no owner's key"
    wait_for("its curves for TensorBoard", lambda: list(follower.folder.glob("runs/latest/tensorboard/events.*")))


def test_a_wrong_page_is_refused_before_training(paceline, tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for page, environment, code, words in [
            ("9090", {}, 2, "--dashboard: expected HOST:PORT, got '9090'"),
            (f"127.0.0.1:{taken.getsockname()[1]}", {}, 5, "--dashboard: the dashboard cannot listen at"),
            ("127.0.0.1:0", {"PACELINE_DASHBOARD_TOKEN": "short"}, 2, "needs 16 or more letters"),
            (
                "127.0.0.1:0",
                {"PACELINE_DASHBOARD_TOKEN": "a" * 32, "PACELINE_JOIN": "host:1/" + "a" * 32},
                2,
                "not be the join token",
            ),
        ]:
            done = paceline("run", "--dashboard", page, "train.py", env=environment | {"PATH": path})
            assert (done.code, words in done.err) == (code, True), done.err
    assert not (tmp_path / "runs").exists()
