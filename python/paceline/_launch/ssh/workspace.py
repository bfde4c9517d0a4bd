"""The part of a host's cache that belongs to one working folder. It lies in folders/KEY.

    work/          The copy of the working folder. The script runs there.
    current        The name of the run that has used the copy last, until its files have moved to its results.
    inputs         The list of the copy's files before that run.
    sent           The names of the files that Paceline has put into the copy.
    kept           The downloads in the copy, each with the stamp of the first machine's file of that name.
    own            The ignored files and folders that the user had put into the copy before that run.
    left           The names of the copy's files when `paceline join` ended.
    links          The names of the links to the host's own data.
    results/RUN/   The run's folder, and in files/ what its script has written.

Invariants:
  (1) `paceline join` holds the file `lock`, and outlives the connection. So it can finish a run without the first
      machine.
  (2) Before anything changes or deletes the copy, `collect_outputs` moves the script's files out. Only downloads
      stay (`keep_downloads`).
  (3) Only a complete fetch deletes a script's file, or a model that the first machine lacks.
  (4) The copy gets a file only as it was when the run began. Otherwise machines could train with different settings.
  (5) A run holds the file `reserved` from before its transfer until `paceline join` runs. So no other run
      changes its copy.
  (6) A transfer and the cache's clean-up delete only what `sent` and `links` name, outdated downloads, bytecode and
      empty folders.
  (7) What `own` names is treated like a path outside the copy: nothing replaces, moves or deletes it. A fetch copies
      only what the main script has saved there while it trained.
"""

from __future__ import annotations

import bisect
import collections
import contextlib
import io
import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, cast

from paceline._launch.ssh import scripts, terminal
from paceline._launch.ssh.files import SOURCES, Files, ignore_rules
from paceline._launch.ssh.host import Host, HostError, exports

_MAX_COPIED_BYTES = 10**8  # Larger downloads are not fetched.
_MAX_MAP_LETTERS = 10**6  # Parsed JSON can take 30 times the memory of its text.

_RESULT = re.compile(r"^(\d{1,18})\t(\d[\w.@-]*)$", re.MULTILINE)  # The user may paste the run's name into a shell.


