"""The part of a host's cache that belongs to one working folder. It lies in folders/KEY.

    work/          The copy of the working folder. The script runs there.
    current        The name of the run that has used the copy last, until its files have moved to its results.
    inputs         The list of the copy's files before that run.
    sent           The names of the files that Paceline has put into the copy.
    kept           The downloads in the copy, each with the stamp of the first machine's file of that name.
    links          The names of the links to the host's own data.
    results/RUN/   The run's folder, and in files/ what its script has written.

Invariants:
  (1) `paceline join` holds the file `lock`, and outlives the connection. So it can finish a run without the first machine.
  (2) Before anything changes or deletes the copy, `settle` moves the script's files out. Only downloads stay (`keep_downloads`).
  (3) Only a complete fetch deletes a script's file, or a model that the first machine lacks.
  (4) The copy gets a file only as it was when the run began. Otherwise machines could train with different settings.
  (5) A run holds the file `reserved` from before its transfer until `paceline join` runs. So no other run changes its copy.
  (6) A transfer and the cache's clean-up delete only what `sent` and `links` name, outdated downloads, bytecode and empty folders.
"""

from __future__ import annotations

import collections
import contextlib
import io
import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import IO, cast

from paceline._launch.ssh import terminal
from paceline._launch.ssh.files import SOURCES, Files
from paceline._launch.ssh.host import Host, HostError, exports

_MAX_COPIED_BYTES = 10**8  # Larger downloads do not come home.

