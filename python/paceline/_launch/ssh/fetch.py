"""`paceline fetch` downloads what a run has left on its hosts.

Invariant: a fetched folder has the host's results, and this machine's own description of the run. So a host
chooses no setting of a resumed run, and no address, key or process of a later command. archive.py bounds what a host
can write.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path

from paceline._launch.ssh import scripts, terminal
from paceline._launch.ssh.archive import Quota, unpack
from paceline._launch.ssh.host import Host, HostError, Unreachable, log_in
from paceline._launch.ssh.settings import Settings, read_hosts
from paceline._launch.ssh.workspace import Workspace, plain
from paceline.errors import InvalidArgument

RECORD = "ssh.json"  # File in a run's folder that names its hosts.
# Only these parts of a host's folder keep their names. docs/reference/json.md describes them.
_RESULTS = {"checkpoints", "cached-model", "files", "earlier", "logs", "tensorboard", ".gitignore"}
_RESULTS |= {"summary.json", "history.json", "map.json", "metrics.jsonl", "decisions.jsonl"}


def fetch(run: Path, scratch: Path, on: str = "") -> int:
    """Returns the exit code. `on` has the hosts' new addresses."""
    try:
        record = json.loads((run / RECORD).read_text())
        caches, key, name = dict(record.get("caches", {})), plain(record["key"]), record["run"]
        known = {name: Settings(cache=caches.get(name, "")) for name in record["hosts"]}
        if not name[:1].isdigit() or name != plain(name):
            raise ValueError(name)
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise InvalidArgument(
            f"{run} did not begin with --on HOST", "name another run from `paceline runs`"
        ) from error
    hosts = [Host(name, scratch, settings) for name, settings in (read_hosts(on) if on else known).items()]
    log_in(hosts)
    code = 0
    for host in hosts:
        places: list[str] = []
        try:
            with host.connected():
                quota = Quota(run.parent)
                for path in _find_copies(host, key, name, caches) or [""]:
                    workspace = Workspace(host, key, name, path)
                    places = workspace.places()
                    fetch_from(host, workspace, run, host.say, quota)
                    if others := workspace.results():
                        host.say(f"`paceline fetch RUN` brings the results of {terminal.some(others)}")
        except (HostError, OSError, tarfile.TarError) as error:
            host.say(f"cannot fetch: {error}")
            if isinstance(error, Unreachable):
                host.say(f"if it has a new address, type `paceline fetch {name} --on USER@ADDRESS:PORT`")
            warn_of_left_files(host, places)
            code = 4
    return code


def _find_copies(host: Host, key: str, run: str, caches: dict[str, str]) -> list[str]:
    """A copy has the name that its host had in the run.

    A host that still has its name leaves the others in a shared home alone.
    """
    folders = {host.cache, *(f"{cache}/paceline" for cache in caches.values() if cache)}
    paths = sorted(set(host.run(scripts.FIND_RESULTS, key, run, *folders).split("\0")[:-1]))
    return [path for path in paths[:100] if host.name not in caches or path.endswith(f"/{key}-{plain(host.name)}")]


def fetch_from(
    host: Host, workspace: Workspace, run: Path, tell_places: Callable[[str], None], quota: Quota | None = None
) -> None:
    """`run` is the run's folder on this machine.

    `tell_places` gets the sentence that says where the fetched files are.
    """
    config, run = run / "config.toml", run.with_name(workspace.run)
    is_ours, stop = workspace.state()
    if is_ours and stop:
        raise HostError(f"the run has not ended there; try again later, or first let it save and end with `{stop}`")
    results = workspace.results()
    if run.name not in results:
        host.say("nothing to fetch from this run")
        return
    is_main = workspace.has_main_worker()
    quota = quota or Quota(run.parent)
    quota.check_room(results[run.name])  # An honest host need not send what cannot fit.
    with tempfile.TemporaryDirectory(prefix=".fetch-", dir=run.parent) as hidden:
        part = Path(hidden, "part")
        with workspace.pack() as archive:
            links = unpack(archive, part, terminal.progress_bar(host.name, results[run.name]), quota)
        # A host that reboots begins a new folder.
        for taken in [part, *(path for path in part.glob("earlier/*/*") if path.is_dir())]:
            _take_over(taken, run.name, config, quota)
        names = (f"{run}-{plain(host.name)}{f'.{number}' if number else ''}" for number in itertools.count())
        folder = part.rename(next(name for name in names if not os.path.lexists(name)))
    places = []
    if (model := folder / "checkpoints/final.safetensors").exists():
        best = model.with_name("best.safetensors")
        places.append(f"the model is in {best if best.exists() else model}")
    elif model.parent.exists():
        advice = "" if _is_complete(run) else f"; --resume {run.name} goes on from the newest one"
        places.append(f"an unfinished model is in {model.parent}{advice}")
    if (folder / "files").exists():
        warning = "" if is_main else ". This host has ended without the main worker, so a model there may be old"
        places.append(f"the script's files are in {folder / 'files'}{warning}")
    if links:
        host.say(f"links are left out: {terminal.some(links, 20)}")
    if outside := workspace.outside():
        with workspace.pack_outside() as archive:
            unpack(archive, folder / "outside", terminal.progress_bar(host.name, outside.total()), quota)
        places.append(
            f"the files that the script has saved in {terminal.some(outside)} are now below {folder / 'outside'}"
        )
    tell_places("; ".join(places) or f"fetched {terminal.size(results[run.name])} into {folder}")
    warn_of_unknown_files(host, workspace, is_main and not outside and not (folder / "files").exists())
    os.sync()  # The only other copy goes next.
    workspace.drop_results()


def _take_over(folder: Path, run: str, config: Path, quota: Quota) -> None:
    """Renames all but the results, since the host deletes its copy.

    Then it describes the run as this machine has begun it.
    """
    for name in os.listdir(folder):
        if name not in _RESULTS:
            os.rename(folder / name, folder / f"{name}.fetched")
    # The model must be downloaded even if somebody has deleted the run's folder.
    with contextlib.suppress(FileNotFoundError):
        settings = config.read_bytes()
        quota.take(2, len(settings))
        (folder / "config.toml").write_bytes(settings)
        (folder / "follows").write_text(run)


def _is_complete(run: Path) -> bool:
    """Says whether the run has trained to its end on any machine, as far as this one knows."""
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        if json.loads((run / "summary.json").read_text())["exit_code"] == 0:
            return True
    return any(run.parent.glob(f"{run.name}-*/checkpoints/final.safetensors"))


def warn_of_unknown_files(host: Host, workspace: Workspace, has_none: bool) -> None:
    if moved := workspace.moved():
        host.say(
            f"the script has moved or deleted what it saved in {terminal.some(moved)}. "
            "A moved model may still be on this host"
        )
    elif has_none:
        host.say(
            "the script has left no file in its working folder. "
            "If it has written a model elsewhere, that model is still on this host"
        )


def warn_of_left_files(host: Host, places: list[str]) -> None:
    if places:
        terminal.say(
            f"keep {host.name}: the script's files have not all been downloaded. "
            f"They are there in {terminal.some(places, 20)}"
        )
