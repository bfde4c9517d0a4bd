"""One connection to another machine, through the user's own `ssh`.

Invariants:
  (1) Scripts and their arguments are sent on standard input. So no command line shows them, and the login shell
      never parses them.
  (2) Commands and tunnels end with the connection, on both sides. The connection ends with this process, or after
      a silence.
  (3) `ssh` asks questions only in `log_in`. No option here changes its check of host keys.
  (4) The user's own ControlMaster stays open. On it, "the connection" is the session that runs hold.sh.
"""

from __future__ import annotations

import collections
import contextlib
import io
import os
import re
import secrets
import select
import shlex
import shutil
import signal
import subprocess
import tarfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent import futures
from os import fsdecode, fsencode
from pathlib import Path
from typing import IO, Any

from paceline._launch.ssh import scripts, terminal
from paceline._launch.ssh.settings import Settings
from paceline.errors import InvalidArgument

Feed = Callable[[IO[bytes]], object]  # Writes the standard input of a command.

_NAME = re.compile(r"(\w[\w.@-]*@)?(?:(\w[\w.-]*)|\[([\w:.%]+)\])(?::(\d+))?")
_OPTIONS = ["BatchMode=yes", "ConnectTimeout=15", "ServerAliveInterval=5", "ServerAliveCountMax=3"]
_OPTIONS += [
    "ControlPersist=no",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
    "RemoteCommand=none",
    "RequestTTY=no",
]
# The answers to a jump host count as time to connect, and the wait for a second factor counts as silence.
_ASKING_OPTIONS = ["BatchMode=no", "ConnectTimeout=300", "ServerAliveCountMax=12"]
_SHELL = """exec bash --norc -ec 'IFS= read -r -d "" script; eval "$script"'"""
_MAX_ANSWER_BYTES = 1 << 28
_MAX_ANSWER_ENTRIES = 4 * 10**6  # Each line or name of a list becomes an object in memory.
_CHUNK_BYTES = 1 << 16

_PROXY = (
    "`{ssh} bash --version` must work. If that is a provider's proxy, name the machine's direct address and TCP port"
)
UNKNOWN_NAME = "Could not resolve"  # A laptop without a network gets this too.
_REFUSALS = {
    UNKNOWN_NAME: "check the name, or add it to ~/.ssh/config",
    "Host key verification failed": "type `{ssh}` once, and check the key that it shows",
    r"Permission denied \(\D|Too many authentication": (
        "use ssh-copy-id or ssh-add, or keep `{ssh}` open with ControlMaster"
    ),
    "Session open refused": (
        "Paceline needs three sessions at once, so raise MaxSessions in its sshd_config, or use `paceline join`"
    ),
    # Another port may just be busy.
    "listen port 0": "set AllowTcpForwarding in its sshd_config, or let it reach the run's port",
}


class HostError(Exception):
    """Its text is the reason and the way out, without the host's name."""


class Unreachable(HostError):
    """`ssh` itself has failed."""


class Refused(Unreachable):
    """Waiting is unlikely to help."""


