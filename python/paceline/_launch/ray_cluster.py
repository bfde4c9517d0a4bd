"""Runs a command on a Ray cluster, for `paceline.ray.Trainer` and `--on ray`.

Ray places the workers, and replaces lost machines. On each machine an actor starts the command that people type
elsewhere: `paceline run --open` or `train --open` on the first machine, and `paceline join` on the others. The run
survives the loss of any machine.

Invariants:
  (1) The driver copies all results to the storage. So the nodes need no shared disk and no credentials.
  (2) A report names its checkpoint only if the copy is complete.
  (3) Each actor works in its own copy of the job's `working_dir`. So all new files there are its worker's.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import pyarrow.fs
import ray

from paceline._base import environment, saved_folders
from paceline._launch.training import Training, portable
from paceline.errors import InvalidArgument, Unavailable

if TYPE_CHECKING:
    from ray.actor import ActorHandle, ActorMethod


REPORTS_VARIABLE = "RAY_REPORTS_TO"  # Variable with the folder that `report` writes to.
REPORTS_FILE = "reports.jsonl"
_CONFIG = ".paceline-config.toml"  # A machine's copy of the configuration of `train`.
_STEP_FLOOR_KEY = "cluster.step_floor_ms"
_POLL_SECONDS = 0.5
_NOTICE_SECONDS = 10  # Wait for a place after which the user is told.
_JOIN_SECONDS = 1800  # Default of cluster.join_timeout.
_ANSWER_SECONDS = 300
_CHUNK_BYTES = 16 << 20
_PROGRESS = re.compile(r"^paceline: .* (samples|steps)/s.*\n", re.MULTILINE)  # All machines print the same.
# The driver lets the machines join, and says itself where their files end up.
_NOT_SHOWN = re.compile(
    r"paceline: (.*, type:\n +paceline join|the model is on|the script has saved on) .*\n|; the main script .*"
)
_RESULT = re.compile(r"paceline: (model:|no steps were left|the model is in).*|^report: .*", re.MULTILINE)
_NEVER_COPIED = {"owner.key", "join-token", "action-token", "__pycache__"}
_TAIL = 2000  # Characters of a machine's output that an error quotes.
_MINORITY_SECONDS = 300  # Ray never brings a lost machine back, so the others wait only for a cut network.


@dataclasses.dataclass(frozen=True)
class Command:
    """What each machine starts."""

    name: str  # "run" or "train"
    words: Sequence[str]  # Last words of that command, and of `join`.
    # Texts of further files for the working folder.
    files: Mapping[str, str] = dataclasses.field(default_factory=dict)
    inputs: Sequence[str] = ()  # Paths that must exist on each machine.
    programs: Sequence[str] = ()  # Inputs that must be executable.


def run_command(script: Sequence[str], options: Sequence[str], workers: int, runs: str) -> int:
    """Trains in a copy of the current folder, and returns the exit code. With 0 workers, each GPU gets one."""
    _connect(runs)
    gpus = int(ray.cluster_resources().get("GPU", 0))
    code, folder = _run_job(
        Command("run", script), options, workers or gpus or 1, {"CPU": 1, "GPU": min(gpus, 1)}, runs
    )
    if folder:
        _say(f"the run's folder is now {os.path.relpath(folder)}, and the script's files are in the current folder")
    return code


def train_command(training: Training, options: Sequence[str], runs: str) -> int:
    """Does the same for a C++ model. Each worker gets one CPU."""
    files = {_CONFIG: pathlib.Path(training.config).read_text()} if training.config else {}
    options = [_CONFIG if word == training.config else word for word in options]
    options.append(f"--set={_STEP_FLOOR_KEY}={training.step_floor_ms}")
    command = Command(
        "train", training.words(), files, training.inputs(), [portable(path) for path in training.program[:1]]
    )
    with contextlib.redirect_stdout(sys.stderr if training.prints_json else sys.stdout):
        _connect(runs)
        code, folder = _run_job(command, options, training.workers, {"CPU": 1}, runs)
    if folder and training.report:
        shutil.copyfile(folder / "report.html", training.report)
    if folder and training.prints_json:
        print((folder / "summary.json").read_text(), end="")
    return code


def _connect(runs: str) -> None:
    # from `ray job submit`
    submitted = json.loads(os.environ.get("RAY_JOB_CONFIG_JSON_ENV_VAR", "{}")).get("runtime_env") or {}
    upload = {"working_dir": ".", "excludes": [f"/{os.path.relpath(runs)}/"]}
    try:
        ray.init(runtime_env={name: value for name, value in upload.items() if name not in submitted})
    except (ValueError, RuntimeError, ray.exceptions.RayError) as error:
        raise InvalidArgument(
            str(error), "check RAY_ADDRESS, and list large files in .rayignore", "--on ray"
        ) from error


def _run_job(
    command: Command, options: Sequence[str], workers: int, resources: Mapping[str, float], runs: str
) -> tuple[int, pathlib.Path | None]:
    """Returns the exit code, and the run's folder if it has a summary."""
    job = Job(pyarrow.fs.LocalFileSystem(), os.path.abspath(runs))
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, job.stop)
    leader = job.run(command, [f"--min-machines={workers}", *options], (workers, workers), resources, os.getcwd())
    if not leader.has_summary:
        return leader.exit_code or 0, None
    latest = pathlib.Path(runs, "latest")
    if not latest.exists() or (latest.is_symlink() and (latest / "config.toml").exists()):  # Else it is the user's.
        os.symlink(os.path.basename(job.path), f"{job.path}.link")
        os.replace(f"{job.path}.link", latest)
    return leader.exit_code or 0, pathlib.Path(job.path)


