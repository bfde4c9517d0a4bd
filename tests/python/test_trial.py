"""The judgement of `paceline doctor --train`, with stand-ins for the trainings."""

from unittest import mock

import conftest  # noqa: F401, it finds the package
import pytest
import torch
from paceline import _trial


def result(change=1.0, **facts):
    summary = {"failures": [], "steps": [20, 15], "collective_exchanges": 9, "stalls": [{}], "verdict": "same", "reason": None} | facts
    return {"change": torch.tensor([change]), "seconds": 1.0, "step_seconds": 0.1, "summary": summary}


@pytest.mark.parametrize(
    "ours, text",
    [
        (result(), "| 9 all-reduces"),
        (result(1.01), "WRONG: the weights differ"),
        (result(torch.nan), "WRONG: the weights differ"),
        (result(steps=[20, 0]), "WRONG: a worker has not trained"),
        (result(collective_exchanges=0), "WRONG: no all-reduce"),
        (result(stalls=[]), "WRONG: nobody has taken over"),
        (ChildProcessError("crash"), "WRONG: fails: crash"),
    ],
)
def test_only_faults_of_paceline_count(monkeypatch, ours, text):
    monkeypatch.setattr(_trial, "_run", mock.Mock(side_effect=[result(), ChildProcessError("no Gloo"), ours]))
    *_, ddp, last = _trial.table(_trial.compare(_trial.STALL, "paceline", with_ddp=True))
    assert "| cannot run here" in ddp and text in last