# Descriptor 9 is the lock of this copy. Descriptor 8 is the lock of the cache, which runs share and _PRUNE needs alone.
_COMMON = r"""
mkdir -p "$1/work" "$1/results"; cd -P "$1"; run=$2; result=$PWD/results/$2; shift 2
exec 9>>lock
list() { find work -name __pycache__ -prune -o ! -type d -printf '%s %T@ %m %P\0' | LC_ALL=C sort -z; }
is_current() { [ -e current ] && [ "$(<current)" = "$run" ]; }
outside() {  # Lists the files that the script has saved outside the copy, by the rule of _base/saved_folders.py.
  for latest in "$1"/{runs,earlier/*}/latest; do
    [ ! -e "$latest/saved-folders" ] || while IFS= read -r -d '' folder; do
      [[ $folder/ = "$PWD"/work/* || ! -e $folder ]] ||
        find "$folder" -maxdepth 1 -type f ! -name '.*' -readable -cnewer "$latest/config.toml" -printf '%s %T@ %m %p\0' || true
    done <"$latest/saved-folders"
  done | LC_ALL=C sort -zu
}
has_results() {  # An error counts too.
  [ -e "$1/files" ] || { [ -e "$1" ] && [ -n "$(find "$1" -name '*.safetensors' 2>&1; outside "$1" | tr -d '\0')" ]; }
}
each_output() { (cd work; xargs -0r "$@" --) <outputs; }
move_to() {
  cat >outputs
  [ ! -s outputs ] || mkdir -p "$1"
  # mv would need one process for each file. Some file systems have no hard links.
  each_output cp -Plf --parents -t "$1" 2>/dev/null || each_output cp -P --remove-destination --parents -t "$1"
  each_output rm -f
  rm outputs
}
settle() {
  [ -e current ] || return 0
  list | LC_ALL=C comm -z -13 inputs - | cut -z -d ' ' -f 4- | move_to "$PWD/results/$(<current)/files"
  rm current
}
unlink_data() {
  touch links
  while IFS= read -r -d '' name; do [ ! -L "work/$name" ] || rm "work/$name"; done <links
  rm links
}
# Python takes bytecode as current if the source has the same size and second.
delete() (
  cd work; xargs -0r rm -f --
  find . -name __pycache__ -prune -exec rm -rf {} +
  find . -mindepth 1 -type d -empty -delete
)
"""
_RESERVE = "exec 7>>reserved; if flock -n 7; then echo yes; else echo no; fi; cat"
_STATE = "if is_current; then echo ours; fi; flock -n 9 || echo busy $(<pid)"
_LIST = """
flock -w 10 9; settle; unlink_data; touch .
for entry in results/*; do has_results "$entry" 2>/dev/null || rm -rf "$entry"; done
list
"""
_LINK = r"""
[ -r "$2" ] || { echo "it cannot read $2; create that, or correct its setting data" >&2; exit 1; }
[ ! -e "work/$1" -a ! -L "work/$1" ] || { echo "$PWD/work/$1 is in the way of the link to $2; move it there, or delete it" >&2; exit 1; }
printf '%s\0' "$1" >>links
mkdir -p "$(dirname "work/$1")"; ln -sT "$2" "work/$1"
"""
# Prints the run, its files, and the names that have changed since its training began. Archives set old times, but not ctime.
_WRITTEN = r"""
flock -n 9 && [ -e current ] || exit 0
began=$(ls -tr "results/$(<current)"/{runs,earlier/*}/latest/training-began 2>/dev/null | head -n 1)
[ -n "$began" ] || exit 0
printf '%s\0/' "$(<current)"; list | LC_ALL=C comm -z -13 inputs -
printf '\0/'; find work -name __pycache__ -prune -o ! -type d -cnewer "$began" -printf '%P\0'
"""
_IF_CURRENT = "flock -n 9 && is_current || exit 0\n"
_COPY = _IF_CURRENT + 'mkdir -p "$result/files"; cd work; xargs -0 cp -P --remove-destination --parents -t "$result/files" --'
_START = r"""
flock -w 10 9; exec 8<>../../lock; flock -s 8
mkdir -p "$result/earlier"
is_current || { settle; list >inputs; echo "$run" >current.new; sync inputs current.new; mv current.new current; }
[ ! -e "$result/runs" ] || mv "$result/runs" "$(mktemp -u "$result/earlier/XXXXXX")"
rm -f code; cd work
token=$1 exports=$2; shift 2
printf '%s\n' "$token" | (
  eval "$exports"
  setsid -f bash --norc -c '(echo $BASHPID >../pid; exec "$@"); echo $? >../code' paceline "$@" >../out 2>../err)
"""
_FOLLOW = 'flock 9 & tail -c "+$1" -s 0.2 --pid $! -f "$2"'
_OUTCOME = r"""
cat code || true; printf '\0'; tail -n 1 err; printf '\0'
cat "$result"/runs/latest/logs/worker-*.log | tail -n 200; tail -n 200 err
"""
_MAP = 'head -c 1000000 "$result/runs/latest/map.json" || true'
_HAS_LED = '[ ! -e "$result/runs/latest/summary.json" ] || echo yes'
# A machine that the run has not admitted has nothing to save.
_STOP = """
is_current || exit 0
[ -e "$result/runs/latest" ] || flock -n 9 || kill $(<pid) || true
flock -w 15 9 || [ -z "$1" ] || { kill $(<pid) && flock -w 130 9; } || true
"""
_DROP_MODEL = """
flock -n 9 || exit 0
for entry in "$result"/runs/latest "$result"/earlier/*/latest; do
  [ -e "$entry/summary.json" ] || rm -rf "$entry"/{checkpoints/{update-*[0-9],last,final}.{json,{,state.}safetensors},cached-model}
done
"""
_RESULTS = """
if flock -n 9; then settle; fi
cd results
for entry in *; do if has_results "$entry" 2>/dev/null; then du -sb "$entry"; fi; done
"""
_RESULT = re.compile(r"^(\d{1,18})\t(\d[\w.@-]*)$", re.MULTILINE)  # The user may paste the run's name into a shell.
_PACK = """
cd "$result"; mkdir -p files earlier runs/latest/
tar -c --hard-dereference -f - files earlier -C runs/latest/ .
"""
# The newest files go first, in case the disk at home fills up.
# tar exits with 1 if a file has grown meanwhile, such as the log of another program.
_PACK_OUTSIDE = """
outside "$result" | LC_ALL=C sort -z -k 2,2nr | cut -z -d / -f 2- | tar -c --hard-dereference -f - -C / --null -T - || [ $? = 1 ]
"""
# Frameworks delete their old checkpoints.
_MOVED = r"""
{ cat "$result"/{runs,earlier/*}/latest/saved-folders 2>/dev/null || true; } | while IFS= read -r -d '' folder; do
  [[ $folder/ = "$PWD"/work/* || $folder =~ /checkpoint[-_][0-9]+(/|$) || -n $(ls "$folder" 2>/dev/null) ]] || printf '%s\0' "$folder"
done
"""
# A new entry may belong to a run that still sets up.
_PRUNE = r"""
cd ../..; exec 8<>lock 9>&-; flock -n 8 || exit 0
unused() {
  ls -td "$1"/* | tail -n "+$(($2 + 1))" | xargs -rd '\n' -I{} find {} -maxdepth 0 -mmin +120
  find "$1"/* -maxdepth 0 -mtime +30
}
find envs -maxdepth 1 -name 'part-*' -mtime +0 -exec rm -rf {} + || true
unused envs 12 | while read -r entry; do rm -rf deleted; [ ! -e "$entry" ] || mv "$entry" deleted; done
rm -rf deleted
unused folders 8 | while read -r entry; do
  [ ! -e "$entry/work" ] || (
    cd "$entry"; settle; unlink_data; touch sent
    list | cut -z -d ' ' -f 4- | LC_ALL=C sort -z | LC_ALL=C comm -z -12 sent - | delete
    rm -f sent inputs out err; rmdir work || true; touch -d @0 .)
  if [ ! -e "$entry/work" ] && rmdir "$entry/results"; then rm -rf "$entry"; fi
done
"""


