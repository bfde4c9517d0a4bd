"""Lists what this machine's Python has installed, in the form in which it goes to another machine.

A package from an index travels as its name and version. Any other package travels as its installed files. So a host
needs no git, no compiler and no credentials, and it never sees the address from which a package came.
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import json
import os
import pkgutil
import re
import subprocess
from pathlib import Path

from paceline._base.environment import program

Files = dict[str, Path | bytes]  # The content of a folder for PYTHONPATH, by relative path. Commands are in bin/.

# These packages have one build for each kind of hardware.
_TORCH = {"torch", "torchvision", "torchaudio", "torchcodec", "torchao", "xformers"}
# The host's build of PyTorch brings its own choice of these packages.
_GPU_LIBRARY = re.compile(r"nvidia-(cu|nv|nccl).*|cuda-(toolkit|bindings)|(pytorch-)?triton(-rocm|-xpu)?|rocm(-sdk.*)?")


class Packages:
    """All packages that a script can import here, except Paceline."""

    def __init__(self) -> None:
        self.pins: list[str] = []  # Lines of "KIND NAME==VERSION". KIND is torch, index or system.
        self.files: Files = {}
        self.paths: list[Path] = []  # Folders inside the working folder that hold editable packages.
        seen = {"", "paceline", "uv"}
        for package in importlib.metadata.distributions():
            # A build leaves an egg-info beside the sources, which must not hide the installed package.
            if Path(str(package.locate_file(""))).resolve() == Path.cwd():
                continue
            name = re.sub(r"[-_.]+", "-", package.name or "").lower()
            if name not in seen and not _GPU_LIBRARY.fullmatch(name):
                seen.add(name)
                self._add(name, package)

    def _add(self, name: str, package: importlib.metadata.Distribution) -> None:
        origin = package.read_text("direct_url.json")
        if name in _TORCH:
            self.pins.append(f"torch {name}=={package.version.partition('+')[0]}")
        elif (package.read_text("INSTALLER") or "").strip() in ("", "conda", "debian", "rpm"):
            self.pins.append(f"system {name}=={package.version}")
        elif not origin:
            self.pins.append(f"index {name}=={package.version}")
        else:
            is_editable = json.loads(origin).get("dir_info", {}).get("editable")
            for file in package.files or []:
                path = Path(file.locate())
                if file.name == "direct_url.json" or file.suffix == ".pyc" or not path.is_file():
                    continue
                if file.parts[0] == "..":
                    if file.parent.name == "bin":
                        self.files[f"bin/{file.name}"] = _command(path)
                elif not is_editable or file.parts[0].endswith(".dist-info"):
                    self.files[str(file)] = path
            if is_editable:
                self._add_sources(name, package)

    def _add_sources(self, name: str, package: importlib.metadata.Distribution) -> None:
        modules = (package.read_text("top_level.txt") or "").split()
        if not modules:  # Only setuptools writes that file.
            roots = [line for file in package.files or [] if file.suffix == ".pth" for line in file.read_text().splitlines()]
            modules = [name.replace("-", "_"), *(module.name for module in pkgutil.iter_modules(roots) if module.ispkg)]
        for spec in filter(None, map(importlib.util.find_spec, modules)):
            for source in filter(Path.exists, map(Path, spec.submodule_search_locations or [str(spec.origin)])):
                if source.parent.resolve().is_relative_to(Path.cwd()) and source.stem == spec.name:
                    self.paths.append(source.parent.resolve())
                elif source.is_dir():
                    self.files |= _without_private(_tree(source, spec.name), source)
                else:
                    self.files[source.name] = source


def paceline() -> Files:
    """Returns this very Paceline in the layout of its wheel, also if it runs from a build tree."""
    package = Path(__file__).parents[1]
    files: Files = {"paceline/bin/paceline": Path(program())}
    for folder in [package, *package.parent.glob("paceline.libs"), *package.parent.glob("paceline-*.dist-info/licenses")]:
        files |= _tree(folder, folder.name)
    return files


def _tree(folder: Path, to: str) -> dict[str, Path]:
    files = {f"{to}/{path.relative_to(folder)}": path for path in folder.rglob("*") if path.is_file()}
    return {name: path for name, path in files.items() if "/." not in name and "/__pycache__/" not in name}


def _without_private(files: dict[str, Path], folder: Path) -> dict[str, Path]:
    """Leaves out links that leave the folder, private keys and what git ignores, except modules that a build has written."""
    listed = subprocess.run("git ls-files -z --others --ignored --exclude-standard", shell=True, cwd=folder, capture_output=True)
    ignored = {folder / name for name in os.fsdecode(listed.stdout).split("\0")}
    return {
        name: path
        for name, path in files.items()
        if path.suffix in (".py", ".so")
        or (path not in ignored and path.resolve().is_relative_to(folder.resolve()) and b"PRIVATE KEY-----" not in path.read_bytes())
    }


def _command(path: Path) -> bytes:
    """An installer has written this machine's Python into the first line, or into three lines if its path is unusual."""
    return re.sub(rb"\A#!(.*python.*|/bin/sh\n'''exec'.*\n' ''')", b"#!/usr/bin/env python3", path.read_bytes())
