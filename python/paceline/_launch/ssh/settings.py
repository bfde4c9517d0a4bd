"""Reads the value of `--on`: a list of hosts, or a TOML file with one table for each host."""

from __future__ import annotations

import dataclasses
import re
from pathlib import Path
from typing import Any

import tomli

from paceline.errors import InvalidArgument

VARIABLE = r"[A-Za-z_][A-Za-z0-9_]*"
_PATH = r"~?/[^\0\n:]+"
_TEXT = r"[^\0]*"
# For each key: its type, the pattern of its values, and an example.
_KEYS = {
    "gpus": (list, r"\d+", "[0, 1]"),
    "python": (str, _TEXT, '"/opt/conda/bin/python"'),
    "cache": (str, _PATH, '"/workspace"'),
    "env": (dict, _TEXT, '{ OMP_NUM_THREADS = "8" }'),
    "data": (dict, _PATH, '{ "data/images" = "/mnt/images" }'),
    "arguments": (list, _TEXT, '["--batch-size", "4"]'),
}


@dataclasses.dataclass(frozen=True)
class Settings:
    gpus: list[int] | None = None  # Numbers of nvidia-smi. None takes all GPUs that no other user has.
    python: str = ""
    cache: str = ""  # Replacement for ~/.cache.
    env: dict[str, str] = dataclasses.field(default_factory=dict)
    # The host's own path for a name in the working folder.
    data: dict[str, str] = dataclasses.field(default_factory=dict)
    arguments: list[str] = dataclasses.field(default_factory=list)  # Further arguments of the script.


def read_hosts(on: str) -> dict[str, Settings]:
    if not on.endswith(".toml"):
        return dict.fromkeys(on.split(","), Settings())
    try:
        tables = tomli.loads(Path(on).read_text())
    except (OSError, ValueError) as error:
        raise InvalidArgument(str(error), "see the example in docs/how-to/machines.md", on) from None
    if not tables or not all(isinstance(table, dict) for table in tables.values()):
        raise InvalidArgument(
            "the file must begin with a host", 'write a line such as ["me@gpubox:22"] above its settings', on
        )
    return {name: _checked(table, f"{on}, host {name}") for name, table in tables.items()}


def _checked(table: dict[str, Any], where: str) -> Settings:
    for key, value in table.items():
        if key not in _KEYS:
            raise InvalidArgument(
                f"there is no key {key}", f"use {', '.join(_KEYS)}, and put a host's name with dots in quotes", where
            )
        kind, pattern, example = _KEYS[key]
        items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else [value]
        item_kind = int if key == "gpus" else str
        if not isinstance(value, kind) or not all(
            isinstance(item, item_kind) and re.fullmatch(pattern, str(item)) for item in items
        ):
            raise InvalidArgument(f"{key} has a wrong value", f"write for example {key} = {example}", where)
    settings = Settings(**table)
    for name in settings.env:
        if not re.fullmatch(VARIABLE, name):
            raise InvalidArgument(f"invalid variable name '{name}'", "use letters, digits and _", where)
    for name in settings.data:
        if {"", ".", ".."} & set(name.split("/")) or any(name.startswith(f"{other}/") for other in settings.data):
            raise InvalidArgument(
                f"data cannot link '{name}'", 'write a relative path such as "data/images", outside other links', where
            )
    if settings.gpus is not None:  # CUDA's own order differs from that of nvidia-smi.
        settings.env.update(CUDA_DEVICE_ORDER="PCI_BUS_ID", CUDA_VISIBLE_DEVICES=",".join(map(str, settings.gpus)))
    return settings
