"""Codes from Python: encoded and decoded with NumPy, and the same in the program."""

import itertools
import json
import os
import subprocess

import numpy
import paceline
import pytest
from paceline.codes import Code, codes


@pytest.mark.parametrize(
    "spec, workers", [("grouped:s=1", 6), ("grouped:s=2,d=4", 9), ("cyclic_mds:s=2", 7), ("ye_abbe:s=1,d=3", 6)]
)
def test_any_survivors_give_the_sum(spec, workers):
    code = Code(spec, workers)
    gradients = numpy.random.default_rng(1).normal(size=(code.partitions, 11))
    payloads = [code.encode(worker, gradients) for worker in range(workers)]
    assert {len(payload) for payload in payloads} == {-(-11 // code.components)}
    for missing in itertools.combinations(range(workers), code.stragglers):
        there = {worker: payloads[worker] for worker in range(workers) if worker not in missing}
        assert numpy.allclose(code.decode(there, 11), gradients.sum(axis=0))
    assert numpy.allclose(code.decode(numpy.array(payloads), 11), gradients.sum(axis=0))
    with pytest.raises(paceline.Unavailable, match="workers suffice"):
        code.decode({0: payloads[0]}, 11)


def test_it_is_the_code_of_the_program():
    program = os.path.join(os.environ["BUILD_BIN"], "paceline")
    words = [program, "code", "--scheme", "ye_abbe:s=1,d=3", "-n", "6", "--json"]
    told = json.loads(subprocess.run(words, capture_output=True, check=True).stdout)
    code = Code("ye_abbe:s=1,d=3", numpy.int64(6))
    assert [list(numpy.flatnonzero(row)) for row in code.assignment] == told["assignment"]
    assert code.load == told["d"] and code.components == told["m"]


def test_a_sketch_of_a_low_rank_sum():
    code = Code("grouped:s=1,d=3", 6)
    rng = numpy.random.default_rng(2)
    left = rng.normal(size=(64, 3))
    gradients = numpy.array([left @ rng.normal(size=(3, 48)) for _ in range(code.partitions)])
    sketch = code.sketch((64, 48), rank=3)
    payloads = {worker: sketch.encode(worker, gradients) for worker in (0, 1, 3, 4, 5)}
    assert payloads[0].size < 64 * 48 / code.components / 4
    total = gradients.sum(axis=0)
    assert numpy.linalg.norm(sketch.decode(payloads) - total) < 1e-4 * numpy.linalg.norm(total)
    noise = rng.normal(size=gradients.shape)
    with pytest.raises(paceline.InvalidArgument, match="higher rank than 3"):
        sketch.decode({worker: sketch.encode(worker, noise) for worker in range(6)})
    with pytest.raises(paceline.InvalidArgument, match="a payload of 2 numbers"):
        sketch.decode({0: [1, 2], 1: [1, 2], 3: [1, 2], 4: [1, 2], 5: [1, 2]})


@pytest.mark.parametrize(
    "call, exception, what",
    [
        (lambda code: Code("grouped:s=9", 4), paceline.InvalidArgument, "s=9"),
        (lambda code: Code("gruoped:s=1", 4), paceline.InvalidArgument, "grouped"),
        (lambda code: Code("grouped:s=1", 4.5), TypeError, "workers is 4.5"),
        (lambda code: code.encode(7, numpy.zeros((6, 2))), paceline.InvalidArgument, "worker is 7"),
        (lambda code: code.encode(0, numpy.zeros((5, 2))), paceline.InvalidArgument, "gradients has the shape"),
        (lambda code: code.decode({0: [1.0]}, 4), paceline.InvalidArgument, "payloads have the shape"),
        (lambda code: code.decode({9: [1.0]}, 4), paceline.InvalidArgument, "a worker in payloads is 9"),
        (lambda code: code.decode(5, 4), TypeError, "payloads is 5"),
        (lambda code: code.decode([[1.0] * 4] * 5, 4), paceline.InvalidArgument, "payloads is a list of 5"),
        (lambda code: code.encode(0, [[1, 2], [1]]), paceline.InvalidArgument, "gradients has rows"),
        (
            lambda code: code.sketch((2, 2), 1).encode(0, numpy.full((6, 2, 2), numpy.nan)),
            paceline.InvalidArgument,
            "gradients holds NaN",
        ),
        (
            lambda code: code.sketch((8, 4), 1).decode({0: [[1.0]]}),
            paceline.InvalidArgument,
            "payloads have the shape",
        ),
        (lambda code: code.decode({0: [1.0] * 4, 1: [1.0]}, 4), paceline.InvalidArgument, "for worker 1"),
        (lambda code: code.encode(0, numpy.zeros((6, 2), complex)), TypeError, "gradients holds complex"),
        (lambda code: Code(None, 4), TypeError, "spec is None"),
        (lambda code: code.sketch(20, 2), TypeError, "shape is 20"),
        (lambda code: code.sketch((8, 8), 9), paceline.InvalidArgument, "rank is 9"),
        (lambda code: code.sketch((8, 8), 2).encode(0, numpy.zeros((6, 8, 7))), paceline.InvalidArgument, "gradients"),
    ],
)
def test_errors_name_the_argument(call, exception, what):
    with pytest.raises(exception, match=what):
        call(Code("frc:s=1", 6))


def test_the_list():
    assert {"grouped", "ye_abbe"} <= {entry.example.split(":")[0] for entry in codes()}
    assert all(entry.doc and entry.source for entry in codes())
