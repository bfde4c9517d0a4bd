"""Brings the data and the worker program of `paceline train` to the hosts, which need no Python."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from paceline._base.environment import program as paceline_program
from paceline._launch.ssh import scripts, terminal
from paceline._launch.ssh.environment import Environment
from paceline._launch.ssh.files import LARGE_BYTES, Files
from paceline._launch.ssh.host import Host, HostError, exports
from paceline._launch.training import Training, portable
from paceline.errors import InvalidArgument


class Inputs:
    """An input inside the working folder is sent with that folder.

    Any other input gets its own entry in the host's cache. Of partitioned data, a host gets only what it needs.
    """

    def __init__(self, training: Training, hosts: Sequence[str]) -> None:
        self._training = training
        for path in training.inputs():
            if not os.path.exists(path):
                raise InvalidArgument(f"cannot send {path}, because it does not exist", "fix the path", "--on")
        self._inside = [path for path in training.inputs() if not os.path.isabs(path)]
        self._outside = {path: _files_of(Path(path)) for path in training.inputs() if os.path.isabs(path)}
        self._unneeded = _unneeded_files(training, hosts)

    def unneeded(self, host: Host) -> list[str]:
        """Returns the portable paths of the files in a folder of partitions that the host does not get."""
        return self._unneeded.get(host.name, [])

    def select(self, files: Files) -> Files:
        """A built-in model reads only its data. A worker program may read any file of the working folder."""
        if self._training.program or "." in self._inside:
            return files
        return files.only(self._inside)

    def check(self, files: Files, hosts: Sequence[Host], is_allowed: bool) -> None:
        """Raises an error unless each host will have each input."""
        for name in self._inside:
            is_sent = name in files.sizes or name in [".", *files.folders]
            if not is_sent and not all(any(map(Path(name).is_relative_to, host.settings.data)) for host in hosts):
                raise InvalidArgument(f"the hosts need {name}", files.advice(f"'{name}'"), "--on")
        for path in self._outside:
            size = max(sum(part.stat().st_size for part in self._parts(path, host).values()) for host in hosts)
            if size > LARGE_BYTES and not is_allowed:
                raise InvalidArgument(
                    f"Paceline needs your consent to send {path} ({terminal.size(size)})", "add --yes", "--on"
                )

    def send(self, host: Host, environment: Environment, folder: str, passed: Mapping[str, str]) -> list[str]:
        """Returns the last words of `paceline join` on the host.

        `folder` is its working folder, and `passed` is from --env.
        """
        places = {name: name for name in self._inside}
        for path in self._outside:
            places[path] = f"{environment.place_input(host, self._parts(path, host))}/{Path(path).name}"
        if self._training.program:
            program = os.path.join(folder, places[portable(self._training.program[0])])
            script = exports({**passed, **host.settings.env}) + scripts.ENVIRONMENT
            if missing := host.run(script, "list_missing_libraries", folder, program).split():
                raise HostError(
                    f"the worker program needs {terminal.some(missing)}; "
                    "install that there, or link the program statically"
                )
        return [
            f"--workers={self._training.workers}",
            f"--set=cluster.step_floor_ms={self._training.step_floor_ms}",
            *self._training.words(places.__getitem__),
        ]

    def _parts(self, path: str, host: Host) -> dict[str, Path]:
        unneeded = set(map(Path, self.unneeded(host)))
        return {name: file for name, file in self._outside[path].items() if file not in unneeded}


def _unneeded_files(training: Training, hosts: Sequence[str]) -> dict[str, list[str]]:
    """Follows the plan of `paceline partition`, in which this machine is host 0."""
    if training.stragglers is None:
        return {}
    folder = Path(portable(training.paths["--data"]))
    words = [
        str(folder.absolute()),
        f"--hosts={len(hosts) + 1}",
        f"--stragglers={min(training.stragglers, len(hosts))}",
    ]
    plan = json.loads(subprocess.run([paceline_program(), "partition", "--json", *words], capture_output=True).stdout)
    if error := plan.get("error"):
        raise InvalidArgument(error["what"], error["fix"], error["where"])
    names = set(os.listdir(folder))
    return {
        host: [str(folder / name) for name in names.difference(planned["files"])]
        for host, planned in zip(hosts, plan["hosts"][1:])
    }


def _files_of(path: Path) -> dict[str, Path]:
    """Returns a file, or a folder's files without its secrets. All names begin with the last part of `path`."""
    if path.is_file():
        return {path.name: path}
    return {f"{path.name}/{name}": path / name for name in Files(path, path / "runs").sizes}