class Job:
    """The driver's side of one run. `path` is the run's folder in the storage."""

    def __init__(self, filesystem: pyarrow.fs.FileSystem, storage: str) -> None:
        self.path = f"{storage.rstrip('/')}/{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-ray-{secrets.token_hex(4)}"
        self.reports: list[dict[str, Any]] = []
        self._filesystem = filesystem
        self._signal = 0
        if filesystem.type_name == "local":
            os.makedirs(self.path, 0o700)
        filesystem.create_dir(self.path)  # A wrong storage fails before the training.

    def stop(self, number: int, _: object) -> None:
        """Handles a signal: the run saves its model and ends. A second signal ends the driver at once."""
        self._signal = number
        signal.signal(number, signal.SIG_DFL)

    def run(
        self,
        command: Command,
        options: Sequence[str],
        workers: tuple[int, int],
        resources: Mapping[str, float],
        outputs: str,
    ) -> _State:
        """Returns the last state of the leader. The main worker's new files go to `outputs`."""
        min_workers, max_workers = workers
        custom = dict(resources)
        # Ray's default fills one node first, whose loss would take the majority. A named strategy also keeps the
        # actors out of the caller's placement group. That of a Tune trial has no room for them.
        actor = ray.remote(max_restarts=-1, max_task_retries=-1, scheduling_strategy="SPREAD")(_Machine)
        actor = actor.options(num_cpus=custom.pop("CPU", 0), num_gpus=custom.pop("GPU", 0), resources=custom)
        floors, options = _take_step_floors(options)
        machines = [actor.remote(command, self.path, floors[i % len(floors)]) for i in range(max_workers)]
        try:
            first = self._place(machines, min_workers, resources, options)
            ended = self._watch(machines, first, [f"--set=cluster.minority_timeout={_MINORITY_SECONDS}", *options])
            return self._collect(ended, outputs, command)
        except ray.exceptions.RayError as error:
            raise Unavailable(f"a machine of the run has failed: {error}") from error
        finally:
            for machine in machines:
                ray.kill(machine)

    def _place(
        self, machines: list[ActorHandle], min_workers: int, resources: Mapping[str, float], options: Sequence[str]
    ) -> ActorHandle:
        """Returns the first machine. The cluster's queue and its autoscaler get `cluster.join_timeout`."""
        given = re.findall(r"cluster\.join_timeout *= *(\d+\.?\d*(?:e\+?\d+)?)(?!\S)", " ".join(options))
        deadline = time.monotonic() + float(given[-1] if given else _JOIN_SECONDS)
        questions = [machine.poll.remote() for machine in machines]
        while len(placed := ray.wait(questions, num_returns=min_workers, timeout=_NOTICE_SECONDS)[0]) < min_workers:
            if self._signal:
                sys.exit(128 + self._signal)
            state = f"Ray has placed {len(placed)} of {min_workers} workers, and each needs {resources}"
            if (left := deadline - time.monotonic()) <= 0:
                raise Unavailable(
                    state, "see `ray status`. To wait longer, add the option --set=cluster.join_timeout=SECONDS"
                )
            _say(f"{state}; waiting up to {left:.0f} s for free or new nodes, see `ray status`")
        for state in ray.get(placed):
            if state.missing:
                fix = (
                    "put it on a shared disk, or into the current folder, "
                    "where .gitignore and .rayignore must not name it"
                )
                raise InvalidArgument(f"Ray's node {state.node[:8]} lacks {state.missing[0]}", fix, "--on ray")
        return machines[questions.index(placed[0])]

    def _watch(self, machines: list[ActorHandle], first: ActorHandle, options: list[str]) -> dict[ActorHandle, _State]:
        """Returns the members that are left when no machine trains any more."""
        members = {first: self._take(first, _ask(first.run, options), first)}  # Actors that have begun.
        questions = {machine.poll.remote(): machine for machine in machines}
        while True:
            # In a full cluster Ray cannot restart an actor, so only the list of nodes shows its loss.
            nodes = {node["NodeID"] for node in ray.nodes() if node["Alive"]}
            alive = {machine: state for machine, state in members.items() if state.is_in_run and state.node in nodes}
            running = [machine for machine, state in alive.items() if state.exit_code is None]
            if not running:
                return alive
            if self._signal:
                # The first machine ends the run. Without it, the others leave one by one.
                running[0].stop.remote(self._signal)
            tokens = [token for machine in running if (token := members[machine].token)]
            answered, _ = ray.wait(list(questions), num_returns=len(questions), timeout=_POLL_SECONDS)
            # Ray takes a minute to notice that a node is switched off. Meanwhile another machine shows the progress.
            responsive = {questions[question] for question in answered}
            oldest = next((machine for machine in running if machine in responsive), None)
            for question in answered:
                machine = questions.pop(question)
                members[machine] = state = self._take(machine, ray.get(question), oldest)
                if tokens and not state.is_in_run and state.joins not in tokens:
                    machine.join.remote(tokens[0])  # The actor is new, replaces a lost one, or waits for a lost one.
                questions[machine.poll.remote()] = machine
            time.sleep(_POLL_SECONDS)

    def _take(self, machine: ActorHandle, state: _State, oldest: ActorHandle | None) -> _State:
        """Shows a machine's output, and stores its reports."""
        for text, stream in zip(state.output, (sys.stdout, sys.stderr)):
            print(text if machine is oldest else _PROGRESS.sub("", text), end="", file=stream, flush=True)
        for report in state.reports:
            if source := report["checkpoint"]:
                report["checkpoint"] = f"{self.path}/checkpoint_{len(self.reports):06d}"
                try:
                    self._copy(machine, source, report["checkpoint"])
                    machine.remove.remote(source)
                except ray.exceptions.RayError as error:
                    _say(f"a reported checkpoint was lost with its machine: {error}")
                    self._filesystem.delete_dir(report.pop("checkpoint"))
            self.reports.append(report)
        return state

    def _collect(self, ended: dict[ActorHandle, _State], outputs: str, command: Command) -> _State:
        """The machine that led last has the model. The main worker's machine has the script's files."""
        reporters = [machine for machine, state in ended.items() if state.has_summary or state.exit_code]
        if not reporters:
            raise Unavailable("the machines that had the run's model were lost")
        leader = max(reporters, key=lambda machine: (ended[machine].has_summary, ended[machine].map_version))
        last = ended[leader]
        if last.has_summary:
            self._copy(leader, last.folder, self.path)
        if command.name == "train":  # A C++ model has no main worker, and the leader runs its evaluator.
            self._copy(leader, last.working_dir, outputs)
        elif main := next((machine for machine, state in ended.items() if state.rank == last.main_rank), None):
            self._copy(main, ended[main].working_dir, outputs)
            self._copy_outside(main, ended[main])
        elif not last.exit_code:
            raise Unavailable(
                "the script's files were lost with the main worker's machine", f"the model is in {self.path}"
            )
        # After an error, the logs and checkpoints of all machines stay.
        removals = [machine.remove.remote(state.working_dir) for machine, state in ended.items()]
        removals += [
            machine.remove.remote(os.path.dirname(state.folder))
            for machine, state in ended.items()
            if not last.exit_code
        ]
        ray.wait(removals, num_returns=len(removals), timeout=_ANSWER_SECONDS)
        return last

    def _copy(self, machine: ActorHandle, source: str, target: str) -> None:
        self._filesystem.create_dir(target)
        for name, size in _ask(machine.new_files, source).items():
            self._copy_file(machine, f"{source}/{name}", f"{target}/{name}", size)

    def _copy_outside(self, machine: ActorHandle, state: _State) -> None:
        """Copies what the script has saved outside its working folder, unless the driver sees it on a shared disk."""
        stamps = {path: stamp for path, stamp in _ask(machine.outside_files).items() if stamp != _stamp(path)}
        folders = ", ".join(sorted({os.path.dirname(path) for path in stamps}))
        try:
            for path, (size, _) in stamps.items():
                self._copy_file(machine, path, f"{self.path}/outside{path}", size)
        except (OSError, ray.exceptions.RayError) as error:
            raise Unavailable(
                f"cannot copy the script's files: {error}", f"they are on Ray's node {state.node}, in {folders}"
            ) from error
        if stamps:
            _say(f"the files that the script has saved in {folders} are now below {self.path}/outside")

    def _copy_file(self, machine: ActorHandle, source: str, target: str, size: int) -> None:
        self._filesystem.create_dir(os.path.dirname(target))
        # By default pyarrow compresses a file whose name ends in .gz.
        with self._filesystem.open_output_stream(target, compression=None) as file:
            for offset in range(0, size, _CHUNK_BYTES):
                file.write(_ask(machine.read, source, offset))


