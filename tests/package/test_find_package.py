"""A project outside the tree uses Paceline's libraries, through find_package or add_subdirectory."""

import json
import re
import shutil
import subprocess
import sys

import pytest
from conftest import BUILD, DEADLINE, ROOT, wait_for
from safetensors.numpy import load_file

pytestmark = pytest.mark.full

EXAMPLE = ROOT / "examples/library"
PAGE = (ROOT / "docs/how-to/cpp-library.md").read_text()
NO_LIBRARIES = [
    f"-DCMAKE_DISABLE_FIND_PACKAGE_{name}=ON"
    for name in ("OpenSSL", "ZLIB", "JPEG", "PNG", "nlohmann_json", "CLI11", "GTest")
]
NO_EIGEN = "-DCMAKE_DISABLE_FIND_PACKAGE_Eigen3=ON"
# This project has its own tests, an older standard, and targets whose names our own build uses too.
PARENT = f"""
cmake_minimum_required(VERSION 3.25)
project(Parent LANGUAGES CXX)
set(CMAKE_CXX_STANDARD 17)
include(CTest)
add_custom_target(unit_tests)
add_custom_target(programs)
add_subdirectory("{ROOT}" paceline)
add_executable(policy_and_code "{EXAMPLE}/policy_and_code.cc")
target_link_libraries(policy_and_code PRIVATE Paceline::sync Paceline::coding)
"""


def run(*command, cwd=None):
    result = subprocess.run([str(part) for part in command], cwd=cwd, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command}\n{result.stdout[-4000:]}\n{result.stderr[-4000:]}"
    return result.stdout


def check_example(project, build, *options):
    """Builds the example of the page, and compares its output with the page."""
    run("cmake", "-G", "Ninja", "-S", project, "-B", build, *options)
    run("cmake", "--build", build, "-j1")
    assert run(build / "policy_and_code") == "".join(re.findall(r"```text\n(.*?)```", PAGE, re.S))


@pytest.mark.nightly
def test_a_project_of_its_own_trains_its_own_model(tmp_path):
    prefix = tmp_path / "prefix"
    run("cmake", "--install", BUILD, "--prefix", prefix)

    project = tmp_path / "own_model"
    project.mkdir()
    for path in sorted((ROOT / "examples" / "own_model").iterdir()):
        if path.is_file():
            (project / path.name).write_text(path.read_text())
    run("cmake", "-G", "Ninja", "-B", "build", f"-DCMAKE_PREFIX_PATH={prefix}", cwd=project)
    run("cmake", "--build", "build", cwd=project)

    output = run(
        prefix / "bin" / "paceline",
        "train",
        "run.toml",
        "--json",
        "--set",
        "train.samples=60000",
        "--set",
        f"run.dir={tmp_path / 'runs'}",
        cwd=project,
    )
    summary = json.loads(output)
    assert summary["exit"] == "ok"
    assert summary["test_accuracy"] > 0.9
    assert summary["model"].endswith("my_worker")


def test_a_project_without_libtorch_trains_its_own_gradient_on_two_hosts(tmp_path, hosts):
    prefix, project = tmp_path / "prefix", tmp_path / "0"
    run("cmake", "--install", BUILD, "--prefix", prefix)
    shutil.copytree(ROOT / "examples/own_gradient", project)
    source = project / "worker.cc"
    check = (
        '  if (run.arguments != std::vector<std::string>{"--own", '
        '"a b"}) throw std::runtime_error("wrong arguments");\n'
    )
    source.write_text(source.read_text().replace("  char comma;", f"{check}  char comma;"))
    run("cmake", "-G", "Ninja", "-B", "build", f"-DCMAKE_PREFIX_PATH={prefix}", NO_EIGEN, cwd=project)
    run("cmake", "--build", "build", cwd=project)
    assert "TORCH" not in (project / "build/CMakeCache.txt").read_text()
    shutil.copytree(project, tmp_path / "1")

    paceline, inputs = prefix / "bin/paceline", ["--data", "points.csv", "--", "build/my_worker", "--own", "a b"]
    with pytest.raises(AssertionError, match="the program threw an exception: wrong arguments"):
        run(paceline, "train", "run.toml", *inputs[:-1], cwd=project)
    first = hosts.start(
        0, project, paceline, "train", "run.toml", "--open", "--min-machines", 2, "--sync", "bsp", *inputs
    )
    key = wait_for("an invitation", lambda: re.search(r"paceline join (\S+) ", (project / "err").read_text()))[1]
    hosts.run(1, paceline, "join", key, *inputs, cwd=tmp_path / "1")
    assert first.wait(DEADLINE) == 0, (project / "err").read_text()
    steps = json.loads((project / "runs/latest/summary.json").read_text())["steps"]
    assert len(steps) == 3 and min(steps) > 0
    assert load_file(project / "runs/latest/checkpoints/final.safetensors")["parameters"] == pytest.approx(
        [2, -3, 1], abs=0.01
    )


