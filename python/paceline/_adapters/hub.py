"""Lets only the main worker save and publish through the methods of Hugging Face's libraries, and notes where it
saves.
"""

from __future__ import annotations

import contextlib
import contextvars
import inspect
import sys
import threading
from collections.abc import Callable, Iterator

from paceline import _patches
from paceline._base import environment, saved_folders

_BASES = [
    # Models, PEFT's adapters, configurations, tokenizers and processors.
    ("transformers.utils.hub", "PushToHubMixin"),
    ("diffusers.utils.hub_utils", "PushToHubMixin"),
    ("huggingface_hub.hub_mixin", "ModelHubMixin"),
    *(("sentence_transformers", name) for name in ("SentenceTransformer", "CrossEncoder", "SparseEncoder")),
]
_restricted: set[type] = set()
_watched: set[type] = set()
_may_save = threading.Event()  # Whether this worker saves although it is not the main one.
_is_muted = contextvars.ContextVar("is_muted", default=False)


@contextlib.contextmanager
def muted() -> Iterator[None]:
    """In the block, `save_pretrained` and `push_to_hub` do nothing on the main worker either."""
    restrict_to_main()
    token = _is_muted.set(True)
    try:
        yield
    finally:
        _is_muted.reset(token)


def restrict_to_main() -> None:
    """Makes `save_pretrained` and `push_to_hub` do nothing on other workers."""

    def on_main(original: Callable[..., object], *args: object, **kwargs: object) -> object:
        is_main = not environment.settings or environment.settings.is_main_now
        if _is_muted.get():
            return None
        if is_main:
            return original(*args, **kwargs)
        if not _may_save.is_set() or original.__name__ != "save_pretrained":
            return None
        return original(*args, **{name: value for name, value in kwargs.items() if name != "push_to_hub"})

    _wrap(on_main, ["save_pretrained", "push_to_hub"], _restricted)


def allow_saves() -> None:
    """Lets this worker call `save_pretrained` from now on. Only the main worker publishes."""
    _may_save.set()


def note_saves() -> None:
    """Makes `save_pretrained` add its folder to `saved_folders`."""

    def save(original: Callable[..., object], owner: object, /, *args: object, **kwargs: object) -> object:
        result = original(owner, *args, **kwargs)
        saved_folders.note_folder(args[0] if args else kwargs.get("save_directory", kwargs.get("path")))
        return result

    _wrap(save, ["save_pretrained"], _watched)


def _wrap(wrapper: Callable[..., object], names: list[str], done: set[type]) -> None:
    """Wraps these methods in the imported `_BASES` and their subclasses, except in the classes that are `done`."""
    kinds = [base for module, name in _BASES if (base := getattr(sys.modules.get(module), name, None))]
    for kind in kinds:
        kinds += kind.__subclasses__()
    for owner in {parent for kind in kinds for parent in kind.__mro__} - done:  # A method may come from a mixin.
        done.add(owner)
        for name in names:
            if inspect.isfunction(vars(owner).get(name)):
                _patches.HUB.wrap(owner, name, wrapper)
