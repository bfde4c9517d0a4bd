"""Runs under a gradient code: exact, whoever answers, and nobody waits for the one that does not."""

import contextlib
import os
import shutil
import signal
import struct

import numpy
import pytest
from conftest import BIN, wait_for



def start(train, code, workers=6, **settings):
    settings.setdefault("train__samples", 4800)
    return train("bsp", cluster__workers=workers, code__scheme=code, **settings)


def parameters_of(checkpoint):
    """As one vector: float64 [parameters]."""
    content = checkpoint.read_bytes()
    begin = 8 + struct.unpack("<Q", content[:8])[0]
    return numpy.frombuffer(content[begin:], dtype="<f4").astype(float)


def updates(run):
    return [d for d in run.decisions() if d["apply"]]


def stop_one_after_the_other(run, total, each=20):
    """Stops a worker until `each` updates are made without it, then the next one, until the run has
    made all of its updates, at the latest with one stopped. How many were stopped."""
    stopped = 0
    while len(updates(run)) < total:
        worker = stopped % 6

        def went_on_without(worker=worker):
            pushed = [{push[0] for apply in d["apply"] for push in apply} for d in updates(run)]
            last = max((i for i, workers in enumerate(pushed) if worker in workers), default=-1)
            return len(pushed) - 1 - last >= each or len(pushed) == total

        pid = run.pid("worker", worker)
        os.kill(pid, signal.SIGSTOP)
        try:
            wait_for(f"{each} updates without worker {worker}", went_on_without)
        finally:
            with contextlib.suppress(ProcessLookupError):  # the run is over, and has ended it
                os.kill(pid, signal.SIGCONT)
        stopped += 1
    return stopped


RATE = 0.125  # a power of two: the parameters move without another rounding


def of_each_update(run):
    """What the servers made of the payloads, and the plain mean of the partitions' gradients at the same
    parameters, update after update: float64 [parameters] each, from what recording_worker.cc keeps."""
    folder = run.folder()
    looks = sorted((int.from_bytes(path.read_bytes()[:8], "little"), path)
                   for path in (folder / "gradients").glob("*.parameters"))
    versions = [numpy.fromfile(path, "<f4", offset=8).astype(float) for _, path in looks]
    versions.append(parameters_of(folder / "checkpoints/final.safetensors"))
    for (_, path), at, after in zip(looks, versions, versions[1:], strict=False):
        partitions = list(path.parent.glob(f"{path.stem}-*.gradient"))
        assert len(partitions) == 6
        yield (at - after) / RATE, numpy.mean(
            [numpy.fromfile(each, "<f4", offset=8).astype(float) for each in partitions], axis=0)


@pytest.mark.parametrize("code", ["ye_abbe:s=1,d=3", pytest.param("lowrank(grouped:s=1,d=3),rank=auto", marks=pytest.mark.full)])
def test_every_decoded_gradient_is_the_plain_sum(train, code):
    """Whoever is stopped meanwhile."""
    run = start(train, code, train__samples=2400, optimizer__lr=RATE, optimizer__momentum=0,
                cluster__step_floor_ms=str([40] * 6), model__program=BIN / "recording_worker")
    run.wait_for_pushes(12)
    assert stop_one_after_the_other(run, total=50, each=10) >= 2
    assert run.finish()["samples"] == 2400
    errors = [numpy.linalg.norm(decoded - plain) / numpy.linalg.norm(plain)
              for decoded, plain in of_each_update(run)]
    shutil.rmtree(run.folder() / "gradients")  # 150 MB
    assert len(errors) == 50
    # What certifies a sketch is an estimate: one step of fifty may be a little above.
    assert max(sorted(errors)[:-1] if "lowrank" in code else errors) <= 1e-5
    assert max(errors) <= 3e-5
    print(f"{code}: {max(errors):.1e}")  # pytest -s shows it


