"""W&B sees the runs of one script, although every worker starts them, and although the main script starts again."""

import importlib
import os
import sys

import pytest
from paceline._adapters.trackers import share_runs
from paceline._base.environment import Settings

FAKE = """
def init(id=None, mode=None, resume=None, fork_from=None, settings=None):
    return id, mode, resume
"""


@pytest.fixture(autouse=True)
def own_process(monkeypatch):
    monkeypatch.setattr(
        os, "environ", {name: value for name, value in os.environ.items() if not name.startswith("WANDB_")}
    )
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a worker that imports a fake W&B after Paceline."""

    def start(rank):
        share_runs(Settings(rank=rank, run_id="run"))
        return importlib.import_module("wandb").init

    (tmp_path / "wandb.py").write_text(FAKE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "wandb", raising=False)
    yield start
    del sys.modules["wandb"]


def test_each_call_has_its_own_id_and_goes_on_after_a_restart(start):
    init = start(rank=0)
    assert [init(), init(id=None)] == [("run", None, "allow"), ("run-2", None, "allow")]


def test_the_choices_of_the_script_hold(start):
    init = start(rank=0)
    assert init("own", resume="never") == ("own", None, "never")
    assert init(settings={"run_id": "own"}) == (None, None, "allow")
    assert init(fork_from="old?_step=1") == (None, None, None)
    os.environ["WANDB_RUN_ID"] = "of a sweep"
    assert init()[0] is None


def test_another_worker_reports_only_in_the_shared_mode(start):
    init = start(rank=1)
    assert [init(mode="online"), init(mode="shared")] == [("run", "disabled", None), ("run-2", "shared", None)]
    assert os.environ["WANDB_MODE"] == "disabled"


@pytest.mark.full
def test_the_real_package_takes_the_ids(monkeypatch):
    import wandb

    monkeypatch.setattr(wandb, "init", wandb.init)
    os.environ["WANDB_ERROR_REPORTING"] = "false"
    share_runs(Settings(rank=1, run_id="run"))
    for expected in ("run", "run-2"):
        with wandb.init(mode="offline") as run:
            assert (run.id, run.settings.mode) == (expected, "disabled")
