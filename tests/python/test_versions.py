"""An untested version gets a warning, and a refusal only if it lacks something."""

import pathlib
import sys
from unittest import mock

import conftest  # noqa: F401, it finds the package
import pytest
from paceline import InvalidArgument
from paceline._base import versions


@pytest.mark.parametrize("version, is_tested", [("4.51.0.dev0", True), ("5.27.1+local", True), ("4.9.2", False), ("6.0.0rc1", False)])
def test_an_untested_version_is_refused_only_if_it_lacks_something(monkeypatch, version, is_tested):
    monkeypatch.setitem(sys.modules, "transformers", module := mock.Mock(__spec__=None, __version__=version))
    monkeypatch.setattr(versions, "untested", {})
    versions.require("transformers")
    assert bool(versions.untested) != is_tested
    if not is_tested:
        del module.Trainer.get_batch_samples
        with pytest.raises(InvalidArgument, match=f"(?s)transformers {version}.*get_batch_samples.*transformers>=4.51,<6"):
            versions.require("transformers")


def test_the_extras_have_the_same_bounds():
    project = (pathlib.Path(__file__).parents[2] / "pyproject.toml").read_text()
    assert all(f'"{versions.requirement(package)}"' in project for package in ("torch", "transformers", "lightning"))
