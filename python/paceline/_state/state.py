"""Serializes a script's state for other workers and for checkpoints.

The format is an 8-byte length, a JSON text and the bytes of the tensors, so loading it runs no code. Tensors on the
host are copied once, and others pass through a small buffer.

Checkpoints hold these bytes. `unpack` must keep reading all that `pack` has ever written, and a change of what a
script's state contains needs a migration (migrations.py).

The bytes come from another machine, and fused optimizers do not check the shapes of their state: a short tensor makes
them write past its end. So `load_optimizer` checks first.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import ctypes
import dataclasses
import hashlib
import inspect
import io
import itertools
import json
import logging
import math
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeGuard, TypeVar

import numpy
import torch
from torch.optim import Optimizer
from torch.utils.data import DataLoader, Dataset

from paceline.errors import printable

if TYPE_CHECKING:
    from torch.optim.optimizer import StateDict

T = TypeVar("T")

_PIECE = 1 << 22  # bytes
_MAX_TEXT = 1 << 28  # bytes
_DTYPES = {
    str(dtype): dtype
    for dtype in vars(torch).values()
    if isinstance(dtype, torch.dtype) and not dtype.is_complex and ".q" not in str(dtype)
}
_SEQUENCES: dict[str, type] = {"list": list, "tuple": tuple}
_MAPPINGS: dict[str, type] = {"dict": dict, "Counter": collections.Counter}
_MAX_PARTS = 10**4  # Parts of an object that its fingerprint covers.
# An object may refer to these. They are sent separately, or belong to the machine.
_NOT_STATE = (
    str,
    type,
    Optimizer,
    torch.nn.Module,
    torch.nn.Parameter,
    torch.device,
    DataLoader,
    Dataset,
    logging.Logger,
)
NUMBERS = (int, float, numpy.integer, numpy.float16, numpy.float32, numpy.bool_)  # NumPy's float64 is a float.
MACHINE_OPTIONS = ("params", "param_names", "fused", "foreach", "capturable", "differentiable")
# PyTorch's own attributes.
_OF_OPTIMIZERS, _OF_MODULES = {"defaults", "state", "grad_scale", "found_inf"}, set(vars(torch.nn.Module()))


@dataclasses.dataclass(frozen=True)
class _Opaque:
    """Stands for a value that cannot be sent, such as a function."""

    kind: str
    fingerprint: int


class File(Protocol):
    """Holds a packed state."""

    def write(self, data: memoryview, /) -> int: ...
    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int: ...
    def readinto(self, data: memoryview, /) -> int: ...


def in_memory(_size: int) -> File:
    return io.BytesIO()


@dataclasses.dataclass(frozen=True)
class _Stored:
    """Stands for a tensor that is still in its file."""

    file: File
    offset: int
    like: torch.Tensor  # Tensor with the type and the shape, but no data.
    sparse_dim: int | None
    is_array: bool  # Whether it was an array of NumPy.


def _pieces(tensor: torch.Tensor) -> Iterator[tuple[torch.Tensor, torch.Tensor, memoryview]]:
    """Yields each piece of the tensor with a buffer on the host, once as a tensor and once as bytes.

    A plain piece on the host is its own buffer. Copying it to itself costs nothing, but PyTorch counts that as a
    change.
    """
    if tensor.numel() == 0:
        return
    for piece in tensor.detach().reshape(-1).split(_PIECE // tensor.element_size()):
        is_plain = type(piece) is torch.Tensor and piece.is_cpu and piece.is_contiguous() and not piece.is_neg()
        buffer = piece if is_plain else torch.empty(len(piece), dtype=piece.dtype, device="cpu")
        yield piece, buffer, memoryview((ctypes.c_char * buffer.nbytes).from_address(buffer.data_ptr())).cast("B")


def write(file: File, tensors: Iterable[torch.Tensor]) -> None:
    for tensor in tensors:
        for piece, buffer, data in _pieces(tensor.to_dense() if tensor.is_sparse else tensor):
            if buffer is not piece:
                buffer.copy_(piece)
            file.write(data)


def read(file: File, tensor: torch.Tensor) -> torch.Tensor:
    """Fills a contiguous tensor with the next bytes, and returns it."""
    for piece, buffer, data in _pieces(tensor):
        if file.readinto(data) < len(data):
            raise ValueError("it ends too early")
        piece.copy_(buffer)
    return tensor


def _dense_bytes(tensor: torch.Tensor) -> int:
    return tensor.numel() * tensor.element_size()


def _are_numbers(values: Iterable[object]) -> bool:
    return all(isinstance(value, (*NUMBERS, torch.Tensor, _Stored)) for value in values)


def is_plain_array(value: object) -> TypeGuard[numpy.ndarray[Any, Any]]:
    """Says whether the value is an array that `pack` can send."""
    return type(value) is numpy.ndarray and f"torch.{value.dtype}" in _DTYPES


def _fingerprint(value: object) -> int:
    """Returns a checksum of the numbers inside an object.

    It leaves out texts, because paths differ between machines.
    """
    parts: list[Any] = [value]
    numbers, seen = [], set()
    for part in itertools.islice(parts, _MAX_PARTS):
        with contextlib.suppress(Exception):  # Files, locks and modules show no state.
            if isinstance(part, _NOT_STATE) or inspect.isroutine(part) or id(part) in seen:
                continue
            if isinstance(part, (int, float, bytes, torch.Tensor)):
                numbers.append(checksum(part))
                continue
            seen.add(id(part))
            if isinstance(part, (dict, list, tuple, collections.deque)):
                parts += itertools.islice(
                    part.values() if isinstance(part, dict) else part, max(0, _MAX_PARTS - len(parts))
                )
            else:
                parts += part.__reduce_ex__(4)[1:3]
    return checksum(numbers)


def pack(tree: object, create: Callable[[int], File] = in_memory) -> File:
    """Serializes nested dicts, lists and tuples of tensors, arrays, numbers and text, and deques and sets of numbers.

    Other values leave a mark for `fill_in`. `create` gets the size in bytes, and returns an empty file.
    """
    tensors: list[torch.Tensor] = []

    def encode(value: object) -> object:
        if value is None or isinstance(value, (int, float, str)):
            return value
        if isinstance(value, numpy.generic):
            return encode(value.item())
        if isinstance(value, torch.Tensor) and not value.is_complex():
            tensors.append(value)
            return {"tensor": [str(value.dtype), list(value.shape), value.sparse_dim() if value.is_sparse else None]}
        if isinstance(value, dict):
            kind = "Counter" if isinstance(value, collections.Counter) else "dict"
            return {kind: [[encode(key), encode(child)] for key, child in value.items()]}
        if isinstance(value, (list, tuple)):
            return {"list" if isinstance(value, list) else "tuple": [encode(child) for child in value]}
        if is_plain_array(value):
            tensors.append(torch.from_numpy(value.copy()))
            return {"array": [f"torch.{value.dtype}", list(value.shape), None]}
        if type(value) is collections.deque and _are_numbers(value):
            return {"deque": [list(map(encode, value)), value.maxlen]}
        if type(value) is set and _are_numbers(value):
            return {"set": [list(map(encode, value)), None]}
        return {"opaque": [type(value).__name__, _fingerprint(value)]}

    text = json.dumps(encode(tree)).encode()
    file = create(8 + len(text) + sum(map(_dense_bytes, tensors)))
    file.write(memoryview(bytearray(len(text).to_bytes(8, "little") + text)))
    write(file, tensors)
    tensors.clear()  # `encode` refers to itself, so only the garbage collector would free the list.
    return file


def unpack(file: File, optional: Collection[str] = (), read_text: Callable[[str], str] = printable) -> Any:
    """Returns what `pack` got, but the tensors stay in the file until `load`.

    Foreign bytes can make it raise any Exception.

    `optional` are the last keys of the tree. The file may end before their tensors, and the result then lacks these
    keys.
    """
    size = file.seek(0, io.SEEK_END)
    file.seek(0)
    head = memoryview(bytearray(8))
    file.readinto(head)
    length = int.from_bytes(head, "little")
    if length > min(size - 8, _MAX_TEXT):
        raise ValueError("it is not a script's state")
    text = memoryview(bytearray(length))
    file.readinto(text)
    offset = 8 + length

    # It refers to itself, so a captured file would wait for the garbage collector.
    def decode(value: object, source: File) -> Any:
        nonlocal offset
        if not isinstance(value, dict):
            return read_text(value) if isinstance(value, str) else value
        ((kind, content),) = value.items()
        if kind in _SEQUENCES:
            return _SEQUENCES[kind](decode(child, source) for child in content)
        if kind in _MAPPINGS:
            return _MAPPINGS[kind]({decode(key, source): decode(child, source) for key, child in content})
        if kind in ("deque", "set"):
            items = [decode(child, source) for child in content[0]]
            if not _are_numbers(items):
                raise ValueError(f"a {kind} must hold only numbers")
            return set(items) if kind == "set" else collections.deque(items, content[1])
        if kind == "opaque":
            return _Opaque(printable(str(content[0])), content[1])
        dtype, shape, sparse_dim = content
        stored = _Stored(
            source, offset, torch.empty(shape, dtype=_DTYPES[dtype], device="meta"), sparse_dim, kind == "array"
        )
        offset += _dense_bytes(stored.like)
        return stored

    tree = decode(json.loads(bytes(text)), file)
    if offset == size:
        return tree
    if offset != size + stored_bytes([tree.pop(key) for key in optional]):
        raise ValueError(f"it has {size} bytes, and describes {offset}")
    return tree


def stored_bytes(tree: object) -> int:
    """Returns the size of the tensors in a part of what `unpack` has returned."""
    if isinstance(tree, (dict, list, tuple, set, collections.deque)):
        return sum(map(stored_bytes, tree.values() if isinstance(tree, dict) else tree))
    return _dense_bytes(tree.like) if isinstance(tree, _Stored) else 0


def load(tree: object, replaced: object = None, _reused: set[int] | None = None) -> Any:
    """Reads the tensors in a part of what `unpack` has returned.

    `replaced` is a tree that the result replaces. Its tensors are overwritten and used again where they fit, which
    saves their memory.
    """
    reused = set() if _reused is None else _reused
    if isinstance(tree, dict):
        known = replaced if isinstance(replaced, dict) else {}
        return type(tree)({key: load(child, known.get(key), reused) for key, child in tree.items()})
    if isinstance(tree, (list, tuple, set)):
        return type(tree)(load(child) for child in tree)
    if isinstance(tree, collections.deque):
        return collections.deque(map(load, tree), tree.maxlen)
    if not isinstance(tree, _Stored):
        return tree
    if type(replaced) is torch.Tensor and _can_hold(replaced, tree.like) and replaced.data_ptr() not in reused:
        reused.add(replaced.data_ptr())
        tensor = replaced
    else:
        tensor = torch.empty(tree.like.shape, dtype=tree.like.dtype, device="cpu")  # `empty_like` would import SymPy.
    tree.file.seek(tree.offset)
    read(tree.file, tensor)
    if tree.is_array:
        return tensor.numpy()
    return tensor if tree.sparse_dim is None else tensor.to_sparse(tree.sparse_dim)


def _can_hold(tensor: torch.Tensor, like: torch.Tensor) -> bool:
    if (tensor.shape, tensor.dtype) != (like.shape, like.dtype):
        return False
    return tensor.numel() > 1 and not tensor.is_sparse and tensor.is_contiguous()


def fill_in(received: object, own: object, path: str, takes_texts: bool = False) -> Any:
    """Replaces what could not be sent by this worker's own value, and by default each text too: it may be a formula
    or a path.

    `kept_values` says where that matters.
    Raises ValueError if this worker has no such value, or if a number or a tensor has become something else.
    """
    if isinstance(received, _Opaque):
        if own is None:
            raise ValueError(f"{path} is a {received.kind}, and only tensors, arrays, numbers and text can be sent")
        return own
    if isinstance(own, (int, float)) and received is not None and not isinstance(received, (int, float, torch.Tensor)):
        raise ValueError(f"{path} is {received!r:.40}, and should be a number")
    if not takes_texts and isinstance(own, str):
        return own
    if not takes_texts and isinstance(received, str):
        raise ValueError(f"{path} is a text that this script lacks. Keep state that changes in numbers")
    if isinstance(received, torch.Tensor) and isinstance(own, (int, float, torch.Tensor)):
        fits = _describe(received) == _describe(own) if isinstance(own, torch.Tensor) else received.numel() == 1
        if not fits:
            raise ValueError(f"{path} is {_describe(received)}, and should be {_describe(own)}")
    if isinstance(received, dict):
        # A loop over it would get the peer's keys.
        if not takes_texts and own is not None and not isinstance(own, dict):
            raise ValueError(f"{path} is a dict, and should be a {type(own).__name__}")
        known = own if isinstance(own, dict) else {}
        items = {key: fill_in(child, known.get(key), f"{path}/{key}", takes_texts) for key, child in received.items()}
        if isinstance(own, collections.defaultdict):
            return collections.defaultdict(own.default_factory, items)
        return type(received)(items)
    if isinstance(received, (list, tuple)):
        owns = own if isinstance(own, (list, tuple)) and len(own) == len(received) else [None] * len(received)
        return type(received)(
            fill_in(child, owns[index], f"{path}/{index}", takes_texts) for index, child in enumerate(received)
        )
    if isinstance(received, torch.Tensor) and isinstance(own, torch.Tensor):
        return received.to(own.device)
    return received


def checksum(tree: object) -> int:
    """Returns 64 bits that are not all 0."""
    if isinstance(tree, torch.Tensor):
        pieces = tree.detach().to_dense().reshape(-1).split(1 << 20) if tree.numel() else ()
        tree = (
            tree.dtype,
            tree.shape,
            [zlib.crc32(piece.cpu().contiguous().view(torch.uint8).numpy().data) for piece in pieces],
        )
    elif isinstance(tree, numpy.ndarray):
        tree = tree.shape, zlib.crc32(tree.tobytes())
    elif isinstance(tree, (dict, list, tuple, collections.deque)):
        tree = list(map(checksum, tree.items() if isinstance(tree, dict) else tree))
    return int.from_bytes(hashlib.sha256(repr(tree).encode()).digest()[:8], "little") | 1


def kept_values(received: object, own: object, path: str) -> Iterator[str]:
    """Yields the path of each text or object that `fill_in` has kept, although the sender has another value."""
    if isinstance(received, _Opaque):
        if received.fingerprint != _fingerprint(own):
            yield path
    elif isinstance(received, dict) and isinstance(own, dict):
        for key in filter(received.__contains__, own):
            yield from kept_values(received[key], own[key], f"{path}/{key}")
    elif isinstance(received, (list, tuple)) and isinstance(own, (list, tuple)):
        for index, (sent, kept) in enumerate(zip(received, own)):
            yield from kept_values(sent, kept, f"{path}/{index}")
    elif isinstance(own, str) and not (isinstance(received, str) and received == own):
        yield path


def load_optimizer(optimizer: Optimizer, received: StateDict) -> None:
    """Loads another worker's `state_dict()`. Raises ValueError, and changes nothing, if it does not fit."""
    own, name = optimizer.state_dict(), type(optimizer).__name__
    # This worker may have made no step yet.
    of_steps = fill_in(received["state"], None, f"{name}/state", takes_texts=True)
    received = fill_in(received | {"state": {}}, own, name) | {"state": of_steps}
    if [group["params"] for group in received["param_groups"]] != [group["params"] for group in own["param_groups"]]:
        raise ValueError("the optimizer has other groups of parameters")
    for group, mine in zip(received["param_groups"], own["param_groups"]):
        if missing := mine.keys() - group.keys() - set(MACHINE_OPTIONS):
            raise ValueError(f"a group of parameters lacks {', '.join(sorted(missing))}")
        if isinstance(group.get("lr"), float) and not math.isfinite(group["lr"]):
            raise ValueError(f"the learning rate is {group['lr']}")
        group.update({key: mine[key] for key in MACHINE_OPTIONS if key in mine})
    parameters = [(group, tensor) for group in optimizer.param_groups for tensor in group["params"]]
    layouts: dict[object, dict[str, object]] = {}

    def layout_of(group: dict[str, object], parameter: torch.Tensor, first_value: float) -> dict[str, object]:
        kind = id(group), parameter.shape, parameter.dtype, first_value
        if kind not in layouts:
            layouts[kind] = _state_after_a_step(optimizer, group, parameter, first_value)
        return layouts[kind]

    kept_types = []
    for number, values in received["state"].items():
        if number not in range(len(parameters)):
            raise ValueError(f"the optimizer has no parameter {number}")
        group, parameter = parameters[number]
        fused = parameter if group.get("fused") else None
        try:
            layout = layout_of(group, parameter, first_value=1)
            _check(number, values, layout, fused)
        except ValueError:
            # An optimizer may keep less for a parameter that began as zeros, as half of a LoRA adapter does.
            layout = layout_of(group, parameter, first_value=0)
            if not layout:
                raise
            _check(number, values, layout, fused)
        for key, template in layout.items():
            if values and torch.is_tensor(template):
                kept_types.append((parameter, key, values[key], template.dtype))
    groups = optimizer.param_groups
    if getattr(optimizer, "is_paged", False) and hasattr(optimizer, "init_state"):
        _load_paged(optimizer, received)
    else:
        optimizer.load_state_dict(received)
    # The script may have kept a group, to set its learning rate.
    for group, loaded_group, sent in zip(groups, optimizer.param_groups, received["param_groups"]):
        group.update(loaded_group)
        if "decoupled_weight_decay" in sent:  # AdamW turns it on in each group that it loads.
            group["decoupled_weight_decay"] = sent["decoupled_weight_decay"]
    optimizer.param_groups = groups
    for parameter, key, value, dtype in kept_types:  # load_state_dict() rounds all state to the parameter's type.
        loaded = optimizer.state[parameter][key]
        if loaded.dtype != dtype:
            optimizer.state[parameter][key] = value.to(loaded.device, dtype)
    for parameter, values in optimizer.state.items():
        values.update(
            {
                key: laid_out_as(parameter, value)
                for key, value in values.items()
                if not getattr(value, "is_paged", False)
            }
        )


