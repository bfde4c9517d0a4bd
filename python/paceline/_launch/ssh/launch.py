"""`--on HOSTS` starts the run on this machine at once, and a Member for each host."""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import json
import os
import re
import signal
import subprocess
import threading
from pathlib import Path

import tomli

from paceline._base import environment
from paceline._launch.ssh import terminal
from paceline._launch.ssh.environment import Environment
from paceline._launch.ssh.fetch import RECORD, warn_of_left_files
from paceline._launch.ssh.files import Files
from paceline._launch.ssh.host import Host, log_in
from paceline._launch.ssh.inputs import Inputs
from paceline._launch.ssh.member import Artifacts, Ending, Member, Run
from paceline._launch.ssh.settings import VARIABLE, read_hosts
from paceline._launch.ssh.workspace import has_main_worker, is_main_host
from paceline._launch.training import Training
from paceline.errors import InvalidArgument

_MINORITY_SECONDS = 300  # Hosts that cannot go on without the first machine then save and end.
_REJOIN_SECONDS = 1800  # A rented host may need long to reboot.
_PR_SET_PDEATHSIG = 1
_KEPT_LETTERS = 8  # Start of a token that stays when it expires (paceline/cluster/planner.cc).


@dataclasses.dataclass(frozen=True)
class Request:
    """The command line, from paceline/cli/cmd_run_on.cc."""

    on: str
    runs: str
    script: list[str]  # With the options that say how to start it, such as -m.
    options: list[str]  # Options for the run on this machine.
    min_machines: int  # It is 0 if --open lets other machines join.
    remote_python: str
    remote_wheel: list[str]
    env: list[str]
    hf_cache: list[str]
    yes: bool
    training: Training | None = None  # Replacement for the script under `paceline train`.


def launch(request: Request, scratch: Path) -> int:
    """Returns the exit code."""
    hosts = [Host(name, scratch, settings) for name, settings in read_hosts(request.on).items()]
    names = [host.name for host in hosts]
    if request.min_machines > len(hosts) + 1:
        raise InvalidArgument(
            f"the run has only {len(hosts) + 1} machines", "name more with --on, or add --open", "--min-machines"
        )
    for name in request.env:
        if not re.fullmatch(VARIABLE, name) or name not in os.environ:
            raise InvalidArgument(
                f"cannot pass on {name.partition('=')[0]}", "export the variable, and give only its name", "--env"
            )
    files = Files(Path.cwd(), Path(request.runs))
    if request.on.endswith(".toml"):  # It may hold one host's secrets.
        files = files.without([os.path.relpath(request.on), os.path.relpath(os.path.realpath(request.on))])
    inputs = Inputs(request.training, names) if request.training else None
    if inputs:
        files = inputs.select(files)
        inputs.check(files, hosts, request.yes)
    packages = Environment(request.remote_python, request.remote_wheel, scratch, request.hf_cache)
    unsent = {host.name: [*host.settings.data, *(inputs.unneeded(host) if inputs else [])] for host in hosts}
    files.confirm(unsent, request.yes)
    log_in(hosts)

    invitation = scratch / "invitation"
    first = _start(request, len(hosts), invitation)
    while not invitation.exists():
        if _has_ended(first, 0.02):
            return _exit_code(first)
    path, *keys = invitation.read_text().splitlines()
    invitation.unlink()
    folder = Path(path)
    caches = {host.name: host.settings.cache for host in hosts}
    (folder / RECORD).write_text(json.dumps({"run": folder.name, "key": files.key, "hosts": names, "caches": caches}))
    run = Run(
        name=folder.name,
        addresses=[key.partition("/")[0] for key in keys],
        token=lambda: token_for_hosts(folder, keys[0].partition("/")[2]),
        script=[] if inputs else _with_relative_script(request.script, files.root),
        variables={name: os.environ[name] for name in request.env},
        files=files,
        environment=packages,
        routes=dict.fromkeys(names, ""),
        has_own_worker=tomli.loads((folder / "config.toml").read_text())["cluster"]["workers"] > 0,
        inputs=inputs,
    )
    log_file = folder / "logs/ssh.log"
    for host in hosts:
        host.log_file = log_file
    terminal.say(
        f"setting up {terminal.some(names)} (see {log_file}). "
        "If this machine fails, `paceline fetch` downloads the model later"
    )
    members = [Member(host, run) for host in hosts]
    needed = max(request.min_machines - 1, 0)  # This machine counts as one.
    if request.min_machines > 0 and not run.has_own_worker:
        needed = max(needed, 1)
    if lacks_hosts := _lacks_hosts(first, folder, members, needed):
        terminal.say(
            "too few machines are left for --min-machines"
            if request.min_machines > 1
            else "no machine is left to train"
        )
        first.terminate()
    code = _await_end(first, [] if run.has_own_worker else members)
    terminal.run_process = 0
    run.over.set()
    try:
        code = _finish(members, _ending(folder, code), code)
    finally:  # Ctrl+C may end a long transfer.
        if line := _closing_line(run.name, {name: member.artifacts for name, member in zip(names, members)}):
            terminal.say(line)
        for host, member in zip(hosts, members):
            warn_of_left_files(host, member.unfetched)
    return 4 if lacks_hosts else code


