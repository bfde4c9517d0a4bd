"""A build without its libraries names all of them in one message, from the list that tools/setup reads too."""

import os
import pathlib
import re
import shutil
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
ROWS = [line.split() for line in (ROOT / "cmake/dependencies.txt").read_text().splitlines() if line[0] != "#"]
DEBIAN, CONDA = 2, 3
# Ubuntu 22.04 has no package of toml++.
UNPACKAGED = (
    {"libtomlplusplus-dev", "tomlplusplus"} if "jammy" in pathlib.Path("/etc/os-release").read_text() else set()
)


def packages(column, *groups):
    return {package for row in ROWS if row[1] in groups for package in row[column].split(",")}


def suggested_packages(build, *options, **environment):
    """Configures a build that must fail, and returns the packages of its apt command and of its conda command."""
    command = ["cmake", "-G", "Ninja", "-S", ROOT, "-B", build, *options]
    result = subprocess.run(command, env=os.environ | environment, capture_output=True, text=True)
    assert result.returncode == 1 and result.stderr.count("CMake ") == 1, result.stderr
    (apt,) = re.findall(r"apt-get install -y (.*)", result.stderr)
    (conda,) = re.findall(r"conda install -c conda-forge (.*)", result.stderr)
    return set(apt.split()), set(conda.split())


def test_a_bare_system_gets_the_whole_list(tmp_path):
    empty_root = [f"-DCMAKE_FIND_ROOT_PATH={tmp_path}", "-DCMAKE_FIND_ROOT_PATH_MODE_INCLUDE=ONLY"]
    options = ["-DPACELINE_PYTHON=ON", "-DCMAKE_DISABLE_FIND_PACKAGE_Python=ON", "-DBUILD_TESTING=ON"]
    apt, conda = suggested_packages(tmp_path, *empty_root, *options, CXX="no-such-compiler")
    assert apt == packages(DEBIAN, "build", "python", "test") - UNPACKAGED
    assert conda == packages(CONDA, "build", "python", "test") - UNPACKAGED


def test_apt_installs_only_the_missing_libraries_and_conda_all(tmp_path):
    apt, conda = suggested_packages(
        tmp_path, *(f"-DCMAKE_DISABLE_FIND_PACKAGE_{name}=ON" for name in ("CLI11", "JPEG"))
    )
    assert apt == {"libcli11-dev", "libjpeg-dev"}
    assert conda == packages(CONDA, "build") - UNPACKAGED


def test_the_algorithms_alone_ask_for_two_libraries(tmp_path):
    apt, _ = suggested_packages(tmp_path, "-DPACELINE_RUNTIME=OFF", CXX="no-such-compiler")
    assert apt == {"g++", "libexpected-dev", "libeigen3-dev"}


def test_setup_asks_for_the_listed_packages(tmp_path):
    # Without apt and dpkg, tools/setup installs nothing, and names every package.
    for program in ("bash", "dirname", "grep", "awk", "id", "sort", "fold", "sed", "cat"):
        (tmp_path / program).symlink_to(shutil.which(program))
    result = subprocess.run([ROOT / "tools/setup", "test-cpp"], env={"PATH": tmp_path}, capture_output=True, text=True)
    assert result.returncode == 5, result.stderr
    # It keeps a Boost that is installed.
    assert packages(DEBIAN, "build", "test") - set(result.stderr.split()) <= {"libboost-dev", *UNPACKAGED}


def test_the_conda_environment_has_the_listed_packages():
    dependencies = (ROOT / "environment.yml").read_text().partition("dependencies:")[2]
    libraries = dependencies.partition("cmake/dependencies.txt")[2]
    assert set(re.findall(r"^  - (\S+)", libraries, re.M)) == packages(CONDA, "build")
