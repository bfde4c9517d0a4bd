"""sim/ from Python: clusters, comparisons, and policies of one's own in them."""

import json
import os
import subprocess
import sys

import matplotlib
import numpy
import own_policies as own
import paceline
import pytest
from conftest import BUILD, hear_ctrl_c
from paceline import sim
from paceline.sync import Decision

CLUSTER = sim.cluster("one_slow_of_eight")


def timeless(comparison):
    """All of it but what this machine's speed decides."""

    def strip(value):
        if isinstance(value, dict):
            return {
                key: strip(child)
                for key, child in value.items()
                if key not in {"compute_seconds", "events_per_second"}
            }
        return [strip(child) for child in value] if isinstance(value, list) else value

    return strip(comparison.to_dict())


@pytest.mark.parametrize("spec, policy", [("bsp", own.BSP), ("asp", own.ASP)])
def test_the_same_rule_in_python_gives_the_same_run(spec, policy):
    ours = sim.compare(CLUSTER, [spec], steps=50, seeds=3, seed=5)
    python = sim.compare(CLUSTER, [policy], steps=50, seeds=3, seed=5)
    assert timeless(python) == timeless(ours)
    assert len(python[spec].decisions_sha256) == 64


def test_a_comparison():
    result = sim.compare(CLUSTER, ["bsp", own.ASP, "ssp:3"], steps=40, seeds=2)
    assert [outcome.policy for outcome in result.policies] == ["bsp", "asp", "ssp:3"]
    assert (result.cluster, result.workers, result.seeds) == ("one_slow_of_eight", 8, 2)
    bsp, asp = result["bsp"], result["asp"]
    assert bsp.pushes == asp.pushes == 40 * 8
    assert asp.batches_per_second > 2 * bsp.batches_per_second
    assert asp.wait_share_mean == 0 < bsp.wait_share_mean
    assert bsp.staleness["max"] == 0 < asp.staleness["max"]
    assert len(bsp.by_seed) == 2 and len(bsp.wait_share) == 8
    with pytest.raises(KeyError, match="there are bsp, asp, ssp:3"):
        result["dssp"]
    assert repr(result) == "<comparison of bsp, asp, ssp:3 on one_slow_of_eight>"


def command(words, folder):
    program = os.path.join(os.environ["BUILD_BIN"], "paceline")
    return subprocess.run([program, *words.split()], cwd=folder, capture_output=True, text=True, check=True)


def test_it_is_the_json_of_the_command_line(tmp_path):
    words = "sim --compare bsp,ssp:3 --cluster one_slow_of_eight --steps 30 --seeds 2 --seed 4 --json"
    told = json.loads(command(words, tmp_path).stdout)
    ours = sim.compare(CLUSTER, ["bsp", "ssp:3"], steps=30, seeds=2, seed=4)
    fields = {"policy", "pushes", "seconds", "batches_per_second", "wait_share", "staleness", "decisions_sha256"}
    for theirs, mine in zip(told["policies"], ours.to_dict()["policies"], strict=True):
        assert {key: theirs[key] for key in fields} == {key: mine[key] for key in fields}


def test_its_table():
    head, bsp, asp = str(sim.compare(CLUSTER, ["bsp", own.ASP], steps=40)).splitlines()
    assert head.split() == ["policy", "batches/s", "waiting", "staleness", "p50/p95/max"]
    assert bsp.startswith("bsp") and asp.startswith("asp") and asp.split()[2] == "0.0%"


@pytest.mark.parametrize("policy", ["bsp", "asp", "ssp:3", "elastic_bsp:15"])
def test_every_push_as_arrays(policy):
    """They add up to the metrics that the run counts itself."""
    result = sim.compare(CLUSTER, [policy], steps=60, seeds=2)
    pushes, told = result.pushes(policy), result.to_dict()["policies"][0]
    assert {len(column) for column in pushes.values()} == {60 * 8}
    assert (pushes["start"] < pushes["end"]).all() and (pushes["end"] <= pushes["applied"]).all()
    assert pushes["applied"][-1] == pytest.approx(told["by_seed"][0]["seconds"])
    steps = numpy.bincount(pushes["worker"])
    assert steps.sum() == 60 * 8 and (numpy.diff(pushes["applied"]) >= 0).all()
    one = sim.compare(CLUSTER, [policy], steps=60)[policy]
    assert list(steps) == one.steps
    quantiles = numpy.quantile(pushes["staleness"], [0.5, 0.95, 1], method="inverted_cdf")
    assert list(quantiles) == [one.staleness["p50"], one.staleness["p95"], one.staleness["max"]]
    assert one.staleness["mean"] == pytest.approx(pushes["staleness"].mean())