class Workspace:
    """Each name of a host has its own, because hosts may share a home folder."""

    def __init__(self, host: Host, key: str, run: str, path: str = "") -> None:
        self._host, self.run = host, run
        self.path = path or f"{host.cache}/folders/{key}-{plain(host.name)}"
        self.folder = f"{self.path}/work"

    def state(self) -> tuple[bool, str]:
        """Returns whether this run has begun in the copy.

        If any run trains there, it also returns the command that ends it.
        """
        answer = self._call("print_state")
        busy = re.search(r"busy ?(\d*)", answer)
        return "ours" in answer, f"{self._host.login} kill {busy[1]}" if busy else ""

    @contextlib.contextmanager
    def reserve(self) -> Iterator[bool]:
        """Yields False if another run sets up the copy. The reservation ends with the connection at the latest."""
        with self._host.holding(scripts.WORKSPACE, self.path, self.run, "reserve") as answer:
            yield answer == "yes\n"

    def update(self, files: Files) -> None:
        """Makes the copy equal to the working folder, except for ignored files and those that somebody else has put
        there.
        """
        files = files.without(self._host.settings.data)
        self._name_downloads(self.keep_downloads(files))
        there = _by_name(self._call("begin_update"))
        files = self._protect_own_data(files, there)
        there = self._drop_outdated_downloads(files, there)
        changed = [name for name, stamp in files.stamps.items() if there.get(name) != f"{stamp} {name}"]
        self._make_room(files, there, changed)
        for name, path in self._host.settings.data.items():
            self._call("link_data", name, self._host.home + path[1:] if path.startswith("~") else path)
        if files.folders:
            self._call("make_folders", names=files.folders)
        if changed:
            size = terminal.size(sum(files.sizes[name] for name in changed))
            self._host.log(f"sending {terminal.some(changed, 3)} ({size}) to the cache in {self._host.cache}")
            # The user may edit them while the data is sent.
            self._send(files, [name for name in changed if name.endswith(SOURCES)])
            self._send(files, [name for name in changed if not name.endswith(SOURCES)])

    def keep_downloads(self, files: Files | None = None) -> dict[str, int]:
        """Keeps the last run's downloads, and returns the bytes of each one.

        A download is a new file or folder that the script has completed before its training began.
        """
        run, listing, late = (self._call("list_written") + "\0/\0/").split("\0/")[:3]
        written, sent = _by_name(listing), sorted(self._read("sent"))
        tops = {name: _top_of(name, sent) for name in written}
        outputs = {*sent, *(tops.get(name) for name in late.split("\0"))}
        kept = {name: line for name, line in written.items() if tops[name] not in outputs}
        if not kept:
            return {}
        sizes: collections.Counter[str] = collections.Counter()
        for name, line in kept.items():
            sizes[tops[name]] += _size([line])
        last = Workspace(self._host, "", run, self.path)
        # They may be results too, such as settings. But an ignored one may be made of the host's private data.
        is_ignored = files.is_ignored if files else ignore_rules(Path.cwd()).match_file
        if small := [name for name in kept if sizes[tops[name]] <= _MAX_COPIED_BYTES and not is_ignored(name)]:
            last._call("copy_to_results", names=small)
        stamps = {name: files.stamp_now(name) if files else "" for name in kept}
        home_stamps = [f"{stamps[name]}\t{line}" for name, line in kept.items() if stamps[name] or is_ignored(name)]
        last._call("add_to_kept", names=home_stamps)
        last._call("add_to_inputs", names=kept.values())
        return sizes

    def _name_downloads(self, sizes: dict[str, int]) -> None:
        if sizes:
            self._host.say(
                f"keeps {terminal.some(sizes)} ({terminal.size(sum(sizes.values()))}) in {self.folder} for later runs"
            )

    def join(self, paceline: Sequence[str], words: Sequence[str], token: str, variables: Mapping[str, str]) -> None:
        options = [
            "--dashboard=off",
            f"--set=run.dir={self.path}/results/{self.run}/runs",
            "--set=cluster.join_timeout=60",
        ]
        self._call("start", token, exports(variables), *paceline, "join", "-", *options, *words)

    def follow(self, offset: int, name: str = "out") -> Iterator[bytes]:
        """Yields what a main worker prints to `out` or `err`, until `paceline join` ends."""
        with self._host.stream(scripts.WORKSPACE, self.path, self.run, "follow", str(offset + 1), name) as output:
            yield from iter(cast(io.BufferedReader, output).read1, b"")

    def has_main_worker(self) -> bool:
        return has_main_worker(self._call("print_map")[:_MAX_MAP_LETTERS])

    def has_seen_end(self) -> bool:
        """Says whether the host has heard that the run is over. It may still wait for the main script."""
        return bool(re.search(r'"has_ended": ?true', self._call("print_map")))

    def has_ended_the_run(self) -> bool:
        return bool(self._call("has_summary"))

    def outcome(self) -> list[str]:
        """Returns the exit code of `paceline join`, its last line, and the end of its workers' logs."""
        return [part.strip()[-20_000:] for part in (self._call("print_outcome") + "\0\0").split("\0")[:3]]

    def await_end(self, must_end: bool) -> None:
        self._call("await_end", "yes" if must_end else "")

    def interrupt(self) -> None:
        self._call("interrupt")

    def drop_spare_model(self) -> None:
        self._call("drop_spare_model")

    def results(self) -> dict[str, int]:
        """Returns the bytes of each run whose results nobody has fetched."""
        self._name_downloads(self.keep_downloads())
        return {run: int(size) for size, run in _RESULT.findall(self._call("list_results"))}

    def pack(self) -> contextlib.AbstractContextManager[IO[bytes]]:
        return self._host.stream(scripts.WORKSPACE, self.path, self.run, "pack")

    def outside(self) -> collections.Counter[str]:
        """Returns the folders outside the copy into which the main script has saved, each with the bytes of those
        files.
        """
        sizes: collections.Counter[str] = collections.Counter()
        for name, line in _by_name(self._call("list_outside")).items():
            sizes[os.path.dirname(name)] += _size([line])
        return sizes

    def moved(self) -> list[str]:
        """Returns the places outside the copy where the main script has saved, and which are now empty or gone."""
        return self._call("list_moved").split("\0")[:-1]

    def places(self) -> list[str]:
        """Returns all folders that hold the script's files."""
        return [self.path, *self.outside()]

    def pack_outside(self) -> contextlib.AbstractContextManager[IO[bytes]]:
        return self._host.stream(scripts.WORKSPACE, self.path, self.run, "pack_outside")

    def drop_results(self) -> None:
        self._call("drop_results")

    def prune_cache(self) -> None:
        """Deletes the environments and copies that nobody has used for long, unless a run uses the host."""
        with contextlib.suppress(HostError):  # The next run tries again.
            self._call("prune_cache")

    def _protect_own_data(self, files: Files, there: Mapping[str, str]) -> Files:
        """Tells the host which files are its own. Returns the files that it may get."""
        sent = sorted(files.sizes)
        # A script may write its settings into an ignored folder before it trains, and its model in a later run.
        downloads = {entry.partition("\t")[2] for entry in self._read("kept")}
        ignored = [name for name, line in there.items() if files.is_ignored(name) and line not in downloads]
        # Under a line such as data/*, the folder itself is sent. On the host, a link may stand for it.
        links = [name for name in there.keys() & set(files.folders) if files.ignores_below(name)]
        for name in links:
            if _has_below(sent, name):
                raise HostError(f"its own {self.folder}/{name} is in the way; add the line /{name} to .pacelineignore")
        self._call("write_own", names={*links, *(_top_of(name, sent) for name in ignored)})
        if copies := set(ignored) & set(self._read("sent")):
            self._host.say(f"keeps {terminal.some(copies)}, which this machine has sent before they were ignored")
        return files.without(links)

    def _drop_outdated_downloads(self, files: Files, there: Mapping[str, str]) -> dict[str, str]:
        """A user who deletes or renews a script's cache locally expects a new one on the hosts too.

        Returns the other files.
        """
        home_stamps = {line: stamp for stamp, _, line in (entry.partition("\t") for entry in self._read("kept"))}
        outdated = {
            name
            for name, line in there.items()
            if line in home_stamps and home_stamps[line] != files.stamp_now(name) and not files.is_ignored(name)
        }
        if outdated:
            self._host.say(
                f"deletes the downloads that have changed or vanished on this machine: {terminal.some(outdated)}"
            )
            self._call("delete", names=outdated)
            self._call(
                "write_kept", names=[f"{home_stamps[line]}\t{line}" for line in there.values() if line in home_stamps]
            )
        return {name: line for name, line in there.items() if name not in outdated}

    def _make_room(self, files: Files, there: Mapping[str, str], changed: list[str]) -> None:
        sent = set(self._read("sent"))
        if in_the_way := (there.keys() - sent) & {*changed, *files.folders}:
            self._call("move_aside", names=in_the_way)
            self._host.say(
                f"moves its own {terminal.some(in_the_way)} to this run's results, to make room for the folder's files"
            )
        surplus = {name for name in there.keys() - in_the_way - files.sizes.keys() if not files.is_ignored(name)}
        if own := surplus - sent:
            size = terminal.size(_size(there[name] for name in own))
            self._host.log(f"keeps {size} in {self.folder} that Paceline has not sent: {terminal.some(own)}")
        self._call("delete", names=surplus & sent)
        self._call("write_sent", names=files.sizes)

    def _send(self, files: Files, names: list[str]) -> None:
        rest = names
        while rest := list(filter(files.is_unchanged, rest)):
            try:
                self._host.send(files.root, rest, self.folder)
                break
            except (HostError, OSError):
                if all(map(files.is_unchanged, rest)):  # Otherwise a file may have vanished on the way.
                    raise
        if edited := [name for name in names if not files.is_unchanged(name)]:
            self._call("remove_files", names=edited)
            self._host.say(f"does not get what has changed since the run began: {terminal.some(edited)}")

    def _read(self, listing: str) -> list[str]:
        return self._call("read_list", listing).split("\0")

    def _call(self, function: str, *args: str, names: Iterable[str] = ()) -> str:
        """Runs a function of scripts/workspace.sh on the host, with `names` as its input."""
        listing = os.fsencode("\0".join(names))
        return self._host.run(scripts.WORKSPACE, self.path, self.run, function, *args, input=listing, seconds=600)