class Host:
    """`scratch` is a private folder. `ssh` starts there, because the path of its control socket must be short."""

    def __init__(self, name: str, scratch: Path, settings: Settings | None = None) -> None:
        if not (parts := _NAME.fullmatch(name)):
            raise InvalidArgument(
                f"expected [USER@]HOST[:PORT], got '{name}'", "write for example gpubox,me@203.0.113.5:40022", "--on"
            )
        if not shutil.which("ssh"):
            raise InvalidArgument("there is no ssh in PATH", "install OpenSSH's client", "--on")
        self.name, self._scratch = name, scratch
        self.settings = settings or Settings()
        self._target = [*(["-p", parts[4]] if parts[4] else []), (parts[1] or "") + (parts[2] or parts[3])]
        self.login = shlex.join(["ssh", *self._target])
        self.cache = self.home = self._socket = ""
        self.caller = ""  # This machine's IP address, as the host sees it.
        self.log_file: Path | None = None  # It is None until the run has a folder.
        self._has_rsync = False
        self._master: subprocess.Popen[bytes] | None = None
        self._holder = ""  # Process ID of hold.sh there.
        self._is_borrowed = False  # Whether the connection is the user's ControlMaster.
        self._commands: set[subprocess.Popen[bytes]] = set()
        self._canceller: subprocess.Popen[bytes] | None = None  # Process that cancels the tunnel when its input ends.

    def say(self, text: str) -> None:
        terminal.say(f"{self.name}: {text}")

    def log(self, text: str) -> None:
        """Records a routine step. The terminal gets it only if no log file takes it."""
        if self.log_file:
            with contextlib.suppress(OSError):
                with self.log_file.open("a", errors="replace") as file:
                    print(
                        time.strftime("%H:%M:%S"),
                        f"{self.name}:",
                        *terminal.without_escapes(text).splitlines(),
                        file=file,
                    )
                return
        self.say(text)

    @contextlib.contextmanager
    def connected(self) -> Iterator[None]:
        """Takes over the connection of `log_in`, or opens one."""
        try:
            if not self.is_connected():
                self.connect()
            yield
        finally:
            self.disconnect()

    def connect(self, asks: bool = False) -> None:
        def beat(stream: IO[bytes]) -> None:
            stream.write(
                self._request(scripts.HOLD, [self.settings.cache, "borrowed" if self._is_borrowed else "own"])
            )
            while stream.write(b"\n"):
                stream.flush()
                time.sleep(2)  # Interval of the heartbeat that hold.sh reads.

        self.disconnect()
        is_stale = self._is_borrowed and not self._holder  # The last try on the user's connection has failed.
        borrowed = "" if is_stale else self._find_control_master()
        self._socket, self._is_borrowed, self._holder = borrowed or secrets.token_hex(8), bool(borrowed), ""
        words = self._shared() if borrowed else self._ssh("ControlMaster=yes", *(_ASKING_OPTIONS if asks else []))
        self._master, wait = self._start([*words, _SHELL], beat, keeps_terminal=asks)
        output = self._master.stdout
        assert output
        with (
            _deadline(self._master.kill, 300 if asks else 60),
            terminal.lend(self._master.pid) if asks else contextlib.nullcontext(),
        ):
            printed, has_shell = _skip_login(output)
            answer = [fsdecode(output.readline(_CHUNK_BYTES)).rstrip("\n") for _ in range(5)]
            if not answer[0]:
                if self._master.wait() == -signal.SIGINT and asks:
                    raise KeyboardInterrupt
                try:
                    errors = wait()
                except HostError as error:
                    is_silent = not printed and "exec request failed" not in str(error)
                    if has_shell or (isinstance(error, Unreachable) and is_silent):
                        raise
                    errors = str(error)
                text = " ".join(f"{printed} {errors}".split())[-500:]
                raise HostError(f'it runs no commands, and says "{text}"; {_PROXY.format(ssh=self.login)}')
        self.cache, self.home, self.caller, rsync, self._holder = answer
        self._has_rsync = bool(rsync and not printed and shutil.which("rsync"))  # rsync fails if the login prints.
        threading.Thread(target=self._watch, args=[self._master, output], daemon=True).start()

    def is_connected(self) -> bool:
        return self._master is not None and self._master.poll() is None

    def disconnect(self) -> None:
        """Any thread may call it. All commands then raise Unreachable."""
        if self._master and self.is_connected():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._master.pid, signal.SIGKILL)  # A jump host has an `ssh` of its own.
            self._master.wait()
        for command in self._commands.copy():
            command.terminate()
        canceller, self._canceller = self._canceller, None
        if canceller:
            canceller.communicate()

    def tunnel(self, port: int, address: str) -> int:
        """Forwards a port of the host's loopback to `address`, and returns the port. 0 takes a free one."""
        forward = ["-R", f"127.0.0.1:{port}:{address}"]
        if self._is_borrowed:  # The tunnel must also end if this process is killed.
            cancel = ["sh", "-c", 'cat; timeout 5 "$@" 2>/dev/null', "sh", *_control(self._socket, "cancel", *forward)]
            self._canceller = subprocess.Popen(cancel, stdin=subprocess.PIPE, start_new_session=True)
        with self._output(_control(self._socket, "forward", *forward), lambda _: None, 60) as output:
            answer = output.read()
        return port or int(answer)

    def run(self, script: str, *args: str, input: bytes = b"", seconds: float = 60) -> str:
        """Runs a script in `bash -e`, and returns its output."""
        with self.stream(script, *args, feed=lambda stream: stream.write(input), seconds=seconds) as output:
            answer = output.read(_MAX_ANSWER_BYTES)
            if len(answer) == _MAX_ANSWER_BYTES or answer.count(b"\0") + answer.count(b"\n") > _MAX_ANSWER_ENTRIES:
                raise HostError(
                    "its answer is too long; if the folder has millions of files, "
                    "put them there and name them in its `data`"
                )
            return fsdecode(answer)

    @contextlib.contextmanager
    def stream(
        self, script: str, *args: str, feed: Feed = lambda _: None, seconds: float = threading.TIMEOUT_MAX
    ) -> Iterator[IO[bytes]]:
        """Like `run`, for much input or output. By default the script may last as long as the connection."""
        with self._output(
            [*self._shared(), _SHELL], lambda to: (to.write(self._request(script, args)), feed(to)), seconds
        ) as output:
            _skip_login(output)
            yield output

    @contextlib.contextmanager
    def holding(self, script: str, *args: str) -> Iterator[str]:
        """Yields the script's first line. The script's input stays open until the block ends."""
        released = threading.Event()

        def hold(stream: IO[bytes]) -> None:
            stream.flush()
            released.wait()

        with contextlib.ExitStack() as stack:
            with _deadline(self.disconnect, 60):
                line = stack.enter_context(self.stream(script, *args, feed=hold)).readline(1000)
            stack.callback(released.set)
            yield fsdecode(line)

    def send(self, folder: Path, names: Sequence[str], to: str) -> None:
        """Copies files with their modes and times. A link arrives as the file that it points to."""
        show = terminal.progress_bar(self.name, sum((folder / name).stat().st_size for name in names))
        if not self._has_rsync:
            with self.stream(scripts.RECEIVE, to, feed=lambda stream: _write_tar(stream, folder, names, show)):
                return
        self.run('mkdir -p "$1"', to)
        *ssh, target = self._shared()
        words = [
            "rsync",
            "-ptLIs0",
            "--chmod=Du+w",
            "--partial",
            "--files-from=-",
            "--info=progress2",
            "--no-h",
            "-e",
            shlex.join(ssh),
        ]
        words += [f"{folder.absolute()}/", f"{'host' if ':' in target else target}:{to}/"]
        listing = b"".join(fsencode(f"./{name}\0") for name in names)  # A leading # would begin a comment.
        with self._output(words, lambda stream: stream.write(listing), threading.TIMEOUT_MAX) as output:
            for line in io.TextIOWrapper(output, errors="replace"):
                if done := re.match(r" *(\d{1,18}) ", line):
                    show(int(done[1]))

    def _find_control_master(self) -> str:
        """Returns the socket of a connection that the user has opened, or nothing."""
        with contextlib.suppress(subprocess.SubprocessError):
            config = subprocess.run(["ssh", "-G", *self._target], capture_output=True, timeout=15).stdout
            if path := re.search(r"^controlpath (.+)", fsdecode(config), re.MULTILINE):
                subprocess.run(_control(path[1], "check"), capture_output=True, timeout=15, check=True)
                return os.path.abspath(path[1])
        return ""

    def _watch(self, master: subprocess.Popen[bytes], echo: IO[bytes]) -> None:
        """The user's ControlMaster may never notice a cut. So hold.sh answers each heartbeat."""
        while select.select([echo], [], [], 60)[0] and os.read(echo.fileno(), _CHUNK_BYTES):
            pass
        if master is self._master and self._is_borrowed and self.is_connected():
            self.disconnect()

    def _request(self, script: str, args: Sequence[str]) -> bytes:
        prologue = f"set -- {shlex.quote(self._holder)}\n{scripts.PROLOGUE}"
        return fsencode(f"{prologue}{exports(self.settings.env)}set -- {shlex.join(args)}\n{script}\0")

    def _ssh(self, *options: str) -> list[str]:
        return ["ssh", "-S", self._socket, *(f"-o{option}" for option in [*options, *_OPTIONS]), *self._target]

    def _shared(self) -> list[str]:
        """This command uses the open connection, and cannot open another one."""
        return self._ssh("ControlMaster=no", "ProxyCommand=false")

    @contextlib.contextmanager
    def _output(self, words: list[str], feed: Feed, seconds: float) -> Iterator[IO[bytes]]:
        if not self.is_connected():
            raise Unreachable("the connection has ended")
        process, wait = self._start(words, feed)
        assert process.stdout
        self._commands = {process, *(command for command in self._commands if command.returncode is None)}
        with _deadline(self.disconnect, seconds):  # The master holds the command's streams.
            with process.stdout:
                yield process.stdout
            wait()

    def _start(
        self, words: list[str], feed: Feed, keeps_terminal: bool = False
    ) -> tuple[subprocess.Popen[bytes], Callable[[], str]]:
        """Also returns a function that awaits the end, and raises the error.

        Ctrl+C spares the process, because a run needs it to save.
        """
        pipe = subprocess.PIPE
        group: dict[str, Any] = {"preexec_fn": os.setpgrp} if keeps_terminal else {"start_new_session": True}
        process = subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, cwd=self._scratch, **group)
        errors: collections.deque[str] = collections.deque(maxlen=12)
        own_errors: list[OSError] = []

        def write(stream: IO[bytes]) -> None:
            with contextlib.suppress(BrokenPipeError), stream:
                try:
                    feed(stream)
                except OSError as error:
                    own_errors.append(error)

        def read(stream: IO[bytes]) -> None:
            with stream:
                while line := stream.readline(1000):
                    errors.append(line.decode(errors="replace").rstrip())
                    if terminal.belongs_to(process.pid):  # The line may explain a question.
                        self.say(errors[-1])

        def wait() -> str:
            code = process.wait()
            reader.join(5)
            if own_errors and not isinstance(own_errors[0], BrokenPipeError):
                raise own_errors[0]
            text = "\n  ".join(filter(None, errors.copy()))
            if code:
                raise self._explain(code, text)
            return text

        threading.Thread(target=write, args=[process.stdin], daemon=True).start()
        reader = threading.Thread(target=read, args=[process.stderr], daemon=True)
        reader.start()
        return process, wait

    def _explain(self, code: int, text: str) -> HostError:
        if re.search("No space left|quota exceeded|Wrote only", text):
            return HostError(
                f"its disk is full; make room for {self.cache or '~/.cache'}, or name another cache in --on hosts.toml"
            )
        # The first login may fail too, as without bash.
        if code != 255 and (self.is_connected() or (code > 0 and not self.cache)):
            return HostError(text or f"a command has failed with exit code {code}")
        for pattern, fix in _REFUSALS.items():
            if line := re.search(f".*({pattern}).*", text):
                return Refused(f"{line[0].strip(' .')}; {fix.format(ssh=self.login)}")
        return Unreachable(text.rstrip(".") or "the connection has ended")


