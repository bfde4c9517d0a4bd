#!/usr/bin/env python3
"""Finds tests that nothing runs: outside every module, in a file that pytest ignores, or switched off.

    tools/check_tests.py             exits 1 and names each
"""

import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
OFF = re.compile(r"\b(GTEST_SKIP|DISABLED_\w+)|pytest\.mark\.(skip|xfail)|pytest\.(skip|xfail|importorskip)")


def problems(root):
    for pattern in ("*_test.cc", "*_fuzz.cc", "*_fuzz_target.h"):
        for path in sorted((root / "paceline").rglob(pattern)):
            lists = [up / "CMakeLists.txt" for up in path.parents if up.is_relative_to(root) and (up / "CMakeLists.txt").exists()]
            if not lists or "paceline_module(" not in lists[0].read_text():
                yield f"{path.relative_to(root)}: no paceline_module() builds its folder"
    for path in sorted((root / "tests").rglob("*.py")):
        if not path.name.startswith("test_") and re.search(r"^def test_", path.read_text(), re.M):
            yield f"{path.relative_to(root)}: pytest collects only files whose names begin with test_"
    for folder in ("paceline", "tests"):
        for path in sorted((root / folder).rglob("*")):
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