def test_frames_and_pictures():
    matplotlib.use("Agg")
    settings = {"train.samples": numpy.int64(12_800), "train.eval_every_samples": 3200}
    result = sim.compare(CLUSTER, ["bsp", own.ASP], train=settings, seeds=2)
    frame = result.frame()
    assert list(frame.groupby("policy").size()) == [400, 400] and frame.index.is_unique
    assert numpy.diff(result.pushes("asp")["version"]).min() < 0, "an older version may come later"
    assert list(result) == ["bsp", "asp"] and "asp" in result and "ssp:3" not in result
    accuracy = result.accuracy()
    assert len(accuracy) == 2 * 2 * 4 and set(accuracy.columns) >= {"seconds", "test_accuracy"}
    lines = result.plot_accuracy().get_lines()
    assert [line.get_label() for line in lines] == ["bsp", "asp"]
    assert len(lines[0].get_xdata()) == 4 and (numpy.diff(lines[0].get_xdata()) > 0).all()
    axes = result.plot_steps("bsp", seconds=30)
    assert len(axes.collections) == 8 and axes.get_xlim() == (0, 30)
    assert sim.compare(CLUSTER, ["k_sync:2"], steps=5).plot_steps("k_sync:2").get_ylim() == (-0.5, 7.5)
    for wrong in ({"seconds": "3"}, {"ax": numpy.array([axes, axes])}):
        with pytest.raises(TypeError, match=f"^{next(iter(wrong))} is"):
            result.plot_steps("bsp", **wrong)


def test_a_policy_of_ones_own_gets_an_accuracy():
    """The same as the library's, as it decides the same."""
    settings = {"train.samples": 16_000}
    mine = type("Mine", (own.BSP,), {"spec": "mine"})
    result = sim.compare(CLUSTER, ["bsp", mine, own.ASP], train=settings)
    ours, own_bsp, own_asp = result.policies
    assert ours.test_accuracy == own_bsp.test_accuracy > 0.5
    assert own_asp.test_accuracy > 0.5 and own_asp.seconds < ours.seconds


@pytest.mark.parametrize("train", [{}, {"optimizer": {"lr": 0.2}}])
def test_the_same_rule_trains_with_the_same_learning_rate(train):
    class Mine(own.ASP):
        spec = "mine"

    result = sim.compare(sim.cluster(4), ["asp", Mine], train={"train.samples": 5120, **train})
    assert result["asp"].test_accuracy == result["mine"].test_accuracy


def test_settings_may_be_nested():
    assert sim.compare(sim.cluster(32), ["asp"], train={"train": {"samples": 2048}})["asp"].pushes == 64
    with pytest.raises(paceline.InvalidArgument, match="run.seed sets nothing"):
        sim.compare(CLUSTER, ["asp"], train={"run": {"seed": 5}})


def test_a_policy_that_drops_every_push_is_given_up():
    class Drops(own.ASP):
        def pushed(self, push, now):
            return Decision(drop=[push], release=[push.worker], reason="no")

    with pytest.raises(paceline.Error, match="the policy has dropped"):
        sim.compare(sim.cluster(4), [Drops], steps=5)


def test_a_configuration_is_trained(tmp_path):
    config = tmp_path / "c.toml"
    config.write_text("[model]\nname = 'softmax'\n[data]\nname = 'synthetic'\n[train]\nsamples = 3200\n")
    assert sim.compare(CLUSTER, ["asp"], train=config)["asp"].pushes == 100
    with pytest.raises(paceline.InvalidArgument, match="needs LibTorch"):
        sim.compare(CLUSTER, ["asp"], train={"model.name": "cnn", "data.name": "synthetic"})
    with pytest.raises(paceline.InvalidArgument, match="samplse"):
        sim.compare(CLUSTER, ["asp"], train={"train.samplse": 1})


def test_seconds_bound_a_run():
    mine, library = (sim.compare(CLUSTER, [policy], seconds=30)["asp"] for policy in (own.ASP, "asp"))
    assert mine.seconds == library.seconds == 30
    assert mine.pushes == library.pushes > 0


