"""An untested version gets a warning, and a refusal only if it lacks something."""

import pathlib
import sys
from unittest import mock

import pytest
import torch
from fake_run import FakeRun
from paceline import InvalidArgument
from paceline._adapters.loops import LoaderLoop
from paceline._base import versions
from paceline._base.backend import Effect


@pytest.mark.parametrize(
    "version, is_tested", [("4.51.0.dev0", True), ("5.27.1+local", True), ("4.9.2", False), ("6.0.0rc1", False)]
)
def test_an_untested_version_is_refused_only_if_it_lacks_something(monkeypatch, version, is_tested):
    monkeypatch.setitem(sys.modules, "transformers", module := mock.Mock(__spec__=None, __version__=version))
    monkeypatch.setattr(versions, "untested", {})
    versions.require("transformers")
    assert bool(versions.untested) != is_tested
    if not is_tested:
        del module.Trainer.get_batch_samples
        with pytest.raises(
            InvalidArgument, match=f"(?s)transformers {version}.*get_batch_samples.*transformers>=4.51,<6"
        ):
            versions.require("transformers")


@pytest.mark.parametrize(
    "version, effects", [("2.16.1+cu132", []), ("2.17.0.dev1", [Effect.NOTE]), ("3.0.0", [Effect.NOTE])]
)
def test_a_newer_pytorch_gets_a_note_and_no_doubt(monkeypatch, version, effects):
    def train(session):
        model = torch.nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        session.add(model, optimizer)
        LoaderLoop(session, loader := torch.utils.data.DataLoader(torch.ones(1, 1)), 1)
        for batch in loader:
            model(batch).sum().backward()
            optimizer.step()

    monkeypatch.setattr(torch, "__version__", type(torch.__version__)(version))
    run = FakeRun(lambda step: [1])
    run.train(train, 1)
    assert [
        effect for (effect, _), text in run.findings.items() if f"not tested with PyTorch {version}" in text
    ] == effects


def test_the_extras_have_the_same_bounds():
    project = (pathlib.Path(__file__).parents[2] / "pyproject.toml").read_text()
    for package in versions.SUPPORTED.keys() - {"pytorch_lightning"}:
        assert f'"{versions.requirement(package)}"' in project
