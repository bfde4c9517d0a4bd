"""Chooses the files of the working folder that go to other machines, and asks the user where that is needed."""

from __future__ import annotations

import collections
import contextlib
import copy
import hashlib
import itertools
import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

import pathspec

from paceline._base.environment import state_folder
from paceline._launch.ssh import terminal
from paceline._launch.ssh.host import timestamp
from paceline.errors import InvalidArgument

LARGE_BYTES = 2 * 10**9
_SECRETS = ["owner.key", "join-token", "action-token", "hosts.toml", "kaggle.json", "*.p12", "*.pfx", "*.ppk"]
_DEFAULTS = pathspec.GitIgnoreSpec.from_lines([".*", "__pycache__/", "/runs/", *_SECRETS])
_PRIVATE_KEY = re.compile(rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY[A-Z ]*-----(\s|\\n)+\w")
_BUILT = re.compile(r"(\.so(\.\d+)*|/_?version\.py)$")
_MAX_KEY_BYTES = 1 << 15
_MAX_VISITS = 1000  # Paths to one folder. A maze of links has billions.
SOURCES = (".py", ".sh", ".toml", ".yaml", ".yml")  # People write these while a run trains.


class _UnknownRules(Exception):
    """Paceline cannot tell which files git ignores. The text says why."""


def ignore_rules(root: Path) -> pathspec.GitIgnoreSpec:
    rules = root / ".pacelineignore"
    try:
        return pathspec.GitIgnoreSpec.from_lines(rules.read_text().splitlines() if rules.exists() else [])
    except ValueError as error:
        raise InvalidArgument(str(error), "use the syntax of .gitignore", rules.name) from error


class Files:
    """All names are relative to `root`. With `package`, only that file or folder counts."""

    def __init__(self, root: Path, runs: Path, package: str = "") -> None:
        self.root, self._runs = root.resolve(), runs.resolve()
        if not package and (Path.home().resolve().is_relative_to(self.root) or self.root.parent == Path("/home")):
            raise InvalidArgument(
                f"{root} is or holds a home folder", "move the project into a folder of its own", "--on"
            )
        self.key = hashlib.sha256(os.fsencode(f"{socket.gethostname()}:{self.root}")).hexdigest()[:12]
        self.sizes: dict[str, int] = {}
        self.stamps: dict[str, str] = {}  # As the files were when the run began.
        self.folders: list[str] = []
        self._targets: dict[str, str] = {}  # The real name of each link, and of all below it.
        self._left: dict[str, str] = {}  # Names that are not sent, each with a reason if the user may not expect it.
        self._record = state_folder() / f"{self.key}.json"
        self._allowed: dict[str, dict[str, int]] = {}  # For each host, the names and sizes that it may have.
        with contextlib.suppress(OSError, ValueError):
            self._allowed = json.loads(self._record.read_text())
        self._inputs = set[str]().union(*self._allowed.values())
        with contextlib.suppress(_UnknownRules):  # `confirm` then asks.
            self._inputs |= self._git("ls-files", "-z")
        self._run_times = [_time_of_run(config) for config in runs.glob("*/config.toml")]
        self._rules = ignore_rules(root)
        self._visits = collections.Counter[str]()  # By the real path of each folder.
        parent, slash, name = package.rpartition("/")
        self._walk(parent + slash, [str(self.root / parent)], only=name)

    def without(self, places: Iterable[str]) -> Files:
        """Leaves out these names, and all below them."""
        prefixes = tuple(f"{place}/" for place in places)
        return self._filtered(lambda name: not f"{name}/".startswith(prefixes))

    def only(self, places: Iterable[str]) -> Files:
        """Keeps only these names, and all below them."""
        prefixes = tuple(f"{place}/" for place in places)
        rest = self._filtered(lambda name: f"{name}/".startswith(prefixes))
        rest._left = {name: reason if name.startswith(prefixes) else "" for name, reason in self._left.items()}
        return rest

    def _filtered(self, keeps: Callable[[str], bool]) -> Files:
        rest = copy.copy(self)
        rest.sizes = {name: size for name, size in self.sizes.items() if keeps(name)}
        rest.stamps = {name: self.stamps[name] for name in rest.sizes}
        rest.folders = list(filter(keeps, self.folders))
        return rest

    def of_package(self) -> list[str]:
        """Every editable package is sent, used or not, so nobody is asked.

        What git ignores stays, except for the products of a build.
        """
        unsure = [
            name for name in self.sizes if not _BUILT.search(name) and self._rules.check_file(name).include is None
        ]
        ignored, failure = self._ignored(unsure)
        if failure:
            terminal.say(f"cannot tell which files of {self.root} git ignores: {failure}")
        left = ignored | {name for name, reason in self._left.items() if reason}
        if left:
            terminal.say(
                f"not sent (possible secrets); a line !/NAME in {self.root}/.pacelineignore sends one:\n  "
                f"{terminal.some(left)}"
            )
        return [name for name in self.sizes if name not in left]

    def confirm(self, hosts: Mapping[str, Iterable[str]], is_allowed: bool) -> None:
        """Raises an error unless these hosts may have the files. `hosts` has the names that each host does not get."""
        for reason in sorted(set(self._left.values()) - {""}):
            left = [name for name, why in self._left.items() if why == reason]
            lines = [f"\n  {terminal.some(names, 3)}" for names in _by_folder(left)]
            terminal.say(f"not sent ({reason}); a line !/NAME in .pacelineignore sends one:{''.join(lines)}")
        known = [(self._allowed.setdefault(host, {}), self.without(data).sizes) for host, data in hosts.items()]
        ignored, failure = self._ignored([name for listed, sizes in known for name in sizes if name not in listed])
        growth = max(
            sum(max(0, size - listed.get(name, 0)) for name, size in sizes.items()) for listed, sizes in known
        )
        if ignored:
            lines = [
                f"\n  {terminal.some(part)} ({terminal.size(sum(self.sizes[name] for name in part))})"
                for part in _by_folder(ignored)
            ]
            reason = (
                f"cannot tell which files git ignores ({failure}), so these"
                if failure
                else "git ignores these files, so they"
            )
            terminal.say(f"{reason} may hold secrets:{''.join(lines)}")
        if (ignored or growth > LARGE_BYTES) and not is_allowed:
            question = f"send {'them, and in all ' if ignored else ''}{terminal.size(growth)} to {', '.join(hosts)}"
            if sys.stdin.isatty():
                print(f"paceline: {question}? [y/N] ", end="", file=sys.stderr, flush=True)
            if not sys.stdin.isatty() or sys.stdin.readline().strip().lower() not in ("y", "yes"):
                raise InvalidArgument(
                    f"Paceline needs your consent to {question}", "add --yes, or list files in .pacelineignore", "--on"
                )
        for listed, sizes in known:
            listed.update(sizes | dict.fromkeys(self.folders, 0))
        with contextlib.suppress(OSError):  # The next run then asks again.
            self._record.parent.mkdir(0o700, parents=True, exist_ok=True)
            self._record.write_text(json.dumps(self._allowed))

    def is_unchanged(self, name: str) -> bool:
        return self.stamp_now(name) == self.stamps[name]

    def stamp_now(self, name: str) -> str:
        """Returns nothing for a missing file.

        A host may choose the name, and must learn nothing about other folders.
        """
        with contextlib.suppress(OSError):
            return "" if ".." in name.split("/") else _stamp(os.stat(f"{self.root}/{name}"))
        return ""

    def is_ignored(self, name: str) -> bool:
        """Says whether .pacelineignore lists a name. On a host, a link may stand for a folder."""
        return name not in self.sizes and (self._rules.match_file(name) or self._rules.match_file(f"{name}/"))

    def ignores_below(self, folder: str) -> bool:
        return any(name.startswith(f"{folder}/") and self.is_ignored(name) for name in self._left)

    def advice(self, error: str) -> str:
        """Says what to do if an error names a file that only this machine has."""
        # A host chooses the text, so nothing may backtrack.
        words = (word.rstrip("~./-") for word in re.findall(r"[\w~./-]+", error))
        for word in re.findall(r"""['"](.+?)['"]""", error) + [word for word in words if "." in word or "/" in word]:
            path = os.path.normpath(self.root / os.path.expanduser(word))
            name = os.path.relpath(path, self.root)
            if not os.path.exists(path):
                continue
            if name.startswith("../"):
                return (
                    f"{word} is outside the working folder. Move it inside and use a relative path, "
                    "or copy it to that machine"
                )
            if left := next((left for left in self._left if Path(name).is_relative_to(left)), None):
                return f"{name} was not sent. To send it, add the line !/{left} to .pacelineignore"
            if word.startswith(("/", "~")):
                return f"The working folder has another path there. Write {name} in place of {word}"
        return ""

    def _walk(self, folder: str, above: list[str], only: str = "") -> None:
        """`above` has the real paths of this folder and its parents. pathlib is too slow for a data set of small
        files.
        """
        self._visits[above[-1]] += 1
        if self._visits[above[-1]] > _MAX_VISITS:
            raise InvalidArgument(
                f"links lead to this folder on more than {_MAX_VISITS} paths",
                "remove the links, or list them in .pacelineignore",
                above[-1],
            )
        for entry in sorted(os.scandir(above[-1]), key=lambda entry: entry.name):
            if only not in ("", entry.name):
                continue
            name, real = folder + entry.name, os.path.realpath(entry) if entry.is_symlink() else entry.path
            if real != f"{self.root}/{name}":
                self._targets[name] = os.path.relpath(real, self.root)
            reason = "" if real in above else self._exclusion_reason(name, entry)
            if reason is not None:
                self._left[name] = reason
            elif entry.is_file():
                self.sizes[name], self.stamps[name] = entry.stat().st_size, _stamp(entry.stat())
            else:
                self.folders.append(name)
                files, folders, left = len(self.sizes), len(self.folders), len(self._left)
                self._walk(f"{name}/", [*above, real])
                # A script may need its output folder. But it would try to resume from an empty checkpoint-500 in
                # there.
                if len(self.sizes) == files and len(self._left) > left:
                    self.folders[folders:] = [below for below in self.folders[folders:] if below in self._inputs]

    def _exclusion_reason(self, name: str, entry: os.DirEntry[str]) -> str | None:
        """Returns None if the file or folder is sent."""
        slash = "/" if os.path.isdir(entry) else ""
        rule = self._rules.check_file(name + slash)
        if rule.include:  # True for a line that ignores the name, False for a line with !, and None without a line.
            return ""
        if not os.access(entry, os.R_OK) or not (slash or entry.is_file()):
            return "unreadable"
        # The line !data sends that folder, but not the secrets in it.
        parent = os.path.dirname(name)
        if rule.include is False and not (parent and self._rules.check_file(f"{parent}/").index == rule.index):
            return None
        own_name = f"_/{entry.name}" if parent else name  # A hidden parent has been allowed already.
        if _DEFAULTS.match_file(own_name + slash) or (
            slash and (Path(entry).resolve() == self._runs or _is_environment(Path(entry)))
        ):
            return ""
        if not slash and entry.stat().st_size < _MAX_KEY_BYTES and _PRIVATE_KEY.search(Path(entry).read_bytes()):
            return "private keys"
        if rule.include is False:
            return None
        if target := self._targets.get(name):
            if Path(target).is_relative_to(".."):
                return "links that leave the folder"
            if any(rules.match_file(target + slash) for rules in (_DEFAULTS, self._rules)):
                return "links to files that stay"
        if slash or name in self._inputs or name.endswith(SOURCES):
            return None
        written = entry.stat().st_mtime
        is_from_run = any(begin < written < end for begin, end in self._run_times)
        return "written during an earlier run" if is_from_run else None

    def _ignored(self, names: Sequence[str]) -> tuple[set[str], str]:
        """Returns the names that git ignores.

        If git fails, it returns all names, and the reason. A link counts as its target.
        """
        targets = {name: self._targets.get(name, name) for name in names}
        inside = {target for target in targets.values() if not target.startswith("../")}
        try:
            folders = [self.root, *self.root.parents]
            if "GIT_DIR" in os.environ or any(os.path.lexists(folder / ".git") for folder in folders):
                ignored = self._git(
                    "check-ignore", "--no-index", "--stdin", "-z", names=inside - self._git("ls-files", "-z")
                )
            else:
                ignored = {name for folder in {".", *self.folders} for name in self._ignored_below(folder, inside)}
        except _UnknownRules as error:
            return set(names), str(error)
        return {name for name, target in targets.items() if target in ignored}, ""

    def _ignored_below(self, folder: str, names: Iterable[str]) -> list[str]:
        """Without a repository, each folder's own .gitignore decides."""
        path, prefix = self.root / folder / ".gitignore", "" if folder == "." else f"{folder}/"
        try:
            rules = pathspec.GitIgnoreSpec.from_lines(path.read_text(errors="replace").splitlines())
        except FileNotFoundError:
            return []
        except (OSError, ValueError) as error:
            raise _UnknownRules(f"{path}: {error}") from error
        return [name for name in names if name.startswith(prefix) and rules.match_file(name.removeprefix(prefix))]

    def _git(self, *words: str, names: Iterable[str] = ()) -> set[str]:
        listing = os.fsencode("".join(f"./{name}\0" for name in names))  # A leading colon would have a meaning.
        try:
            done = subprocess.run(["git", *words], cwd=self.root, input=listing, capture_output=True, timeout=600)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise _UnknownRules(f"git does not run: {error}") from error
        # That code means that git ignores none of them.
        if done.returncode != 0 and (words[0], done.returncode) != ("check-ignore", 1):
            raise _UnknownRules(
                " ".join(os.fsdecode(done.stderr).split()) or f"git has failed with exit code {done.returncode}"
            )
        return {name.removeprefix("./") for name in os.fsdecode(done.stdout).split("\0") if name}


def _stamp(status: os.stat_result) -> str:
    """Returns what `find -printf '%s %T@ %m'` prints."""
    return f"{status.st_size} {timestamp(status.st_mtime_ns)}0 {status.st_mode & 0o7777:o}"


def _by_folder(names: Iterable[str]) -> list[list[str]]:
    """Groups names by their first part, so that a large folder hides no other name in a message."""
    return [list(group) for _, group in itertools.groupby(sorted(names), lambda name: name.partition("/")[0])]


def _is_environment(path: Path) -> bool:
    return os.path.exists(path / "pyvenv.cfg") or os.path.exists(path / "conda-meta")


def _time_of_run(config: Path) -> tuple[float, float]:
    """No script writes in the first half second.

    So a copied folder, whose files all have about one time, has no outputs.
    """
    written = [config, *config.parent.glob("*.json"), *config.parent.glob("*.jsonl")]
    return config.stat().st_mtime + 0.5, max(path.stat().st_mtime for path in written)