def _load_paged(optimizer: Any, received: StateDict) -> None:
    """Fills the tensors that an optimizer of bitsandbytes allocates.

    Its `load_state_dict` would move them out of paged memory.
    """
    optimizer.check_overrides()
    groups = enumerate(optimizer.param_groups)
    places = [
        (group, parameter, row, column) for row, group in groups for column, parameter in enumerate(group["params"])
    ]
    checked = {}
    for number, (group, parameter, row, column) in enumerate(places):
        values = {}
        # Newer versions wrap the tensors in a further dict.
        for key, value in received["state"].get(number, {}).items():
            values.update(value if isinstance(value, dict) else {key: value})
        if values:
            # The library never frees paged memory, so existing tensors serve again.
            if not optimizer.state[parameter]:
                optimizer.init_state(group, parameter, row, column)
            _check(number, values, optimizer.state[parameter], None)
            checked[parameter] = optimizer.state[parameter], values
    optimizer.load_state_dict(received | {"state": {}})
    for parameter, (own, values) in checked.items():
        optimizer.state[parameter] = {
            key: old.copy_(values[key]) if torch.is_tensor(old) else values[key] for key, old in own.items()
        }


def own_attributes(owner: object) -> dict[str, object]:
    """Returns the numbers that an optimizer or an average keeps outside its `state_dict()`.

    Many hand-written ones count steps there.
    """
    return {
        name: value
        for name, value in getattr(owner, "__dict__", {}).items()
        if _is_attribute_state(owner, name, value)
    }


