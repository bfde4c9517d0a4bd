"""A host gets the first machine's packages. uv is real, the packages are tiny, and a local shell stands in for SSH."""

import concurrent.futures
import functools
import importlib.metadata
import os
import pathlib
import shutil
import site
import subprocess
import sys
import zipfile

import pytest
from paceline._launch.ssh import packages, probes
from paceline._launch.ssh.environment import _COMPILER, Environment
from paceline._launch.ssh.host import HostError
from paceline._launch.ssh.settings import Settings
from paceline.errors import InvalidArgument
from uv import find_uv_bin

TORCH = """
import os, types
build = "BUILD"
cuda = types.SimpleNamespace(is_available=lambda: True, device_count=lambda: 1, set_device=int)
def ones(*_, device):
    assert not os.path.exists(os.path.expanduser(f"~/too-old-for-{build}")), "the driver is too old"
def zeros(*_, device):
    return types.SimpleNamespace(item=lambda: 0)
"""
# Like the real one, this Triton compiles a launcher at a kernel's first call.
TRITON = """
import os, pathlib, shutil, subprocess, sysconfig
def jit(kernel):
    def launch(*arguments):
        if not (compiler := os.environ.get("CC") or shutil.which("gcc")):
            raise RuntimeError("Failed to find C compiler")
        pathlib.Path("a.c").write_text("#include <Python.h>")
        subprocess.check_call(
            [compiler, "a.c", "-shared", "-fPIC", "-o", "a.so", "-I" + sysconfig.get_path("include")]
        )
        kernel(*arguments)
    return {(1,): launch}
"""
# This uv has a folder in place of each of PyTorch's indexes.
UV = """#!/bin/bash
while (($#)); do
  if [ "$1" = --torch-backend ]; then words+=(--find-links ~/"$2"); shift; else words+=("$1"); fi
  shift
done
exec REAL "${words[@]}"
"""


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def wheel(folder, name, version, needs=(), more=()):
    folder.mkdir(exist_ok=True)
    path, info = folder / f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"version = '{version}'\ndef main(): print(version)",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        + "".join(f"Requires-Dist: {n}\n" for n in needs),
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name}-version = {name}:main\n",
    } | dict(more)
    with zipfile.ZipFile(path, "w") as archive:
        for file, text in files.items():
            member = zipfile.ZipInfo(file)
            member.external_attr = 0o100755 << 16
            archive.writestr(member, text)
        archive.writestr(f"{info}/RECORD", "".join(f"{file},,\n" for file in files))
    return path


class Host:
    def __init__(self, home):
        self.home, self.cache, self.said, self.sent = home, f"{home}/.cache/paceline", [], []
        self.settings, self.path = Settings(), "/usr/bin:/bin"
        write(home / ".config/uv/uv.toml", f'no-index = true\noffline = true\nfind-links = ["{home}/wheels"]')
        write(home / "bin/nvidia-smi", "exit 1")
        (home / "bin/python3").symlink_to(pathlib.Path(sys.executable).resolve())

    def run(self, script, *args, input=b"", seconds=60):
        env = {"HOME": str(self.home), "PATH": f"{self.home}/bin:{self.path}"}
        done = subprocess.run(
            ["bash", "-ec", script, "bash", *args], input=input, env=env, cwd=self.home, capture_output=True
        )
        if done.returncode:
            raise HostError(done.stderr.decode())
        return done.stdout.decode()

    def send(self, folder, names, to):
        self.sent += names
        shutil.copytree(folder, to)

    def say(self, text):
        self.said.append(text)

    log = say

    def install(self, remote_python="", wheels=(), hf_cache=()):
        return Environment(remote_python, wheels, self.home.parent, hf_cache).install(self, f"{self.home}/work", {})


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
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("UV_NO_CONFIG", "1")
    monkeypatch.setattr(
        importlib.metadata, "distributions", functools.partial(importlib.metadata.distributions, path=[str(folder)])
    )

    def install(*words):
        options = [
            "--no-index",
            "--no-cache",
            "--no-deps",
            "--no-build-isolation",
            "-f",
            tmp_path,
            "--prefix",
            tmp_path / "first",
        ]
        subprocess.run([find_uv_bin(), "pip", "install", "--python", sys.executable, *options, *words], check=True)
        site.addsitedir(str(folder))
        return folder

    return install


