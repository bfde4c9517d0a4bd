"""Gives a host this machine's Python packages and this very Paceline.

Each part is a folder in the cache's envs/. Its name has a hash of all that it was made from. It counts only if it has
the file `.done`, and it never changes after that. So runs can share it, and an interrupted build does no harm.
"""

from __future__ import annotations

import hashlib
import importlib.util
import os
import platform
import re
import secrets
import subprocess
import sys
import sysconfig
import tempfile
import threading
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from paceline._launch.ssh import packages, scripts
from paceline._launch.ssh.checks import Checks
from paceline._launch.ssh.host import Host, HostError
from paceline._launch.ssh.packages import Files
from paceline.errors import InvalidArgument

_BUILD_SECONDS = 3 * 3600  # PyTorch for CUDA has several GB, and the host's link may be slow.
_COMPILER = "ziglang==0.17.1"  # A C compiler that needs no root.
_PROGRAM = "paceline/bin/paceline"


class _System(NamedTuple):
    processor: str
    glibc: str
    driver: str
    path: str  # The host's PATH.
    present: set[str]  # Complete entries of its cache.


class Environment:
    """What the hosts of one run need. The threads of all hosts share one object."""

    def __init__(self, remote_python: str, wheels: Sequence[str], scratch: Path, hf_cache: Sequence[str] = ()) -> None:
        self._hub = {folder: files for name in hf_cache for folder, files in packages.from_hugging_face(name).items()}
        self._remote_python = remote_python
        self._scratch = scratch
        self._paceline = packages.paceline()
        self._wheels = {Path(wheel).name: self._read_wheel(wheel) for wheel in wheels}
        self._lock = threading.Lock()
        self._packages: packages.Packages | None = None  # The first host lists them, so that the run need not wait.
        sysconfig.get_config_vars()  # uv reads them. Before Python 3.12, a second thread can see them half loaded.

    def install(self, host: Host, folder: str, passed: Mapping[str, str]) -> list[str]:
        """Returns the words that start Paceline on the host.

        `folder` is the host's copy of the working folder, and `passed` has the variables of --env.
        """
        system = _describe(host)
        processor, glibc, driver, path, present = system
        entries = [self._place_paceline(host, system)]
        program = f"{entries[0]}/{_PROGRAM}"
        paths = [Path(entry).resolve() for entry in os.environ.get("PYTHONPATH", "").split(":") if entry]
        modules: list[str] = []
        named = host.settings.python or self._remote_python
        if named:
            python = host.run(scripts.CHECK_PYTHON, named).rstrip("\n")
            entries += self._place_backend(host, python, system)
        else:
            with self._lock:
                own = self._packages = self._packages or packages.Packages()
            compiled = [name for name in own.files | own.private if name.endswith(".so")]
            if compiled and processor != platform.machine():
                raise HostError(
                    f"{compiled[0]} is sent as a file, and is not built for {processor}; "
                    "install it there, and use --remote-python"
                )
            if own.files:
                entries.append(self._place(host, "packages", own.files, present))
            if own.private:
                entries.append(self._place(host, "private-packages", own.private, present))
            paths += own.paths
            modules = own.compiled
            venv = self._build(host, own, processor, f"{glibc} {driver}", present)
            if left_out := host.run(scripts.ENVIRONMENT, "list_left_out", venv).split():
                host.say(
                    f"goes on without {', '.join(left_out[:100])}. {venv}/left-out.log says why. "
                    "Delete that folder to try again"
                )
            host.run('touch -c "$@"', venv, *entries)  # The cache keeps what was used last.
            python = f"{venv}/bin/python"
        copies = [
            str(folder / source.relative_to(Path.cwd())) for source in paths if source.is_relative_to(Path.cwd())
        ]
        copies += filter(None, [host.settings.env.get("PYTHONPATH")])
        commands = [
            os.path.dirname(program),
            *(f"{entry}/bin" for entry in entries[1:]),
            os.path.dirname(python),
            path,
        ]
        variables = {"PATH": ":".join(commands), "PYTHONPATH": ":".join(entries + copies), "PACELINE_PYTHON": python}
        variables |= self._place_hub(host, f"{os.path.dirname(folder)}/huggingface", present)
        checks = Checks(host, python, {**passed, **host.settings.env, **variables})
        variables |= checks.prepare_gpus(lambda: self._install_compiler(host, python, processor, present))
        checks.try_imports(modules)
        return ["env", *(f"{name}={value}" for name, value in variables.items()), program]

    def install_programs(self, host: Host) -> list[str]:
        """Works like `install`, but leaves out Python and its packages."""
        return [f"{self._place_paceline(host, _describe(host))}/{_PROGRAM}"]

    def place_input(self, host: Host, files: Mapping[str, Path]) -> str:
        """Returns a folder on the host that has these files."""
        entry = self._place(host, "input", dict(files), _describe(host).present, is_data=True)
        host.run('touch -c "$1"', entry)
        return entry

    def _place_paceline(self, host: Host, system: _System) -> str:
        processor, glibc = system.processor, system.glibc
        fitting = [files for name, files in self._wheels.items() if _fits(name, processor, glibc)]
        way_out = f"type `make dist ARCH={processor}` in Paceline's sources, and name that wheel with --remote-wheel"
        if not fitting and processor != platform.machine():
            raise HostError(f"its processor is {processor}, and this Paceline is for {platform.machine()}; {way_out}")
        entry = self._place(host, "paceline", fitting[0] if fitting else self._paceline, system.present)
        failure = f"this Paceline does not run on its system, which has glibc {glibc}; {way_out}"
        host.run(scripts.ENVIRONMENT, "check_paceline", entry, f"{entry}/{_PROGRAM}", failure)
        return entry

    def _place_backend(self, host: Host, python: str, system: _System) -> list[str]:
        """Returns a folder with nanobind-backend, if the user's Python lacks it. The worker's module needs it."""
        version = host.run(scripts.ENVIRONMENT, "version_if_no_backend", python).strip()
        if not version:
            return []
        own = importlib.util.find_spec("nanobind_backend")
        is_same_python = version == "{}.{}".format(*sys.version_info) and system.processor == platform.machine()
        if own and own.origin and is_same_python:
            folder = Path(own.origin).parent
        else:
            fix = f"install it into {python}"
            target = self._download("nanobind-backend", system.processor, fix, f"--python-version={version}")
            folder = target / "nanobind_backend"
        files: Files = {f"{folder.name}/{path.name}": path for path in folder.iterdir() if path.is_file()}
        return [self._place(host, "nanobind-backend", files, system.present)]

    def _build(self, host: Host, own: packages.Packages, processor: str, system: str, present: set[str]) -> str:
        """Returns a virtual environment with the pinned packages. `system` names the host's glibc and driver."""
        version = "{}.{}".format(*sys.version_info)
        target = (version, own.torch_build, processor, system)
        venv = f"{host.cache}/envs/python-{_hash(target, sorted(own.pins))}"
        if venv not in present:
            host.say(f"installs {len(own.pins)} packages into {venv}; later runs use them again")
            uv = self._place_uv(host, processor, present)
            # uv also caches the packages that it compiles, and these fit only one build of PyTorch.
            torch_pins = sorted(pin for pin in own.pins if pin.startswith("torch "))
            downloads = f"{host.cache}/envs/downloads-{_hash(target, torch_pins)}"
            pins = "\n".join(own.pins).encode()
            notes = host.run(
                scripts.BUILD_ENVIRONMENT,
                venv,
                uv,
                version,
                downloads,
                own.torch_build,
                input=pins,
                seconds=_BUILD_SECONDS,
            )
            for note in notes.splitlines():
                host.say(note)
        return venv

    def _install_compiler(self, host: Host, python: str, processor: str, present: set[str]) -> str:
        entry = f"{host.cache}/envs/compiler-{_hash(_COMPILER, processor)}"
        if entry not in present:
            host.say(f"installs a C compiler for Triton into {entry}")
            uv = self._place_uv(host, processor, present)
            host.run(scripts.ENVIRONMENT, "install_compiler", entry, uv, python, _COMPILER, seconds=_BUILD_SECONDS)
        host.run('touch -c "$1"', entry)
        return f"{entry}/cc"

    def _place_uv(self, host: Host, processor: str, present: set[str]) -> str:
        return self._place(host, "uv", {"uv": self._uv(processor)}, present) + "/uv"

    def _place_hub(self, host: Host, cache: str, present: set[str]) -> dict[str, str]:
        """Returns the variables that make a script use only what --hf-cache names.

        The host then has this machine's revisions.
        """
        variables: dict[str, str] = {}
        host.run(scripts.ENVIRONMENT, "unlink_entries", cache)
        for folder, files in self._hub.items():
            kind, name = folder.split("/")
            names = {path: file for file, path in files.items()}  # A file that several revisions share is sent once.
            entry = self._place(host, name, {file: path for path, file in names.items()}, present, is_data=True)
            for file in files.keys() - names.values():
                host.run(scripts.ENVIRONMENT, "link_file", f"{entry}/{names[files[file]]}", f"{entry}/{file}")
            host.run(scripts.ENVIRONMENT, "link_entry", entry, f"{cache}/{folder}")
            variables |= {"HF_HUB_OFFLINE": "1", packages.HF_VARIABLES[kind]: f"{cache}/{kind}"}
        return variables

    def _read_wheel(self, wheel: str) -> Files:
        try:
            with zipfile.ZipFile(wheel) as archive:
                files: Files = {
                    name: archive.read(name) for name in archive.namelist() if not re.search(r"^/|\.\./|/$", name)
                }
        except (OSError, zipfile.BadZipFile) as error:
            raise InvalidArgument(
                f"cannot read {wheel}: {error}", "name a wheel of Paceline", "--remote-wheel"
            ) from None
        for name, own in self._paceline.items():
            if name.endswith(".py") and files.get(name) != _content(own):
                raise InvalidArgument(
                    f"{wheel} is not this Paceline: {name} differs",
                    "build both from the same sources",
                    "--remote-wheel",
                )
        return files

    def _place(self, host: Host, kind: str, files: Files, present: set[str], is_data: bool = False) -> str:
        """Returns a folder on the host that has these files."""
        entry = f"{host.cache}/envs/{kind}-{_hash([(name, _stamp(files[name])) for name in sorted(files)])}"
        if entry not in present:
            host.log(f"sending {kind}")
            files = files | {".done": b""}
            part = f"{host.cache}/envs/part-{secrets.token_hex(8)}"
            with tempfile.TemporaryDirectory(dir=self._scratch) as stage:
                for name, source in files.items():
                    copy = Path(stage, name)
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    if is_data and isinstance(source, Path):
                        copy.symlink_to(source)
                    else:
                        copy.write_bytes(_content(source))
                        copy.chmod(0o700)
                host.send(Path(stage), list(files), part)
            host.run(scripts.ENVIRONMENT, "publish", part, entry)
            present.add(entry)
        return entry

    def _uv(self, processor: str) -> Path:
        """Returns a program uv for that processor. A host's own uv may be too old."""
        if processor == platform.machine():
            return _own_uv()
        return self._download("uv", processor, "use --remote-python") / "bin/uv"

    def _download(self, package: str, processor: str, fix: str, *options: str) -> Path:
        """Returns a folder on this machine into which it has installed a package for that processor."""
        target = tempfile.mkdtemp(dir=self._scratch)
        command = [str(_own_uv()), "pip", "install", package, "--quiet", "--target", target, *options]
        command += ["--python", sys.executable, "--python-platform", f"{processor}-manylinux_2_28"]
        done = subprocess.run(command, capture_output=True, text=True)  # uv has its own deadlines.
        if done.returncode:
            raise HostError(f"{done.stderr}this machine cannot download {package} for {processor}; {fix}")
        return Path(target)


def _own_uv() -> Path:
    try:
        from uv import find_uv_bin
    except ImportError:
        raise HostError(f"{sys.executable} lacks uv; type: pip install uv") from None
    return Path(find_uv_bin())


def _describe(host: Host) -> _System:
    root = f"{host.cache}/envs"
    processor, glibc, driver, path, *names = host.run(scripts.ENVIRONMENT, "describe_host", root).split("\0")
    return _System(processor, glibc, driver, path, {f"{root}/{name}" for name in names})


def _fits(wheel: str, processor: str, glibc: str) -> bool:
    """Reads the wheel's file name. A plain linux tag guarantees no version of glibc."""
    tags = re.findall(rf"linux(?:_2_(\d+))?_{re.escape(processor)}\.", wheel)
    return any(int(minor or 0) <= int(glibc.split(".")[1]) for minor in tags)


def _content(source: Path | bytes) -> bytes:
    return source if isinstance(source, bytes) else source.read_bytes()


def _stamp(source: Path | bytes) -> object:
    if isinstance(source, bytes):
        return hashlib.sha256(source).digest()
    return source.stat().st_size, source.stat().st_mtime_ns


def _hash(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]
