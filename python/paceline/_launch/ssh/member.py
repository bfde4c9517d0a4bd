"""Keeps one host in a run: sets it up, lets it join, and brings it back after a cut or a reboot."""

from __future__ import annotations

import dataclasses
import os
import re
import tarfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from paceline._base.environment import LONGEST_NAME
from paceline._launch.ssh import probes, terminal
from paceline._launch.ssh.environment import Environment
from paceline._launch.ssh.fetch import fetch_from, warn_of_unknown_files
from paceline._launch.ssh.files import Files
from paceline._launch.ssh.host import UNKNOWN_NAME, Host, HostError, Refused, Unreachable
from paceline._launch.ssh.inputs import Inputs
from paceline._launch.ssh.output import Output
from paceline._launch.ssh.workspace import Workspace

_NO_HUB = re.compile(
    r"n't connect to 'http|n't reach .{1,200}Hub|gated "
    r"(repo|dataset)|LocalEntryNotFound|RepositoryNotFound|OfflineMode"
)
_MAX_FAILED_LOGINS = 3  # fail2ban's default bans after five.
_RETRY_SECONDS = 3
_REFUSED = "5"  # Exit code.


@dataclasses.dataclass(frozen=True)
class Run:
    """What all hosts of a run share."""

    name: str
    addresses: list[str]  # Addresses of the first machine. The last one works on that machine itself.
    token: Callable[[], str]
    script: list[str]
    variables: dict[str, str]
    files: Files
    environment: Environment
    routes: dict[str, str]  # What each host's first try has found: direct, tunnel or down. Only its Member writes it.
    over: threading.Event = dataclasses.field(default_factory=threading.Event)
    has_own_worker: bool = True  # Whether the first machine runs the script too.
    inputs: Inputs | None = None  # Replacement for the script under `paceline train`.


@dataclasses.dataclass(frozen=True)
class Ending:
    """How the run has ended on the first machine."""

    must_end: bool  # Otherwise a host may finish the run.
    has_model: bool = False
    is_complete: bool = False  # A main script on a host may still save or upload.
    fetches_beside: Path | None = None  # The run's folder, if a host has the model or the main script's files.
    has_main_worker: bool = True
    # Names of the machines with the model and the main script's files. None means unknown.
    holders: frozenset[str] | None = None


@dataclasses.dataclass
class Artifacts:
    """The files that a run has left on one host, or that `Member.finish` has fetched from it."""

    path: str = ""  # The host's workspace.
    downloads: dict[str, int] = dataclasses.field(default_factory=dict)  # Bytes of each new download.
    results: dict[str, int] = dataclasses.field(default_factory=dict)  # Bytes of each run that nobody has fetched.
    fetched: list[str] = dataclasses.field(default_factory=list)  # Sentences that say where the fetched files are.


