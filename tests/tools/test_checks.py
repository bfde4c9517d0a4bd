"""The checks of tools/ find what they are for, and the tree passes them."""

import os
import pathlib
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]


def run(tool, *arguments):
    return subprocess.run(
        [sys.executable, ROOT / "tools" / tool, *map(str, arguments)],
        capture_output=True,
        text=True,
        check=False,
    )


def plant(root, name, text):
    path = root / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def test_the_tree_keeps_its_layers():
    result = run("check_layers.py")
    assert result.returncode == 0, result.stdout


def test_a_sibling_torch_and_an_upward_include_are_found(tmp_path):
    plant(tmp_path, "paceline/sync/a.h", '#include "paceline/optim/optimizer.h"\n')
    plant(tmp_path, "paceline/base/b.h", '#include "paceline/core/io.h"\n')
    plant(tmp_path, "paceline/runtime/c.cc", "#include <torch/torch.h>\n")
    plant(tmp_path, "paceline/trainers/libtorch/d.cc", "#include <fmt/format.h>\n")
    plant(tmp_path, "paceline/misc/e.cc", "\n")
    result = run("check_layers.py", tmp_path)
    assert result.returncode == 1
    assert len(result.stdout.splitlines()) == 5, result.stdout


def test_fixtures_keep_the_layers_and_stay_out_of_the_product(tmp_path):
    for name in ["paceline/core/a.cc", "paceline/core/a_test.cc", "tests/fuzz/base/b_fuzz.cc"]:
        plant(tmp_path, name, '#include "tests/fixtures/core/testing.h"\n')
    assert run("check_layers.py", tmp_path).stdout.splitlines() == [
        "paceline/core/a.cc:1: only tests may include tests/",
        "tests/fuzz/base/b_fuzz.cc:1: base may not include core",
    ]


def test_a_namespace_with_another_name_than_its_folder_is_found(tmp_path):
    plant(tmp_path, "paceline/cluster/a.h", "namespace paceline::core::agent {\n}\n")
    plant(tmp_path, "paceline/cluster/b.h", "namespace paceline::core {\n}\nnamespace paceline::cluster {\n}\n")
    plant(tmp_path, "paceline/monitoring/report/c.h", "namespace paceline::monitoring {\n}\n")
    plant(tmp_path, "paceline/sim/d.h", "namespace paceline::simulator {\n}\n")
    assert run("check_layers.py", tmp_path).stdout.splitlines() == [
        "paceline/cluster/a.h: expected the namespace paceline::cluster, got paceline::core::agent",
        "paceline/sim/d.h: expected the namespace paceline::sim, got paceline::simulator",
    ]


def test_a_json_parser_without_limits_is_found(tmp_path):
    plant(tmp_path, "paceline/runtime/a.cc", "const auto value = Json::parse(text);\n")
    result = run("check_layers.py", tmp_path)
    assert result.returncode == 1 and "parse_json" in result.stdout


def test_the_tree_uses_no_private_name_twice():
    result = run("check_units.py")
    assert result.returncode == 0, result.stdout


def test_functions_that_would_become_overloads_are_found(tmp_path):
    for name, parameter in [
        ("experiments/a.cc", "const char*"),
        ("experiments/b.cc", "std::string"),
        ("cli/c.cc", "int"),
    ]:
        plant(tmp_path, f"paceline/{name}", f"namespace {{\nStatus wrong({parameter} what) {{}}\n}}  // namespace\n")
    plant(tmp_path, "paceline/experiments/CMakeLists.txt", "")
    result = run("check_units.py", tmp_path)
    assert result.returncode == 1
    assert result.stdout.startswith(
        "paceline/experiments/a.cc and paceline/experiments/b.cc each have a function wrong()"
    )


def test_every_test_of_the_tree_is_run():
    result = run("check_tests.py")
    assert result.returncode == 0, result.stdout


def test_a_test_that_nothing_runs_is_found(tmp_path):
    plant(tmp_path, "paceline/sync/CMakeLists.txt", "paceline_module(sync)\n")
    plant(tmp_path, "paceline/sync/a_test.cc", "")
    plant(tmp_path, "paceline/sync/b_test.cc", "TEST(X, DISABLED_" + "Y) {}\n")
    plant(tmp_path, "paceline/coding/c_test.cc", "")
    plant(tmp_path, "tests/e2e/scripts.py", "def test_a(): pass\n")
    result = run("check_tests.py", tmp_path)
    assert result.returncode == 1
    assert len(result.stdout.splitlines()) == 3, result.stdout


def test_a_fuzzer_that_nothing_builds_is_found(tmp_path):
    plant(tmp_path, "paceline/net/CMakeLists.txt", "paceline_module(net)\n")
    misplaced = ["paceline/net/a_fuzz.cc", "tests/fuzz/b_fuzz_target.h"]
    for name in [*misplaced, "tests/fuzz/net/c_fuzz.cc"]:
        plant(tmp_path, name, "")
    assert [line.split(":")[0] for line in run("check_tests.py", tmp_path).stdout.splitlines()] == misplaced


def test_an_impure_symbol_is_found(tmp_path):
    archive = tmp_path / "paceline/sync" / "libpaceline_sync.a"
    plant(
        tmp_path,
        "a.cc",
        "#include <chrono>\nlong t() { return std::chrono::steady_clock::now().time_since_epoch().count(); }\n",
    )
    archive.parent.mkdir(parents=True)
    subprocess.run(["g++", "-c", tmp_path / "a.cc", "-o", tmp_path / "a.o"], check=True)
    subprocess.run(["ar", "rcs", archive, tmp_path / "a.o"], check=True)
    result = run("check_purity.py", tmp_path)
    assert result.returncode == 1
    assert "steady_clock::now" in result.stdout


def test_purity_of_nothing_is_an_error(tmp_path):
    assert run("check_purity.py", tmp_path).returncode == 2


def test_programs_can_be_started_as_the_docs_say():
    files = [
        path for folder in ["bench", "examples", "tools"] for path in (ROOT / folder).rglob("*") if path.is_file()
    ]
    programs = [path for path in files if path.read_bytes()[:2] == b"#!"]
    assert len(programs) > 10
    assert [path for path in programs if not os.access(path, os.X_OK)] == []
