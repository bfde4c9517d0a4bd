"""What `paceline run` tells a script, and the worker's library. This module does not need PyTorch."""

from __future__ import annotations

import ctypes
import dataclasses
import functools
import json
import os
import pathlib
from typing import Any, cast

from paceline.errors import InvalidArgument, Unavailable

__all__ = ["Settings", "Signatures", "ask_for_status", "declare", "library", "settings"]

Signatures = dict[str, tuple[type | None, list[type]]]


@dataclasses.dataclass(frozen=True)
class Settings:
    """The run's settings for one worker."""

    from_launcher: int = -1  # These two are descriptors of pipes.
    to_launcher: int = -1
    rank: int = 0
    size: int = 1
    seed: int = 1
    local: int = 0  # This is the worker's number on its machine.
    local_steps: int = 0  # With 0 the run chooses.
    split_batches: str = "auto"  # It is "off" also if the user has named a policy without "on".
    code: str = ""
    folder: str = ""
    link: str = ""  # It leads to the folder even after somebody has moved the folder.

    @classmethod
    def parse(cls, text: str) -> Settings:
        """Reads the JSON of PACELINE_WORKER."""
        try:
            values = json.loads(text)
            return cls(**{each.name: values[each.name] for each in dataclasses.fields(cls) if each.name in values})
        except (ValueError, TypeError):
            raise InvalidArgument(
                f"PACELINE_WORKER is {text!r:.80}", "use the `paceline` program of the same version as this package"
            ) from None


# The variable is removed, so that child processes do not act as workers.
_text = os.environ.pop("PACELINE_WORKER", "")
settings: Settings | None = Settings.parse(_text) if _text else None


@functools.cache
def library() -> ctypes.CDLL:
    """Loads the worker's library."""
    return ctypes.CDLL(str(pathlib.Path(__file__).with_name("libpaceline_worker.so")))


def declare(prefix: str, signatures: Signatures) -> ctypes.CDLL:
    """Gives these functions of the library their types of result and arguments, and returns the library."""
    for name, (result, arguments) in signatures.items():
        function = getattr(library(), f"{prefix}_{name}")
        function.restype, function.argtypes = result, arguments
    return library()


def ask_for_status(run: Settings) -> dict[str, Any]:
    """Returns what `paceline status --json` prints."""
    ask = library().paceline_status
    ask.argtypes = [ctypes.c_char_p, ctypes.c_char_p, ctypes.c_size_t]
    text = ctypes.create_string_buffer(1 << 20)
    folder = os.path.realpath(run.link) if os.path.isdir(run.link) else run.folder
    if ask(os.fsencode(folder), text, len(text)):
        raise Unavailable(text.value.decode(errors="replace"))
    return cast("dict[str, Any]", json.loads(text.value))
