"""The CUDA processor gives the bits of the CPU, and the run says where the servers compute."""

import re

import pytest

from .runs import BSP, DEVICE, SERVERS_ON_DEVICE, Process

SERVERS_ON_CPU = ["--set", "cluster.processor=cpu"]
ON_GPU = "the servers compute on the GPU"
LARGE_WIDTH = 3001  # With 9 million weights, `auto` chooses the GPU.

# With this range no worker computes ahead.
ONE_WORKER = ["-np", 1, "--sync", "dssp:0-15", "--compression"]
# Only such runs have the same bits each time. In other runs, the timing decides the order of the sums.
DETERMINISTIC_RUNS = {
    "bsp-adamw": (BSP, "adamw"),
    "bsp-sgd": (BSP, "sgd"),
    "frc": (["-np", 4, "--code", "frc:s=1"], "adamw"),
    "dssp-float32": ([*ONE_WORKER, "float32"], "adamw"),
    "dssp-int8": ([*ONE_WORKER, "int8"], "adamw"),
    "dssp-int4": ([*ONE_WORKER, "int4"], "sgd"),
    "dssp-lowrank": ([*ONE_WORKER, "lowrank"], "adamw"),
}


def assert_same_bits(run, reference):
    change, expected = run.result()["change"], reference.result()["change"]
    assert float(expected.norm()) > 0
    different_weights, largest_difference = int((change != expected).sum()), float((change - expected).abs().max())
    assert (different_weights, largest_difference) == (0, 0)
    assert run.summary()["param_sha256"] == reference.summary()["param_sha256"]


def has_used_gpu(run):
    return ON_GPU in run.output()


@pytest.mark.needs_cuda
def test_doctor_finds_the_bits_of_the_cpu(tmp_path, processes):
    processes.append(doctor := Process(tmp_path, ["paceline", "doctor"]))
    doctor.wait()
    (line,) = re.findall(r".*GPU kernels.*", doctor.output())
    assert "same bits as the CPU" in line
    assert re.search(r"Compiled by NVRTC \d+\.\d+ in /.*, for sm_\d+", doctor.output())
    assert re.search("memory can(not)? be pinned", doctor.output())


@pytest.mark.parametrize("name", DETERMINISTIC_RUNS)
def test_the_final_weights_do_not_depend_on_the_processor(start, name):
    options, optimizer = DETERMINISTIC_RUNS[name]
    script = ["deterministic.py", "--optimizer", optimizer]
    on_device, on_cpu = start([*options, *SERVERS_ON_DEVICE], *script), start([*options, *SERVERS_ON_CPU], *script)
    summaries = on_device.finish(), on_cpu.finish(may_use_cpu=True)
    assert (has_used_gpu(on_device), has_used_gpu(on_cpu)) == (DEVICE == "cuda", False)
    if "--compression" in options:
        assert [summary["compression"] for summary in summaries] == [options[-1]] * 2
    assert_same_bits(on_device, on_cpu)


@pytest.mark.needs_cuda
def test_by_default_the_servers_of_a_large_model_move_to_the_gpu_and_change_no_bit(start):
    options, script = ["-np", 1, "--sync", "bsp", "--step-floor-ms", 200], ["deterministic.py", "--width", LARGE_WIDTH]
    moving = start(options, *script, "--epochs", 1_000_000)
    moving.wait_for("the servers' move to the GPU", lambda: has_used_gpu(moving))
    step = moving.wait_for("a status", lambda: moving.status().get("step"))
    moving.wait_for("steps on the GPU", lambda: moving.status().get("step", 0) >= step + 10)
    (moving.folder / "enough").touch()
    moving.finish()
    on_cpu = start([*options, *SERVERS_ON_CPU], *script, "--epochs", moving.result()["epochs"])
    on_cpu.finish(may_use_cpu=True)
    assert_same_bits(moving, on_cpu)


def test_a_run_that_sees_no_gpu_says_so_and_trains_on_the_cpu(start):
    options = [*BSP, "--set", "cluster.processor=gpu"]
    run = start(options, "deterministic.py", CUDA_VISIBLE_DEVICES="", TEST_DEVICE="cpu")
    run.finish(may_use_cpu=True)
    has_said_so = "the servers compute on the CPU" in run.output()
    assert has_said_so and not has_used_gpu(run)
