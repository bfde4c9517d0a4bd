"""What all Python tests share: the programs of the build, and live runs to watch, stop and kill.

A test may stand still for any time at any line. So it waits only for states that last, and its run
cannot end before it has acted: the run is ENDLESS or HELD.
"""

import collections
import contextlib
import fcntl
import gc
import gzip
import hashlib
import importlib.metadata
import json
import multiprocessing
import os
import pathlib
import re
import resource
import select
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass

import pytest
from hosts import ENVIRONMENT, Hosts, is_permitted

ROOT = pathlib.Path(__file__).resolve().parents[1]
BIN = pathlib.Path(os.environ.get("BUILD_BIN", ROOT / "build/release/bin")).resolve()
BUILD = BIN.parent
PACELINE = BIN / "paceline"
QUICK_START = ROOT / "tests/e2e/quick_start"
FASHION = pathlib.Path("/usr/share/datasets/fashion-mnist")
DEADLINE = float(os.environ.get("DEADLINE", 180))  # seconds; machines that test are busy

sys.path.insert(0, str(BUILD / "python"))
sys.path.append(str(QUICK_START))
os.environ["BUILD_BIN"] = str(BIN)
# tools/setup installs no bytecode. If Python could not keep it, each worker would compile its imports again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
ENVIRONMENT.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False
# Several tests run at once, so none of them gets a pool of threads.
os.environ["OMP_NUM_THREADS"] = "1"
# A script without a seed would draw other random numbers in each run of a test.
os.environ["PACELINE_SEED"] = ENVIRONMENT["PACELINE_SEED"] = "1"
# Many tests give a loader a local class or function. Python 3.14 would start its processes with forkserver, which
# pickles them.
multiprocessing.set_start_method("fork", force=True)

CONFIG = """
[model]
name = "mlp"
[data]
path = "{data}"
[train]
samples = 1920
batch_size = 8
eval_every_samples = 960
[optimizer]
lr = 0.05
[cluster]
workers = 3
servers = 2
"""
# Settings for `train`. The floor keeps a run from taking whole cores.
QUICK = {"program": BIN / "quick_worker"}
ENDLESS = {**QUICK, "cluster__step_floor_ms": "[20, 20, 20]", "train__samples": 8_000_000}
HELD = {**QUICK, "cluster__step_floor_ms": "[20, 20, 20]", "hold": 65}  # A worker has about 80 steps.
# Options of `run`. On a busy machine any worker may be late, and some tests need each worker in each step.
NO_TAKEOVER = ["--set", "sync.take_over=false"]
FORCE_SHARING = ["--set", "sync.force_sharing=true"]  # All workers share each step, even if one alone is faster.

_started = []


@pytest.fixture(autouse=True)
def plain_advice():
    """An earlier test may have trained under a framework."""
    if advice := sys.modules.get("paceline._base.advice"):
        advice.caller = "script"


@pytest.fixture(autouse=True)
def plain_gradients():
    """The script of an earlier test may have failed with an open exchange."""
    if read_watch := sys.modules.get("paceline._step.read_watch"):
        for watch in read_watch._armed.copy():
            watch.disarm()


def pytest_configure(config):
    """Starts the warm Pythons. The processes of pytest-xdist inherit their address."""
    import warm_python

    if not hasattr(config, "workerinput") and not os.environ.get("COLD"):
        stack = contextlib.ExitStack()
        config.add_cleanup(stack.close)
        variables = stack.enter_context(warm_python.servers(os.environ))
        for environment in (os.environ, ENVIRONMENT):
            environment.update(variables)


@pytest.fixture(autouse=True)
def scripts(request, monkeypatch):
    """Lets the scripts of live tests start quickly. Ends the runs that a failed test leaves.

    A cold test in tests/full gets no shortcut at all.
    """
    folder, is_cold = request.path.parent.name, request.node.get_closest_marker("cold") or os.environ.get("COLD")
    for environment in (os.environ, ENVIRONMENT):
        if folder == "e2e" or (folder == "full" and not is_cold):
            monkeypatch.setitem(environment, "PYTHONPATH", str(QUICK_START))
        if is_cold:
            monkeypatch.delitem(environment, "WARM_PYTHON_FOLDER", raising=False)
    yield
    while _started:
        _started.pop().kill()


def endless_script(metrics=""):
    """Returns a script that trains until it is stopped.

    It logs its loss, and `metrics`, which are entries of a dictionary.
    """
    return f"""
import os, pathlib, torch, paceline

model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
loader = torch.utils.data.DataLoader(torch.ones(4000, 4), batch_size=8)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)
pathlib.Path(f"pid-{{paceline.rank()}}").write_text(str(os.getpid()))
for epoch in paceline.epochs(10_000):
    for batch in loader:
        optimizer.zero_grad()
        loss = model(batch).square().mean()
        loss.backward()
        optimizer.step()
        paceline.log({{"loss": loss, {metrics}}})
"""


