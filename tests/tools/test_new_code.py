"""New files get clang-tidy, ruff and mypy, and older files do not. Each test has a small repository with our tools."""

import json
import pathlib
import re
import shutil
import subprocess
import sys

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
TOOLS = [
    "tools/new_files.py",
    "tools/tidy",
    "tools/check_new_python.py",
    ".clang-tidy",
    "pyproject.toml",
    ".gitignore",
]
PRESET = {"name": "clang", "generator": "Ninja", "binaryDir": "build/clang"}
PROJECT = """
cmake_minimum_required(VERSION 3.25)
project(Small LANGUAGES CXX)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
add_library(old paceline/old.cc)
target_include_directories(old PRIVATE ${PROJECT_SOURCE_DIR})
target_include_directories(old SYSTEM PRIVATE library)
target_compile_options(old PRIVATE -Wshadow -Werror)
"""
SHADOW = "inline int shadow(int n) {\n  { int n = 0; return n; }\n}\n"
UNTYPED = "def double(number):\n    return 2 * number\n"


def bugprone(name):
    return f"inline double {name}(int count) {{ return 1.5 * (count / 2); }}\n"


class Repository:
    def __init__(self, root):
        self.root = root

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def git(self, *words):
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        return subprocess.check_output(["git", *identity, *words], cwd=self.root, text=True).strip()

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--message", "Change")

    def run(self, *words):
        return subprocess.run([sys.executable, *words], cwd=self.root, capture_output=True, text=True)

    def new_files(self):
        result = self.run("-c", "from tools.new_files import new_files; print(*new_files(), sep='\\n')")
        assert result.returncode == 0, result.stderr
        return result.stdout.strip().splitlines()

    def findings(self, *words):
        """Returns the file and the check of each error."""
        result = self.run(*words)
        found = set(
            re.findall(r"^(\S+?):[\d:]+ error: .*\[([\w-]+)", result.stdout.replace(f"{self.root}/", ""), re.M)
        )
        assert result.returncode == (1 if found else 0) and not result.stderr, result.stdout + result.stderr
        return found


@pytest.fixture
def repository(tmp_path):
    repository = Repository(tmp_path / "c++ (clone)")
    for name in TOOLS:
        repository.write(name, (ROOT / name).read_text())
    (repository.root / ".venv").symlink_to(sys.prefix)
    repository.write("CMakePresets.json", json.dumps({"version": 6, "configurePresets": [PRESET]}))
    repository.write("CMakeLists.txt", PROJECT)
    repository.write("library/library.h", "#pragma once\n")
    repository.write("paceline/old.h", "#pragma once\n" + bugprone("old_header") + SHADOW)
    repository.write("paceline/old.cc", bugprone("old_source"))
    repository.write("bench/old.py", UNTYPED)
    repository.git("init")
    repository.commit()
    baseline = f'BASELINE = "{repository.git("rev-parse", "HEAD")}"'
    repository.write(TOOLS[0], re.sub(r'BASELINE = "\w+"', baseline, (ROOT / TOOLS[0]).read_text()))
    repository.commit()
    return repository


def test_committed_staged_and_untracked_files_are_new(repository):
    repository.write("committed.cc", "a\n")
    repository.write("deleted.cc", "b\n")
    repository.commit()
    (repository.root / "deleted.cc").unlink()
    repository.write("staged.h", "c\n")
    repository.git("add", "staged.h")
    repository.write("untracked ü.py", "d\n")
    repository.write("build/ignored.cc", "e\n")
    repository.write("paceline/old.cc", "changed\n")
    status = repository.git("status", "--short")
    assert repository.new_files() == ["committed.cc", "staged.h", "untracked ü.py"]
    assert repository.git("status", "--short") == status


def test_a_moved_file_keeps_its_age(repository):
    repository.git("mv", "paceline/old.cc", "paceline/moved.cc")
    repository.write("new.cc", "int fresh();\n")
    repository.commit()
    repository.git("mv", "paceline/moved.cc", "paceline/moved_again.cc")
    repository.git("mv", "new.cc", "still_new.cc")
    repository.commit()
    repository.write("paceline/moved_again.cc", "rewritten\n")
    repository.write("paceline/old.cc", "another file with the old name\n")
    repository.commit()
    shutil.move(repository.root / "bench/old.py", repository.root / "bench/moved_without_git.py")
    assert repository.new_files() == ["paceline/old.cc", "still_new.cc"]


@pytest.mark.parametrize("tool", ["tools/tidy", "tools/check_new_python.py"])
def test_a_shallow_clone_fails_instead_of_checking_nothing(repository, tmp_path, tool):
    repository.git("clone", "--quiet", "--depth=1", repository.root.as_uri(), tmp_path / "shallow")
    result = Repository(tmp_path / "shallow").run(tool)
    assert result.returncode == 1 and "git fetch --unshallow" in result.stderr


@pytest.mark.full
def test_tidy_reports_each_kind_of_new_file_and_no_old_file(repository):
    includes = '#include <library.h>\n#include "paceline/old.h"\n'
    repository.write("paceline/clean.cc", includes)
    assert repository.findings("tools/tidy") == set()

    files = {
        "paceline/new.cc": '#include "paceline/included.h"\n#if 0\n#include "paceline/alone.h"\n#endif\n',
        "paceline/included.h": "#pragma once\n",
        "paceline/alone.h": "#pragma once\n",
        "paceline/new_test.cc": "",
        "examples/own/worker.cc": '#include "beside.h"\n',
        "examples/own/beside.h": "#pragma once\n",
    }
    for name, text in files.items():
        repository.write(name, text + includes + bugprone(pathlib.Path(name).stem + "_mean"))
    repository.write("paceline/warning.cc", SHADOW)
    expected = {(name, "bugprone-integer-division") for name in files}
    assert repository.findings("tools/tidy") == expected | {("paceline/warning.cc", "clang-diagnostic-shadow")}
    assert repository.findings("tools/tidy", "paceline/old.cc") == {("paceline/old.cc", "bugprone-integer-division")}


@pytest.mark.full
def test_tidy_finds_one_fault_among_neighbours_and_allows_them_the_same_names(repository):
    for name in ("first", "second"):
        repository.write(f"paceline/module/{name}.cc", "inline int same_name() { return 1; }\n")
    assert repository.findings("tools/tidy") == set()

    repository.write("paceline/module/second.cc", bugprone("mean"))
    assert repository.findings("tools/tidy") == {("paceline/module/second.cc", "bugprone-integer-division")}


@pytest.mark.full
def test_mypy_reports_new_sources_but_no_tests_and_no_old_files(repository):
    repository.write("bench/speed/caller.py", "import old\n\nprint(old.double(1))\n")
    repository.write("tests/test_new.py", UNTYPED)
    sources = {
        "bench/new.py": "",
        "examples/new.py": "# The name exists twice.\n",
        "tools/program": "#!/usr/bin/env python3\n",
    }
    for name, text in sources.items():
        repository.write(name, text + UNTYPED)
    assert repository.findings("tools/check_new_python.py") == {(name, "no-untyped-def") for name in sources}


@pytest.mark.full
def test_ruff_reads_a_program_without_the_ending_py(repository):
    repository.write("tests/program", "#!/usr/bin/env python3\nimport os\n")
    result = repository.run("tools/check_new_python.py")
    assert result.returncode == 1 and "F401" in result.stdout
