"""`paceline fetch` brings home what a run has left on its hosts.

Invariant: a host's archive fills one new folder, with nothing but folders and regular files. So no path in it leads elsewhere.
It holds no repository, because a shell's prompt may call git there, and git runs the commands in a repository's settings.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path, PurePosixPath
from typing import IO

from paceline._launch.ssh import scripts, terminal
from paceline._launch.ssh.host import Host, HostError, Unreachable, log_in
from paceline._launch.ssh.settings import Settings, read_hosts
from paceline._launch.ssh.workspace import Workspace, plain
from paceline.errors import InvalidArgument

RECORD = "ssh.json"  # File in a run's folder that names its hosts.
_NEVER_FETCHED = {RECORD, "join-token", "action-token", "owner.key"}  # Later commands would dial what these files name.
_REPOSITORIES = {".git", ".hg", ".jj", ".sl"}


def fetch(run: Path, scratch: Path, on: str = "") -> int:
    """Returns the exit code. `on` has the hosts' new addresses."""
    try:
        record = json.loads((run / RECORD).read_text())
        caches, key, name = dict(record.get("caches", {})), plain(record["key"]), record["run"]
        known = {name: Settings(cache=caches.get(name, "")) for name in record["hosts"]}
        if not name[:1].isdigit() or name != plain(name):
            raise ValueError(name)
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise InvalidArgument(f"{run} did not begin with --on HOST", "name another run from `paceline runs`") from error
    hosts = [Host(name, scratch, settings) for name, settings in (read_hosts(on) if on else known).items()]
    log_in(hosts)
    code = 0
    for host in hosts:
        places: list[str] = []
        try:
            with host.connected():
                for path in _find_copies(host, key, name, caches) or [""]:
                    workspace = Workspace(host, key, name, path)
                    places = workspace.places()
                    fetch_from(host, workspace, run.with_name(name), host.say)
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
    """A copy has the name that its host had in the run. A host that still has its name leaves the others in a shared home alone."""
    folders = {host.cache, *(f"{cache}/paceline" for cache in caches.values() if cache)}
    paths = sorted(set(host.run(scripts.FIND_RESULTS, key, run, *folders).split("\0")[:-1]))
    return [path for path in paths[:100] if host.name not in caches or path.endswith(f"/{key}-{plain(host.name)}")]


def fetch_from(host: Host, workspace: Workspace, run: Path, tell_places: Callable[[str], None]) -> None:
    """`tell_places` gets the sentence that says where the fetched files are."""
    is_ours, stop = workspace.state()
    if is_ours and stop:
        raise HostError(f"the run has not ended there; try again later, or first let it save and end with `{stop}`")
    results = workspace.results()
    if run.name not in results:
        host.say("nothing to fetch from this run")
        return
    is_main = workspace.has_main_worker()
    with tempfile.TemporaryDirectory(prefix=".fetch-", dir=run.parent) as hidden:
        part = Path(hidden, "part")
        with workspace.pack() as archive:
            links = unpack(archive, part, terminal.progress_bar(host.name, results[run.name]))
        names = (f"{run}-{plain(host.name)}{f'.{number}' if number else ''}" for number in itertools.count())
        folder = part.rename(next(name for name in names if not os.path.lexists(name)))
    places = []
    if (model := folder / "checkpoints/final.safetensors").exists():
        places.append(f"the model is in {model}")
    elif model.parent.exists():
        places.append(f"an unfinished model is in {model.parent}; --resume {run.name} goes on from the newest one")
    if (folder / "files").exists():
        warning = "" if is_main else ". This host has ended without the main worker, so a model there may be old"
        places.append(f"the script's files are in {folder / 'files'}{warning}")
    if links:
        host.say(f"links are left out: {terminal.some(links, 20)}")
    if outside := workspace.outside():
        with workspace.pack_outside() as archive:
            unpack(archive, folder / "outside", terminal.progress_bar(host.name, outside.total()))
        places.append(f"the files that the script has saved in {terminal.some(outside)} are now below {folder / 'outside'}")
    tell_places("; ".join(places) or f"fetched {terminal.size(results[run.name])} into {folder}")
    warn_of_unknown_files(host, workspace, is_main and not outside and not (folder / "files").exists())
    os.sync()  # The only other copy goes next.
    workspace.drop_results()


def warn_of_unknown_files(host: Host, workspace: Workspace, has_none: bool) -> None:
    if moved := workspace.moved():
        host.say(f"the script has moved or deleted what it saved in {terminal.some(moved)}. A moved model may still be on this host")
    elif has_none:
        host.say("the script has left no file in its working folder. If it has written a model elsewhere, that model is still on this host")


def warn_of_left_files(host: Host, places: list[str]) -> None:
    if places:
        terminal.say(f"keep {host.name}: the script's files have not all come home. They are there in {terminal.some(places, 20)}")


def unpack(stream: IO[bytes], folder: Path, show: Callable[[int], None]) -> list[str]:
    """Creates `folder`, and returns the script's links, which it leaves out."""
    folder.mkdir(0o700)
    links = []
    with tarfile.open(fileobj=stream, mode="r|") as archive:
        for member in archive:
            name = PurePosixPath(member.name)
            if name.is_absolute() or ".." in name.parts or "\0" in member.name:
                raise HostError(f"it has tried to write {name}, outside the folder; do not trust that machine")
            if member.issym() and name.is_relative_to("files"):
                links.append(f"{name} -> {member.linkname}")
            if not member.isfile() or str(name).lower() in _NEVER_FETCHED:
                continue
            if member.size > shutil.disk_usage(folder).free:
                raise HostError(f"this machine has no room for {name} ({terminal.size(member.size)})")
            name = _without_repository(name)
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            source = archive.extractfile(member)
            with open(folder / name, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file, contextlib.ExitStack() as undo:
                undo.callback((folder / name).unlink)  # A broken transfer leaves only whole files.
                while source and (chunk := source.read(1 << 20)):
                    file.write(chunk)
                    show(member.offset_data + file.tell())
                file.flush()
                undo.pop_all()
    stream.read(1 << 20)  # tar pads its archive, and fails if nobody reads that.
    (folder / ".gitignore").write_text("*\n")
    return links


def _without_repository(name: PurePosixPath) -> PurePosixPath:
    """Renames what makes a repository, since the host deletes its copy. For git, any folder with a file HEAD may be one."""
    name = PurePosixPath(*(f"{part}.fetched" if part.lower() in _REPOSITORIES else part for part in name.parts))
    return name.with_suffix(".fetched") if name.name.lower() == "head" else name