def test_a_host_gets_the_same_versions_once_and_its_own_build_of_pytorch(tmp_path, host, pip):
    for name, version in [("torch", "2.0+cu130"), ("nvidia_cublas", "1"), ("plain", "1"), ("of_conda", "1")]:
        wheel(tmp_path, name, version)
    write(pip("torch", "nvidia_cublas", "plain", "of_conda") / "of_conda-1.dist-info/INSTALLER", "conda")
    wheel(host.home / "wheels", "plain", "2")
    with pytest.raises(HostError, match=r"(?s)torch==2.0.*--remote-python"):
        host.install()

    wheel(host.home / "wheels", "torch", "2.0+cpu", needs=["plain>1"])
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
    assert sum("without of-conda==1" in line for line in host.said) == 2
    assert host.run('"$@" torch-version; "$@" plain-version', *words[:-1]).split() == ["2.0+cpu", "1"]

    host.said, host.sent = [], []
    assert (host.install(), len(host.said), host.sent) == (words, 1, [])


def test_a_package_builds_against_pytorch_or_is_left_out(tmp_path, host, pip):
    names = ["torch", "torchao", "flash", "broken", "private"]
    built = {name: wheel(tmp_path, name, "1") for name in names}
    pip(*names)
    wheel(host.home / "wheels", "torch", "1")
    for name, needs in {"flash": "torch", "broken": "compiler"}.items():
        write(
            tmp_path / f"{name}-1/pyproject.toml",
            '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]',
        )
        build = f"def build_wheel(to, *_, **__): return os.path.basename(shutil.copy('{built[name]}', to))"
        write(tmp_path / f"{name}-1/backend.py", f"import os, shutil, {needs}\n{build}")
        shutil.make_archive(host.home / f"wheels/{name}-1", "gztar", tmp_path, f"{name}-1")
    assert host.run('"$@" flash-version', *host.install()[:-1]) == "1\n"
    assert [name for name in names if f" {name}==1" in host.said[-1]] == ["torchao", "broken", "private"]


@pytest.mark.full
def test_a_bare_host_gets_a_compiler_for_triton_or_the_command(tmp_path, host, pip):
    wheel(tmp_path, "torch", "1")
    pip("torch")
    wheel(host.home / "wheels", "torch", "1", ["triton"], {"torch.py": TORCH})
    language = "def store(pointer, value): pointer.item = lambda: value"
    wheel(host.home / "wheels", "triton", "1", more={"triton/__init__.py": TRITON, "triton/language.py": language})
    write(host.home / "bin/nvidia-smi", "exit 0")
    host.path = tmp_path / "bare"
    host.path.mkdir()
    for name in set(os.listdir("/usr/bin")) - {"gcc", "clang", "dnf"}:
        (host.path / name).symlink_to(f"/usr/bin/{name}")
    host.install()
    assert "Failed to find C compiler). Type `sudo apt install gcc libc6-dev` there" in host.said[-1]

    zig = f'#!/bin/sh\nshift 2; exec {shutil.which("cc")} "$@"'
    wheel(host.home / "wheels", *_COMPILER.split("=="), more={"ziglang/zig": zig})
    words = host.install()
    assert "installs a C compiler" in host.said[-1]
    assert host.run('"$@"', *words[:-1], "python", "-c", "import triton; triton.jit(print)[1,](7)") == "7\n"
    host.said = []
    assert (host.install(), host.said) == (words, [])


@pytest.mark.repetitive
@pytest.mark.parametrize(
    "is_compiled, is_too_old, build", [(True, False, "cu126"), (True, True, "auto"), (False, False, "auto")]
)
def test_a_compiled_package_gets_its_build_of_pytorch_or_is_named(
    tmp_path, host, pip, monkeypatch, is_compiled, is_too_old, build
):
    wheel(tmp_path, "torch", "1", more={"torch/version.py": "cuda: Optional[str] = '12.6'"})
    code = {"flash/__init__.py": "import torch\nif torch.build != 'cu126': raise ImportError('no libcudart.so.12')"}
    for folder in (tmp_path, host.home / "wheels"):
        wheel(
            folder,
            "flash",
            "1",
            ["torch>=1"],
            code | ({"flash/_C.so": "", "flash.libs/a.so": ""} if is_compiled else {}),
        )
    pip("torch", "flash")
    for name in ("cu126", "auto"):
        wheel(host.home / name, "torch", f"1+{name}", more={"torch.py": TORCH.replace("BUILD", name)})
    write(tmp_path / "uv", UV.replace("REAL", find_uv_bin()))
    monkeypatch.setattr("uv.find_uv_bin", lambda: tmp_path / "uv")
    write(host.home / "bin/nvidia-smi", "exit 0")
    if is_too_old:
        (host.home / "too-old-for-cu126").touch()
    assert host.run('"$@"', *host.install()[:-1], "python", "-c", "import torch; print(torch.build)").strip() == build
    faults = [line.partition(")")[0] for line in host.said if "cannot" in line]
    assert faults == is_too_old * [
        "cannot use PyTorch for cu126, which your compiled packages expect (AssertionError: the driver is too old",
        "cannot import the compiled package flash (ImportError: no libcudart.so.12",
    ]