def start_script(script, *words, options=(), cwd=None, command="run", **environment):
    """`paceline run` or `join` of a PyTorch script, with one thread a worker."""
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    line = [BIN / "paceline", command, *options, script, *words]
    _started.append(
        subprocess.Popen(
            list(map(str, line)),
            env=os.environ | {"PATH": path} | environment,
            cwd=cwd,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            preexec_fn=hear_ctrl_c,
        )
    )
    return _started[-1]


@pytest.fixture
def browser():
    from playwright.sync_api import sync_playwright  # `make test` runs without Playwright.

    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), timeout=1000 * DEADLINE)


def commands_in(help_text):
    """The commands that `paceline --help` describes or names, in its order."""
    found = re.findall(r"^  (\w+)  |^[A-Z][\w +-]+: +(.+)", help_text, re.M)
    return [name for one, several in found for name in (one or several).split(", ")]


def hear_ctrl_c():
    """A shell has its background jobs ignore it."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def run_script(*words, **options):
    """The same, to its end: exit code, output and errors."""
    process = start_script(*words, **options)
    output, errors = process.communicate(timeout=600)
    return subprocess.CompletedProcess(process.args, process.returncode, output, errors)


def wait_for(what, look, deadline=DEADLINE):
    """The first truthy value of look(); fails with the words in `what` after the deadline."""
    end = time.monotonic() + deadline
    while True:
        start = time.monotonic()
        seen = look()
        if seen:
            return seen
        if time.monotonic() > end:
            pytest.fail(f"waited {deadline:.0f} s for {what}")
        # Some looks start a program. Without a longer pause they would take half a core from the runs.
        select.select([], [], [], min(0.02 + 10 * (time.monotonic() - start), 0.25))


def wait_for_file(run, folder, pattern):
    """Returns a file that a script of `start_script` writes. If none comes, the test shows the run's errors."""
    try:
        wait_for(pattern, lambda: any(folder.glob(pattern)) or run.poll() is not None)
        return next(folder.glob(pattern), None) or pytest.fail(f"the run has ended without {pattern}")
    except pytest.fail.Exception:
        run.terminate()
        print(run.communicate(timeout=DEADLINE)[1], file=sys.stderr)
        raise


def processes_of(folder):
    """Pids of living processes that name this folder in their arguments."""
    found = []
    for entry in pathlib.Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        with contextlib.suppress(OSError):
            words = (entry / "cmdline").read_bytes().split(b"\0")
            # A zombie has no arguments any more.
            if str(folder).encode() in words and int(entry.name) != os.getpid():
                found.append(int(entry.name))
    return found