def has_main_worker(map_json: str) -> bool:
    """Takes a machine's own map.json, which docs/reference/json.md describes."""
    with contextlib.suppress(ValueError, LookupError, TypeError, RecursionError):
        last = json.loads(map_json)
        return any(is_main_host(last, host) for host in last["hosts"] if host["id"] == last["self"])
    return False


def is_main_host(cluster_map: Mapping[str, Any], host: Mapping[str, Any]) -> bool:
    return bool(0 <= cluster_map["main_worker"] - host["first_worker"] < host["workers"])


def plain(name: str) -> str:
    """Returns a host's name as a part of a path."""
    return re.sub(r"[^\w.@-]", "_", name)


def _by_name(listing: str) -> dict[str, str]:
    return {line.split(" ", 3)[-1]: line for line in listing.split("\0") if re.match(r"\d{1,18} ", line)}


def _size(lines: Iterable[str]) -> int:
    return sum(int(line.partition(" ")[0]) for line in lines)


def _has_below(sorted_names: list[str], folder: str) -> bool:
    """A set of all folders could take far more memory than the names that a host has sent."""
    at = bisect.bisect_left(sorted_names, f"{folder}/")
    return at < len(sorted_names) and sorted_names[at].startswith(f"{folder}/")


def _top_of(name: str, sorted_sent: list[str]) -> str:
    """Returns the outermost folder of the name that has no sent file, or else the name."""
    return next((folder for folder in _folders_of(name) if not _has_below(sorted_sent, folder)), name)


def _folders_of(name: str) -> Iterator[str]:
    """Yields the outermost folder first. A host chooses the name, so its length needs a bound."""
    return (name[: slash.start()] for slash in re.finditer("/", name[:1000]))