class Workspace:
    """Each name of a host has its own, because hosts may share a home folder."""

    def __init__(self, host: Host, key: str, run: str, path: str = "") -> None:
        self._host, self._run = host, run
        self.path = path or f"{host.cache}/folders/{key}-{plain(host.name)}"
        self.folder = f"{self.path}/work"

    def state(self) -> tuple[bool, str]:
        """Returns whether this run has begun in the copy. If any run trains there, it also returns the command that ends it."""
        answer = self._call(_STATE)
        busy = re.search(r"busy ?(\d*)", answer)
        return "ours" in answer, f"{self._host.login} kill {busy[1]}" if busy else ""

    @contextlib.contextmanager
    def reserve(self) -> Iterator[bool]:
        """Yields False if another run sets up the copy. The reservation ends with the connection at the latest."""
        with self._host.holding(_COMMON + _RESERVE, self.path, self._run) as answer:
            yield answer == "yes\n"

    def update(self, files: Files) -> None:
        """Makes the copy equal to the working folder, except for ignored files and those that somebody else has put there."""
        files = files.without(self._host.settings.data)
        self.keep_downloads(files)
        there = self._drop_outdated_downloads(files, _by_name(self._call(_LIST)))
        changed = [name for name, stamp in files.stamps.items() if there.get(name) != f"{stamp} {name}"]
        self._make_room(files, there, changed)
        for name, path in self._host.settings.data.items():
            self._call(_LINK, name, self._host.home + path[1:] if path.startswith("~") else path)
        if files.folders:
            self._call("cd work; xargs -0 mkdir -p --", names=files.folders)
        if changed:
            size = terminal.size(sum(files.sizes[name] for name in changed))
            self._host.say(f"sending {terminal.some(changed, 3)} ({size}) to the cache in {self._host.cache}")
            self._send(files, [name for name in changed if name.endswith(SOURCES)])  # The user may edit them while the data travels.
            self._send(files, [name for name in changed if not name.endswith(SOURCES)])

    def keep_downloads(self, files: Files | None = None) -> None:
        """A download is a new file or folder that the last run's script has completed before its training began."""
        run, listing, late = (self._call(_WRITTEN) + "\0/\0/").split("\0/")[:3]
        written, sent = _by_name(listing), self._read("sent")
        known = {folder for name in sent for folder in _folders_of(name)}
        tops = {name: next((folder for folder in _folders_of(name) if folder not in known), name) for name in written}
        outputs = {*sent, *(tops.get(name) for name in late.split("\0"))}
        kept = {name: line for name, line in written.items() if tops[name] not in outputs}
        if not kept:
            return
        sizes: collections.Counter[str] = collections.Counter()
        for name, line in kept.items():
            sizes[tops[name]] += _size([line])
        last = Workspace(self._host, "", run, self.path)
        if small := [name for name in kept if sizes[tops[name]] <= _MAX_COPIED_BYTES]:  # They may be results too, such as settings.
            last._call(_COPY, names=small)
        twins = [f"{stamp}\t{line}" for name, line in kept.items() if files and (stamp := files.stamp_now(name))]
        last._call(_IF_CURRENT + "sort -z >>kept", names=twins)
        last._call(_IF_CURRENT + "LC_ALL=C sort -z inputs - >inputs.new; mv inputs.new inputs", names=kept.values())
        self._host.say(f"keeps {terminal.some(sizes)} ({terminal.size(sizes.total())}) in {self.folder} for later runs")

    def join(self, paceline: Sequence[str], words: Sequence[str], token: str, variables: Mapping[str, str]) -> None:
        options = ["--page=off", f"--set=run.dir={self.path}/results/{self._run}/runs", "--set=cluster.join_timeout=60"]
        self._call(_START, token, exports(variables), *paceline, "join", "-", *options, *words)

    def follow(self, offset: int, name: str = "out") -> Iterator[bytes]:
        """Yields what a main worker prints to `out` or `err`, until `paceline join` ends."""
        with self._host.stream(_COMMON + _FOLLOW, self.path, self._run, str(offset + 1), name) as output:
            yield from iter(cast(io.BufferedReader, output).read1, b"")

    def has_main_worker(self) -> bool:
        return has_main_worker(self._call(_MAP))

    def has_ended_the_run(self) -> bool:
        return bool(self._call(_HAS_LED))

    def outcome(self) -> list[str]:
        """Returns the exit code of `paceline join`, its last line, and the end of its workers' logs."""
        return [part.strip()[-20_000:] for part in (self._call(_OUTCOME) + "\0\0").split("\0")[:3]]

    def await_end(self, must_end: bool) -> None:
        self._call(_STOP, "yes" if must_end else "")

    def drop_spare_model(self) -> None:
        self._call(_DROP_MODEL)

    def results(self) -> dict[str, int]:
        """Returns the bytes of each run whose results nobody has fetched."""
        self.keep_downloads()
        return {run: int(size) for size, run in _RESULT.findall(self._call(_RESULTS))}

    def pack(self) -> contextlib.AbstractContextManager[IO[bytes]]:
        return self._host.stream(_COMMON + _PACK, self.path, self._run)

    def outside(self) -> collections.Counter[str]:
        """Returns the folders outside the copy into which the main script has saved, each with the bytes of those files."""
        sizes: collections.Counter[str] = collections.Counter()
        for name, line in _by_name(self._call('outside "$result"')).items():
            sizes[os.path.dirname(name)] += _size([line])
        return sizes

    def moved(self) -> list[str]:
        """Returns the places outside the copy into which the main script has saved, and which are now empty or gone."""
        return self._call(_MOVED).split("\0")[:-1]

    def places(self) -> list[str]:
        """Returns all folders that hold the script's files."""
        return [self.path, *self.outside()]

    def pack_outside(self) -> contextlib.AbstractContextManager[IO[bytes]]:
        return self._host.stream(_COMMON + _PACK_OUTSIDE, self.path, self._run)

    def drop_results(self) -> None:
        self._call('rm -rf "$result"')

    def prune_cache(self) -> None:
        """Deletes the environments and copies that nobody has used for long, unless a run uses the host."""
        with contextlib.suppress(HostError):  # The next run tries again.
            self._call(_PRUNE)

    def _drop_outdated_downloads(self, files: Files, there: Mapping[str, str]) -> dict[str, str]:
        """A user who deletes or renews a script's cache at home expects a new one on the hosts too. Returns the other files."""
        twins = {line: stamp for stamp, _, line in (entry.partition("\t") for entry in self._read("kept"))}
        if outdated := {name for name, line in there.items() if line in twins and twins[line] != files.stamp_now(name)}:
            self._host.say(f"deletes the downloads that have changed or vanished on this machine: {terminal.some(outdated)}")
            self._call("delete", names=outdated)
            self._call("sort -z >kept", names=[f"{twins[line]}\t{line}" for line in there.values() if line in twins])
        return {name: line for name, line in there.items() if name not in outdated}

    def _make_room(self, files: Files, there: Mapping[str, str], changed: list[str]) -> None:
        sent = set(self._read("sent"))
        if in_the_way := (there.keys() - sent) & {*changed, *files.folders}:
            self._call('move_to "$result/files/replaced"', names=in_the_way)
            self._host.say(f"moves its own {terminal.some(in_the_way)} to this run's results, to make room for the folder's files")
        surplus = {name for name in there.keys() - in_the_way - files.sizes.keys() if not files.is_ignored(name)}
        if own := surplus - sent:
            size = terminal.size(_size(there[name] for name in own))
            self._host.say(f"keeps {size} in {self.folder} that Paceline has not sent: {terminal.some(own)}")
        self._call("delete", names=surplus & sent)
        self._call("LC_ALL=C sort -z >sent.new; mv sent.new sent", names=files.sizes)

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
            self._call("cd work; xargs -0 rm -f --", names=edited)
            self._host.say(f"does not get what has changed since the run began: {terminal.some(edited)}")

    def _read(self, listing: str) -> list[str]:
        return self._call('touch "$1"; cat "$1"', listing).split("\0")

    def _call(self, script: str, *args: str, names: Iterable[str] = ()) -> str:
        return self._host.run(_COMMON + script, self.path, self._run, *args, input=os.fsencode("\0".join(names)), seconds=600)


def has_main_worker(map_json: str) -> bool:
    """Takes a machine's own map.json, which docs/reference/json.md describes."""
    with contextlib.suppress(ValueError, LookupError, TypeError, RecursionError):
        last = json.loads(map_json)
        return any(
            0 <= last["main_worker"] - host["first_worker"] < host["workers"] for host in last["hosts"] if host["id"] == last["self"]
        )
    return False


def plain(name: str) -> str:
    """Returns a host's name as a part of a path."""
    return re.sub(r"[^\w.@-]", "_", name)


def _by_name(listing: str) -> dict[str, str]:
    return {line.split(" ", 3)[-1]: line for line in listing.split("\0") if re.match(r"\d{1,18} ", line)}


def _size(lines: Iterable[str]) -> int:
    return sum(int(line.partition(" ")[0]) for line in lines)


def _folders_of(name: str) -> Iterator[str]:
    """Yields the outermost folder first. A host chooses the name, so its length needs a bound."""
    return (name[: slash.start()] for slash in re.finditer("/", name[:1000]))
