"""The parts of `make reproduce` that could give a wrong verdict silently."""

import importlib
import pathlib
import pickle

import numpy
import pytest
from PIL import Image

BENCH = pathlib.Path(__file__).resolve().parents[2] / "bench"


@pytest.fixture
def load(monkeypatch):
    monkeypatch.syspath_prepend(BENCH)
    monkeypatch.syspath_prepend(BENCH / "reproduce")
    return importlib.import_module


def test_a_claim_needs_all_seeds(load):
    claims = load("claims")
    slow, fast, diverged = (claims.Curve([0, 4, 8], accuracy) for accuracy in ([10, 20, 30], [10, 50, 60], [10, 50, 10]))
    yes, mixed, no = (claims.Contest("", ours, [slow, slow]).speed(1.77) for ours in ([fast, fast], [fast, diverged], [slow, slow]))
    assert mixed.measured == "4.00×, diverged"
    verdicts = [claims.Claim("", cases).verdict() for cases in ([yes], [yes, no], [mixed, no], [no])]
    assert verdicts == ["reproduced", "in part", "open", "refuted"]


def test_images_and_pickles_give_the_same_records(load, tmp_path):
    cifar = load("cifar")
    planes = numpy.random.default_rng(1).integers(256, size=(10, 3, 32, 32), dtype=numpy.uint8)
    (tmp_path / "batch").write_bytes(pickle.dumps({"labels": list(range(10)), "data": planes.reshape(10, -1)}))
    for label, image in enumerate(planes):
        (tmp_path / str(label)).mkdir()
        Image.fromarray(numpy.dstack(image)).save(tmp_path / str(label) / "0.png")
    assert cifar.from_images(tmp_path, 10) == cifar.from_pickle(tmp_path / "batch")


@pytest.mark.full
def test_the_code_is_exact_and_meets_its_bound(load):
    tolerant, _, least = load("claims").of_codes()
    assert tolerant.verdict() == least.verdict() == "reproduced"