def load_attributes(owner: object, received: dict[str, object]) -> None:
    """Loads another worker's `own_attributes`. An attribute may be None or missing until the first step."""
    own = own_attributes(owner)
    for name, value in received.items():
        if name in own or (getattr(owner, name, None) is None and _is_attribute_state(owner, name, value)):
            vars(owner)[name] = fill_in(value, own.get(name), f"{type(owner).__name__}/{name}")


def _is_attribute_state(owner: object, name: str, value: object) -> bool:
    """Leaves out PyTorch's own attributes, and larger tensors, which may be views of the parameters."""
    if name in (_OF_OPTIMIZERS if isinstance(owner, Optimizer) else _OF_MODULES):
        return False
    # An average notes its first update in a flag. The flags of optimizers describe their machines.
    if type(value) is bool:
        return not isinstance(owner, Optimizer) and name not in MACHINE_OPTIONS
    if type(value) is dict and all(isinstance(key, str) for key in value):
        value = list(value.values())
    if type(value) is list:
        return all(isinstance(item, (int, float)) for item in value)
    if type(value) is torch.Tensor:
        return value.dim() == 0
    return type(value) in (int, float, numpy.float64, numpy.ndarray, collections.deque)


def laid_out_as(parameter: torch.Tensor, value: T) -> T | torch.Tensor:
    """Returns a part of the parameter's state with the parameter's strides.

    Fused optimizers need that for channels_last.
    """
    if not isinstance(value, torch.Tensor) or value.is_sparse:
        return value
    if value.shape != parameter.shape or value.stride() == parameter.stride():
        return value
    return torch.empty_like(parameter, dtype=value.dtype, device=value.device).copy_(value)