def test_a_policy_is_found_as_it_was_asked_for():
    result = sim.compare(CLUSTER, ["elastic_bsp"], steps=5)
    assert result["elastic_bsp"] is result["elastic_bsp:15"]


def test_dropped_pushes_are_there_too():
    """The slow one is never waited for: its pushes come too late. They are pale in the picture."""
    result = sim.compare(CLUSTER, ["backup:1"], steps=60)
    pushes = result.pushes("backup:1")
    is_dropped = numpy.isnan(pushes["applied"])
    assert set(pushes["worker"][is_dropped]) == {7} and (~is_dropped).sum() == result["backup:1"].pushes
    assert not is_dropped[: -is_dropped.sum()].any(), "they come last"
    pushes["start"] += 1  # the arrays are the caller's


def test_ctrl_c_ends_a_run_of_the_library():
    """Sent while one long run is under way, and another one is over. Without it the test would take minutes."""
    script = (
        "import os, signal, threading; from paceline import sim\n"
        "timer = threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT)); timer.start()\n"
        "cluster = sim.cluster({'workers': [{'step': 1, 'count': 2}, {'step': 1, 'leaves': 5, 'count': 2}]})\n"
        "try: sim.compare(cluster, ['grouped:s=1', 'asp'], steps=100_000_000)\n"
        "except KeyboardInterrupt: print('stopped')\n"
    )
    environment = os.environ | {"PYTHONPATH": str(BUILD / "python")}
    done = subprocess.run(
        [sys.executable, "-c", script],
        env=environment,
        capture_output=True,
        text=True,
        timeout=100,
        check=True,
        preexec_fn=hear_ctrl_c,
    )
    assert done.stdout == "stopped\n"


def test_a_run_that_cannot_go_on_says_so(tmp_path):
    cluster = sim.cluster({"workers": [{"step": 1, "leaves": 70, "count": 4}]})  # The code would need 100 s.
    with pytest.raises(paceline.Unavailable, match="no worker is left"):
        sim.compare(cluster, ["grouped:s=1"], steps=50)
    result = sim.compare(cluster, ["grouped:s=1", "elastic_bsp"], steps=50)
    assert result["elastic_bsp"].pushes == 200, "the others keep their metrics"
    assert "no worker is left" in result.failed["grouped:s=1"] and "grouped" in str(result)
    assert [failed["policy"] for failed in result.to_dict()["failed"]] == ["grouped:s=1,d=2"]
    with pytest.raises(KeyError, match="no worker is left"):
        result["grouped:s=1"]


def test_a_thousand_steps_if_nothing_is_said():
    assert sim.compare(sim.cluster(2), ["asp"])["asp"].pushes == 2000


def test_the_same_seed_gives_the_same_and_another_another():
    one, same, other = (sim.compare(CLUSTER, [own.BSP], steps=20, seed=s) for s in (1, 1, 2))
    assert timeless(one) == timeless(same)
    assert one["bsp"].decisions_sha256 != other["bsp"].decisions_sha256


@pytest.mark.parametrize(
    "policy, exception",
    [
        (type("Fails", (own.ASP,), {"pushed": lambda self, push, now: {}[push]}), KeyError),
        (type("Odd", (own.ASP,), {"pushed": lambda self, push, now: None}), TypeError),
        (
            type(
                "Twice",
                (own.ASP,),
                {"pushed": lambda self, push, now: Decision([[push], [push]], release=[push.worker], reason="x")},
            ),
            paceline.ContractError,
        ),
        (
            type("Hangs", (own.ASP,), {"pushed": lambda self, push, now: Decision([[push]], reason="x")}),
            paceline.ContractError,
        ),
        (
            type(
                "Absent", (own.ASP,), {"pushed": lambda self, push, now: Decision([[push]], release=[99], reason="x")}
            ),
            paceline.ContractError,
        ),
        (
            type(
                "Wordless", (own.ASP,), {"pushed": lambda self, push, now: Decision([[push]], release=[push.worker])}
            ),
            paceline.ContractError,
        ),
    ],
)
def test_what_a_policy_does_wrong_ends_the_comparison_not_the_process(policy, exception):
    for _ in range(3):
        with pytest.raises(exception):
            sim.compare(CLUSTER, ["bsp", policy], steps=20, seeds=2)
    assert sim.compare(CLUSTER, [own.BSP], steps=5)["bsp"].pushes == 40