INDEX = "https://me:hunter2@example.com/simple"


def test_a_host_does_not_look_up_a_package_from_a_private_index(tmp_path, host, pip, monkeypatch, capfd):
    wheel(tmp_path, "ours", "1")
    wheel(host.home / "wheels", "ours", "1")  # A stranger has published the same name and version.
    write(pip("ours") / "ours.py", "def main(): print('genuine')")
    monkeypatch.setenv("PIP_EXTRA_INDEX_URL", INDEX)
    assert host.run('"$@" ours-version', *host.install()[:-1]).split() == ["genuine"]
    assert "ours" not in host.run("cat .cache/paceline/envs/python-*/pins")
    assert "hunter2" not in capfd.readouterr().err + host.run("grep -rhI hunter2 . || true")


@pytest.mark.parametrize(
    "file, text, has_index",
    [
        ("pip.conf", "[install]\nextra_index_url =\n  INDEX", True),
        ("pip.conf", "[global]\nfind-links = ../private", True),
        ("uv.toml", '[[index]]\nurl = "INDEX"', True),
        ("pyproject.toml", '[tool.uv.pip]\nextra-index-url = ["INDEX"]', True),
        ("pyproject.toml", '[[tool.poetry.source]]\nurl = "INDEX"', True),
        ("requirements.txt", "--extra-index-url=INDEX\nours", True),
        ("requirements.txt", "-i INDEX", True),
        ("requirements.txt", "# -i INDEX\nours", False),
        ("pip.conf", "[global]\ntimeout = 60", False),
    ],
)
def test_hosts_install_by_name_only_if_the_settings_name_no_index(tmp_path, pip, monkeypatch, file, text, has_index):
    wheel(tmp_path, "ours", "1")
    pip("ours")
    write(tmp_path / "work" / file, text.replace("INDEX", INDEX))
    # The real ones may name an index.
    monkeypatch.setattr("paceline._launch.ssh.indexes._pip_files", lambda: ["pip.conf"])
    monkeypatch.setenv("UV_CONFIG_FILE", "uv.toml")
    own = packages.Packages()
    assert own.pins == ([] if has_index else ["index ours==1"])
    assert ("ours.py" in own.private) == has_index


def test_only_the_libraries_that_pytorch_brings_are_left_out(tmp_path, pip, monkeypatch):
    names = ["nvidia_cudnn_cu12", "nvidia_cuda_runtime", "nvidia_cutlass_dsl", "nvidia_cudnn_frontend"]
    for name in names:
        wheel(tmp_path, name, "1")
    pip(*names)
    monkeypatch.setattr("paceline._launch.ssh.indexes.configured", list)
    assert sorted(packages.Packages().pins) == ["index nvidia-cudnn-frontend==1", "index nvidia-cutlass-dsl==1"]


def test_gpus_of_other_users_are_left_out(host):
    def choose(*pids, **settings):
        processes = "".join(f"GPU-{gpu}, {pid}, 900\n" for gpu, pid in enumerate(pids))
        write(
            host.home / "bin/nvidia-smi",
            f"case $1 in *apps*) printf '{processes}';; *) echo '0, GPU-0, A100\n1, GPU-1, T4';; esac",
        )
        host.settings = Settings(**settings)
        variables, text = probes.choose_gpus(host, {})
        return variables.get("CUDA_VISIBLE_DEVICES"), text

    assert choose() == (None, "GPU 0 (A100), GPU 1 (T4)")
    assert choose(0, os.getpid()) == ("1", "GPU 1 (T4), and not GPU 0, which others use")
    assert choose(0, 0, gpus=[0]) == (None, "GPU 0 (A100)")
    with pytest.raises(HostError, match="others use all"):
        choose(0, 0)
    with pytest.raises(HostError, match="no GPU 2"):
        choose(gpus=[2])


@pytest.mark.full
def test_a_host_with_a_gpu_and_pytorch_for_the_cpu_is_named(host):
    write(host.home / "bin/nvidia-smi", "exit 0")
    host.settings = Settings(python=sys.executable)
    run = host.run
    # Hides a real GPU.
    host.run = lambda script, *args, **more: run(f"export CUDA_VISIBLE_DEVICES=99\n{script}", *args, **more)
    host.install("/absent")
    assert "uses only the CPU" in host.said[-1]


