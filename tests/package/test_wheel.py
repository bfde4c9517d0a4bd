"""The wheel is all that another machine needs beside Python and PyTorch."""

import os
import pathlib
import platform
import runpy
import subprocess
import sys

import pytest
import torch

pytestmark = pytest.mark.full

ROOT = pathlib.Path(__file__).resolve().parents[2]
check_training = runpy.run_path(str(ROOT / "tools/check_wheel.py"))["check_training"]
SIMULATION = """
from paceline import codes, sim
print(list(sim.compare(sim.cluster(3), ["bsp", "asp"], steps=5)), len(codes.codes()) > 5)
"""


def run(*command, **options):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=1500, **options)
    assert done.returncode == 0, f"{command}\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}"
    return done.stdout + done.stderr


def test_scripts_and_the_simulator_work_with_the_wheel_alone(tmp_path):
    run(ROOT / "tools/wheel", tmp_path)
    # auditwheel chooses this tag only if Rocky 9 has each version of a symbol. Newer systems than Debian 12 add
    # versions of their own.
    if platform.libc_ver()[1] <= "2.36":
        assert "manylinux_2_34" in next(tmp_path.glob("*.whl")).name
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    run(tmp_path / "venv/bin/pip", "install", *tmp_path.glob("*.whl"))
    bare = {name: os.environ[name] for name in ("HOME", "TMPDIR") if name in os.environ} | {"PATH": "/usr/bin:/bin"}
    paceline = tmp_path / "venv/bin/paceline"

    # The simulator and dense C++ models need no PyTorch.
    demo = [ROOT / "examples/demo.toml", "--set", "train.samples=640"]
    refused = subprocess.run(
        [paceline, "train", *demo, "--set", "model.name=cnn"], capture_output=True, text=True, cwd=tmp_path, env=bare
    )
    assert refused.returncode == 5 and "make build" in refused.stderr
    (tmp_path / "table.csv").write_text("x,size\n" + "1,small\n9,large\n" * 50)
    for words, expected in [
        (["sim", "--workers", 8, "--compare", "bsp,elastic_bsp", "--steps", 50], "elastic_bsp"),
        (["code", "--scheme", "ye_abbe", "-n", 6, "-s", 1, "-d", 3, "--size", 1000], "ye_abbe"),
        (["sim", "--train", "fashion_mnist", "--set", "train.epochs=0.1", "--report", "theses.html"], "accuracy"),
        (["train", *demo], "accuracy"),
        (["train", "--data", "table.csv", "--target", "size"], "accuracy"),
        (["predict", "latest", "table.csv"], "size\nsmall\nlarge\n"),
        (["demo", "--data", "generated", "--images", 256], "DynamicSSP"),
    ]:
        assert expected in run(paceline, *words, cwd=tmp_path, env=bare)
    assert run(tmp_path / "venv/bin/python", "-c", SIMULATION, cwd=tmp_path, env=bare) == "['bsp', 'asp'] True\n"

    packages = next(tmp_path.glob("venv/lib/python*/site-packages"))
    notice = next(packages.glob("paceline-*.dist-info/licenses/NOTICE")).read_text()
    for library in (packages / "paceline.libs").iterdir():
        assert library.name.partition("-")[0] in notice
    # `run --on` sends all that the wheel has installed.
    sent = run(
        tmp_path / "venv/bin/python",
        "-c",
        "from paceline._launch.ssh.packages import paceline; print(*paceline())",
        cwd=tmp_path,
        env=bare,
    )
    for name in ["paceline/bin/paceline ", "paceline/_worker.abi3.so", "paceline.libs/libssl", "NOTICE"]:
        assert name in sent
    assert "paceline/_launch/ssh/scripts/workspace.sh" in sent
    for binary in ["bin/paceline", "_worker.abi3.so"]:
        elf = run("readelf", "--wide", "--segments", "--dynamic", "--dyn-syms", packages / "paceline" / binary)
        for protection in ["file type is DYN", "GNU_RELRO", "BIND_NOW", "__stack_chk_fail", "_chk@"]:
            assert protection in elf, binary
    (packages / "torch.pth").write_text(str(pathlib.Path(torch.__file__).parents[1]))
    check_training(tmp_path / "venv", tmp_path)
    assert list(tmp_path.glob("runs/latest/checkpoints/final.safetensors"))
