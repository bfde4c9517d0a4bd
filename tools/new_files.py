"""Lists the files that came after the first release. They get stricter checks than the older files."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
BASELINE = "46523cfe304a0dcf64d52a99d66b2cd3fba252b4"
RENAMES = ["--find-renames", "-l0", "--diff-filter=R", "--name-status"]


def git(command: str, *arguments: str, index: Path) -> list[str]:
    """Runs a command with another index than the developer's, and returns the fields of its output."""
    environment = {**os.environ, "GIT_INDEX_FILE": str(index)}
    output = subprocess.check_output(["git", command, *arguments], cwd=ROOT, env=environment, text=True)
    return [field for field in output.split("\0") if field]


def new_files() -> list[Path]:
    """Returns paths relative to ROOT. An uncommitted file counts, and a moved file does not."""
    if subprocess.run(["git", "cat-file", "-e", BASELINE], cwd=ROOT, capture_output=True).returncode != 0:
        sys.exit(f"This check needs the commit {BASELINE[:8]}. In a shallow clone, run: git fetch --unshallow")
    with tempfile.TemporaryDirectory() as folder:
        index = Path(folder, "index")
        # Git finds a rename only among the files of its index, so the untracked files enter a copy.
        own_index = subprocess.check_output(["git", "rev-parse", "--git-path", "index"], cwd=ROOT, text=True)
        shutil.copy2(ROOT / own_index.strip(), index)
        git("add", "--all", "--intent-to-add", index=index)
        present = set(git("ls-files", "-z", index=index))
        old = set(git("ls-tree", "-z", "-r", "--name-only", BASELINE, index=index))
        # Each commit counts by itself, so a moved file stays old however much it changes later.
        history = ["--reverse", "--topo-order", "--format=", f"{BASELINE}..HEAD"]
        renames = git("log", "-z", *RENAMES, *history, index=index) + git("diff", "-z", *RENAMES, "HEAD", index=index)
    for source, target in zip(renames[1::3], renames[2::3]):
        if source in old:
            old.remove(source)
            old.add(target)
    return [Path(name) for name in sorted(present - old) if (ROOT / name).is_file()]
