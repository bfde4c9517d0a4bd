"""A version that does not fit is named, with those that do."""

import pathlib
import sys
import types

import conftest  # noqa: F401, it finds the package
import pytest
from paceline import InvalidArgument
from paceline._base import versions


def test_only_supported_versions_pass(monkeypatch):
    module = types.SimpleNamespace(__spec__=None)
    monkeypatch.setitem(sys.modules, "transformers", module)
    for version in ("4.57.0.dev0", "5.0.0rc1", "5.27.1+local"):
        module.__version__ = version
        versions.require("transformers")
    for version in ("4.9.2", "4.56.2", "6.0.0"):
        module.__version__ = version
        with pytest.raises(InvalidArgument, match=f"(?s)transformers {version}.*transformers>=4.57,<6"):
            versions.require("transformers")


def test_the_extras_have_the_same_bounds():
    project = (pathlib.Path(__file__).parents[2] / "pyproject.toml").read_text()
    assert all(f'"{versions.requirement(package)}"' in project for package in ("torch", "transformers", "lightning"))
