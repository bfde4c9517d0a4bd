"""Runs under a gradient code: exact, whoever answers, and nobody waits for the one that does not."""

import os
import shutil
import signal
import struct

import numpy
import pytest
from conftest import QUICK, wait_for


def parameters_of(checkpoint):
    """As one vector: float64 [parameters]."""
    content = checkpoint.read_bytes()
    begin = 8 + struct.unpack("<Q", content[:8])[0]
    return numpy.frombuffer(content[begin:], dtype="<f4").astype(float)


def updates(run):
    return [d for d in run.decisions() if d["apply"]]


def stop_for_ten_updates(run, worker, hold):
    def went_on_without():
        pushed = "".join(
            "x" if any(push[0] == worker for apply in d["apply"] for push in apply) else "-" for d in updates(run)
        )
        return "-" * 10 in pushed

    os.kill(run.pid("worker", worker), signal.SIGSTOP)
    run.hold(hold)
    wait_for(f"ten updates without worker {worker}", went_on_without)
    os.kill(run.pid("worker", worker), signal.SIGCONT)


RATE = 0.125  # a power of two: the parameters move without another rounding


def of_each_update(run):
    """What the servers made of the payloads, and the plain mean of the partitions' gradients at the same
    parameters, update after update: float64 [parameters] each, from what quick_worker.cc keeps."""
    folder = run.folder()
    looks = sorted(
        (int.from_bytes(path.read_bytes()[:8], "little"), path) for path in (folder / "gradients").glob("*.parameters")
    )
    versions = [numpy.fromfile(path, "<f4", offset=8).astype(float) for _, path in looks]
    versions.append(parameters_of(folder / "checkpoints/final.safetensors"))
    for (_, path), at, after in zip(looks, versions, versions[1:], strict=False):
        partitions = list(path.parent.glob(f"{path.stem}-*.gradient"))
        assert len(partitions) == 6
        yield (
            (at - after) / RATE,
            numpy.mean([numpy.fromfile(partition, "<f4", offset=8).astype(float) for partition in partitions], axis=0),
        )


@pytest.mark.parametrize("code", ["ye_abbe:s=1,d=3", pytest.param("lowrank(grouped:s=1,d=3)", marks=pytest.mark.full)])
def test_every_decoded_gradient_is_the_plain_sum(train, tmp_path, code):
    """Whoever is stopped meanwhile."""
    (tmp_path / "0").mkdir()
    (tmp_path / "0/record").touch()
    # A step takes three gradients, so each hold allows 15 more steps.
    run = train(
        "bsp",
        **QUICK,
        hold=15,
        cluster__workers=6,
        code__scheme=code,
        train__samples=2400,
        train__evaluate="false",
        optimizer__lr=RATE,
        optimizer__momentum=0,
        cluster__step_floor_ms=str([20] * 6),
    )
    run.wait_for_pushes(12)
    stop_for_ten_updates(run, worker=0, hold=60)
    stop_for_ten_updates(run, worker=4, hold=105)
    assert run.finish()["samples"] == 2400
    errors = [numpy.linalg.norm(decoded - plain) / numpy.linalg.norm(plain) for decoded, plain in of_each_update(run)]
    shutil.rmtree(run.folder() / "gradients")  # 150 MB
    assert len(errors) == 50
    # What certifies a sketch is an estimate: one step of fifty may be a little above.
    assert max(sorted(errors)[:-1] if "lowrank" in code else errors) <= 1e-5
    assert max(errors) <= 3e-5
    print(f"{code}: {max(errors):.1e}")  # pytest -s shows it


def test_a_compressed_result_does_not_depend_on_who_was_stopped(train):
    def final_parameters(stopped):
        run = train(
            "bsp",
            **QUICK,
            hold=10,
            cluster__workers=4,
            code__scheme="frc:s=1",
            sync__compression="lowrank",
            train__samples=960,
            train__evaluate="false",
        )
        run.wait_for_pushes(4)
        stop_for_ten_updates(run, worker=stopped, hold=44)
        summary = run.finish()
        assert summary["compression"] == "lowrank" and not summary["exact"]
        assert summary["bytes"]["saved"] > 5 * (summary["bytes"]["pushed"] + summary["bytes"]["pulled"])
        return parameters_of(run.folder() / "checkpoints/final.safetensors")

    assert numpy.array_equal(final_parameters(stopped=0), final_parameters(stopped=3))
