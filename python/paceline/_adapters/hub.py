"""Lets only the main worker save and publish through the methods of Hugging Face's libraries."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

from paceline._base.environment import Settings


def restrict_to_main(settings: Settings) -> None:
    """Makes `save_pretrained` and `push_to_hub` of all classes do nothing on other workers. These classes have no common base."""
    kinds: list[type] = [object]
    while kinds:
        kind = kinds.pop()
        children: list[type] = type.__subclasses__(kind)
        kinds += [each for each in children if each.__base__ is kind]
        for name in ("save_pretrained", "push_to_hub"):
            if inspect.isfunction(method := vars(kind).get(name)) and not hasattr(method, "is_for_main"):
                setattr(kind, name, _on_main(method, settings))


def _on_main(method: Callable[..., Any], settings: Settings) -> Callable[..., Any]:
    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        return method(*args, **kwargs) if settings.is_main_now else None

    vars(call)["is_for_main"] = True
    return call
