"""A worker's connection with its run, through libpaceline_worker.so.

The library has threads of its own. It reads and writes the model only while the script's thread asks it something.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import enum
import json
import os
import pathlib
import signal
import sys
import threading
from typing import TYPE_CHECKING, Any, NamedTuple

from paceline import optimizer_state
from paceline.errors import InvalidArgument, Unavailable
from paceline.views import Memory

if TYPE_CHECKING:
    from collections.abc import Callable

    from paceline.exchange import Exchange

__all__ = ["Connection", "Run", "ask_for_status"]

# As paceline/trainers/embedded/exchange.h has them.
_YES, _NO, _READ, _WRITE, _OVER, _GRADIENT, _LATE, _FETCH, _RESTORE = range(9)


class _ExitCode(enum.IntEnum):
    """These values are those of paceline/base/exit_code.h."""

    OK = 0
    FAILED = 4
    INTERRUPTED = 130
    TERMINATED = 143


class Run(NamedTuple):
    """What `paceline run` and `paceline join` say to a script."""

    reads_from: int  # descriptors of pipes
    writes_to: int
    rank: int
    size: int
    seed: int
    local: int  # the number among this machine's workers
    local_steps: int  # between two merges; 0: as the network allows; 1: each gradient is pushed
    folder: str


def library() -> Any:
    """Loads the worker's library."""
    return ctypes.CDLL(str(pathlib.Path(__file__).with_name("libpaceline_worker.so")))


def ask_for_status(folder: str, saves: bool = False) -> dict[str, Any]:
    """Returns what `paceline status --json` prints. With `saves` the run also writes a checkpoint soon."""
    text = ctypes.create_string_buffer(1 << 20)
    if library().paceline_status(os.fsencode(folder), int(saves), text, ctypes.c_size_t(len(text))):
        raise Unavailable(text.value.decode(errors="replace"))
    return json.loads(text.value)


