"""Runs a case's script under plain Python, and under `paceline run`."""

import contextlib
import dataclasses
import json
import os
import pathlib
import shutil
import subprocess
import sys

from conftest import BUILD, DEADLINE, PACELINE, QUICK_START

from differential.cases import SLOWNESS, STEP_SAMPLES

_HERE = pathlib.Path(__file__).parent
_ENVIRONMENT = {
    **{name: os.environ[name] for name in ("PATH", "HOME", "TMPDIR", "LD_LIBRARY_PATH") if name in os.environ},
    "PYTHONPATH": str(BUILD / "python"),
    "PACELINE_PYTHON": sys.executable,
    "OMP_NUM_THREADS": "1",
    "OUTPUT_FOLDER": "out",
    # These variables of a user look like those of launchers.
    **dict.fromkeys(["GROUP_SIZE", "ROLE_ARN", "LOCAL_CACHE", "MASTER_KEY", "WORLD_NAME", "RANK_OF_ADAPTER"], "16"),
}
# `torchrun --nproc-per-node 1` sets these variables.
_TORCHRUN = {
    **dict.fromkeys(["RANK", "LOCAL_RANK", "GROUP_RANK", "MASTER_PORT"], "0"),
    **dict.fromkeys(["WORLD_SIZE", "LOCAL_WORLD_SIZE"], "1"),
    "MASTER_ADDR": "127.0.0.1",
}


@contextlib.contextmanager
def warm_pythons():
    """Yields the variables with which a command forks its scripts from a warm Python."""
    import warm_python

    with warm_python.servers(_ENVIRONMENT) as variables:
        yield variables | {"PYTHONPATH": f"{QUICK_START}:{_ENVIRONMENT['PYTHONPATH']}"}


@dataclasses.dataclass
class Outcome:
    """What one side of a case has left. A resumed run has two commands."""

    folder: pathlib.Path
    exit_codes: list
    output: str
    updates: list  # Records of the probe from all processes, in the order of their steps.
    summary: dict | None

    @property
    def has_had_fault(self):
        """Whether the probe has caused the fault of the first command."""
        return any(self.folder.glob("fault-*"))

    @classmethod
    def read(cls, folder, exit_codes):
        updates = [json.loads(path.read_text()) for path in folder.glob("updates/*.json")]
        updates.sort(key=lambda update: update["step"])
        path = folder / "runs/latest/summary.json"
        summary = json.loads(path.read_text()) if path.exists() else None
        return cls(folder, exit_codes, (folder / "output.txt").read_text(), updates, summary)


def run_alone(case, folder, variables):
    write_script(case.script(), folder)
    code = execute([sys.executable, "train.py"], folder, variables | (_TORCHRUN if case.loop == "torchrun" else {}))
    return Outcome.read(folder, [code])


def run_shared(case, folder, variables, step_seconds):
    """A step sleeps for `step_seconds` on the fastest worker, so that the planner finds sharing worthwhile.

    On a busy machine any worker may be late. So only a command with a stall may go on without a late worker.
    """
    write_script(case.first_script(), folder)
    codes = []
    for fault in case.faults:
        command = [PACELINE, "run", "-np", str(len(SLOWNESS[case.fleet]))]
        if case.loop == "torchrun":
            command.append("--torchrun-env")
        command += ["--set", f"sync.take_over={json.dumps(fault.kind == 'stall')}"]
        if codes:
            if not (folder / "fault-stop").exists():
                break
            (folder / "train.py").write_text(case.script())
            command += ["--resume", "latest"]
        # Such a run could otherwise be refused, or stop with its main script.
        if case.may_count and (codes or (fault.kind == "kill" and case.victim == 0)):
            command.append("--accept-difference=counter")
        _plan_day(case, fault, folder, step_seconds)
        codes.append(execute([*command, "train.py"], folder, variables))
    return Outcome.read(folder, codes)


def _plan_day(case, fault, folder, step_seconds):
    """Tells the probe what to do in the next command."""
    plan = {
        "stall_seconds": 40 if case.needs_takeover else 3,  # A takeover ends the stall sooner.
        "sample_seconds": [slowness * step_seconds / STEP_SAMPLES for slowness in SLOWNESS[case.fleet]],
        "fault": fault.kind,
        "fault_step": fault.step,
        "victim": case.victim,
    }
    (folder / "day.json").write_text(json.dumps(plan))
    for path in folder.glob("ready-*"):
        path.unlink()


def write_script(script, folder):
    folder.mkdir(parents=True)
    (folder / "train.py").write_text(script)
    shutil.copy(_HERE / "probe.py", folder)


def execute(command, folder, variables):
    """Returns the exit code, or None if the command hangs."""
    command = ["env", "--default-signal=INT", *command]  # A shell's background job would ignore Ctrl+C.
    with (folder / "output.txt").open("a") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        process = subprocess.Popen(
            command, cwd=folder, env=_ENVIRONMENT | variables, start_new_session=True, **streams
        )
    try:
        (folder / "pid").write_text(str(process.pid))
        return process.wait(2 * DEADLINE)
    except subprocess.TimeoutExpired:
        return None
    finally:
        process.kill()
        process.wait()