def test_the_click_model_sends_and_moves_only_the_rows_of_its_features(tmp_path):
    prefix, project = tmp_path / "prefix", tmp_path / "clicks"
    run("cmake", "--install", BUILD, "--prefix", prefix)
    shutil.copytree(ROOT / "examples/clicks", project)
    run("cmake", "-G", "Ninja", "-B", "build", f"-DCMAKE_PREFIX_PATH={prefix}", cwd=project)
    run("cmake", "--build", "build", cwd=project)
    (project / "clicks.txt").write_text(run(sys.executable, "make_clicks.py", cwd=project))

    def train(*settings):
        words = ["train", "run.toml", "--json", "--sync", "bsp", "--data", "clicks.txt", *settings]
        summary = json.loads(run(prefix / "bin/paceline", *words, "--", "build/click_worker", cwd=project))
        return summary, load_file(project / "runs/latest/checkpoints/final.safetensors")["features"]

    _, initial = train("--set=train.samples=512", "--set=optimizer.lr=1e-30")
    summary, trained = train()
    assert summary["test_loss"] < 0.56  # The click rates of the sites alone give 0.59.
    assert 1200 < (trained != initial).any(axis=1).sum() <= 1220, "the data has 1,220 features"
    min_rows = 350  # A batch has about 226 users, 144 ads and 20 sites.
    assert summary["bytes"]["pushed"] < 2 * sum(summary["steps"]) * min_rows * trained[0].nbytes


def test_a_project_of_its_own_brings_its_own_policy(tmp_path):
    prefix = tmp_path / "prefix"
    run("cmake", "--install", BUILD, "--prefix", prefix)
    run(
        "cmake",
        "-G",
        "Ninja",
        "-S",
        ROOT / "examples" / "policies",
        "-B",
        tmp_path / "own",
        f"-DCMAKE_PREFIX_PATH={prefix}",
    )
    run("cmake", "--build", tmp_path / "own")
    assert "the contract is kept" in run(tmp_path / "own" / "try_quorum")


def test_the_algorithms_of_a_whole_installation_need_no_other_library(tmp_path):
    run("cmake", "--install", BUILD, "--prefix", tmp_path / "prefix")
    options = [f"-DCMAKE_PREFIX_PATH={tmp_path / 'prefix'}", *NO_LIBRARIES, NO_EIGEN]
    check_example(EXAMPLE, tmp_path / "build", *options)
    assert "TORCH" not in (tmp_path / "build/CMakeCache.txt").read_text()
    with pytest.raises(AssertionError, match="components is missing: train"):
        run("cmake", "-G", "Ninja", "-S", ROOT / "examples/own_model", "-B", tmp_path / "own", *options)


@pytest.mark.nightly
def test_the_algorithms_build_inside_another_project_and_install_from_there(tmp_path):
    (tmp_path / "CMakeLists.txt").write_text(PARENT)
    build = tmp_path / "parent"
    check_example(tmp_path, build, "-DCMAKE_EXPORT_COMPILE_COMMANDS=ON", *NO_LIBRARIES)
    entries = json.loads((build / "compile_commands.json").read_text())
    (command,) = (entry["command"] for entry in entries if entry["file"].endswith("policy_and_code.cc"))
    assert re.findall(r" -[WwfOD]\S*", command) == []

    run("cmake", "--install", build, "--prefix", tmp_path / "prefix")
    check_example(EXAMPLE, tmp_path / "user", f"-DCMAKE_PREFIX_PATH={tmp_path / 'prefix'}", *NO_LIBRARIES, NO_EIGEN)


def test_the_algorithms_alone_are_three_libraries(tmp_path):
    run("cmake", "-G", "Ninja", "-S", ROOT, "-B", tmp_path, "-DPACELINE_RUNTIME=OFF", *NO_LIBRARIES)
    assert set(re.findall(r"libpaceline_(\w+)\.a", (tmp_path / "build.ninja").read_text())) == {
        "base",
        "sync",
        "coding",
    }
    assert "PACELINE_TORCH_INCLUDE" not in (tmp_path / "CMakeCache.txt").read_text()


def test_the_page_quotes_the_example():
    quoted = "".join(re.findall(r"```cpp\n(.*?)```", PAGE, re.S)).splitlines()
    source = (EXAMPLE / "policy_and_code.cc").read_text()
    assert quoted and [line for line in quoted if line not in source] == []
