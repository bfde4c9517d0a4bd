"""A script's bad integer gets a clear error before it reaches the module `paceline._worker`."""

import math
import re
import sys

import numpy
import paceline
import pytest
import torch
from fake_run import FakeRun
from paceline.errors import InvalidArgument


@pytest.mark.parametrize(
    "bounds, message",
    [
        ((-1, 3), "the first epoch of paceline.epochs() is -1"),
        ((2**64, 2**65), "give an integer of at most 2**63"),
        ((), "give one or two integers"),
        ((0, 9, 2), "paceline.epochs() got (0, 9, 2)"),
        ((None,), "paceline.epochs() got (None)"),
        ((math.inf,), "paceline.epochs() got (inf)"),
    ],
)
def test_bad_bounds_of_epochs_are_named(bounds, message):
    with pytest.raises(InvalidArgument, match=re.escape(message)):
        next(paceline.epochs(*bounds))


def test_epochs_may_be_empty_or_endless():
    assert list(paceline.epochs(-1)) == list(paceline.epochs(5, 3)) == []
    assert list(paceline.epochs(numpy.int64(1), 3.0)) == [1, 2]
    assert next(paceline.epochs(sys.maxsize**2)) == 0


@pytest.mark.parametrize("size", [0, -1, 2.5, math.nan, None, "8", torch.tensor(2.5)])
def test_a_bad_batch_size_is_named(size):
    with pytest.raises(InvalidArgument, match=r"(?s)paceline\.batch_size\(\) is .*an integer of at least 1"):
        paceline.batch_size(size)


@pytest.mark.parametrize("size", [8.0, numpy.int64(8), torch.tensor(8)])
def test_a_whole_batch_size_becomes_an_int(size):
    assert repr(paceline.batch_size(size)) == "8"


@pytest.mark.parametrize(
    "call, message",
    [
        (lambda session: session.begin_epoch(-1), "the epoch is -1"),
        (lambda session: session.start_at(-1), "the checkpoint's step is -1"),
        (lambda session: session.start_at(4, epoch=0.5), "the checkpoint's epoch is 0.5"),
        (lambda session: session.count_from(-1), "the checkpoint's step is -1"),
        (lambda session: session.use_own_data(0), "the batch size is 0"),
        (lambda session: session.configure(last_step=-1), "the last step is -1"),
    ],
)
def test_a_session_names_a_bad_count(call, message):
    with pytest.raises(InvalidArgument, match=message):
        FakeRun(lambda step: [8]).train(call, 1)


@pytest.mark.parametrize("limit, expected", [(1e4, 10_000), (2.5, 3), (math.inf, 2**63)])
def test_a_frameworks_step_limit_becomes_an_int(limit, expected):
    def script(session):
        session.configure(last_step=limit)
        return repr(session.setup.last_step)

    assert FakeRun(lambda step: [8]).train(script, 1) == [repr(expected)]