@pytest.mark.parametrize(
    "words, exception, what",
    [
        ({"policies": ["bps"]}, paceline.InvalidArgument, "did you mean 'bsp'"),
        ({"policies": []}, paceline.InvalidArgument, "policies is empty"),
        ({"policies": ["bsp", "asp", "bsp"]}, paceline.InvalidArgument, "bsp is there twice"),
        ({"policies": ["bsp"], "seed": -1}, paceline.InvalidArgument, "seed is -1"),
        ({"policies": "bsp"}, TypeError, "a list"),
        ({"policies": own.BSP}, TypeError, "a list"),
        ({"policies": [own.BSP()]}, TypeError, "fresh"),
        ({"policies": [5]}, TypeError, "a policy is 5"),
        ({"cluster": "one_slow_of_eight"}, TypeError, "must be a result of paceline.sim.cluster"),
        ({"steps": 0}, paceline.InvalidArgument, "steps is 0"),
        ({"steps": 2.5}, TypeError, "steps is 2.5"),
        ({"train": 5}, TypeError, "train is 5"),
        ({"train": {"cluster.workers": 9}}, paceline.InvalidArgument, "use the argument cluster"),
        ({"train": {"sync.policy": "asp"}}, paceline.InvalidArgument, "use the argument policies"),
        ({"train": {"train.samples": -1}}, paceline.InvalidArgument, "^train: train.samples"),
        ({"policies": None}, TypeError, "policies is None"),
        ({"policies": ["bsp", own.BSP]}, paceline.InvalidArgument, "bsp is there twice"),
        ({"policies": ["elastic_bsp", "elastic_bsp:15"]}, paceline.InvalidArgument, "elastic_bsp:15 is there twice"),
        ({"train": {"run.dir": "x"}}, paceline.InvalidArgument, "leave it out"),
        ({"steps": 5, "seconds": 5}, paceline.InvalidArgument, "exclude"),
        ({"seconds": float("nan")}, paceline.InvalidArgument, "seconds is nan"),
        ({"seconds": -1}, paceline.InvalidArgument, "seconds is -1"),
        ({"seeds": 0}, paceline.InvalidArgument, "seeds is 0"),
    ],
)
def test_what_cannot_be_compared(words, exception, what):
    with pytest.raises(exception, match=what):
        sim.compare(**{"cluster": CLUSTER, "policies": ["bsp"], **words})


# ---- clusters ----


def test_the_profiles():
    names = [profile.name for profile in sim.profiles()]
    assert "one_slow_of_eight" in names and len(names) == len(set(names))
    for profile in sim.profiles():
        assert sim.cluster(profile.name).workers == profile.workers > 0
    assert repr(CLUSTER) == "<cluster one_slow_of_eight: 8 workers>"


def test_a_policy_is_spelt_as_on_the_command_line():
    result = sim.compare(CLUSTER, ["ssp,4", "elastic_bsp,predictor=last"], steps=20)
    assert list(result) == ["ssp:4", "elastic_bsp:15,predictor=last"]


def test_equal_workers():
    assert sim.cluster({"workers": [{"step": numpy.ones(2, numpy.longdouble)[0], "count": 5}]}).workers == 5
    assert sim.cluster(5).workers == sim.cluster(numpy.int32(5)).workers == 5
    steps = {"distribution": "trace", "steps": numpy.array([1.0, 2.0])}
    assert sim.cluster({"workers": [{"step": steps, "count": numpy.int64(3)}]}).workers == 3


@pytest.mark.parametrize(
    "source, exception, what",
    [
        ("one_slow_of_nine", paceline.NotFound, "one_slow_of_eight"),
        (0, paceline.InvalidArgument, "source is 0"),
        ({"workers": [{"step": 1}, {"step": -1}]}, paceline.InvalidArgument, r"^source: workers\[1\].step is -1"),
        ({"workers": [{"step": float("nan")}]}, paceline.InvalidArgument, "^source: .* NaN"),
        ({"workers": [{"step": {1, 2}}]}, TypeError, "^source: {1, 2} is"),
        (sys.executable, paceline.InvalidArgument, "invalid JSON"),
        (True, TypeError, "source is True"),
        (4.5, TypeError, "source is 4.5"),
        (None, TypeError, "source is None"),
    ],
)
def test_what_is_no_cluster(source, exception, what):
    with pytest.raises(exception, match=what):
        sim.cluster(source)