class Connection:
    """Joins the run when it is made.

    Parameters
    ----------
    run
        The run, and this worker's rank in it.
    exchange
        Copies the model.
    optimizers, schedules
        Their state is kept in checkpoints. It comes from there when the run is resumed.
    length
        Batches in an epoch.
    reads_ahead
        Batches that the loader reads before they are trained.
    policy, local_steps
        That the script asks for; `""` and -1: as `paceline run` says.
    start
        Where the script begins: the run keeps what its first script has said.
    max_steps
        The step at which the script ends, and all workers meet. 0: it does not say.
    is_in_batch
        Whether the script has got a batch for which `report_step` was not called yet.

    Raises
    ------
    InvalidArgument
        The run does not take this worker: it trains another model, say.
    """

    def __init__(
        self,
        run: Run,
        exchange: Exchange,
        optimizers: list[Any],
        schedules: list[Any],
        *,
        length: int,
        reads_ahead: int,
        policy: str,
        local_steps: int,
        start: dict[str, Any],
        max_steps: int,
        is_in_batch: Callable[[], bool],
    ) -> None:
        self.is_skipped = False  # the script makes no step of the next gradient
        self._run, self._exchange, self._optimizers, self._schedules = run, exchange, optimizers, schedules
        self._computed: Any = None  # event: a GPU has done the step before
        self._is_over = False  # the run
        self._is_in_batch = is_in_batch
        found = library()
        found.paceline_begun.restype = found.paceline_version.restype = ctypes.c_uint64
        found.paceline_views.restype = ctypes.c_size_t
        found.paceline_state.restype = ctypes.c_void_p
        vectors, scalars = exchange.start
        problem = ctypes.create_string_buffer(1000)
        failed = found.paceline_join(
            os.fsencode(run.folder),
            ctypes.c_uint32(run.rank),
            ctypes.c_uint32(run.local),
            run.reads_from,
            run.writes_to,
            json.dumps(exchange.description).encode(),
            json.dumps(exchange.optimizer_configs).encode(),
            ctypes.c_uint64(length),
            ctypes.c_uint64(reads_ahead),
            exchange.frozen_hash().encode(),
            policy.encode(),
            ctypes.c_int64(local_steps),
            json.dumps(start).encode(),
            ctypes.c_uint64(max_steps),
            ctypes.c_void_p(vectors.data_ptr()),
            ctypes.c_size_t(vectors.numel()),
            (ctypes.c_float * len(scalars))(*scalars),
            ctypes.c_size_t(len(scalars)),
            problem,
            ctypes.c_size_t(len(problem)),
        )
        if failed:
            raise InvalidArgument(problem.value.decode(errors="replace"))
        exchange.start = None
        self._memory = Memory(found)
        self._library: Any = found  # until this process ends
        self._process = os.getpid()
        atexit.register(self._leave)
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGUSR1):
                if signal.getsignal(number) == signal.SIG_DFL:  # the script has no plan of its own
                    signal.signal(number, self._drain)

    @property
    def is_open(self) -> bool:
        """This is true until the script ends."""
        return self._library is not None

    def start(self) -> dict[str, Any]:
        """Returns where the run's first script began."""
        text = ctypes.create_string_buffer(5000)
        self._library.paceline_start(text, ctypes.c_size_t(len(text)))
        return json.loads(text.value)

    def begun(self) -> int:
        """Returns how many batches all workers have begun, with this worker's."""
        return self._library.paceline_begun()

    def version(self) -> int:
        """Returns the version of this worker's merged model."""
        return self._library.paceline_version()

    def is_cancelled(self) -> bool:
        """The run does not wait for the gradient that this worker computes."""
        return self.is_open and bool(self._library.paceline_is_cancelled())

    def next_step(self) -> int:
        """Waits until the worker may begin a batch. Returns the run's epoch."""
        epoch = ctypes.c_uint64()
        # Late: nothing is to be done yet. Between two questions Python looks for signals.
        while self._ask(lambda: self._library.paceline_next_step(ctypes.byref(epoch))) == _LATE:
            pass
        return epoch.value

    def next_batch(self, epoch: int, restarts: bool, waits: bool) -> int | None:
        """Returns the position of the batch that the loader reads next, or None if that epoch has no more.

        restarts: what was read, and is not trained, is read again. waits: until there is one, or the epoch is over.
        """
        number = ctypes.c_uint64()
        while True:
            answer = self._ask(
                lambda: self._library.paceline_next_batch(ctypes.c_uint64(epoch), int(restarts), ctypes.byref(number))
            )
            if answer != _LATE or not waits:
                return number.value if answer == _YES else None
            restarts = False

    def report_step(self) -> None:
        """A script hands work to a GPU and goes on. So the time of a step is known only if it waits for the one before."""
        import torch

        device = self._exchange.parameters()[0].device
        if device.type == "cuda":
            done = torch.cuda.current_stream(device).record_event(torch.cuda.Event(blocking=True))
            if self._computed:
                self._computed.synchronize()
            self._computed = done
        if not self._optimizers:  # else their steps mark it
            self._exchange.mark_trained()
        self._library.paceline_stepped()

    def fetch_state(self, _: Any) -> None:
        """Fetches the optimizer's state from the servers."""

        def save() -> str | None:
            with contextlib.suppress(Unavailable):
                return str(ask_for_status(self._run.folder, saves=True)["checkpoint_problem"])
            return None

        if self.is_open:
            folder = pathlib.Path(self._run.folder, "checkpoints")
            self._exchange.fetch_state(folder, self.version, save)

    def _ask(self, question: Callable[[], int]) -> int:
        """Answers the library's requests for the model until it answers."""
        import torch

        while True:
            answer = question()
            if answer == _OVER:
                self._end()
            if answer not in (_READ, _WRITE, _GRADIENT, _FETCH, _RESTORE):
                return answer
            rates = []
            if answer == _FETCH:
                state = optimizer_state.pack(self._optimizers, self._schedules)
                self._library.paceline_give(state, ctypes.c_size_t(len(state)))
            elif answer == _RESTORE:
                size = ctypes.c_size_t()
                address = self._library.paceline_state(ctypes.byref(size))
                state = bytes((ctypes.c_char * size.value).from_address(address))
                optimizer_state.unpack(state, self._optimizers, self._schedules)
            else:
                with torch.no_grad():
                    rates = self._carry(answer)
            self._library.paceline_copied((ctypes.c_float * len(rates))(*rates), ctypes.c_size_t(len(rates)))

    def _carry(self, answer: int) -> list[float]:
        if answer == _GRADIENT:
            return self._exchange.read_gradient(self._memory, self.is_skipped)
        if answer == _READ:
            self._exchange.read(self._memory)
        else:
            self._exchange.write(self._memory)
        return []

    def _drain(self, number: int, _: Any) -> None:
        """The machine, or this process, is taken away: the step that it is in still counts."""
        signal.signal(number, signal.SIG_DFL)  # once more: at once
        if self._library and os.getpid() == self._process:  # and not a fork of it
            self._library.paceline_drain()
        else:
            os.kill(os.getpid(), number)

    def _leave(self) -> None:
        if os.getpid() == self._process:  # and not a fork of it
            if not self._is_over:
                with contextlib.suppress(Exception, SystemExit, KeyboardInterrupt):
                    self._end_script()
            self._library.paceline_leave()
        self._library = None

    def _end_script(self) -> None:
        """Pushes the last local steps. The run ends with the first script, which stays until the model is saved."""
        has_failed = hasattr(sys, "last_value")
        is_first = self._run.rank == 0
        if is_first or has_failed:
            self._library.paceline_end_script(_ExitCode.FAILED if has_failed else _ExitCode.OK)
        has_steps = not self._exchange.pushes and not has_failed and self._exchange.is_as_trained()
        if has_steps and self._is_in_batch():  # the script uses next(), so no loop has reported its last batch
            self.report_step()
        if not self._exchange.pushes:
            self._library.paceline_retire(int(has_steps))
        while (is_first or has_steps) and self._ask(self._library.paceline_await_end) == _LATE:
            pass

    def _end(self) -> None:
        """The run is over, and the script with it: the main one has ended, or something is lost."""
        if self._is_over:
            raise SystemExit
        self._is_over = True
        why = ctypes.create_string_buffer(1000)
        code = self._library.paceline_ending(why, ctypes.c_size_t(len(why)))
        if code:
            what = "this worker ends" if code == _ExitCode.TERMINATED else "the run has ended"
            print(f"paceline: {what}: {why.value.decode(errors='replace')}", file=sys.stderr)
        is_interrupted = self._library.paceline_run_exit_code() == _ExitCode.INTERRUPTED
        if is_interrupted and self._run.rank == 0:  # scripts may have a plan for it
            interrupt, shown = KeyboardInterrupt(), sys.excepthook
            sys.excepthook = lambda kind, value, trace: None if value is interrupt else shown(kind, value, trace)
            raise interrupt
        raise SystemExit(code)
