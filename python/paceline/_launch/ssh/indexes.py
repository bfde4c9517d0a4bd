"""Finds the package indexes in the user's settings.

A host must not look up a private package: anybody can publish its name in a public index, and the host would then run
that code. pip and uv do not record the index of a package. So if the settings name any index, each installed package
may be private.
"""

from __future__ import annotations

import configparser
import contextlib
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import tomli

_VARIABLES = ["PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_FIND_LINKS"]
_VARIABLES += ["UV_INDEX", "UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_EXTRA_INDEX_URL", "UV_FIND_LINKS"]
_KEYS = {"index-url", "extra-index-url", "find-links"}
_REQUIREMENT = re.compile(r"^\s*(?:-i|-f|--index-url|--extra-index-url|--find-links)[\s=]*\S", re.MULTILINE)


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def configured() -> set[str]:
    """Returns the variables and files that name an index or a folder of packages.

    The addresses may hold passwords, so they stay here.
    """
    variables = [name for name in _VARIABLES if os.environ.get(name, "").strip()]
    return {*variables, *map(str, filter(_pip_file_has_index, _pip_files())), *map(str, _project_files())}


def _config_folders() -> list[Path]:
    folders = [
        os.environ.get("XDG_CONFIG_HOME") or "~/.config",
        *(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":"),
    ]
    return [Path(folder).expanduser() for folder in folders]


def _pip_files() -> list[Path]:
    named = os.environ.get("PIP_CONFIG_FILE", "")
    folders = [Path("/etc"), Path.home() / ".pip", Path(sys.prefix), *(folder / "pip" for folder in _config_folders())]
    return [] if named == os.devnull else [Path(named), *(folder / "pip.conf" for folder in folders)]


def _pip_file_has_index(path: Path) -> bool:
    settings = configparser.RawConfigParser()
    with contextlib.suppress(configparser.Error, ValueError):  # pip has then installed nothing by this file.
        settings.read(path)
    return any(value and normalized(key) in _KEYS for section in settings.values() for key, value in section.items())


def _project_files() -> Iterator[Path]:
    """Yields the settings of uv, Poetry and PDM, and the files of requirements, if they name an index."""
    folders = [Path.cwd(), *Path.cwd().parents]
    uv_files = [Path(os.environ.get("UV_CONFIG_FILE", ""))]
    if not os.environ.get("UV_NO_CONFIG"):
        uv_files += [
            folder / "uv.toml"
            for folder in [*folders, Path("/etc/uv"), *(folder / "uv" for folder in _config_folders())]
        ]
    yield from (path for path in uv_files if _table_has_index(_toml(path)))
    for path in (folder / "pyproject.toml" for folder in folders):
        tools = _toml(path).get("tool", {})
        if any(_table_has_index(tools.get(name, {})) for name in ("uv", "poetry", "pdm")):
            yield path
    for path in [*Path.cwd().glob("*requirements*.txt"), *Path.cwd().glob("requirements/*.txt")]:
        if _REQUIREMENT.search(path.read_text(errors="replace")):
            yield path


def _table_has_index(table: dict[str, Any]) -> bool:
    return any(part.get(key) for part in (table, table.get("pip", {})) for key in (*_KEYS, "index", "source"))


def _toml(path: Path) -> dict[str, Any]:
    with contextlib.suppress(OSError, ValueError):
        return tomli.loads(path.read_text())
    return {}
