"""Keeps Paceline out of the copies and pickles of a script's objects.

Each change to such an object goes through this module: a method through `subclass`, a hook through `hidden_hook`, and
an attribute through `hide`. tests/python/test_copies.py compares the pickles with those of plain Python.
"""

from __future__ import annotations

import contextlib
import functools
import types
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch.utils.hooks import RemovableHandle

# Some wrappers have a property of that name.
set_class: Callable[[object, type], None] = object.__dict__["__class__"].__set__

_ABSENT = object()


def subclass(obj: object, name: str, member: object) -> type:
    """Returns a subclass for this one object. Its copies, and new objects of its type, get the original class."""
    kind: Any = type(obj)
    original: Any = vars(kind).get("_original_class", kind)
    identity = id(obj)  # Only a garbage collection frees a class, and the object must not wait for that.

    def reduce(own: object, protocol: int) -> object:
        parts = original.__reduce_ex__(own, protocol)
        if isinstance(parts, str):
            return parts
        create, *arguments = (original if part is type(own) else part for part in (parts[0], *parts[1]))
        return (create, tuple(arguments), *parts[2:])

    @functools.wraps(original.__init__)  # Lightning reads the signature.
    def init(own: object, /, *args: object, **kwargs: object) -> None:
        original.__init__(detach(own), *args, **kwargs)

    def detach(other: object) -> object:
        if id(other) != identity and "_original_class" in vars(type(other)):
            set_class(other, original)
        return other

    members = {name: member, "__reduce_ex__": reduce, "__init__": init}
    for hook in ("__copy__", "__deepcopy__"):
        if copier := getattr(original, hook, None):
            members[hook] = lambda *args, copier=copier: detach(copier(*args))
    if not any("__class__" in vars(base) for base in original.__mro__[:-1]):
        members["__class__"] = property(lambda _: original, set_class)  # Pickle compares it with the class it stores.
    return type(kind.__name__, (kind,), members | {"__module__": kind.__module__, "_original_class": original})


def hide(owner: object, name: str) -> Callable[[], None]:
    """Call it before you replace an attribute. Copies get the attribute as it is now, until you call the result."""
    value = vars(owner).get(name, _ABSENT)
    return substitute(owner, name, lambda: value)


def substitute(owner: object, name: str, value: Callable[[], object]) -> Callable[[], None]:
    """Copies get the result of `value` for this attribute, until you call the result."""
    return _Reducer.add(owner, (name, value))


@contextlib.contextmanager
def hidden_hook(handle: RemovableHandle) -> Iterator[None]:
    """Leaves the hook of a module or an optimizer out of its copies, and removes the hook at the end of the block."""
    with handle, contextlib.ExitStack() as stack:
        for reference in (handle.hooks_dict_ref, *handle.extra_dict_ref):
            stack.callback(_Reducer.add(reference(), (handle.id, lambda: _ABSENT)))
        yield


_Entry = tuple[str | int, Callable[[], object]]


class _Reducer:
    """The `__reduce_ex__` of one object. Pickle and `copy` look for that method among the object's attributes.

    An entry names an attribute, or a key of an OrderedDict of hooks. The oldest entry for a name holds.
    """

    def __init__(self) -> None:
        self._entries: list[_Entry] = [("__reduce_ex__", lambda: _ABSENT)]

    @staticmethod
    def add(owner: object, entry: _Entry) -> Callable[[], None]:
        entries = vars(owner).setdefault("__reduce_ex__", types.MethodType(_Reducer(), owner)).__func__._entries
        entries.append(entry)

        def remove() -> None:
            entries.remove(entry)
            if len(entries) == 1:
                del vars(owner)["__reduce_ex__"]

        return remove

    def __call__(self, owner: Any, protocol: int) -> tuple[object, ...]:
        kind: Any = type(owner)
        parts, values = list(kind.__reduce_ex__(owner, protocol)), dict(reversed(self._entries))

        def restored(items: Any) -> dict[object, object]:
            found = ((key, values[key]() if key in values else value) for key, value in items)
            return {key: value for key, value in found if value is not _ABSENT}

        if len(parts) > 2 and isinstance(parts[2], dict):
            parts[2] = restored(parts[2].items()) or None
        if len(parts) > 4 and parts[4] is not None:
            parts[4] = iter(restored(parts[4]).items())
        return tuple(parts)