class Run:
    """One `paceline train --json`."""

    def __init__(
        self,
        base,
        data,
        sync="bsp",
        wrap=(),
        ignored=(),
        limits=None,
        resume=None,
        program=None,
        hold=None,
        **settings,
    ):
        """wrap: a command around it. ignored: signals, as nohup does it. limits: of resources. resume: a run."""
        self.base = base
        base.mkdir(parents=True, exist_ok=True)
        (base / "run.toml").write_text(CONFIG.format(data=data))
        if program:
            settings.setdefault("model__program", program)
        if resume:
            settings = resume.paths | settings
        # A resumed run must name them again.
        self.paths = {"data__path": data, "model__program": settings.get("model__program", '""')}
        if hold is not None:
            self.hold(hold)
        settings.setdefault("run.dir", str(base / "runs"))
        command = [*wrap, str(BIN / "paceline"), "train", "--json", "--sync", sync]
        command += ["--resume", str(resume.folder())] if resume else [str(base / "run.toml")]
        for key, value in settings.items():
            command += ["--set", f"{key.replace('__', '.')}={value}"]
        self.runs = base / "runs"
        self.stdout = (base / "stdout").open("w+")
        self.stderr = (base / "stderr").open("w+")

        def prepare():
            # Tests may run in the background of a shell, which ignores Ctrl+C for them.
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                signal.signal(number, signal.SIG_IGN if number in ignored else signal.SIG_DFL)
            for which, most in (limits or {}).items():
                resource.setrlimit(which, (most, most))

        self.process = subprocess.Popen(
            command,
            stdout=self.stdout,
            stderr=self.stderr,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            preexec_fn=prepare,
        )

    def hold(self, gradients):
        """Lets each quick_worker compute only this number of gradients, until finish()."""
        (self.base / "hold").write_text(str(gradients))

    # ---- what it shows while it runs ----

    def folder(self):
        def look():
            folders = [p for p in self.runs.glob("*") if p.is_dir() and not p.is_symlink()]
            if not folders:
                self.must_live()
            return folders[0] if folders else None

        return wait_for("the run's folder", look)

    def _listing(self):
        path = self.folder() / "processes.json"

        def look():
            if not path.exists():
                self.must_live()
            return path.exists()

        wait_for("processes.json", look)
        return json.loads(path.read_text())

    def listed(self, role, rank=0):
        """As processes.json lists it."""
        for process in self._listing()["processes"]:
            if (process["role"], process["rank"]) == (role, rank):
                return process
        raise KeyError((role, rank))

    def pid(self, role, rank=0):
        return self.listed(role, rank)["pid"]

    def has_replaced(self, pid, role, rank):
        with contextlib.suppress(KeyError):
            return self.pid(role, rank) != pid

    def decisions(self):
        path = self.folder() / "decisions.jsonl"
        text = path.read_text() if path.exists() else ""
        return [json.loads(line) for line in text.split("\n")[:-1]]

    def wait_for_pushes(self, count):
        def look():
            self.must_live()
            return sum(1 for d in self.decisions() if d["event"] == "pushed") >= count

        wait_for(f"{count} pushes", look)

    def log(self, role, rank=0):
        path = self.folder() / "logs" / f"{role}-{rank}.log"
        return path.read_text() if path.exists() else ""

    def address(self, role, rank=0):
        """Where that process says that it listens."""

        def look():
            self.must_live()
            for line in self.log(role, rank).splitlines():
                if "listening at " in line:
                    return line.split("listening at ")[1].strip()
            return None

        return wait_for(f"the address of {role} {rank}", look)

    def must_live(self):
        if self.process.poll() not in (None, 0):
            pytest.fail(f"ended with {self.process.returncode}:\n{self.errors()}\n{self.logs()}")

    # ---- the end ----

    def end(self, deadline=DEADLINE):
        try:
            code = self.process.wait(deadline)
        except subprocess.TimeoutExpired:
            logs = self.logs()
            self.process.kill()
            pytest.fail(f"still there after {deadline:.0f} s:\n{self.errors()}\n{logs}")
        return code

    def output(self):
        self.stdout.seek(0)
        return self.stdout.read()

    def errors(self):
        self.stderr.seek(0)
        return self.stderr.read()

    def logs(self):
        paths = sorted(self.runs.glob("*/logs/*.log"))
        return "\n".join(f"--- {p.name}\n{p.read_text()[-2000:]}" for p in paths)

    def summary(self):
        return json.loads((self.folder() / "summary.json").read_text())

    def finish(self):
        """Ends well; returns the summary."""
        (self.base / "hold").unlink(missing_ok=True)
        code = self.end()
        assert code == 0, self.errors() + self.logs()
        summary = json.loads(self.output())
        assert summary == self.summary()
        return summary

    def last_line(self):
        return self.errors().strip().splitlines()[-1]

    def saved(self):
        """The file of the model: the summary and the last line name it, and it is whole."""
        path = self.folder() / self.summary()["model_file"]
        assert str(path) in self.last_line(), self.errors()
        with path.open("rb") as file:
            head = json.loads(file.read(int.from_bytes(file.read(8), "little")))
            end = max(t["data_offsets"][1] for n, t in head.items() if n != "__metadata__")
            assert len(file.read()) == end
        return path.name

    def left_over(self):
        return processes_of(self.folder())

    def close(self):
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        self.stdout.close()
        self.stderr.close()


@pytest.fixture(scope="session")
def data(tmp_path_factory):
    """Fashion-MNIST unpacked: unpacking it in every process takes longer than the runs."""
    folder = tmp_path_factory.mktemp("data")
    for path in FASHION.glob("*.gz"):
        with gzip.open(path) as source, (folder / path.stem).open("wb") as target:
            shutil.copyfileobj(source, target)
    return folder


@pytest.fixture
def train(tmp_path, data):
    """train(sync=..., cluster__workers=..., ...) starts a run; what is left of it is killed."""
    runs = []

    def start(sync="bsp", **settings):
        run = Run(tmp_path / str(len(runs)), settings.pop("data", data), sync, **settings)
        runs.append(run)
        return run

    yield start
    for run in runs:
        run.close()


def build_sim_device():
    """Returns the library of the simulated accelerator. It stays in build/ until its source or PyTorch changes."""
    source, package = ROOT / "tests/device/sim_device.cc", importlib.metadata.distribution("torch")
    library = (
        ROOT / "build/sim_device" / f"{package.version}-{hashlib.sha256(source.read_bytes()).hexdigest()[:16]}.so"
    )
    library.parent.mkdir(parents=True, exist_ok=True)
    with library.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not library.exists():
            folder, draft = package.locate_file("torch"), library.with_suffix(".draft")
            options = [
                "-std=c++20",
                "-shared",
                "-fPIC",
                f"-I{folder}/include",
                f"-L{folder}/lib",
                "-lc10",
                "-ltorch_cpu",
            ]
            subprocess.run(["c++", source, *options, "-o", draft], check=True)
            draft.rename(library)
    return library


