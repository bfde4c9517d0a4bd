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


def test_a_claim_needs_the_mean_and_no_losing_seed(load):
    claims, trainings = load("claims"), load("trainings")
    accuracies = ([10, 15, 20], [10, 20, 30], [10, 50, 60], [10, 50, 10])
    slow, usual, fast, diverged = (trainings.Curve([0, 4, 8], accuracy, 0) for accuracy in accuracies)

    def case(*curves):
        results = {"ours": trainings.Series({}, 1, curves), "rival": trainings.Series({}, 1, [usual, usual])}
        return claims.SPEED.case(results, load("plan").Contest("", "ours", "rival"), 1.77)

    yes, mixed, no = case(fast, usual), case(fast, slow), case(usual, usual)
    assert mixed.measured == "2.25x (4.00, 0.50)"
    assert case(fast, diverged).answer() == "no"
    verdicts = [claims.Claim("", cases).verdict() for cases in ([yes], [yes, no], [mixed, no], [no])]
    assert verdicts == ["reproduced", "in part", "open", "not reproduced"]


def test_the_spread_names_the_slowest_and_the_fastest_seed(load):
    trainings = load("trainings")
    ours = [trainings.Curve([0, seconds], [10, 50], 0) for seconds in (4, 16, 2)]
    rival = [trainings.Curve([0, 8], [10, 50], 0)] * 3
    results = {"ours": trainings.Series({}, 1, ours), "rival": trainings.Series({}, 1, rival)}
    assert load("claims").SPEED.spread(results, load("plan").Contest("", "ours", "rival")) == "0.50x to 4.00x"


@pytest.mark.parametrize("first_rate", [1, 8, 256])
def test_the_best_rate_comes_from_validation_data_and_lies_at_no_edge(load, first_rate):
    trainings = load("trainings")

    def train(rate):
        validation = 80 - abs(rate - 8) if rate < 32 else trainings.GUESSING
        return trainings.Curve([0, 1], [10, 100 - validation], validation)

    grid = trainings.search(train, first_rate)
    assert trainings.best_rate(grid) == 8
    assert {4, 16} <= set(grid)


@pytest.mark.full
def test_a_shorter_training_uses_its_share_of_the_time_and_no_more(load, tmp_path):
    plan = load("plan")
    task = plan.FASHION._replace(model="softmax", data="synthetic", epochs=0.3, evaluations=2)
    simulator = load("trainings").Simulator(task, tmp_path)
    for seed in simulator.seeds:
        bsp, elastic = (simulator.train(setup, 0.1, seed) for setup in plan.setups_of(plan.LESS_TIME))
        assert 1.77 <= bsp.seconds[-1] / elastic.seconds[-1] < 2
        bsp, elastic = (simulator.train(setup, 0.1, seed) for setup in plan.setups_of(plan.EQUAL_TIME[0]))
        assert 0.85 < bsp.seconds[-1] / elastic.seconds[-1] <= 1


def test_bsp_at_equal_time_gets_the_schedule_that_validation_data_prefers(load):
    trainings = load("trainings")
    constant, cosine = load("plan").EQUAL_TIME

    def series(test, validation):
        return trainings.Series({}, 1, [trainings.Curve([0, 1], [10, test], validation)])

    results = {constant.ours: series(60, 60), constant.rival: series(55, 50), cosine.rival: series(53, 52)}
    assert load("tables").gain_at_equal_time(results) == "+7.0 points"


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
    tolerant, _, least = load("code_claims").of_codes()
    assert tolerant.verdict() == least.verdict() == "reproduced"


def test_fixed_thresholds_mix_for_the_mean_staleness_but_not_for_the_maximum(load):
    thresholds = load("thresholds")
    waiting_by_staleness = {1: 40, 2: 35, 5: 0}
    fixed = [thresholds.Outcome(wait, 1, {"mean": age, "max": age}) for age, wait in waiting_by_staleness.items()]
    assert thresholds.least_waiting(fixed, "mean", 3) == 20
    assert thresholds.least_waiting(fixed, "max", 3) == 35


def test_the_rivals_are_compared_when_the_fastest_training_ends(load):
    plan, trainings = load("plan"), load("trainings")

    def series(seconds):
        return trainings.Series({}, 0.1, [trainings.Curve([0, seconds], [20, 80], 80)])

    results = {setup: series(100 if setup.policy == "asp" else 200) for setup in plan.RIVALS}
    table = load("tables").ranking(plan.FASHION, results, plan.ONE_SLOW)
    column = table.head.index("% after 100 s")
    at_deadline = {row[0]: row[column] for row in table.rows}
    assert at_deadline["asp"] == "80.0 (80.0 to 80.0)"
    assert at_deadline[plan.RINGMASTER] == "50.0 (50.0 to 50.0)"
