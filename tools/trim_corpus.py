#!/usr/bin/env python3
"""Chooses the few inputs of a fuzzer that the repository keeps. tools/fuzz calls this after each search.

    tools/trim_corpus.py PROGRAM CORPUS FOUND

Files that a person has named always stay in CORPUS. The inputs that add most coverage fill the other places.
All remaining inputs end up in FOUND.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

MAX_FILES = 15
GENERATED_NAME = re.compile("[0-9a-f]{40}")  # libFuzzer names an input by its SHA-1.


def measure(program: Path, corpus: Path, found: Path) -> dict[Path, set[str]]:
    """Returns the edges that each input covers. libFuzzer lists them in the control file of a merge."""
    with tempfile.TemporaryDirectory() as merged, tempfile.NamedTemporaryFile() as control:
        options = ["-set_cover_merge=1", "-use_counters=0", f"-merge_control_file={control.name}"]
        subprocess.run([program, *options, merged, corpus, found], check=True, capture_output=True)
        count, _, *lines = Path(control.name).read_text().splitlines()
    inputs, records = lines[: int(count)], lines[int(count) :]
    return {Path(inputs[int(index)]): set(edges) for kind, index, *edges in map(str.split, records) if kind == "FT"}


def choose(edges: dict[Path, set[str]], named: list[Path]) -> tuple[list[Path], set[str]]:
    """Returns the inputs to keep, and the edges that they cover."""
    kept = list(named)
    covered = {edge for path in named for edge in edges.get(path, ())}
    smallest_first = sorted(edges, key=lambda path: (path.stat().st_size, path.name))
    while len(kept) < MAX_FILES:
        best = max(smallest_first, key=lambda path: len(edges[path] - covered))
        if edges[best] <= covered:
            break
        kept.append(best)
        covered |= edges[best]
    return kept, covered


def main() -> None:
    program, corpus, found = map(Path, sys.argv[1:])
    edges = measure(program, corpus, found)
    before = set(corpus.iterdir())
    kept, covered = choose(edges, [path for path in before if not GENERATED_NAME.fullmatch(path.name)])
    for path in before.difference(kept):
        shutil.move(path, found / path.name)
    for path in set(kept) - before:
        shutil.move(path, corpus / path.name)
    print(f"{len(kept)} files kept, with {len(covered)} of the {len(set().union(*edges.values()))} edges found")


if __name__ == "__main__":
    main()
