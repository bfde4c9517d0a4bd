"""Starts the scripts of tests/gpu/scripts, under plain Python and under the installed Paceline."""

import contextlib
import json
import os
import pathlib
import select
import shlex
import signal
import subprocess
import sys
import time

DEVICE = os.environ.get("TEST_DEVICE", "cuda")
SCRIPTS = pathlib.Path(__file__).resolve().parent / "scripts"
DEADLINE = float(os.environ.get("DEADLINE", 240))  # Seconds for one wait.
FALLBACK_WARNING = "computes on the CPU"

# These models are so small that lockstep would leave a worker idle. On a busy GPU, any worker may be late.
LOCKSTEP = ["-np", 2, "--set", "sync.force_sharing=true"]
NO_TAKEOVER = ["--set", "sync.take_over=false"]
BSP = ["-np", 2, "--sync", "bsp"]
ENGINES = {"lockstep": [*LOCKSTEP, *NO_TAKEOVER], "bsp": BSP}
# A server waits half of `lost_after` for its GPU, which many parallel cases make slow to open.
SERVERS_ON_DEVICE = [
    "--set",
    f"cluster.processor={'cpu' if DEVICE == 'cpu' else 'gpu'}",
    "--set",
    "cluster.lost_after=90",
]


def _environment():
    inherited = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    return inherited | {
        "CUDA_VISIBLE_DEVICES": os.environ.get("CUDA_VISIBLE_DEVICES", "0").partition(",")[0],
        "HF_HUB_OFFLINE": "1",
        "PYTHONUNBUFFERED": "1",
        # Several cases run at once, so none of them gets a pool of threads or of compilers.
        "OMP_NUM_THREADS": "1",
        "TORCHINDUCTOR_COMPILE_THREADS": "1",
    }


def _last_lines(path, count):
    return "\n".join(line[:400] for line in path.read_text(errors="replace").splitlines()[-count:])


class Process:
    """A command in its own folder and process group."""

    RESULT = "result.pt"

    def __init__(self, folder, command, environment=()):
        folder.mkdir(exist_ok=True)
        self.folder, self.command = folder, list(map(str, command))
        self.facts = []  # Measurements for the table at the end of the session.
        self._output = folder / f"output-{len(list(folder.glob('output-*')))}"
        with self._output.open("w") as output:
            self._child = subprocess.Popen(
                self.command,
                cwd=folder,
                env=_environment() | dict(environment),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    @classmethod
    def of_script(cls, folder, script):
        return cls(folder, [sys.executable, SCRIPTS / script[0], *script[1:]])

    @classmethod
    def result_in(cls, folder):
        """Returns what `save_result` of scripts/common.py has written."""
        import torch

        return torch.load(folder / cls.RESULT)

    def output(self):
        return self._output.read_text(errors="replace")

    def wait(self):
        """Returns the exit code."""
        return self._child.wait(DEADLINE)

    def wait_for(self, what, look):
        """Returns the first true value of look(). The process must live until then."""
        end = time.monotonic() + DEADLINE
        while not (seen := look()):
            assert self._child.poll() is None, f"the process has ended before {what}"
            assert time.monotonic() < end, f"waited {DEADLINE:.0f} s for {what}"
            select.select([], [], [], 0.25)
        return seen

    def send(self, number):
        self._child.send_signal(number)

    def kill(self):
        if self._child.poll() is None:
            os.killpg(self._child.pid, signal.SIGKILL)
            self._child.wait()

    def describe(self):
        return f"$ {shlex.join(self.command)}\n{_last_lines(self._output, 60)}\nexit code: {self._child.poll()}"


class Run(Process):
    """One `paceline run`."""

    def __init__(self, folder, options, script, environment):
        command = ["paceline", "run", "--dashboard", "off", *options, SCRIPTS / script[0], *script[1:]]
        super().__init__(folder, command, environment)
        self._latest = folder / "runs/latest"

    def wait(self):
        exit_code = super().wait()
        self._latest = self._latest.resolve()  # A resumed run moves the link.
        return exit_code

    def status(self):
        """Returns an empty dictionary while the run does not answer."""
        command = ["paceline", "status", "--json"]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=DEADLINE)
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def pid(self, role, rank):
        listed = json.loads((self._latest / "processes.json").read_text())["processes"]
        return next(entry["pid"] for entry in listed if (entry["role"], entry["rank"]) == (role, rank))

    def summary(self):
        return json.loads((self._latest / "summary.json").read_text())

    def finish(self, may_use_cpu=False):
        """Waits for a good end, and returns the summary.

        A process that cannot use the GPU still gives right weights, so only its warning shows that.
        """
        exit_code = self.wait()
        assert exit_code == 0
        summary = self.summary()
        self.facts.append(f"steps {'+'.join(map(str, summary['steps']))}, {summary['verdict']}")
        has_fallen_back = FALLBACK_WARNING in self.output()
        assert may_use_cpu or DEVICE == "cpu" or not has_fallen_back
        return summary

    def result(self):
        return self.result_in(self.folder)

    def error_against(self, reference):
        """Returns the distance from the reference's weights, over the distance that those weights have moved."""
        error = float((self.result()["change"] - reference["change"]).norm() / reference["change"].norm())
        self.facts.append(f"error {error:.0e}")
        return error

    def trained_batches(self):
        """A run that ends early may have no summary."""
        return (self.summary()["batches"] or 0) if (self._latest / "summary.json").exists() else 0

    def describe(self):
        parts = [super().describe()]
        with contextlib.suppress(OSError, ValueError):
            summary = self.summary()
            keys = ("steps", "verdict", "reason", "audits", "differences", "unchecked", "failures")
            parts += [f"{key}: {summary[key]}" for key in keys if summary.get(key)]
        parts += [f"--- {log.name}\n{_last_lines(log, 20)}" for log in sorted(self._latest.glob("logs/*.log"))]
        return "\n".join(parts)
