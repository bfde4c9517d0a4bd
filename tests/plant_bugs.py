#!/usr/bin/env python3
"""Plants bugs in one source file, one at a time, and shows those that no unit test finds.

    tests/plant_bugs.py paceline/sync/ssp.cc              30 bugs, drawn at random
    tests/plant_bugs.py paceline/sync/ssp.cc --all

A bug is a slip: `<` for `<=`, a missing statement. Each is built into the folder's own test program, in a
copy of the tree, so that the checkout stays as it is. Some bugs change nothing, and no test can find them.
The exit code is the number of bugs that were not found, at most 100.
"""

import argparse
import pathlib
import random
import re
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[1]
SWAPS = [
    (" < ", " <= "),
    (" > ", " >= "),
    (" == ", " != "),
    (" && ", " || "),
    (" + ", " - "),
    ("++", "--"),
    ("std::min(", "std::max("),
    ("return true;", "return false;"),
    ("std::exchange(", "std::as_const("),
]
STATEMENT = re.compile(r"^ +(?!return|using|const|case|break)[\w.\[\]()>-]+( [-+]?= .*|\(.*\)|\+\+);\n$")


def bugs_in(lines):
    """(line number, what stands there instead)"""
    for number, line in enumerate(lines):
        if line.lstrip().startswith(("//", "#")):
            continue
        if STATEMENT.match(line):
            yield number, "\n"
        for one, other in SWAPS + [(b, a) for a, b in SWAPS[:-1]]:
            if one in line:
                yield number, line.replace(one, other, 1)


def test(tree, folder):
    """By what the bug is found; empty: by nothing."""
    build = ["cmake", "--build", tree / "build", "--target", f"{folder}_test"]
    if subprocess.run(build, capture_output=True, check=False).returncode != 0:
        return "the compiler"
    program = tree / f"build/bin/{folder}_test"
    try:
        done = subprocess.run(
            [program, "--gtest_brief=1", "--gtest_fail_fast"],
            cwd=tree,
            timeout=120,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
        )
    except subprocess.TimeoutExpired:
        return "the time limit"
    failed = re.search(r"FAILED  \] (\S+)", done.stdout)
    return "" if done.returncode == 0 else failed.group(1) if failed else "a crash"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=pathlib.Path, help="paceline/FOLDER/NAME.cc or .h")
    parser.add_argument("--all", action="store_true", help="every bug instead of 30")
    arguments = parser.parse_args()
    name = arguments.file.resolve().relative_to(ROOT)
    lists = next(up / "CMakeLists.txt" for up in (ROOT / name).parents if (up / "CMakeLists.txt").exists())
    folder = (
        "sim" if name.is_relative_to("tests/sim") else re.search(r"paceline_module\((\w+)", lists.read_text()).group(1)
    )
    with tempfile.TemporaryDirectory() as temporary:
        tree = pathlib.Path(temporary)
        subprocess.run(
            f"git ls-files -z --deduplicate | xargs -0 cp --parents -t '{tree}' 2>/dev/null",
            shell=True,
            cwd=ROOT,
            check=False,
        )
        subprocess.run(
            [
                "cmake",
                "-G",
                "Ninja",
                "-S",
                tree,
                "-B",
                tree / "build",
                "-DBUILD_TESTING=ON",
                "-DCMAKE_BUILD_TYPE=Debug",
                "-DCMAKE_CXX_FLAGS_DEBUG=-O1 -w",
            ],
            check=True,
            capture_output=True,
        )
        if by := test(tree, folder):
            sys.exit(f"the tree as it is does not pass {folder}_test: {by}")
        lines = (tree / name).read_text().splitlines(keepends=True)
        bugs = list(bugs_in(lines))
        if not arguments.all:
            bugs = sorted(random.sample(bugs, min(30, len(bugs))))
        missed = 0
        for number, planted in bugs:
            (tree / name).write_text("".join([*lines[:number], planted, *lines[number + 1 :]]))
            by = test(tree, folder)
            missed += not by
            print(
                f"{f'found by {by}' if by else 'MISSED'}: {name}:{number + 1}: "
                f"{lines[number].strip()}  ->  {planted.strip() or 'nothing'}",
                flush=True,
            )
    print(f"{len(bugs) - missed} of {len(bugs)} found")
    return min(missed, 100)


if __name__ == "__main__":
    sys.exit(main())
