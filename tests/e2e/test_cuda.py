"""Both engines on the stand-in for CUDA (tests/cuda). The scripts' tensors lie on the simulated accelerator."""

import collections
import json
import os
import re
import subprocess
import sys

import pytest
import safetensors.torch
import torch
from conftest import BUILD, FORCE_SHARING, NO_TAKEOVER, run_script

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("sim_device")]

STAND_IN = BUILD / "bin/cuda"
WEIGHTS = 64 * 96 + 96 * 128 + 128 * 4

# The middle weight has strides, as one in `channels_last` has. A worker notes the bytes that PyTorch has copied in
# each step. The pass of an audit is no step, and copies a sketch of a fixed size.
SCRIPT = """
import sys
import sim_device, torch, paceline
from paceline._state import tensors
from torch import nn

tensors._BUCKET = tensors._MIN_BUCKET = 500
steps, has_scaler = int(sys.argv[1]), "scaler" in sys.argv
torch.manual_seed(0)
x = torch.randn(steps * 32, 64)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, x[:, :4].argmax(1)), 32)
model = nn.Sequential(nn.Linear(64, 96), nn.Tanh(), nn.Linear(96, 128), nn.BatchNorm1d(128).eval(), nn.Linear(128, 4))
model.to("sim")
model[2].weight.data = model[2].weight.data.t().contiguous().t()
optimizer = torch.optim.AdamW(model.parameters(), 0.01, foreach=False)
scaler = torch.amp.GradScaler("sim", enabled=has_scaler, growth_interval=3)
paceline.prepare(model, optimizer, loader, scaler, depends_on_iteration_count=False)
for inputs, labels in loader:
    sim_device.moved.clear()
    before = paceline.steps()
    optimizer.zero_grad()
    scaler.scale(nn.functional.cross_entropy(model(inputs.to("sim")), labels.to("sim"))).backward()
    scaler.unscale_(optimizer)
    nn.utils.clip_grad_norm_(model.parameters(), 1.0, foreach=False)
    scaler.step(optimizer)
    scaler.update()
    if paceline.steps() > before:
        with open("staged", "a") as file:
            print(sim_device.moved.total(), file=file)
"""

# With this range no worker computes ahead, so the bits do not depend on timing.
CODEC = ("--sync", "dssp:0-15", "-n", 1, "--compression")
METHODS = {
    "bsp": ("--sync", "bsp", "-n", 2),
    "code": ("--code", "frc:s=1", "-n", 2),
    "dssp": ("--sync", "dssp:0-15", "-n", 1),
    "int8": (*CODEC, "int8"),
    "int4": (*CODEC, "int4"),
    "lowrank": (*CODEC, "lowrank"),
    # The main script pulls exact weights, so only a second worker decodes its pulls.
    "bsp int4": ("--sync", "bsp", "-n", 2, "--compression", "int4"),
    "code lowrank": ("--code", "frc:s=1", "-n", 2, "--compression", "lowrank"),
}


@pytest.fixture(autouse=True)
def stand_in(monkeypatch, tmp_path):
    monkeypatch.setenv("CUDA_STAND_IN", str(STAND_IN))
    monkeypatch.setenv("LD_LIBRARY_PATH", str(STAND_IN), prepend=":")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("CUDA_STAND_IN_LOG", "copies")


