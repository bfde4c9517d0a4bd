"""Tells the agent why an exception ends a worker's script.

A refusal is an error of this package. The worker's host shows it without a traceback.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, NoReturn

from paceline import _patches
from paceline._base import device_errors, environment
from paceline.errors import Error, InvalidArgument, printable

if TYPE_CHECKING:
    from paceline._worker import ExceptionKind

_MAX_MESSAGE = 300  # Characters. The worker's log has the whole traceback.
advisers: list[Callable[[BaseException], str]] = []  # Each one may say how the run has caused an exception.


def install(settings: environment.Settings) -> None:
    if settings.to_agent < 0:
        return
    # A worker that fails to start closes its own descriptor.
    process, to_agent = os.getpid(), os.dup(settings.to_agent)

    def show(original: Callable[..., None], kind: type, error: BaseException, trace: TracebackType | None) -> None:
        if not isinstance(error, Exception) or os.getpid() != process:
            return original(kind, error, trace)
        from paceline import _worker

        if not isinstance(error, Error):
            original(kind, error, trace)
            line = printable(f"{kind.__name__}: {error}".removesuffix(": ")).partition("\n")[0][:_MAX_MESSAGE]
            text = ". ".join(
                filter(None, [f"{_place_in_script(trace)}{line}", *(advise(error) for advise in advisers)])
            )
            return _worker.report_exception(to_agent, _kind_of(error), text.encode(errors="replace"))
        text = f"{_place_in_script(trace)}{error}"
        _worker.report_refusal(to_agent, text.encode(errors="replace"))
        _worker.report_exception(to_agent, _kind_of(error), text.encode(errors="replace"))
        if not settings.is_main_now:  # This goes to the worker's log.
            print(text, file=sys.stderr)

    _patches.EXCEPTHOOK.wrap(sys, "excepthook", show)


def check_all(*checks: Callable[[], object]) -> None:
    """Raises one InvalidArgument with the refusals of all checks, so that the user need not start once for each."""
    found: list[InvalidArgument] = []
    for check in checks:
        try:
            check()
        except InvalidArgument as error:
            found.append(error)
    if len(found) == 1:
        raise found[0]
    if found:
        raise InvalidArgument("\n  also: ".join(map(str, found)))


def refuse_sharding(name: str, fix: str = "train the plain model without it") -> NoReturn:
    raise InvalidArgument(
        f"Paceline does not work with {name}, because each worker needs the whole model and its optimizer", fix
    )


def _kind_of(error: Exception) -> ExceptionKind:
    from paceline._worker import ExceptionKind

    is_refusal = isinstance(error, InvalidArgument)
    if environment.has_joined():
        return ExceptionKind.REFUSAL if is_refusal else ExceptionKind.OTHER
    is_of_machine = device_errors.is_out_of_memory(error) or device_errors.find(error)
    if is_of_machine or (isinstance(error, Error) and not is_refusal):
        return ExceptionKind.OTHER
    return ExceptionKind.AT_START


def _place_in_script(trace: TracebackType | None) -> str:
    for frame, line in reversed(list(traceback.walk_tb(trace))):
        if frame.f_globals.get("__name__") == "__main__":
            return f"{os.path.basename(frame.f_code.co_filename)}:{line}: "
    return ""