def test_cached_models_and_data_sets_travel_once_and_without_the_token(tmp_path, host, monkeypatch):
    monkeypatch.setenv("HF_HOME", str(tmp_path / "hf"))
    for variable in packages.HF_VARIABLES.values():
        monkeypatch.delenv(variable, raising=False)
    for name in (
        "token",
        "hub/models--me--a/blobs/weights",
        "hub/models--me--b/snapshots/1/b",
        "datasets/me___tiny_stories/rows",
    ):
        write(tmp_path / "hf" / name, f"{os.path.basename(name)} ")
    for revision in "12":
        (snapshot := tmp_path / "hf/hub/models--me--a/snapshots" / revision).mkdir(parents=True)
        (snapshot / "model").symlink_to("../../blobs/weights")
    with pytest.raises(InvalidArgument, match="me/c is not in"):
        host.install(sys.executable, hf_cache=["me/c"])
    host.install(sys.executable, hf_cache=["me/a"])
    words = host.install(sys.executable, hf_cache=["me/a", "me/TinyStories"])
    read = 'cat "$HF_HUB_CACHE"/*/snapshots/*/* "$HF_DATASETS_CACHE"/*/*; echo $HF_HUB_OFFLINE'
    assert host.run('"$@"', *words[:-1], "sh", "-c", read) == "weights weights rows 1\n"
    assert [name for name in host.sent if not name.startswith(("paceline", ".done"))] == ["snapshots/2/model", "rows"]


def test_packages_from_no_index_arrive_without_their_secrets(tmp_path, host, pip):
    for name, folder in [("inside", tmp_path / "work"), ("outside", tmp_path / "library")]:
        write(folder / "pyproject.toml", f'[project]\nname = "{name}"\nversion = "1"')
        write(folder / f"src/{name}/__init__.py", "version = 1")
    outside = tmp_path / "library/src/outside"
    for name in (".env", "token", "local_keys.py", "kaggle.json", "../../../elsewhere"):
        write(outside / name, "hunter2")
    for name, text in {
        "key.py": "-----BEGIN PRIVATE KEY-----\nhunter2",
        "_version.py": "",
        "generated.py": "",
        "runs/a.py": "",
    }.items():
        write(outside / name, text)
    (outside / "link.py").symlink_to(tmp_path / "elsewhere")
    write(tmp_path / "library/.gitignore", "token\nlocal_keys.py\n_version.py\ngenerated.py")
    write(tmp_path / "library/.pacelineignore", "!generated.py")
    subprocess.run(["git", "init", "-q", tmp_path / "library"], check=True)
    folder = pip("-e", ".", "-e", "../library", wheel(tmp_path, "cloned", "3"))
    write(
        folder / "cloned-3.dist-info/direct_url.json",
        '{"url": "https://me:hunter2@example.org/x", "vcs_info": {"vcs": "git"}}',
    )
    (host.home / "wheels").mkdir()
    for version in ["4", "56"]:
        write(outside / "__init__.py", f"from . import _version, generated, runs\nversion = {version}")
        write(host.home / "work/src/inside/__init__.py", f"version = {version}")
        script = '"$@" cloned-version; "$@" python -c "import inside, outside; print(inside.version, outside.version)"'
        assert host.run(script, *host.install()[:-1]).split() == ["3", version, version]
    assert sum("installs" in line for line in host.said) == 1
    assert host.run("grep -rlI hunter2 . || true") == ""


def test_an_existing_python_gets_nanobind_backend_if_it_lacks_it(tmp_path, host):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "bare"], check=True)
    (site,) = (tmp_path / "bare").glob("lib/*/site-packages")
    for name in ("torch", "numpy"):
        write(site / f"{name}.py", "")
    words = host.install(str(tmp_path / "bare/bin/python"))
    script = '"$@" python -c "import paceline._worker, nanobind_backend; print(nanobind_backend.__file__)"'
    assert host.cache in host.run(script, *words[:-1])


def test_an_existing_python_gets_this_paceline_or_a_wheel_of_it(tmp_path, host):
    with pytest.raises(HostError, match="there is no program /absent"):
        host.install("/absent")
    words = host.install(sys.executable)
    assert host.cache in host.run(
        '"$@" python -c "import paceline._worker; print(paceline._worker.__file__)"', *words[:-1]
    )

    write(host.home / "bin/uname", "echo riscv64")
    fits, too_new, other = (
        tmp_path / f"paceline-1-cp310-abi3-manylinux_2_{minor}_riscv64.whl" for minor in (28, 99, 17)
    )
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