class Run:
    def __init__(self, folder, processor, *options, steps=8, arguments=()):
        folder.mkdir()
        (folder / "train.py").write_text(SCRIPT)
        options = [*options, "--set", f"cluster.processor={processor}"]
        done = run_script("train.py", str(steps), *arguments, options=options, cwd=folder)
        self.folder, self.output = folder, done.stdout + done.stderr
        self.logs = "".join(path.read_text() for path in sorted(folder.glob("runs/latest/logs/*")))
        assert done.returncode == 0, self.output + self.logs
        self.summary = json.loads((folder / "runs/latest/summary.json").read_text())
        self.weights = safetensors.torch.load_file(folder / "runs/latest/checkpoints/final.safetensors")

    def floats(self):
        """Returns the floats that the kernels of all processes have passed over, on the CPU and on the GPU."""
        counts = re.findall(r"passed over (\d+) floats on the CPU, and over (\d+)", self.logs)
        return [sum(map(int, column)) for column in zip(*counts)]

    def copied(self, program):
        """Returns the bytes that have crossed to or from the GPU for each process of this program."""
        totals = collections.Counter()
        for name, process, size in map(str.split, (self.folder / "copies").read_text().splitlines()):
            totals[process] += int(size) if name.startswith(program) else 0
        return sorted(filter(None, totals.values()))

    def staged(self):
        return sorted(map(int, (self.folder / "staged").read_text().split()))


def assert_same_bits(one, other):
    torch.testing.assert_close(one.weights, other.weights, rtol=0, atol=0)


@pytest.mark.parametrize("method", METHODS)
def test_the_gpu_gives_the_bits_of_the_cpu_and_no_step_costs_the_host_a_pass(tmp_path, method):
    run = Run(tmp_path / "gpu", "gpu", *METHODS[method])
    assert_same_bits(run, Run(tmp_path / "cpu", "cpu", *METHODS[method]))
    assert run.output.count("the servers compute on the GPU (stand-in): cluster.processor is gpu") == 1
    assert_no_pass_in_a_step(run)


def assert_no_pass_in_a_step(run):
    """The start takes a few passes. One in each of the eight steps would take more."""
    on_cpu, on_gpu = run.floats()
    assert on_cpu < 4 * WEIGHTS and on_gpu > 32 * WEIGHTS
    assert len(run.staged()) >= 8 and run.staged()[-1] < WEIGHTS


def test_workers_that_may_compute_ahead_need_no_pass_either(tmp_path):
    assert_no_pass_in_a_step(Run(tmp_path / "run", "gpu", "--sync", "dssp", "-n", 2, "--compression", "int4"))


def test_only_compressed_bytes_leave_a_workers_gpu(tmp_path):
    options = (*METHODS["bsp"], "--compression", "lowrank")
    short, long = (Run(tmp_path / str(steps), "gpu", *options, steps=steps).copied("python") for steps in (2, 8))
    uncompressed = 6 * 8 * WEIGHTS  # In each further step, the second worker would push and pull all floats.
    assert 0 < long[0] - short[0] < uncompressed / 4


def test_a_scaler_gives_the_bits_of_the_cpu(tmp_path):
    runs = [Run(tmp_path / place, place, *METHODS["dssp"], arguments=["scaler"]) for place in ("gpu", "cpu")]
    assert_same_bits(*runs)


