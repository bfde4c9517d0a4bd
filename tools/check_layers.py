#!/usr/bin/env python3
"""Checks the source layout of ARCHITECTURE.md: who may include whom, and each folder's namespace.

tools/check_layers.py            exits 1 and names each line that breaks a rule
"""

import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent

ALGORITHMS = {"sync", "optim", "compression"}
PURE = ALGORITHMS | {"kernels", "base", "processing", "protocol", "core"}
LIVE = PURE | {"parameter_server", "cluster", "os", "net", "store", "cuda", "monitoring/report", "runtime"}
# The roles see them only through parameter_server/push/codes.h.
CODES = {"coding", "parameter_server/push/coded"}
MAY_INCLUDE = {
    "kernels": set(),
    "base": {"kernels"},
    "processing": {"kernels", "base"},
    "paceline": set(),  # The public header worker.h needs only the standard library.
    **{folder: {"base"} for folder in ("sync", "coding", "protocol")},
    **{folder: {"kernels", "base", "processing"} for folder in ("optim", "compression")},
    "core": PURE,
    "audit": PURE,
    # Neither engine includes the other.
    "parameter_server": PURE,
    "parameter_server/push/coded": PURE | CODES | {"parameter_server"},
    "lockstep": PURE | {"audit"},
    "cluster": PURE,
    "sim": PURE | CODES | {"parameter_server", "lockstep", "cluster"},
    "os": {"base"},
    "net": {"base", "protocol", "os"},
    "store": PURE | {"os", "net", "parameter_server", "cluster"},
    "cuda": {"kernels", "base", "processing", "os", "store"},
    "monitoring/report": PURE | {"os", "store", "lockstep"},
    "monitoring/dashboard": PURE | {"monitoring/report"},
    "monitoring/server": LIVE | {"monitoring/dashboard"},
    "runtime": LIVE | CODES | {"lockstep"},
    "trainers": LIVE | {"lockstep"},
    "python_bridge": LIVE | {"lockstep"},
    "launch": LIVE | {"monitoring/dashboard", "monitoring/server", "trainers"} | CODES,
    "cli": LIVE | {"launch", "monitoring/dashboard", "monitoring/server", "trainers"} | CODES,
    "experiments": LIVE | {"monitoring/dashboard", "trainers", "launch", "cli", "sim", "lockstep"} | CODES,
}
TORCH = re.compile(r'#include\s*[<"](torch|ATen|c10)/')
OURS = re.compile(r'#include\s*"((?:paceline|tests)/[a-z_/]+)/')
# Test code has the layer of the folder that it serves: tests/fuzz/net has that of paceline/net.
TREES = ("paceline", "tests/fixtures", "tests/fuzz", "tests/sim")
TREE_PREFIX = re.compile(r"^(paceline|tests/fixtures|tests/fuzz|tests)/")
# LibTorch's wheel carries its own protobuf and fmt: a file that sees it sees neither of Debian's.
FORBIDDEN_IN_TRAIN = re.compile(r'#include\s*[<"](fmt|google/protobuf)/')
# Only os/ and tests call the operating system, so that a port to another one changes only os/.
SYSTEM = re.compile(
    r'#include\s*<((sys|linux|net|netinet|arpa)/|(unistd|fcntl|poll|signal|termios|netdb|ifaddrs|malloc|pthread|dlfcn)\.h)|"/(proc|sys)/'
)
TEST_SUPPORT = re.compile(r"(.*_test\.cc|test_.*\.h|testing\.h|raw_socket\.h)")
# nlohmann's parser has no limits. Only base/json.cc and tests may call it.
RAW_JSON_PARSER = re.compile(r"[jJ]son::(parse|sax_parse|accept)\(")
NAMESPACE = re.compile(r"^namespace (paceline[\w:]*) \{", re.M)
# All other folders have the namespace of their top-level folder's name.
OWN_NAMESPACE = {"base": "paceline", "worker.h": "paceline::worker", "trainers/custom": "paceline::worker"}


def layer_of(folder):
    """The longest entry of the table that contains this folder."""
    folder = TREE_PREFIX.sub("", folder)
    return max((name for name in MAY_INCLUDE if f"{folder}/".startswith(f"{name}/")), key=len, default=folder)


def namespace_problems(name, text):
    """Checks a file's last namespace. Those before it have forward declarations, or overloads for foreign types."""
    place = name.relative_to("paceline")
    exceptions = (namespace for where, namespace in OWN_NAMESPACE.items() if place.is_relative_to(where))
    expected = next(exceptions, f"paceline::{place.parts[0]}")
    for found in NAMESPACE.findall(text)[-1:]:
        if not f"{found}::".startswith(f"{expected}::"):
            yield f"{name}: expected the namespace {expected}, got {found}"


def problems(root):
    for path in sorted(path for tree in TREES for path in (root / tree).rglob("*")):
        if path.suffix not in {".h", ".cc"}:
            continue
        folder = layer_of(path.parent.relative_to(root).as_posix())
        sees_torch = path.parent.name == "libtorch"
        name = path.relative_to(root)
        is_product = name.parts[0] == "paceline" and not path.stem.endswith("_test")
        may_parse_json = name.as_posix() == "paceline/base/json.cc" or path.name.endswith("_test.cc")
        if folder not in MAY_INCLUDE:
            yield f"{name}: folder {folder} is not in the table"
            continue
        text = path.read_text()
        if name.parts[0] == "paceline":
            yield from namespace_problems(name, text)
        for number, line in enumerate(text.splitlines(), 1):
            if folder != "os" and SYSTEM.search(line) and not TEST_SUPPORT.fullmatch(path.name):
                yield f"{name}:{number}: only os/ may call the operating system"
            if ours := OURS.match(line):
                if is_product and ours.group(1).startswith("tests/"):
                    yield f"{name}:{number}: only tests may include tests/"
                other = layer_of(ours.group(1))
                if other != folder and other not in MAY_INCLUDE[folder]:
                    yield f"{name}:{number}: {folder} may not include {other}"
            if RAW_JSON_PARSER.search(line) and not may_parse_json:
                yield f"{name}:{number}: parse JSON with parse_json() of base/json.h, which has limits"
            if TORCH.match(line) and not sees_torch:
                yield f"{name}:{number}: LibTorch is seen by trainers/libtorch/ alone"
            if sees_torch and FORBIDDEN_IN_TRAIN.match(line):
                yield f"{name}:{number}: trainers/libtorch/ may not see Debian's fmt or protobuf"


def main():
    root = pathlib.Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT
    found = list(problems(root))
    print("\n".join(found) if found else "layers and namespaces: kept")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
