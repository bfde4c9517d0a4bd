"""What `paceline run` tells a script, and where the program is. This module does not need PyTorch."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import pathlib
import shutil
import stat
import sys
from collections.abc import Callable
from typing import Any, cast

from paceline.errors import InvalidArgument, NotFound, Unavailable

LONGEST_NAME = 64  # Characters of a machine's name that a run keeps.

# Ray or a notebook may run in a job of a scheduler. `paceline run` would then believe that the scheduler has started
# it.
_SCHEDULER_VARIABLES = {"TORCHELASTIC_RUN_ID", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE"}
_SCHEDULER_VARIABLES |= {"SLURM_STEP_NUM_TASKS", "SLURM_PROCID", "SLURM_JOB_NUM_NODES"}
# They are the user's unless the first two are both set.
_RANK_VARIABLES = {"RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE"}


@dataclasses.dataclass(frozen=True)
class Settings:
    """The run's settings for one worker."""

    from_agent: int = -1  # With `to_agent`, the descriptors of two pipes.
    to_agent: int = -1
    agent: int = 0  # Its process id.
    rank: int = 0
    size: int = 1
    seed: int = 1
    script_seed: int = 0  # 0 means `seed`.
    local: int = 0  # The worker's number on its machine.
    locals: int = 1  # Number of workers on its machine.
    split_batches: str = "auto"
    exact: bool = False
    merge: bool = False
    may_spread: bool = False  # Whether a machine that joins later may take part in a group of NCCL or Gloo.
    max_steps: int = 0  # 0: no limit
    # False on the first machine under `--trust owner`, where no other machine may name a file.
    takes_paths: bool = True
    policy: str = ""  # Policy of the parameter server. Empty in lockstep.
    code: str = ""
    accept_difference: str = ""  # Topics, separated by commas.
    attach_timeout: float = 0.0  # in seconds
    is_resumed: bool = False  # Whether this machine has begun the run with `--resume`.
    run_is_resumed: bool = False  # Whether any machine has.
    resumes_on_restart: bool = False  # Whether the run has `--resume auto`.
    is_child: bool = False  # Whether a process that has imported PyTorch has passed these settings on.
    run_id: str = ""  # Identifier that outlasts a resume and a change of leader.
    folder: str = ""
    link: str = ""  # Path that leads to the folder even after a move.
    host: str = ""  # IP address or name that the run advertises for this machine.
    status: str = ""  # File with the run's status on this machine.
    is_main: bool | None = None  # Whether the worker was the main one when it started. None leaves that to rank 0.
    starts_late: bool = False  # Whether the run has trained before this process began.

    @property
    def default_seed(self) -> int:
        """The seed of a script that sets none."""
        return self.script_seed or self.seed

    @property
    def is_main_now(self) -> bool:
        """Whether this worker prints and saves. If the main worker's machine is lost, the run chooses another one."""
        if _ask_is_main and self is settings:
            answer = _ask_is_main()
            if answer is not None:
                return answer and not _has_declined
        return self.rank == 0 if self.is_main is None else self.is_main

    @property
    def is_remote(self) -> bool:
        """Whether this worker is on another machine than the run's first worker."""
        return self.rank != self.local

    @property
    def accepted_topics(self) -> list[str]:
        return self.accept_difference.split(",")

    @property
    def is_first_remote(self) -> bool:
        """Whether this worker is the first one of such a machine."""
        return self.is_remote and self.local == 0

    def folder_now(self) -> str:
        """Returns the place of the run's folder, which somebody may have moved."""
        return os.path.realpath(self.link) if os.path.isdir(self.link) else self.folder

    @classmethod
    def parse(cls, text: str) -> Settings:
        """Reads the JSON of PACELINE_WORKER."""
        try:
            values = json.loads(text)
            if "pipes" in values:
                values["from_agent"] = _pipe(values["from_agent"], values["pipes"][0], os.O_RDONLY)
                values["to_agent"] = _pipe(values["to_agent"], values["pipes"][1], os.O_WRONLY)
            return cls(**{field.name: values[field.name] for field in dataclasses.fields(cls) if field.name in values})
        except (ValueError, TypeError):
            raise InvalidArgument(
                f"PACELINE_WORKER is {text!r:.80}", "use the `paceline` program of the same version as this package"
            ) from None


def _pipe(descriptor: int, path: str, mode: int) -> int:
    """Returns a descriptor of the agent's pipe. A wrapper such as `conda run` closes the inherited one."""
    with contextlib.suppress(OSError):
        if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
            return descriptor
    try:
        return os.open(path, mode)
    except OSError as error:
        raise Unavailable(
            "the program that has started Python has closed the pipes to `paceline run`, "
            f"and {path} cannot be opened: {error.strerror}",
            "put that program first, and `paceline run` after it",
        ) from None


# The variable is removed, so that child processes do not act as workers.
_text = os.environ.pop("PACELINE_WORKER", "")
settings: Settings | None = Settings.parse(_text) if _text else None
_ask_is_main: Callable[[], bool | None] | None = None
_has_declined = False


def claim_worker() -> None:
    """This process is the worker, and none of its children. The start-up hook may have put the variable back."""
    os.environ.pop("PACELINE_WORKER", None)


def follow_main_worker() -> None:
    """The worker has joined its run, so it knows from now on whether it is the main one."""
    from paceline import _worker

    global _ask_is_main
    claim_worker()
    _ask_is_main = _worker.is_main


def in_run() -> bool:
    """Says whether `paceline run` or `paceline join` has started this process."""
    return settings is not None


def has_joined() -> bool:
    return _ask_is_main is not None


def decline_main_role() -> None:
    """This script never acts as the main one, even if the run chooses its worker."""
    global _has_declined
    _has_declined = True


def program() -> str:
    """Returns the path of the program `paceline` that belongs to this package, in a wheel or in a build tree."""
    package = pathlib.Path(__file__).parents[1]
    path = shutil.which(
        "paceline",
        path=os.pathsep.join(map(str, [package / "bin", package.parent.parent / "bin", *os.get_exec_path()])),
    )
    if path is None:
        raise NotFound(f"the package in {package} has no program `paceline`", "install Paceline's wheel")
    return path


def machine_name() -> str:
    """Returns this machine's name for all messages, as `machine_name` in paceline/runtime/client/control.h does."""
    return (os.environ.get("PACELINE_NAME") or os.uname().nodename)[:LONGEST_NAME]


def state_folder() -> pathlib.Path:
    """Returns the user's folder for what Paceline remembers between runs. It may not exist yet."""
    return pathlib.Path(os.environ.get("XDG_STATE_HOME") or pathlib.Path.home() / ".local/state", "paceline")


def variables(**more: str) -> dict[str, str]:
    """Returns the environment in which the program starts a run of its own, with this same Python."""
    hidden = _SCHEDULER_VARIABLES | (_RANK_VARIABLES if "RANK" in os.environ and "WORLD_SIZE" in os.environ else set())
    kept = {name: value for name, value in os.environ.items() if name not in hidden}
    return kept | {"PACELINE_PYTHON": sys.executable} | more


def ask_for_status(run: Settings) -> dict[str, Any]:
    """Returns what `paceline status --json` prints."""
    from paceline import _worker

    return cast("dict[str, Any]", json.loads(_worker.status(run.status)))
