"""The judgement of `paceline doctor --train`, with stand-ins for the trainings and the GPUs."""

from types import SimpleNamespace
from unittest import mock

import conftest  # noqa: F401, it finds the package
import pytest
import torch
from paceline import _trial
from paceline._trial import CONVOLUTIONS, DEFAULTS, OUT_OF_MEMORY, STALL

SUMMARY = {
    "failures": [],
    "steps": [20, 15],
    "collective_exchanges": 9,
    "stalls": [{}],
    "mode": "synchronous",
    "verdict": "same",
    "reason": None,
    "differences": [],
    "audits": {"passed": 2, "failed": 0},
}
FULL, KILLED, MERGED = {"cause": "memory"}, {"cause": "signal"}, {"kind": "local_steps"}


def result(change=1.0, step=0.1, has_recovered=True, **facts):
    times = {"seconds": 20 * step, "step_seconds": step}
    return times | {"change": torch.tensor([change]), "has_recovered": has_recovered, "summary": SUMMARY | facts}


@pytest.mark.parametrize(
    "case, ours, text",
    [
        (STALL, result(), "| 9 all-reduces"),
        (STALL, result(1.01), "WRONG: the weights differ"),
        (STALL, result(torch.nan), "WRONG: the weights differ"),
        (STALL, result(steps=[20, 0]), "WRONG: a worker has not trained"),
        (STALL, result(mode="alone"), "WRONG: the workers have stopped sharing"),
        (STALL, result(collective_exchanges=0), "WRONG: no all-reduce"),
        (STALL, result(stalls=[]), "WRONG: nobody has taken over"),
        (STALL, result(failures=[FULL]), "WRONG: a process has failed"),
        (STALL, ChildProcessError("crash"), "WRONG: fails: crash"),
        (CONVOLUTIONS, result(audits={"passed": 0, "failed": 1}), "WRONG: an audit has failed"),
        (OUT_OF_MEMORY, result(failures=[FULL]), "| 9 all-reduces"),
        (OUT_OF_MEMORY, result(), "WRONG: the run has seen no out-of-memory error"),
        (OUT_OF_MEMORY, result(failures=[FULL, KILLED]), "WRONG: a process has failed"),
        (OUT_OF_MEMORY, result(failures=[FULL], has_recovered=False), "WRONG: the worker has not come back"),
        (DEFAULTS, result(steps=[20, 0]), "| 9 all-reduces"),
        (DEFAULTS, result(1.01), "WRONG: the weights differ"),
        (DEFAULTS, result(1.01, differences=[MERGED]), "WRONG: the weights differ"),
    ],
)
def test_the_row_of_paceline_names_its_fault(monkeypatch, case, ours, text):
    monkeypatch.setattr(_trial, "gpus", lambda: ["cpu"])
    monkeypatch.setattr(_trial, "_run", mock.Mock(side_effect=[result(), ours]))
    assert text in _trial.table(_trial.compare(case, "paceline", with_ddp=False))[-1]


def test_each_gpu_is_named_and_timed_and_only_ddp_may_fail(monkeypatch):
    gpus = [SimpleNamespace(name=name, total_memory=8 * 2**30) for name in ("slow", "fast", "dead", "wrong")]
    monkeypatch.setattr(_trial, "device", lambda: torch.device("cuda"))
    monkeypatch.setattr(torch.cuda, "device_count", gpus.__len__)
    monkeypatch.setattr(torch.cuda, "get_device_properties", gpus.__getitem__)
    alone = [result(step=0.4), result(step=0.1), ChildProcessError("no kernel image"), result(1.5, step=0.2)]
    monkeypatch.setattr(
        _trial, "_run", run := mock.Mock(side_effect=[*alone, ChildProcessError("no NCCL"), result(step=0.08)])
    )
    rows = _trial.compare(DEFAULTS, "paceline", with_ddp=True)
    commands = [call.args[0][0] for call in run.call_args_list]
    assert _trial.gpus()[:2] == ["slow, 8.0 GiB", "fast, 8.0 GiB"]
    assert [command[-1] for command in commands[:4]] == list("0123") and commands[-1][:3] == [
        "paceline",
        "run",
        "train.py",
    ]
    assert [row.way for row in rows if not row.good] == ["GPU 2", "GPU 3"]
    times, possible, reached = _trial.gain(rows)
    assert "400.0 ms on GPU 0, 100.0 ms on GPU 1" in times
    assert "1.75 times the speed of GPU 1, and equal shares 0.75" in possible and "reached 1.25" in reached


def test_the_convolutions_tolerate_tf32_but_no_lost_sample(monkeypatch, tmp_path):
    functional = torch.nn.functional
    convolve, loss_of = functional.conv2d, functional.cross_entropy
    monkeypatch.chdir(tmp_path)

    def train():
        _trial.train(CONVOLUTIONS.name, "alone")
        return torch.load("result.pt")["change"]

    def narrow(values):
        return values + (values.half() - values).detach()  # TF32 has the mantissa of float16.

    exact = train()
    monkeypatch.setattr(
        functional, "conv2d", lambda images, weight, *rest: convolve(narrow(images), narrow(weight), *rest)
    )
    rounded = train()
    monkeypatch.setattr(functional, "cross_entropy", lambda logits, labels: loss_of(logits[1:], labels[1:]))
    assert 0 < 2 * rounded.dist(exact) < CONVOLUTIONS.tolerance * exact.norm() < train().dist(exact) / 2
