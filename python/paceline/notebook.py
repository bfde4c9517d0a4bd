"""Runs a function of a notebook on several workers.

The workers are new processes and not forks, so the notebook may have used its GPU before. Each worker runs this
module.
"""

from __future__ import annotations

import codecs
import contextlib
import ctypes
import linecache
import marshal
import os
import pathlib
import selectors
import signal
import subprocess
import sys
import tempfile
import traceback
import types
from collections.abc import Callable, Sequence
from typing import Any, TypeVar, cast

import cloudpickle

import paceline
from paceline._base import environment
from paceline._base.process import logger
from paceline.errors import Cancelled, Corruption, Error, InvalidArgument, Refused, Unavailable

__all__ = ["notebook_launcher"]

_T = TypeVar("_T")
_TAIL = 2000  # Characters of the output of `paceline run` that an error quotes at most.
_PR_SET_PDEATHSIG = 1
# The exit codes are in paceline/base/exit_code.h.
_ERRORS: dict[int, type[Error]] = {2: InvalidArgument, 3: Corruption, 5: Refused, 130: Cancelled, 143: Cancelled}


def notebook_launcher(
    function: Callable[..., _T],
    args: Sequence[object] = (),
    num_processes: int | None = None,
    *,
    options: Sequence[str] = (),
) -> _T | None:
    """Trains with `function(*args)` on several workers of this machine, as `paceline run` does with a script.

    The main worker's output appears in the notebook. If you interrupt the kernel, the run saves its model and ends.

    Parameters
    ----------
    function
        It does what a script does, with `paceline.prepare`. Each worker gets a copy of the functions, classes and
        global variables that it uses. So the notebook's own objects do not change.
    args
        The arguments of `function`.
    num_processes
        The number of workers. The default is one for each GPU, or one.
    options
        More arguments for `paceline run`, such as `["--resume", "latest"]`.

    Returns
    -------
    object
        What `function` returns on the main worker, such as `model.state_dict()`. If that value cannot be pickled, you
        get a warning and None. The trained model is in `runs/latest/checkpoints` in any case.

    Raises
    ------
    InvalidArgument
        `function` uses something that cannot be pickled, or an option is wrong.
    Unavailable
        The run has failed. If `function` has raised an exception on the main worker, the message has its traceback.
    Cancelled
        Somebody has stopped the run, for example with `paceline stop`.

    Examples
    --------
    `weights = paceline.notebook_launcher(train, args=(10,), num_processes=4)`
    """
    if environment.settings:  # `paceline run` has started this process, so it is a worker already.
        return function(*args)
    with tempfile.TemporaryDirectory(prefix="paceline-notebook-") as name:
        folder = pathlib.Path(name)
        _write_call(folder, function, args)
        workers = [] if num_processes is None else ["-np", str(num_processes)]
        exit_code, tail = _run(["run", *workers, *options, "-m", "paceline.notebook", name])
        if exit_code == 0:
            return cast("_T | None", _read_result(folder))
        why = (folder / "error").read_text() if (folder / "error").exists() else tail
        raise _ERRORS.get(exit_code, Unavailable)(f"the run has ended with exit code {exit_code}:\n{why}")


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """It keeps the name of a function's cell, which cloudpickle removes. The workers have the same Python."""

    def reducer_override(self, value: object) -> object:
        if isinstance(value, types.CodeType):
            return marshal.loads, (marshal.dumps(value),)
        return super().reducer_override(value)


def _write_call(folder: pathlib.Path, function: Callable[..., object], args: Sequence[object]) -> None:
    # The source of a cell is in no file. Without it, a worker's traceback would show no code.
    cells = {name: entry for name, entry in linecache.cache.items() if len(entry) > 1 and entry[1] is None}
    with (folder / "call").open("wb") as file:
        try:
            _Pickler(file).dump((function, tuple(args), cells))
        except OSError:
            raise
        except Exception as error:
            raise InvalidArgument(
                "the function, its arguments or a global variable that it uses cannot be sent to the workers: "
                f"{error}",
                "make that object inside the function",
            ) from error


def _read_result(folder: pathlib.Path) -> object:
    if not (folder / "result").exists():
        return None
    with (folder / "result").open("rb") as file:
        return cloudpickle.load(file)


def _run(words: list[str]) -> tuple[int, str]:
    """Runs `paceline`, and shows its output. Returns its exit code and the end of its standard error."""
    # The workers import what the notebook imports.
    path = os.pathsep.join(os.path.abspath(entry) for entry in sys.path)
    prctl = ctypes.CDLL(None).prctl
    with subprocess.Popen(
        [environment.program(), *words],
        env=environment.variables(PYTHONPATH=path, PYTHONUNBUFFERED="1"),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,  # Each interrupt then arrives once, through this process.
        preexec_fn=lambda: prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM)),  # The run saves and ends if the kernel dies.
    ) as process:
        try:
            tail = _show_output(process)
        except BaseException:
            process.send_signal(signal.SIGINT)  # The run saves its model.
            try:
                _show_output(process)
            finally:
                process.send_signal(signal.SIGINT)  # After a second interrupt the run ends at once.
            raise
    return process.returncode, tail


def _show_output(process: subprocess.Popen[bytes]) -> str:
    """Copies the output to `sys.stdout` and `sys.stderr`, because a notebook shows only these.

    Returns the end of the errors.
    """
    tail = ""
    with selectors.DefaultSelector() as selector:
        for pipe, stream in ((process.stdout, sys.stdout), (process.stderr, sys.stderr)):
            selector.register(
                cast("Any", pipe), selectors.EVENT_READ, (stream, codecs.getincrementaldecoder("utf-8")("replace"))
            )
        while selector.get_map():
            for key, _ in selector.select():
                stream, decoder = key.data
                if not (data := os.read(key.fd, 1 << 16)):
                    selector.unregister(key.fileobj)
                text = decoder.decode(data)
                print(text, end="", file=stream, flush=True)
                if key.fileobj is process.stderr:
                    tail = (tail + text)[-_TAIL:]
    return tail


def _work(folder: pathlib.Path) -> None:
    """Calls the function in a worker. The main worker leaves its result or its traceback in the folder."""
    try:
        with (folder / "call").open("rb") as file:
            function, args, cells = cloudpickle.load(file)
        linecache.cache.update(cells)
        result = function(*args)
    except paceline.Error:  # The host shows it.
        raise
    except Exception:
        sys.excepthook = traceback.print_exception  # Python's own hook does not read `linecache`.
        if paceline.rank() == 0:
            with contextlib.suppress(OSError):
                (folder / "error").write_text(traceback.format_exc())
        raise
    if paceline.rank() != 0:
        return
    try:
        with (folder / "unfinished").open("wb") as file:
            cloudpickle.dump(result, file)
        (folder / "unfinished").rename(folder / "result")
    except Exception as error:
        logger.warning(
            "paceline: warning: the notebook does not get the function's result: %s; "
            "return model.state_dict() instead",
            error,
        )


if __name__ == "__main__":
    _work(pathlib.Path(sys.argv.pop()))
