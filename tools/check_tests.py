#!/usr/bin/env python3
"""Finds tests that nothing runs: outside every module, in a file that pytest ignores, or switched off.

tools/check_tests.py             exits 1 and names each
"""

import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
OFF = re.compile(r"\b(GTEST_SKIP|DISABLED_\w+)|pytest\.mark\.(skip|xfail)|pytest\.(skip|xfail|importorskip)")


def is_built(root, path):
    """The module in paceline/FOLDER builds the tests below it, and the fuzzers in tests/fuzz/FOLDER."""
    if path.name.endswith("_test.cc"):
        folders = [up for up in path.parents if up.is_relative_to(root)]
    elif path.is_relative_to(root / "tests/fuzz"):
        folders = [root / "paceline" / path.parent.relative_to(root / "tests/fuzz")]
    else:
        return False
    lists = [folder / "CMakeLists.txt" for folder in folders if (folder / "CMakeLists.txt").exists()]
    return bool(lists) and "paceline_module(" in lists[0].read_text()


def problems(root):
    sources = sorted(path for folder in ("paceline", "tests") for path in (root / folder).rglob("*"))
    for path in sources:
        if path.name.endswith(("_test.cc", "_fuzz.cc", "_fuzz_target.h")) and not is_built(root, path):
            yield f"{path.relative_to(root)}: no paceline_module() builds it"
    for path in sorted((root / "tests").rglob("*.py")):
        if not path.name.startswith("test_") and re.search(r"^def test_", path.read_text(), re.M):
            yield f"{path.relative_to(root)}: pytest collects only files whose names begin with test_"
    for path in sources:
        if path.suffix not in {".cc", ".py"}:
            continue
        for number, line in enumerate(path.read_text().splitlines(), 1):
            if OFF.search(line):
                yield f"{path.relative_to(root)}:{number}: a test that is switched off"


def main():
    root = pathlib.Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT
    found = list(problems(root))
    print("\n".join(found) if found else "tests: each is run by something")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
