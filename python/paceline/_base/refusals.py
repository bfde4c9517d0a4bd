"""A refusal is an error of this package that ends a worker's script.

The worker's host shows it without a traceback.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable
from types import TracebackType
from typing import NoReturn

from paceline import _patches
from paceline._base import environment
from paceline.errors import Error, InvalidArgument


def install(settings: environment.Settings) -> None:
    if settings.to_agent < 0:
        return
    # A worker that fails to start closes its own descriptor.
    process, to_agent = os.getpid(), os.dup(settings.to_agent)

    def show(original: Callable[..., None], kind: type, error: BaseException, trace: TracebackType | None) -> None:
        if not isinstance(error, Error) or os.getpid() != process:
            return original(kind, error, trace)
        text = f"{_place_in_script(trace)}{error}"
        from paceline import _worker

        _worker.report_refusal(to_agent, text.encode(errors="replace"))
        if not settings.is_main_now:  # This goes to the worker's log.
            print(text, file=sys.stderr)

    _patches.EXCEPTHOOK.wrap(sys, "excepthook", show)


def refuse_sharding(name: str, fix: str = "train the plain model without it") -> NoReturn:
    raise InvalidArgument(
        f"Paceline does not work with {name}, because each worker needs the whole model and its optimizer", fix
    )


def _place_in_script(trace: TracebackType | None) -> str:
    for frame, line in reversed(list(traceback.walk_tb(trace))):
        if frame.f_globals.get("__name__") == "__main__":
            return f"{os.path.basename(frame.f_code.co_filename)}:{line}: "
    return ""