def test_lockstep_packs_its_gradients_on_the_gpu(tmp_path):
    options = ("-n", 2, *FORCE_SHARING, *NO_TAKEOVER, "--exact", "--split-batches", "on")
    shared = Run(tmp_path / "shared", "auto", *options, steps=16)
    assert shared.summary["exact"] and shared.floats()[1] > 16 * WEIGHTS
    assert shared.staged()[len(shared.staged()) // 2] < WEIGHTS


def test_a_small_model_keeps_its_servers_on_the_cpu_and_the_run_says_why(tmp_path):
    run = Run(tmp_path / "run", "auto", *METHODS["dssp"], "--step-floor-ms", 100)
    assert run.output.count("the servers compute on the CPU: that is faster for a model of this size") == 1
    assert run.copied("python") and not run.copied("paceline")


@pytest.mark.parametrize(
    "fault",
    ["* cuInit 1", "* nvrtcCompileProgram 1", "* cuLaunchKernel 3", "* bits 2"],
)
def test_a_process_that_cannot_use_its_gpu_computes_on_the_cpu_and_says_so_once(tmp_path, monkeypatch, fault):
    monkeypatch.setenv("CUDA_STAND_IN_FAULT", fault)
    run = Run(tmp_path / "run", "gpu", *METHODS["bsp"])
    assert run.output.count("computes on the CPU") == run.output.count("the servers compute on the CPU") == 1
    assert not run.floats() and not run.summary["failures"]


def test_a_full_gpu_changes_no_bit(tmp_path, monkeypatch):
    expected = Run(tmp_path / "cpu", "cpu", *METHODS["int8"])
    monkeypatch.setenv("CUDA_STAND_IN_FAULT", f"* memory {8 * WEIGHTS}")
    assert_same_bits(Run(tmp_path / "full", "gpu", *METHODS["int8"]), expected)


# The check at the start makes fewer calls than these, and the training makes more.
@pytest.mark.parametrize("program", ["paceline", "python"])
@pytest.mark.parametrize(
    "call",
    [
        "cuLaunchKernel 70",
        "cuMemAlloc_v2 3",
        pytest.param("cuMemcpyAsync 500", marks=pytest.mark.nightly),
        pytest.param("cuEventSynchronize 100", marks=pytest.mark.nightly),
        pytest.param("cuMemGetInfo_v2 3", marks=pytest.mark.nightly),
    ],
)
def test_a_run_survives_an_error_of_the_gpu_and_goes_on_with_the_cpu(tmp_path, monkeypatch, program, call):
    monkeypatch.setenv("CUDA_STAND_IN_FAULT", f"{program} {call}")
    run = Run(tmp_path / "run", "gpu", *METHODS["int8"], steps=16)
    assert "its device has failed: CUDA error: unknown error" in run.output
    assert "the GPU has failed earlier in this run" in run.output
    assert run.summary["batches"] == 16 and run.summary["failures"]


def test_an_assert_of_the_script_is_no_failure_of_the_gpu(tmp_path, monkeypatch):
    monkeypatch.setenv("CUDA_STAND_IN_FAULT", "python assert 200")
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script("train.py", "64", options=[*METHODS["int8"], "--set", "cluster.processor=gpu"], cwd=tmp_path)
    output = done.stdout + done.stderr
    assert done.returncode != 0 and "device-side assert triggered" in output and "A kernel of the script" in output
    assert "its device has failed" not in output and "the GPU has failed" not in output
    assert re.search(r'train.py", line \d+', (tmp_path / "runs/latest/logs/worker-0.log").read_text())


def describe_processor(folder):
    code = "import sim_device, paceline.doctor; print(*paceline.doctor.describe_processor())"
    environment = os.environ | {"PYTHONPATH": f"{BUILD / 'python'}:{os.environ['PYTHONPATH']}"}
    return subprocess.check_output([sys.executable, "-c", code], text=True, cwd=folder, env=environment)


def test_doctor_says_that_a_gpu_cannot_pin_read_only_memory(tmp_path, monkeypatch):
    monkeypatch.setenv("CUDA_STAND_IN_FAULT", "* no_read_only")
    said = describe_processor(tmp_path)
    assert f"NVRTC 20.0 in {STAND_IN}, for sm_10" in said and "Read-only memory cannot be pinned" in said


def test_nvrtc_compiles_every_kernel_and_the_cache_keeps_them(tmp_path, monkeypatch):
    monkeypatch.delenv("LD_LIBRARY_PATH")
    monkeypatch.setenv("CUDA_STAND_IN_FAULT", "* architecture 90")
    said = describe_processor(tmp_path)
    assert "GPU kernels on stand-in: same bits as the CPU" in said and "Shared memory can be pinned" in said
    assert re.search(r"NVRTC 13.0 in \S+/nvidia/cu13/lib, for sm_90", said)
    binaries = [path.read_bytes() for path in (tmp_path / "cache/paceline/kernels").iterdir()]
    assert len(binaries) == 13 and all(binary[64:].startswith(b"\x7fELF") for binary in binaries)