@pytest.fixture
def sim_device(scripts, monkeypatch):
    """Lets the test's scripts import tests/device/sim_device.py, which gives them the device "sim"."""
    monkeypatch.setenv("SIM_DEVICE_LIBRARY", str(build_sim_device()))
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/device"), prepend=os.pathsep)


@pytest.fixture
def hosts(request):
    """Three hosts, or as many as an indirect parameter says."""
    with Hosts(getattr(request, "param", 3)) as made:
        yield made


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """The imported libraries live until the end, so the garbage collector need not scan them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # The option -m must see the new marks.
def pytest_collection_modifyitems(config, items):
    mark_repetitions_as_full(items)
    for item in items:
        if item.get_closest_marker("nightly"):
            item.add_marker("full")
    deselect_forbidden_hosts(config, items)


def mark_repetitions_as_full(items):
    seen = collections.Counter()
    for item in items:
        if item.get_closest_marker("repetitive"):
            if seen[item.function] % 4 != 0:
                item.add_marker("full")
            seen[item.function] += 1


def deselect_forbidden_hosts(config, items):
    """Leaves out the tests of several hosts where the system forbids them. In CI they fail instead."""
    forbidden = set() if os.geteuid() == 0 else {"kubernetes"}  # A kubelet needs root, also in CI.
    if "CI" not in os.environ and not is_permitted():
        forbidden = {"hosts", "kubernetes"}
    config.hook.pytest_deselected(items=[item for item in items if forbidden.intersection(item.fixturenames)])
    items[:] = [item for item in items if forbidden.isdisjoint(item.fixturenames)]


def describe_run(folder):
    """Returns the reasons for a run's verdict, and the end of its coordinator's log."""
    lines = []
    with contextlib.suppress(OSError, ValueError):  # The run may not have ended, and some tests damage its files.
        lines += (folder / "logs/coordinator-0.log").read_text().splitlines()[-25:]
        summary = json.loads((folder / "summary.json").read_text())
        lines += [
            f"{key}: {summary[key]}"
            for key in ("steps", "audits", "verdict", "differences", "unchecked")
            if key in summary
        ]
    return "\n".join(lines)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds a failed test's last runs to its report, because CI keeps no folders."""
    report = yield
    if report.failed and report.when == "call" and (base := getattr(item, "funcargs", {}).get("tmp_path")):
        runs = sorted(
            pathlib.Path(folder).parent for folder, _, files in os.walk(base) if "coordinator-0.log" in files
        )
        report.sections += [(f"run {run.relative_to(base)}", describe_run(run)) for run in runs[-3:]]
    return report


def pytest_terminal_summary(terminalreporter):
    if not is_permitted():
        terminalreporter.line(
            "The tests of several hosts could not run. They need root or user namespaces.", yellow=True
        )


def send(run, number=signal.SIGINT):
    run.process.send_signal(number)


@dataclass
class Done:
    code: int
    out: str
    err: str

    @property
    def json(self):
        """Standard output as exactly one JSON value: no NaN, nothing before or after."""

        def refuse(word):
            raise AssertionError(f"{word} is no JSON")

        return json.loads(self.out, parse_constant=refuse)


@pytest.fixture
def paceline(tmp_path):
    """Runs the program in an empty folder."""

    def run(*words, stdin="", env=None):
        clean = {k: v for k, v in os.environ.items() if k == "PACELINE_SEED" or not k.startswith("PACELINE_")}
        done = subprocess.run(
            [PACELINE, *map(str, words)],
            cwd=tmp_path,
            input=stdin,
            text=True,
            capture_output=True,
            timeout=180,
            env=clean | (env or {}),
        )
        return Done(done.returncode, done.stdout, done.stderr)

    return run


@pytest.fixture
def refused(paceline):
    """Runs what must fail, plain and with --json, and returns the error object."""

    def run(code, *words, **more):
        plain = paceline(*words, **more)
        assert plain.code == code, plain
        assert plain.err.startswith("paceline: ") and plain.err.count("\n") == 1, plain.err
        done = paceline(*words, "--json", **more)
        assert done.code == code
        assert set(done.json) == {"error"}
        error = done.json["error"]
        assert list(error) == ["code", "where", "what", "fix"]
        assert error["code"] == code
        assert error["what"] in plain.err
        assert error["fix"], "an error says what to do"
        return error

    return run