def _take_step_floors(options: Sequence[str]) -> tuple[list[str], list[str]]:
    """Returns the step floors of all workers, and the other options. An empty text stands for no floor."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--step-floor-ms")
    parser.add_argument("--set", action="append", default=[])
    known, others = parser.parse_known_args(options)
    floors = ""
    for setting in known.set:
        key, _, value = setting.partition("=")
        if key.strip() == _STEP_FLOOR_KEY:
            floors = value.strip("[], ")
        else:
            others.append(f"--set={setting}")
    return (known.step_floor_ms or floors).split(","), others


def _stamp(path: str | pathlib.Path) -> tuple[int, float]:
    return (os.path.getsize(path), os.path.getmtime(path)) if os.path.exists(path) else (0, 0)


def _ask(method: ActorMethod, *arguments: object) -> Any:
    """Calls an actor, and does not wait for the replacement of a lost one."""
    return ray.get(method.options(max_task_retries=0).remote(*arguments), timeout=_ANSWER_SECONDS)


def _say(text: str) -> None:
    print(f"paceline: {text}", file=sys.stderr, flush=True)


@dataclasses.dataclass(frozen=True)
class _State:
    """An actor answers `poll` with this."""

    node: str
    missing: list[str]  # Inputs of the command that this machine lacks.
    is_in_run: bool  # Whether it has begun the run, or the run has admitted it.
    joins: str | None  # Token that it was told to join with.
    token: str | None  # Token for joining through this machine.
    exit_code: int | None
    output: list[str]  # Standard output and standard error since the last poll.
    tail: str
    folder: str
    working_dir: str
    has_summary: bool
    map_version: int
    rank: int
    main_rank: int
    reports: list[dict[str, Any]]  # Reports since the last poll.


class _Machine:
    """This actor runs one worker. If its machine is lost, Ray makes a new actor, which has not begun."""

    _process: subprocess.Popen[bytes] | None = None  # Ray also finalises an object that it has never initialised.

    def __init__(self, command: Command, run: str, step_floor: str) -> None:
        self._command = command
        self._step_floor = step_floor
        self._run = run
        self._home = pathlib.Path(tempfile.mkdtemp(prefix="paceline-ray-"))
        if ray.get_runtime_context().runtime_env.get("working_dir"):
            shutil.copytree(".", self._home, dirs_exist_ok=True)
            self._home.chmod(0o700)
        for name, text in command.files.items():
            (self._home / name).write_text(text)
        for name in command.programs:
            if not os.path.isabs(name) and (self._home / name).exists():
                (self._home / name).chmod(0o700)  # Ray's upload drops the permissions.
        self._inputs = {path: path.stat().st_mtime_ns for path in self._home.rglob("*")}
        # This folder holds the run's folder and the reports. On a shared disk, the run's checkpoints outlast all
        # machines.
        shared = run if os.path.isabs(run) and os.access(run, os.W_OK) else None
        self._own = pathlib.Path(tempfile.mkdtemp(prefix="paceline-machine-", dir=shared))
        self._outputs = [(self._own / name).open("w+", errors="replace", newline="") for name in ("stdout", "stderr")]
        self._tail = ""
        self._is_stopping = False
        self._known_reports = 0
        self._joins: str | None = None

    def run(self, options: list[str]) -> _State:
        address = _own_host()
        # It would listen on this node's loopback.
        page = [] if any(option.startswith("--dashboard") for option in options) else ["--dashboard=off"]
        self._start(
            [self._command.name, f"--open={address}:0", *page, *options], f"{address}:0/{secrets.token_hex(16)}"
        )
        return self.poll()

    def join(self, token: str) -> None:
        if not (self._own / "latest").exists():
            self._terminate()
            self._joins = token
            self._start(["join", "--dashboard=off"], token)

    def poll(self) -> _State:
        # It comes first, so that no last report is missed.
        exit_code = self._process.poll() if self._process else None
        output = [self._for_the_driver(file.read()) for file in self._outputs]
        self._tail = (self._tail + "".join(output))[-_TAIL:]
        path = self._own / REPORTS_FILE
        # The last line may be incomplete.
        lines = path.read_text().split("\n")[self._known_reports : -1] if path.exists() else []
        self._known_reports += len(lines)
        folder = self._own / "latest"
        has_last_map = exit_code is not None and (folder / "map.json").exists()
        last_map = json.loads((folder / "map.json").read_text()) if has_last_map else {}
        return _State(
            node=str(ray.get_runtime_context().get_node_id()),
            missing=[path for path in self._command.inputs if not os.path.exists(self._home / path)],
            is_in_run=self._process is not None and (self._joins is None or folder.exists()),
            joins=self._joins,
            token=self._token(),
            exit_code=exit_code,
            output=output,
            tail=self._tail,
            folder=str(folder),
            working_dir=str(self._home),
            has_summary=(folder / "summary.json").exists(),
            map_version=last_map.get("version", 0),
            rank=next(
                (host["first_worker"] for host in last_map.get("hosts", []) if host["id"] == last_map["self"]), -1
            ),
            main_rank=last_map.get("main_worker", 0),
            reports=[json.loads(line) for line in lines],
        )

    def stop(self, number: int) -> None:
        if self._process and not self._is_stopping:  # After a second signal the run would not save.
            self._is_stopping = True
            self._process.send_signal(number)

    def new_files(self, folder: str) -> dict[str, int]:
        """Returns the names and sizes of the files that the run has written in a folder."""
        root = pathlib.Path(folder)
        root.stat()  # The replacement of a lost actor must fail, and not answer with no files.
        found = {
            path: path.stat() for path in root.rglob("*") if path.is_file() and _NEVER_COPIED.isdisjoint(path.parts)
        }
        return {
            str(path.relative_to(root)): stat.st_size
            for path, stat in found.items()
            if stat.st_mtime_ns != self._inputs.get(path)
        }

    def outside_files(self) -> dict[str, tuple[int, float]]:
        paths = saved_folders.results(self._own / "latest")
        return {str(path): _stamp(path) for path in paths if not path.is_relative_to(self._home.resolve())}

    def read(self, path: str, offset: int) -> bytes:
        with open(path, "rb") as file:
            file.seek(offset)
            return file.read(_CHUNK_BYTES)

    def remove(self, folder: str) -> None:
        shutil.rmtree(folder, ignore_errors=True)

    def _for_the_driver(self, output: str) -> str:
        """The summary must name the model's place in the storage, because the driver deletes this machine's folder."""
        folder = str(self._own / (self._own / "latest").resolve().name)
        output = _NOT_SHOWN.sub("", output)
        return _RESULT.sub(lambda line: line[0].replace(folder, self._run).replace(f"{self._home}/", "./"), output)

    def _start(self, words: list[str], token: str) -> None:
        """Starts `paceline`. The token goes into the environment, because other users can read a command line."""
        own = ["-np", "1", f"--set=run.dir={self._own}", f"--set={_STEP_FLOOR_KEY}=[{self._step_floor}]"]
        with (self._own / "stdout").open("ab") as output, (self._own / "stderr").open("ab") as errors:
            self._process = subprocess.Popen(
                [environment.program(), *words, *own, *self._command.words],
                cwd=self._home,
                env=environment.variables(PACELINE_JOIN=token, **{REPORTS_VARIABLE: str(self._own)}),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
            )

    def _token(self) -> str | None:
        """A machine keeps its address and the token in this file while it is in the run."""
        try:
            port_and_token = (self._own / "latest/join-token").read_text().partition("\n")[0].rpartition(":")[2]
        except OSError:
            return None
        return f"{_own_host()}:{port_and_token}"

    def _terminate(self) -> None:
        if self._process and self._process.poll() is None:
            self._process.terminate()

    def __del__(self) -> None:
        self._terminate()


def _own_host() -> str:
    address: str = ray.util.get_node_ip_address()
    return f"[{address}]" if ":" in address else address
