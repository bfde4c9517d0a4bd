"""A host gets the first machine's packages. uv is real, the packages are tiny, and a local shell stands in for SSH."""

import concurrent.futures
import functools
import importlib.metadata
import pathlib
import shutil
import site
import subprocess
import sys
import zipfile

import pytest
from paceline._ssh import packages
from paceline._ssh.environment import Environment
from paceline._ssh.host import HostError
from paceline.errors import InvalidArgument
from uv import find_uv_bin


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def wheel(folder, name, version, needs=()):
    folder.mkdir(exist_ok=True)
    path, info = folder / f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"version = '{version}'\ndef main(): print(version)",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n" + "".join(f"Requires-Dist: {n}\n" for n in needs),
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name}-version = {name}:main\n",
    }
    with zipfile.ZipFile(path, "w") as archive:
        for file, text in files.items():
            archive.writestr(file, text)
        archive.writestr(f"{info}/RECORD", "".join(f"{file},,\n" for file in files))
    return path


class Host:
    def __init__(self, home):
        self.home, self.cache, self.said, self.sent = home, f"{home}/.cache/paceline", [], []
        write(home / ".config/uv/uv.toml", f'no-index = true\noffline = true\nfind-links = ["{home}/wheels"]')
        write(home / "bin/nvidia-smi", "exit 1")
        (home / "bin/python3").symlink_to(pathlib.Path(sys.executable).resolve())

    def run(self, script, *args, input=b"", seconds=60):
        env = {"HOME": str(self.home), "PATH": f"{self.home}/bin:/usr/bin:/bin"}
        done = subprocess.run(["bash", "-ec", script, "bash", *args], input=input, env=env, cwd=self.home, capture_output=True)
        if done.returncode:
            raise HostError(done.stderr.decode())
        return done.stdout.decode()

    def send(self, folder, names, to):
        self.sent += names
        shutil.copytree(folder, to)

    def say(self, text):
        self.said.append(text)

    def install(self, remote_python="", wheels=()):
        return Environment(remote_python, wheels, self.home.parent).install(self, f"{self.home}/work")


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path / "the host's home")


@pytest.fixture
def pip(tmp_path, monkeypatch):
    """Installs packages on the first machine."""
    folder = tmp_path / "first/lib/python{}.{}/site-packages".format(*sys.version_info)
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(importlib.metadata, "distributions", functools.partial(importlib.metadata.distributions, path=[str(folder)]))

    def install(*words):
        options = ["--no-index", "--no-cache", "--no-deps", "--no-build-isolation", "-f", tmp_path, "--prefix", tmp_path / "first"]
        subprocess.run([find_uv_bin(), "pip", "install", "--python", sys.executable, *options, *words], check=True)
        site.addsitedir(str(folder))
        return folder

    return install


def test_a_host_gets_the_same_versions_once_and_its_own_build_of_pytorch(tmp_path, host, pip):
    for name, version in [("torch", "2.0+cu130"), ("nvidia_cublas", "1"), ("plain", "1"), ("of_conda", "1")]:
        wheel(tmp_path, name, version)
    write(pip("torch", "nvidia_cublas", "plain", "of_conda") / "of_conda-1.dist-info/INSTALLER", "conda")
    wheel(host.home / "wheels", "torch", "2.0+cpu", needs=["plain>1"])
    wheel(host.home / "wheels", "plain", "2")
    with pytest.raises(HostError, match=r"(?s)plain==1.*--remote-python"):
        host.install()

    wheel(host.home / "wheels", "plain", "1", needs=["absent"])
    write(host.home / "bin/nvidia-smi", "exit 0")
    with pytest.raises(HostError, match="cannot use the GPU"):
        host.install()
    write(host.home / "bin/nvidia-smi", "#!/bin/sh\nkill -9 $PPID")  # This interrupts the build.
    with pytest.raises(HostError):
        host.install()
    write(host.home / "bin/nvidia-smi", "exit 1")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        words, others = pool.map(host.install, ["", ""])
    assert words == others
    assert sum("without of-conda==1" in line for line in host.said) == 1
    assert host.run('"$@" torch-version; "$@" plain-version', *words[:-1]).split() == ["2.0+cpu", "1"]

    host.said, host.sent = [], []
    assert (host.install(), host.said, host.sent) == (words, [], [])


def test_packages_from_no_index_arrive_without_their_secrets(tmp_path, host, pip):
    for name, folder in [("inside", tmp_path / "work"), ("outside", tmp_path / "library")]:
        write(folder / "pyproject.toml", f'[project]\nname = "{name}"\nversion = "1"')
        write(folder / f"src/{name}/__init__.py", "version = 1")
    outside = tmp_path / "library/src/outside"
    for name, text in {".env": "hunter2", "token": "hunter2", "key": "PRIVATE KEY-----hunter2", ".gitignore": "token"}.items():
        write(outside / name, text)
    subprocess.run(["git", "init", "-q", tmp_path / "library"], check=True)
    folder = pip("-e", ".", "-e", "../library", wheel(tmp_path, "cloned", "3"))
    write(folder / "cloned-3.dist-info/direct_url.json", '{"url": "https://me:hunter2@example.org/x", "vcs_info": {"vcs": "git"}}')
    (host.home / "wheels").mkdir()
    for version in ["4", "56"]:
        write(outside / "__init__.py", f"version = {version}")
        write(host.home / "work/src/inside/__init__.py", f"version = {version}")
        script = '"$@" cloned-version; "$@" python -c "import inside, outside; print(inside.version, outside.version)"'
        assert host.run(script, *host.install()[:-1]).split() == ["3", version, version]
    assert sum("installs" in line for line in host.said) == 1
    assert host.run("grep -rlI hunter2 . || true") == ""


def test_an_existing_python_gets_this_paceline_or_a_wheel_of_it(tmp_path, host):
    with pytest.raises(HostError, match="there is no program /absent"):
        host.install("/absent")
    words = host.install(sys.executable)
    assert host.cache in host.run('"$@" python -c "from paceline._base.environment import library; print(library())"', *words[:-1])

    write(host.home / "bin/uname", "echo riscv64")
    fits, too_new, other = (tmp_path / f"paceline-1-cp310-abi3-manylinux_2_{minor}_riscv64.whl" for minor in (28, 99, 17))
    sources = {name: path.read_text() for name, path in packages.paceline().items() if name.endswith(".py")}
    for path in fits, too_new, other:
        with zipfile.ZipFile(path, "w") as archive:
            for name, text in (sources | {"paceline/bin/paceline": f"#!/bin/sh\necho {path.name}"}).items():
                archive.writestr(name, text + "#" * (path == other))
    with pytest.raises(HostError, match="riscv64.*--remote-wheel"):
        host.install(sys.executable, [too_new])
    with pytest.raises(InvalidArgument, match="is not this Paceline"):
        host.install(sys.executable, [other])
    assert host.run('"$@"', *host.install(sys.executable, [too_new, fits])).strip() == fits.name