def _closing_line(run: str, hosts: dict[str, Artifacts]) -> str:
    """Says where the hosts' files are. The run's summary leaves one line for that, however many hosts there are."""
    texts = [f"{name}: {text}" for name, host in hosts.items() for text in host.fetched]
    kept = []
    if downloads := {name for host in hosts.values() for name in host.downloads}:
        size = terminal.size(sum(sum(host.downloads.values()) for host in hosts.values()))
        kept.append(f"{terminal.some(downloads)} ({size}) for later runs")
    if runs := {name for host in hosts.values() for name in host.results}:
        size = terminal.size(sum(sum(host.results.values()) for host in hosts.values()))
        command = "`paceline fetch`" if runs == {run} else f"`paceline fetch RUN` for {terminal.some(runs)}"
        kept.append(f"{size} of results until you type {command}")
    if kept:
        places = [f"{name}:{host.path}" for name, host in hosts.items() if host.downloads or host.results]
        texts.append(f"other machines keep {', and '.join(kept)}. These files are below {terminal.some(places, 2)}")
    return "; ".join(texts)


def token_for_hosts(folder: Path, first: str) -> str:
    """Returns the newest token.

    After `remove` or `revoke` it returns the first one, so that a removed host cannot join again.
    """
    with contextlib.suppress(OSError):
        newest = (folder / "join-token").read_text().partition("\n")[0].partition("/")[2]
        if newest.startswith(first[:_KEPT_LETTERS]):
            return newest
    return first


def _start(request: Request, hosts: int, invitation: Path) -> subprocess.Popen[bytes]:
    """The run gets this process's signals, and dies with it. It counts a Ctrl+C once if it arrives twice."""
    defaults = [
        f"--set=cluster.minority_timeout={_MINORITY_SECONDS}",
        f"--set=cluster.rejoin_timeout={_REJOIN_SECONDS}",
    ]
    if request.training:
        words = ["train", *defaults, *request.options, *request.training.words()]
    else:
        words = ["run", *defaults, f"--set=cluster.data_machines={hosts + 1}", *request.options, *request.script]
    prctl = ctypes.CDLL(None).prctl
    first = subprocess.Popen(
        [environment.program(), *words],
        env=environment.variables(PACELINE_INVITATION=str(invitation)),
        preexec_fn=lambda: prctl(_PR_SET_PDEATHSIG, signal.SIGKILL),
    )

    def pass_on(number: int, _: object) -> None:
        if first.returncode is not None:
            raise SystemExit(128 + number)
        first.send_signal(number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
        if signal.getsignal(number) != signal.SIG_IGN or number != signal.SIGHUP:  # nohup
            signal.signal(number, pass_on)
    terminal.run_process = first.pid
    return first


def _lacks_hosts(first: subprocess.Popen[bytes], folder: Path, members: list[Member], needed: int) -> bool:
    """Returns True as soon as fewer than `needed` hosts can come, and False once the run has begun to train."""
    while needed > 0 and not _has_ended(first, 0.5):
        may_join = [member for member in members if not member.never_joins()]
        are_too_few = len(may_join) < needed
        with contextlib.suppress(subprocess.TimeoutExpired, ValueError, KeyError):
            status = subprocess.run(
                [environment.program(), "status", "--json", folder], capture_output=True, timeout=30
            ).stdout
            if json.loads(status)["phase"] not in ("starting", "waiting"):
                return False
        if are_too_few:
            return True
    return False


def _await_end(first: subprocess.Popen[bytes], members: list[Member]) -> int:
    """Returns the run's exit code.

    If the hosts have ended the run while this machine slept, nobody is left to tell its agent.
    """
    while not _has_ended(first, 0.2):
        codes = [member.run_code for member in members if member.run_code is not None]
        if codes and not any(member.is_running for member in members) and not _has_ended(first, 3):
            first.kill()
            first.wait()
            return min(codes)
    return _exit_code(first)


def _ending(folder: Path, code: int) -> Ending:
    has_led = is_main = False
    holders = None
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        last = json.loads(text := (folder / "map.json").read_text())  # docs/reference/json.md describes it.
        has_led, is_main = last["has_ended"] and last["leader"] == last["self"], has_main_worker(text)
        if last["has_ended"]:
            holders = frozenset(
                host["name"] for host in last["hosts"] if host["id"] == last["leader"] or is_main_host(last, host)
            )
    is_home = has_led and is_main
    has_model = (folder / "checkpoints/final.safetensors").exists() or (
        is_home and (folder / "checkpoints/last.safetensors").exists()
    )
    is_failure = 0 < code <= 128  # Above 128, the user has stopped the run with a signal.
    if is_failure and not (is_home and has_model):  # Any host may have the newest model.
        holders = None
    return Ending(
        is_home or not is_failure, has_led and has_model, code == 0, None if is_home else folder, is_main, holders
    )


def _finish(members: list[Member], ending: Ending, code: int) -> int:
    """Returns the exit code. It is 0 only if the main script has ended well, and its files are on this machine."""

    def on_ctrl_c(number: int, _: object) -> None:
        if not any(member.kill_script() for member in members):  # Otherwise the script's files are still downloaded.
            raise SystemExit(128 + number)

    signal.signal(signal.SIGINT, on_ctrl_c)
    threads = [threading.Thread(target=member.finish, args=(ending,), daemon=True) for member in members]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if code or ending.has_main_worker:
        return code
    codes = [member.script_code for member in members if member.script_code is not None]
    return min(codes, default=4 if any(member.is_running for member in members) else 0)


def _with_relative_script(words: list[str], root: Path) -> list[str]:
    """The folder has another path on a host. The script's arguments stay as they are."""
    at = next((i for i, word in enumerate(words) if not word.startswith("-")), 0)
    return [*words[:at], words[at].removeprefix(f"{root}/"), *words[at + 1 :]]


def _has_ended(process: subprocess.Popen[bytes], seconds: float) -> bool:
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(seconds)
    return process.returncode is not None


def _exit_code(process: subprocess.Popen[bytes]) -> int:
    return process.returncode if process.returncode >= 0 else 4