def _check(number: int, values: Mapping[str, Any], expected: dict[str, object], fused: torch.Tensor | None) -> None:
    missing = expected.keys() - values.keys()
    if values and missing:
        raise ValueError(f"parameter {number} lacks {', '.join(sorted(missing))}")
    for key, value in values.items():
        # Some optimizers add keys later. A fused one needs tensors that match the parameter.
        wanted = expected.get(key, fused if fused is not None and key != "step" and torch.is_tensor(value) else value)
        if _describe(value) != _describe(wanted):
            raise ValueError(f"{key!r} of parameter {number} is {_describe(value)}, and should be {_describe(wanted)}")
        if key == "step" and not 0 <= float(value) < 2**63:
            raise ValueError(f"parameter {number} is at step {float(value)}")


def _state_after_a_step(
    optimizer: Optimizer, group: dict[str, object], parameter: torch.Tensor, first_value: float
) -> dict[str, object]:
    """Returns the state that the optimizer keeps for such a parameter, without its data.

    The result is empty if that is unknown.

    An optimizer creates its state in its first step. So a copy of it, without hooks, makes one step on a dummy full of
    `first_value`.
    """
    try:
        dummy = torch.full_like(parameter, first_value, requires_grad=True)
        dummy.grad = torch.ones_like(dummy)
        options = copy.deepcopy({key: value for key, value in group.items() if key not in ("params", "param_names")})
        trial = object.__new__(type(optimizer))
        Optimizer.__init__(trial, [options | {"params": [dummy]}], dict(optimizer.defaults))
        trial.step()
    except Exception:  # The optimizer needs a closure, sparse gradients or attributes of its own.
        return {}
    return {
        key: value.to("meta") if torch.is_tensor(value) else value
        for key, value in trial.state[dummy].items()
        if value is not None
    }


def _describe(value: object) -> str:
    """Names the type and shape. Floating-point types count as one, because loading converts them."""
    if isinstance(value, torch.Tensor):
        kind = "floating-point" if value.is_floating_point() else value.dtype
        return f"a {kind} tensor of shape {list(value.shape)}"
    return "a number" if isinstance(value, (int, float)) else f"a {type(value).__name__}"
