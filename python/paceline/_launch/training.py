"""What the launchers need to know about `paceline train`.

A machine takes no path from the run, so each one gets its own.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Callable
from pathlib import Path


@dataclasses.dataclass(frozen=True)
class Training:
    """A C++ model's command line and settings, from paceline/cli/cmd_run_on.cc. `config` and `report` may be empty."""

    config: str
    paths: dict[str, str]  # The path of each option that names data, such as "--data".
    program: list[str]  # The user's worker program and its arguments. Empty for a built-in model.
    workers: int
    servers: int
    step_floor_ms: list[float]  # One for each worker, or none.
    stragglers: int | None  # It decides which host gets which partitions. With None, each host gets all data.
    report: str
    prints_json: bool

    def inputs(self) -> list[str]:
        """Returns the files and folders that each machine needs, as portable paths."""
        return [portable(path) for path in [*self.paths.values(), *self.program[:1]]]

    def words(self, locate: Callable[[str], str] = str) -> list[str]:
        """Returns the last words of `paceline train` or `join` on a machine.

        `locate` gives that machine's path of an input.
        """
        words = [f"--set=cluster.servers={self.servers}"]  # A machine that joins must allow a large number.
        words += [f"{option}={locate(portable(path))}" for option, path in self.paths.items()]
        if self.program:
            words += ["--", os.path.join(".", locate(portable(self.program[0]))), *self.program[1:]]
        return words


def portable(path: str) -> str:
    """Returns a relative path inside the working folder, which has another place on each machine, and an absolute path
    outside.
    """
    absolute = Path(path).resolve() if ".." in Path(path).parts else Path(path).absolute()
    return str(absolute.relative_to(Path.cwd()) if absolute.is_relative_to(Path.cwd()) else absolute)
