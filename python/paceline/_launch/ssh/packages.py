"""Lists what this machine's Python has installed or cached, in the form in which it goes to another machine.

A package from a public index is sent as its name and version. Any other package is sent as its installed files. So a
host needs no git, no compiler and no credentials, and it never sees the address from which a package came.
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import json
import os
import pkgutil
import re
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import unquote, urlparse

from paceline._base.environment import program
from paceline._launch.ssh import indexes, terminal
from paceline._launch.ssh.files import Files as Folder
from paceline.errors import InvalidArgument

Files = dict[str, Path | bytes]  # The content of a folder for PYTHONPATH, by relative path. Commands are in bin/.

# These packages have one build for each kind of hardware.
_TORCH = {"torch", "torchvision", "torchaudio", "torchcodec", "torchao", "xformers"}
# The host's build of PyTorch brings its own choice of these packages.
_GPU_LIBRARY = re.compile(
    r"nvidia-(cublas|cuda-(cupti|nvrtc|runtime)|cudnn|cufft|cufile|curand|cusolver|cusparse(lt)?"
    r"|nccl|nvjitlink|nvshmem|nvtx)(-cu\d+)?"
    r"|cuda-(toolkit|bindings)|(pytorch-)?triton(-rocm|-xpu)?|rocm(-sdk.*)?"
)
# Without a network, `datasets` reads only its own cache.
HF_VARIABLES = {"hub": "HF_HUB_CACHE", "datasets": "HF_DATASETS_CACHE"}


class Packages:
    """All packages that a script can import here, except Paceline."""

    def __init__(self) -> None:
        self.pins: list[str] = []  # Lines of "KIND NAME==VERSION". KIND is torch, index or system.
        self.files: Files = {}
        # Packages that may be private. They may be large, and need not be sent again after each edit.
        self.private: Files = {}
        self.paths: list[Path] = []  # Folders inside the working folder that hold editable packages.
        found: dict[str, importlib.metadata.Distribution] = {}
        for package in importlib.metadata.distributions():
            # A build leaves an egg-info beside the sources, which must not hide the installed package.
            if Path(str(package.locate_file(""))).resolve() == Path.cwd():
                continue
            name = indexes.normalized(package.name or "")
            if name not in ("", "paceline", "uv") and not _GPU_LIBRARY.fullmatch(name):
                found.setdefault(name, package)
        self._from_index: list[str] = []
        for name, package in found.items():
            self._add(name, package)
        settings = indexes.configured()
        if settings and self._from_index:
            terminal.say(
                "your packages are sent as files, because they may be private ones from the index in "
                f"{terminal.some(settings)}"
            )
        for name in self._from_index:
            if settings:
                self.private |= _installed_files(found[name])
            else:
                self.pins.append(f"index {name}=={found[name].version}")
        extensions = {
            name: _compiled_modules(map(str, own.files or [])) for name, own in found.items() if _needs_torch(own)
        }
        copied = _compiled_modules(self.files | self.private)
        # Modules that may not load on a host, because they were compiled for one PyTorch or for this machine.
        self.compiled = sorted(copied.union(*extensions.values()))
        is_bound = copied or any(modules for name, modules in extensions.items() if name not in _TORCH)
        # Empty if any build will do.
        self.torch_build = _cuda_build(found["torch"]) if is_bound and "torch" in found else ""

    def _add(self, name: str, package: importlib.metadata.Distribution) -> None:
        origin = package.read_text("direct_url.json")
        if name in _TORCH:
            self.pins.append(f"torch {name}=={package.version.partition('+')[0]}")
        elif (package.read_text("INSTALLER") or "").strip() in ("", "conda", "debian", "rpm"):
            self.pins.append(f"system {name}=={package.version}")
        elif not origin:
            self._from_index.append(name)
        else:
            is_editable = json.loads(origin).get("dir_info", {}).get("editable")
            self.files |= _installed_files(package, is_editable)
            if is_editable:
                self._add_sources(name, package, Path(unquote(urlparse(json.loads(origin)["url"]).path)).resolve())

    def _add_sources(self, name: str, package: importlib.metadata.Distribution, project: Path) -> None:
        modules = (package.read_text("top_level.txt") or "").split()
        if not modules:  # Only setuptools writes that file.
            roots = [
                line for file in package.files or [] if file.suffix == ".pth" for line in file.read_text().splitlines()
            ]
            modules = [
                name.replace("-", "_"),
                *(module.name for module in pkgutil.iter_modules(roots) if module.ispkg),
            ]
        for spec in filter(None, map(importlib.util.find_spec, modules)):
            for source in filter(Path.exists, map(Path, spec.submodule_search_locations or [str(spec.origin)])):
                if source.parent.resolve().is_relative_to(Path.cwd()) and source.stem == spec.name:
                    self.paths.append(source.parent.resolve())
                else:
                    self.files |= _without_secrets(
                        source.resolve(), spec.name if source.is_dir() else source.name, project
                    )


def paceline() -> Files:
    """Returns this very Paceline in the layout of its wheel, also if it runs from a build tree."""
    package = Path(__file__).parents[2]
    programs = [Path(program()), Path(f"{program()}-eigen-worker")]
    files: Files = {f"paceline/bin/{path.name}": path for path in programs if path.exists()}
    for folder in [
        package,
        *package.parent.glob("paceline.libs"),
        *package.parent.glob("paceline-*.dist-info/licenses"),
    ]:
        files |= {str(path.relative_to(folder.parent)): path for path in folder.rglob("*") if path.is_file()}
    return {name: path for name, path in files.items() if "/." not in name and "/__pycache__/" not in name}


def from_hugging_face(name: str) -> dict[str, dict[str, Path]]:
    """Returns the cached files of a model or data set, by folder, such as hub/models--gpt2."""
    home = os.environ.get("HF_HOME") or f"{os.environ.get('XDG_CACHE_HOME') or '~/.cache'}/huggingface"
    hub, datasets = (
        Path(os.environ.get(variable) or f"{home}/{cache}").expanduser() for cache, variable in HF_VARIABLES.items()
    )
    repositories = [f"{kind}--{name.replace('/', '--')}" for kind in ("models", "datasets")]
    folders = {f"hub/{folder}": hub / folder for folder in repositories if (hub / folder / "snapshots").is_dir()}
    key = re.sub("[_/]", "", name).lower()  # `datasets` keeps me/TinyStories in me___tiny_stories.
    folders |= {
        f"datasets/{path.name}": path for path in datasets.glob("*") if path.name.replace("_", "").lower() == key
    }
    if not folders:
        raise InvalidArgument(
            f"{name} is not in {hub}", "load it once on this machine, and name it as the script does", "--hf-cache"
        )
    return {folder: _cached_files(path) for folder, path in folders.items()}


def _needs_torch(package: importlib.metadata.Distribution) -> bool:
    return any(re.match(r"torch(?![\w.-])", line) and "extra" not in line for line in package.requires or [])


def _compiled_modules(files: Iterable[str]) -> set[str]:
    """Returns the top-level modules with machine code. A folder such as numpy.libs is no module."""
    names = (file.partition("/" if "/" in file else ".")[0] for file in files if file.endswith(".so"))
    return set(filter(str.isidentifier, names))


def _cuda_build(torch: importlib.metadata.Distribution) -> str:
    """Returns a name such as cu128, or nothing. The version of a wheel from PyPI does not show it."""
    file = Path(str(torch.locate_file("torch/version.py")))
    cuda = re.search(r"^cuda\b.*= *['\"](\d+)\.(\d+)", file.read_text(), re.MULTILINE) if file.is_file() else None
    return f"cu{cuda[1]}{cuda[2]}" if cuda else ""


def _installed_files(package: importlib.metadata.Distribution, is_editable: bool = False) -> Files:
    files: Files = {}
    for file in package.files or []:
        path = Path(file.locate())
        if file.name == "direct_url.json" or file.suffix == ".pyc" or not path.is_file():
            continue
        if file.parts[0] == "..":
            if file.parent.name == "bin":
                files[f"bin/{file.name}"] = _command(path)
        elif not is_editable or file.parts[0].endswith(".dist-info"):
            files[str(file)] = path
    return files


def _cached_files(folder: Path) -> dict[str, Path]:
    """Snapshots are links to blobs. A data set's locks and results of map() change with each run."""
    files = {str(path.relative_to(folder)): path.resolve() for path in sorted(folder.rglob("*")) if path.is_file()}
    return {name: path for name, path in files.items() if not re.search(r"^blobs/|\.lock$|/cache-\w+\.arrow$", name)}


def _without_secrets(source: Path, to: str, project: Path) -> dict[str, Path]:
    root = project if project in source.parents else source.parent
    package = str(source.relative_to(root))
    return {to + name.removeprefix(package): root / name for name in Folder(root, root / "runs", package).of_package()}


def _command(path: Path) -> bytes:
    """An installer has written this machine's Python into the first line, or into three if its path is unusual."""
    return re.sub(rb"\A#!(.*python.*|/bin/sh\n'''exec'.*\n' ''')", b"#!/usr/bin/env python3", path.read_bytes())
