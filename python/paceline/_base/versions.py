"""The versions of PyTorch and of the frameworks that Paceline works with. pyproject.toml has the same bounds."""

from __future__ import annotations

import importlib
import re

from paceline.errors import InvalidArgument

# The oldest version that fits, and the first that does not. An adapter depends on the inside of its framework's loop.
SUPPORTED = {"torch": ("2.4", None), "transformers": ("4.57", "6"), "lightning": ("2.6", "3")}


def requirement(package: str) -> str:
    """Returns the supported versions as pip writes them."""
    oldest, limit = SUPPORTED[package]
    return f"{package}>={oldest}" + (f",<{limit}" if limit else "")


def require(package: str) -> None:
    """Raises InvalidArgument unless the package has a supported version."""
    version, (oldest, limit) = str(importlib.import_module(package).__version__), SUPPORTED[package]
    if _release(version) < _release(oldest) or (limit and _release(version) >= _release(limit)):
        raise InvalidArgument(f"Paceline does not work with {package} {version}", f"run pip install '{requirement(package)}'")


def _release(version: str) -> list[int]:
    return [int(each) for each in re.findall(r"\d+", version)[:2]]