class Member:
    """Its own thread does all the work, except for `finish`."""

    def __init__(self, host: Host, run: Run) -> None:
        self._host, self._run = host, run
        self._token = ""  # Token of the last join.
        self._direct: str | None = None  # Address at which the host reaches the run without a tunnel.
        self._port = 0  # Port of the tunnel there. It is 0 until the tunnel has first worked.
        self._output = Output(host.name, not run.has_own_worker)
        self.is_running = False  # Whether `paceline join` ran there when the host was last reached.
        self.run_code: int | None = None  # Its exit code, if it has led the run to the end.
        # The same if it has had the main worker. It is 4 until the files are downloaded.
        self.script_code: int | None = None
        self.unfetched: list[str] = []  # Folders there with files of the main script that are not downloaded yet.
        self.artifacts = Artifacts()
        self._has_joined = False
        self._awaits_script = False  # Whether `finish` waits for the main script there.
        self._has_failed = False  # Whether its last `paceline join` has failed.
        self._failed_logins = 0  # Since the last successful login.
        self._outage: type[Exception] | None = None  # Kind of the last failure to connect, until the host is back.
        self._starting = threading.Lock()  # No host joins after `finish` has looked.
        self._following = threading.Lock()
        self._finished = threading.Event()
        self._thread = threading.Thread(target=self._keep, daemon=True)
        self._thread.start()

    def never_joins(self) -> bool:
        return self._has_failed or (not (self._has_joined and self._direct) and not self._thread.is_alive())

    def finish(self, ending: Ending) -> None:
        """Call it once the run is over on the first machine."""
        with self._starting:
            has_joined = self._has_joined
        try:
            if has_joined:
                try:
                    self._leave(ending)
                except Unreachable:  # The host may be back by now, and would train on alone.
                    self._stop_thread()
                    self._host.connect()
                    self._leave(ending)
            elif self._thread.is_alive() and ending.has_model:
                self._host.say("was not ready before the run ended; --min-machines waits for it")
        except (HostError, OSError, tarfile.TarError) as error:
            if ending.holders is None or self._host.name[:LONGEST_NAME] in ending.holders:
                self._host.say(
                    f"{error}. If it still trains, it finishes alone, or saves and ends; "
                    "`paceline fetch` brings its results"
                )
            elif not isinstance(error, Unreachable):
                self._host.say(f"cannot clean up after the run: {error}")
        finally:
            self._stop_thread()

    def kill_script(self) -> bool:
        """Ends the main script for which `finish` waits. Returns False if it waits for none."""
        if not self._awaits_script:
            return False
        self._awaits_script = False
        try:
            self._workspace().interrupt()
        except HostError:
            return False
        self._say_for_host("killing the main script, so its files may be missing")
        return True

    def _say_for_host(self, text: str) -> None:
        """The host says this itself, but the user sees its notices only if the first machine has no worker."""
        if self._run.has_own_worker:
            self._host.say(text)

    def _stop_thread(self) -> None:
        self._finished.set()
        self._host.disconnect()
        self._thread.join(10 if self._has_joined else 0)

    def _workspace(self) -> Workspace:
        return Workspace(self._host, self._run.files.key, self._run.name)

    def _keep(self) -> None:
        name, routes, pause = self._host.name, self._run.routes, 0
        while not self._run.over.wait(pause):
            try:
                with self._host.connected():
                    pause = 0
                    if not self._has_route():
                        self._direct = probes.find_direct_address(self._host, self._run.addresses)
                        routes[name] = routes[name] or ("direct" if self._direct else "tunnel")
                    self._take_part()
            except Exception as error:  # Whatever has happened, the user learns which host is missing.
                routes[name] = routes[name] or "down"
                if self._run.over.is_set():
                    return
                if not isinstance(error, Unreachable) or (isinstance(error, Refused) and not self._has_route()):
                    terminal.say(f"{name} does not train: {error}")
                    return
                if isinstance(error, Refused) and UNKNOWN_NAME not in str(error):
                    self._failed_logins += 1
                if self._failed_logins == _MAX_FAILED_LOGINS:
                    self._host.say(f"{error}. Paceline stops trying, so that the host does not ban you")
                    return
                if self._outage not in (type(error), Refused):
                    is_cut = self._has_route() and not isinstance(error, Refused)
                    self._host.say(f"{'the SSH connection is lost' if is_cut else error}; trying again")
                    self._outage = type(error)
            pause = min(pause + _RETRY_SECONDS, 30)

    def _has_route(self) -> bool:
        return bool(self._direct or self._port)

    def _take_part(self) -> None:
        """Lasts as long as one connection."""
        host, workspace = self._host, self._workspace()
        is_ours, stop = workspace.state()
        is_running = is_ours and bool(stop)
        if not self._direct:
            self._port = host.tunnel(self._port if is_running else 0, self._run.addresses[-1])
        if self._outage:
            host.say("connected again")
            self._outage = None
        # The run may have ended there while this machine slept.
        if not is_running and not (is_ours and (workspace.outcome()[0] == "0" or workspace.has_ended_the_run())):
            self._set_up(workspace)
        self._failed_logins = 0
        if not self._follow(workspace):
            return  # The token has expired on its way. The next connection brings the new one.
        # A machine that shuts down ends its processes before its connections.
        while host.is_connected() and not self._finished.wait(1):
            pass

    def _follow(self, workspace: Workspace) -> bool:
        """Shows the output and the end of `paceline join`, once. Returns False if it needs a new token."""
        with self._following:
            if self.is_running:
                self._output.follow(workspace)
                if self._token != self._run.token() and workspace.outcome()[0] == _REFUSED:
                    return False
                self._report_end(workspace)
                self.is_running = False
        return True

    def _set_up(self, workspace: Workspace) -> None:
        said = None
        while not self._run.over.is_set():
            with workspace.reserve() as is_reserved:
                is_ours, stop = workspace.state()
                if is_reserved and not stop:
                    # After a reboot the copy stays, because the user may have edited the script meanwhile.
                    if not is_ours:
                        unneeded = self._run.inputs.unneeded(self._host) if self._run.inputs else []
                        workspace.update(self._run.files.without(unneeded))
                    return self._join(workspace)
            if stop != said:
                way_out = f". To let that run save and end, type `{stop}`" if stop else ""
                self._host.say(f"waiting for another run of this folder there{way_out}")
                said = stop
            self._run.over.wait(_RETRY_SECONDS)
        raise HostError("the run has ended")

    def _join(self, workspace: Workspace) -> None:
        run = self._run
        if run.inputs:
            paceline = run.environment.install_programs(self._host)
            words = run.inputs.send(self._host, run.environment, workspace.folder, run.variables)
        else:
            paceline = run.environment.install(self._host, workspace.folder, run.variables)
            words = run.script
        # All machines must reach a machine that listens, and a tunnel leads only to the first one.
        due = time.monotonic() + 20
        while self._direct and not all(run.routes.values()) and time.monotonic() < due:
            time.sleep(0.1)  # The threads of the other hosts are still probing their routes.
        listens = set(run.routes.values()) - {"down"} == {"direct"}
        if listens and not self._direct:
            raise HostError(
                "it needs a tunnel, and the others have begun with direct links; stop the run, and add --resume latest"
            )
        address = self._direct or f"127.0.0.1:{self._port}"
        free_gpus, choice = ({}, "") if run.inputs else probes.choose_gpus(self._host, run.variables)
        if free_gpus:
            self._host.say(f"takes {choice}")
        variables = (
            {"PYTHONUNBUFFERED": "1"}
            | run.variables
            | self._host.settings.env
            | free_gpus
            | {"PACELINE_NAME": self._host.name}
        )
        script = [*words, *self._host.settings.arguments]
        with self._starting:
            if run.over.is_set():
                raise HostError("the run has ended")
            if not listens and not run.has_own_worker and len(run.routes) > 1:
                self._host.say(
                    "reaches the other hosts only through this machine, so the run stops while this machine sleeps"
                )
            self._host.log(f"starts, {'with a direct link' if self._direct else 'through the SSH tunnel'}")
            self._token, self._output = run.token(), Output(self._host.name, not run.has_own_worker)
            self._has_joined, self.is_running, self._has_failed = True, True, False
            workspace.join(
                paceline, script if listens else ["--no-listen", *script], f"{address}/{self._token}", variables
            )

    def _report_end(self, workspace: Workspace) -> None:
        code, last_line, log = workspace.outcome()
        if workspace.has_ended_the_run():
            self.run_code = _exit_code(code)
        is_shown = not self._run.has_own_worker and workspace.has_main_worker()
        if is_shown:  # The host may vanish before `finish`.
            self._expect_files(workspace)
        has_run_ended = re.search("the run has failed|stopped while|the run is ending", last_line)
        if code in ("0", "130", "143") or (has_run_ended and not is_shown):
            return  # The first machine tells its own end.
        if is_shown and "Traceback" not in log and "the run has failed" in last_line:
            return
        tracebacks = re.findall(r"^Traceback .*\n(?: .*\n)+.*", log, re.MULTILINE)
        text = f"its script has failed:\n{tracebacks[-1]}" if tracebacks else last_line.removeprefix("paceline: ")
        error = text.rpartition("\n")[2].replace(f"{workspace.folder}/", "").replace(f"{workspace.path}/", "../")
        text, advice = error if is_shown else text, ""
        if tracebacks and _NO_HUB.search("".join(tracebacks[-2:])):
            text = (
                "it cannot download from Hugging Face. Load each model and data set once here, "
                f"and add --hf-cache NAME\n{error}"
            )
        elif re.search(r"(?i)not ?found|no such|no file|not exist|n't find|unable to find", error):
            files = self._run.files
            advice = files.advice(error) or files.advice(error.replace(os.path.join(self._host.home, ""), "~/"))
        reason = text or "it has ended without a word; is its disk full?"
        terminal.say(f"{self._host.name} does not train: {reason}\n{advice}".rstrip())
        self._has_failed = True

    def _expect_files(self, workspace: Workspace) -> None:
        self.script_code = 4
        self.unfetched = workspace.places()

    def _await_script(self, workspace: Workspace, ending: Ending) -> None:
        """The main script may save or upload for long, also in its handler for Ctrl+C."""
        self._awaits_script = True
        try:
            if not ending.is_complete:
                workspace.await_end(must_end=False)
                if not (self.is_running and workspace.has_seen_end()):  # A host that was cut off may train on.
                    return
                self._say_for_host("waiting for the main script to end. Ctrl+C now kills it")
            self._follow(workspace)
        finally:
            self._awaits_script = False

    def _leave(self, ending: Ending) -> None:
        workspace = self._workspace()
        is_main = ending.fetches_beside is not None and workspace.has_main_worker()
        self.script_code = None
        if is_main:
            self._expect_files(workspace)
            self._await_script(workspace, ending)
        workspace.await_end(ending.must_end)
        is_ours, stop = workspace.state()
        if is_ours and stop:
            self._host.say(
                f"goes on without this machine. `{stop}` ends that, and `paceline fetch` brings its results"
            )
            return
        if is_ours:
            self._follow(workspace)
        if ending.has_model:
            workspace.drop_spare_model()
        self.artifacts.path, self.artifacts.downloads = workspace.path, workspace.keep_downloads(self._run.files)
        if ending.fetches_beside and self._run.name in workspace.results():
            self.unfetched = workspace.places()
            fetch_from(self._host, workspace, ending.fetches_beside, self.artifacts.fetched.append)
        elif is_main:
            warn_of_unknown_files(self._host, workspace, ending.is_complete)
        self.unfetched = []
        if is_main:
            self.script_code = _exit_code(workspace.outcome()[0])
        self.artifacts.results = workspace.results()
        workspace.prune_cache()


def _exit_code(text: str) -> int:
    return int(text) if text in ("0", "130", "143") else 4
