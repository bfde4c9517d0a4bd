#!/usr/bin/env python3
"""Runs ruff on all new Python files, and mypy on those outside the tests. tools/new_files.py says what is new."""

import os
import subprocess
import sys
from pathlib import Path

from new_files import ROOT, new_files

# Benchmarks and tools add these folders to sys.path.
IMPORT_PATH = "bench:tests:tests/python"


def is_python(path: Path) -> bool:
    with open(ROOT / path, "rb") as file:
        first_line = file.readline(200)
    return path.suffix == ".py" or (first_line.startswith(b"#!") and b"python" in first_line)


def passes(tool: str, *arguments: str | Path) -> bool:
    environment = {**os.environ, "MYPYPATH": IMPORT_PATH}
    return subprocess.run([ROOT / ".venv/bin" / tool, *arguments], cwd=ROOT, env=environment).returncode == 0


def main() -> int:
    files = [path for path in new_files() if is_python(path)]
    results = []
    if files:  # By itself, ruff finds no program whose name lacks the ending .py.
        results += [passes("ruff", "check", "--quiet", *files), passes("ruff", "format", "--check", "--quiet", *files)]
    # A plain `mypy` checks the whole package.
    sources = [
        path for path in files if not path.is_relative_to("tests") and not path.is_relative_to("python/paceline")
    ]
    # Scripts in different folders may have the same name, which one run of mypy refuses.
    for folder in sorted({path.parent for path in sources}):
        scripts = [path for path in sources if path.parent == folder]
        results.append(passes("mypy", "--scripts-are-modules", "--no-error-summary", *scripts))
    print(f"new Python: {len(files)} files {'passed' if all(results) else 'checked, with findings'}")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
