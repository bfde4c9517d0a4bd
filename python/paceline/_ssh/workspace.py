"""The part of a host's cache that belongs to one working folder. It lies in folders/KEY.

    work/          The copy of the working folder. The script runs there.
    current        The name of the run that has used the copy last, until its files have moved to its results.
    inputs         The list of the copy's files before that run.
    sent           The names of the files that Paceline has put into the copy.
    results/RUN/   The run's folder, and in files/ what its script has written.

Invariants:
  (1) `paceline join` holds the file `lock`, and outlives the connection. So it can finish a run without the first machine.
  (2) Before anything changes or deletes the copy, `settle` moves the script's files out.
  (3) Only a complete fetch deletes a script's file, or a model that the first machine lacks.
  (4) The copy gets a file only as it was when the run began. Otherwise machines could train with different settings.
  (5) A run holds the file `reserved` from before its transfer until `paceline join` runs. So no other run changes its copy.
  (6) A transfer and the cache's clean-up delete only the files in `sent`, bytecode and empty folders.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import IO

from paceline._ssh import terminal
from paceline._ssh.files import SOURCES, Files
from paceline._ssh.host import Host, HostError

# Descriptor 9 is the lock of this copy. Descriptor 8 is the lock of the cache, which runs share and _PRUNE needs alone.
_COMMON = r"""
mkdir -p "$1/work" "$1/results"; cd -P "$1"; run=$2; result=$PWD/results/$2; shift 2
exec 9>>lock
list() { find work -name __pycache__ -prune -o ! -type d -printf '%s %T@ %m %P\0' | LC_ALL=C sort -z; }
is_current() { [ -e current ] && [ "$(<current)" = "$run" ]; }
has_results() { [ -e "$1/files" ] || { [ -e "$1" ] && [ -n "$(find "$1" -name '*.safetensors' 2>&1)" ]; }; }  # An error counts too.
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
flock -w 10 9; settle; touch .
for entry in results/*; do has_results "$entry" 2>/dev/null || rm -rf "$entry"; done
list
"""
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
_FOLLOW = 'flock 9 & tail -c "+$1" -s 0.2 --pid $! -f out'
_OUTCOME = r"""
cat code || true; printf '\0'; tail -n 1 err; printf '\0'
cat "$result"/runs/latest/logs/worker-*.log | tail -n 200
"""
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
    cd "$entry"; settle; touch sent
    list | cut -z -d ' ' -f 4- | LC_ALL=C sort -z | LC_ALL=C comm -z -12 sent - | delete
    rm -f sent inputs out err; rmdir work || true; touch -d @0 .)
  if [ ! -e "$entry/work" ] && rmdir "$entry/results"; then rm -rf "$entry"; fi
done
"""


class Workspace:
    """Each name of a host has its own, because hosts may share a home folder."""

    def __init__(self, host: Host, key: str, run: str) -> None:
        self._host, self._run = host, run
        self.path = f"{host.cache}/folders/{key}-{plain(host.name)}"
        self.folder = f"{self.path}/work"

    def state(self) -> tuple[bool, str]:
        """Returns whether this run has begun in the copy. If any run trains there, it also returns the command that ends it."""
        answer = self._call(_STATE)
        busy = re.search(r"busy ?(\d*)", answer)
        return "ours" in answer, f"{self._host.login} kill {busy[1]}" if busy else ""

    @contextlib.contextmanager
    def reserve(self) -> Iterator[bool]:
        """Yields False if another run sets up the copy. The reservation ends with the connection at the latest."""
        released = threading.Event()

        def hold(stream: IO[bytes]) -> None:
            stream.flush()
            released.wait()

        with self._host.stream(_COMMON + _RESERVE, self.path, self._run, feed=hold) as output:
            try:
                yield output.readline(10) == b"yes\n"
            finally:
                released.set()

    def update(self, files: Files) -> None:
        """Makes the copy equal to the working folder, except for ignored files and those that somebody else has put there."""
        there = {line.split(" ", 3)[-1]: line for line in self._call(_LIST).split("\0") if line}
        changed = [name for name, stamp in files.stamps.items() if there.get(name) != f"{stamp} {name}"]
        self._make_room(files, set(there), changed)
        if files.folders:
            self._call("cd work; xargs -0 mkdir -p --", names=files.folders)
        if changed:
            size = terminal.size(sum(files.sizes[name] for name in changed))
            self._host.say(f"sending {terminal.some(changed, 3)} ({size}) to the cache in {self._host.cache}")
            self._send(files, [name for name in changed if name.endswith(SOURCES)])  # The user may edit them while the data travels.
            self._send(files, [name for name in changed if not name.endswith(SOURCES)])

    def join(self, paceline: Sequence[str], words: Sequence[str], token: str, variables: Mapping[str, str]) -> None:
        exports = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
        options = ["--page=off", f"--set=run.dir={self.path}/results/{self._run}/runs", "--set=cluster.join_timeout=60"]
        self._call(_START, token, exports, *paceline, "join", "-", *options, *words)

    def follow(self, offset: int) -> Iterator[bytes]:
        """Yields the lines that a main worker prints there, until `paceline join` ends."""
        with self._host.stream(_COMMON + _FOLLOW, self.path, self._run, str(offset + 1)) as output:
            yield from iter(lambda: output.readline(10_000), b"")

    def outcome(self) -> list[str]:
        """Returns the exit code of `paceline join`, its last line, and the end of its workers' logs."""
        return [part.strip()[-20_000:] for part in (self._call(_OUTCOME) + "\0\0").split("\0")[:3]]

    def await_end(self, must_end: bool) -> None:
        self._call(_STOP, "yes" if must_end else "")

    def drop_spare_model(self) -> None:
        self._call(_DROP_MODEL)

    def results(self) -> dict[str, int]:
        """Returns the bytes of each run whose results nobody has fetched."""
        return {run: int(size) for size, run in _RESULT.findall(self._call(_RESULTS))}

    def pack(self) -> contextlib.AbstractContextManager[IO[bytes]]:
        return self._host.stream(_COMMON + _PACK, self.path, self._run)

    def drop_results(self) -> None:
        self._call('rm -rf "$result"')

    def prune_cache(self) -> None:
        """Deletes the environments and copies that nobody has used for long, unless a run uses the host."""
        with contextlib.suppress(HostError):  # The next run tries again.
            self._call(_PRUNE)

    def _make_room(self, files: Files, there: set[str], changed: list[str]) -> None:
        sent = set(self._call("touch sent; cat sent").split("\0"))
        if in_the_way := (there - sent) & {*changed, *files.folders}:
            self._call('move_to "$result/files/replaced"', names=in_the_way)
            self._host.say(f"moves its own {terminal.some(in_the_way)} to this run's results, to make room for the folder's files")
        surplus = {name for name in there - in_the_way - files.sizes.keys() if not files.is_ignored(name)}
        if own := surplus - sent:
            self._host.say(f"keeps files that Paceline has not sent: {terminal.some(own)}")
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

    def _call(self, script: str, *args: str, names: Iterable[str] = ()) -> str:
        return self._host.run(_COMMON + script, self.path, self._run, *args, input=os.fsencode("\0".join(names)), seconds=600)


def plain(name: str) -> str:
    """Returns a host's name as a part of a path."""
    return re.sub(r"[^\w.@-]", "_", name)