def log_in(hosts: Sequence[Host]) -> None:
    """On a terminal, lets `ssh` ask about new host keys and for passwords.

    A host that fails here gives its reason on the next try.
    """
    if not terminal.belongs_to(os.getpgrp()):
        return
    with futures.ThreadPoolExecutor(len(hosts)) as pool:
        tries = {host: pool.submit(host.connect) for host in hosts}
        try:
            futures.wait(tries.values(), timeout=5)  # A host that is down must not hold up the run.
        finally:
            for host in hosts:
                if not tries[host].done():
                    host.disconnect()
    for host in hosts:
        if isinstance(tries[host].exception(), Refused):
            with contextlib.suppress(HostError):
                host.connect(asks=True)


def timestamp(nanoseconds: int) -> str:
    return "{}.{:09}".format(*divmod(nanoseconds, 10**9))


def exports(variables: Mapping[str, str]) -> str:
    """Returns lines for bash. A PATH comes before the host's own, which has the tools that our scripts need."""
    return "".join(
        f"export {name}={shlex.quote(value)}{':$PATH' if name == 'PATH' else ''}\n"
        for name, value in variables.items()
    )


def _control(socket: str, *words: str) -> list[str]:
    return ["ssh", "-F", "/dev/null", "-S", socket, "-O", *words, "host"]


