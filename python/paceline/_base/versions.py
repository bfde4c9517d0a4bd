"""The versions of PyTorch and of the frameworks that Paceline works with. pyproject.toml has the same bounds."""

from __future__ import annotations

import importlib
import re

from paceline.errors import InvalidArgument

# The oldest version that fits, and the first that does not. An adapter depends on the inside of its framework's loop.
SUPPORTED = {"torch": ("2.4", None), "transformers": ("4.57", "6"), "lightning": ("2.6", "2.7"), "pytorch_lightning": ("2.6", "2.7")}


def requirement(package: str) -> str:
    """Returns the supported versions as pip writes them."""
    oldest, limit = SUPPORTED[package]
    return f"{package}>={oldest}" + (f",<{limit}" if limit else "")


def require(package: str) -> None:
    """Raises InvalidArgument unless the package has a supported version."""
    oldest, limit = SUPPORTED[package]
    if is_before(package, oldest) or (limit and not is_before(package, limit)):
        version = importlib.import_module(package).__version__
        raise InvalidArgument(f"Paceline does not work with {package} {version}", f"run pip install '{requirement(package)}'")


def is_before(package: str, version: str) -> bool:
    return _release(importlib.import_module(package).__version__) < _release(version)


def _release(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:2]]
