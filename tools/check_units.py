#!/usr/bin/env python3
"""Finds a private function whose name another file of the same module uses too.

    tools/check_units.py             exits 1 and names each

The build compiles a module as one unit. There the two functions become overloads, and a call may
silently reach the one of the other file. The compiler reports other clashes of names by itself.
"""

import collections
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
RAW_STRING = re.compile(r'R"(\w*)\(.*?\)\1"', re.S)
UNNAMED = re.compile(r"^namespace \{$.*?^\}  // namespace$", re.M | re.S)
# clang-format starts a free function in the first column.
FUNCTION = re.compile(r"^(?!using|static_assert)[a-zA-Z\[][^=({\n]* ([a-z_][a-z_0-9]*)\(", re.M)


def problems(root):
    files = collections.defaultdict(list)  # (module, name): the files that have such a function
    private = set()
    for path in sorted(
        [*(root / "paceline").rglob("*.cc"), *(root / "tests/sim").rglob("*.cc"), *(root / "python").glob("*.cc")]
    ):
        if path.name.endswith("_test.cc"):
            continue
        module = next((up for up in path.parents if (up / "CMakeLists.txt").exists()), root)
        text = RAW_STRING.sub("", path.read_text())
        for name in set(FUNCTION.findall(text)):
            files[module, name].append(str(path.relative_to(root)))
        private |= {(module, name) for block in UNNAMED.findall(text) for name in FUNCTION.findall(block)}
    for module, name in sorted(private):
        if len(files[module, name]) > 1:
            yield f"{' and '.join(files[module, name])} each have a function {name}(); rename one, or share it"


def main():
    found = list(problems(pathlib.Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT))
    print("\n".join(found) if found else "units: no private name is used twice")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