def _skip_login(output: IO[bytes]) -> tuple[str, bool]:
    """Returns what comes before the prologue's null byte, and whether that byte has come."""
    printed = bytearray()
    while (byte := output.read(1)) not in (b"\0", b""):
        if len(printed) >= _CHUNK_BYTES:
            break
        printed += byte
    return printed.decode(errors="replace"), byte == b"\0"


@contextlib.contextmanager
def _deadline(stop: Callable[[], None], seconds: float) -> Iterator[None]:
    due = time.monotonic() + seconds
    timer = threading.Timer(seconds, stop)
    timer.daemon = True
    timer.start()
    try:
        yield
    except Unreachable as error:
        raise error if time.monotonic() < due else Unreachable(f"it has not answered within {seconds:.0f} s") from None
    finally:
        timer.cancel()


def _write_tar(stream: IO[bytes], folder: Path, names: Sequence[str], show: Callable[[int], None]) -> None:
    class Counter(io.BytesIO):
        done = 0

        def write(self, data: bytes) -> int:  # type: ignore[override]
            self.done += stream.write(data)
            show(self.done)
            return len(data)

    with tarfile.open(fileobj=Counter(), mode="w|", dereference=True, bufsize=_CHUNK_BYTES) as archive:
        for name in names:
            member = archive.gettarinfo(folder / name, name)
            member.pax_headers = {"mtime": timestamp((folder / name).stat().st_mtime_ns)}  # A float would round it.
            with (folder / name).open("rb") as file:
                archive.addfile(member, file)
