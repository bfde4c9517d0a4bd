"""Maps the tensors of a script's model to views of the worker's memory, and copies a GPU's tensors there."""

from __future__ import annotations

import ctypes
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Memory", "PinnedCopies", "TensorView"]

_MAX_CACHED_VIEWS = 16  # The worker reuses its buffers.
_MAX_SHARDS = 1000  # cluster.servers has the same limit.
_PORTION = 1 << 26  # bytes of pinned memory, twice


class Memory:
    """Gives access to the worker's memory, which holds one model or one gradient at a time."""

    def __init__(self, library: Any) -> None:
        self._library = library
        self._known: dict[tuple[int, ...], tuple[list[Any], dict[str, TensorView]]] = {}

    def views(self, shapes: dict[str, Any]) -> tuple[list[Any], dict[str, TensorView]]:
        """Returns the memory that the worker offers now: its shards, and a view for each tensor."""
        import torch

        addresses, counts = (ctypes.c_void_p * _MAX_SHARDS)(), (ctypes.c_uint64 * _MAX_SHARDS)()
        found = self._library.paceline_views(addresses, counts, ctypes.c_size_t(_MAX_SHARDS))
        key = tuple(addresses[:found])
        if key in self._known:
            return self._known[key]
        if len(self._known) == _MAX_CACHED_VIEWS:
            self._known.clear()
        memory = [(ctypes.c_float * count).from_address(at) for at, count in zip(key, counts)]
        shards = [torch.frombuffer(each, dtype=torch.float32) for each in memory]
        views, left = {}, list(shards)
        for name, shape in shapes.items():
            pieces, missing = [], shape.numel()
            while missing > 0:
                pieces.append(left[0][:missing])
                missing -= len(pieces[-1])
                left[0] = left[0][len(pieces[-1]) :]
                if len(left[0]) == 0:
                    del left[0]
            views[name] = TensorView(shape, pieces, self._library)
        self._known[key] = (shards, views)
        return self._known[key]


class PinnedCopies:
    """Copies of a GPU's tensors, in pinned memory, some at a time. Each GPU copies on a stream of its own.

    Tensors on the CPU need none: they are given as they are.
    """

    def __init__(self) -> None:
        self._memory: list[Any] = [None, None]  # one is copied while the other is read or written
        self._copied: list[list[Any]] = [[], []]  # events: that memory is free again
        self._streams: dict[Any, Any] = {}  # of each GPU

    def read(self, tensors: dict[str, Any]) -> Iterator[tuple[str, Any]]:
        """Gives each tensor on the CPU, by name. It is valid until the next one is asked for."""
        yield from ((name, each) for name, each in tensors.items() if not each.is_cuda)
        last: tuple[int, dict[str, Any]] | None = None
        for number, portion in enumerate(_portions(tensors)):
            copies = self._copies(number % 2, portion)
            self._copy(number % 2, copies, portion)
            if last:
                yield from self._arrived(*last)
            last = (number % 2, copies)
        if last:
            yield from self._arrived(*last)

    def write(self, tensors: dict[str, Any], fill: Callable[[str, Any], None]) -> None:
        """Calls `fill` with each name and memory on the CPU. What is there then goes to the tensor."""
        import torch

        for name, each in tensors.items():
            if not each.is_cuda:
                fill(name, each)
        for number, portion in enumerate(_portions(tensors)):
            copies = self._copies(number % 2, portion)
            for name, each in copies.items():
                fill(name, each)
            self._copy(number % 2, portion, copies)
        for device, stream in self._streams.items():  # the script's next work there waits
            torch.cuda.current_stream(device).wait_stream(stream)

    def _copies(self, index: int, portion: dict[str, Any]) -> dict[str, Any]:
        import torch

        for event in self._copied[index]:
            event.synchronize()
        sizes = {name: -(-each.numel() * each.element_size() // 64) * 64 for name, each in portion.items()}
        if self._memory[index] is None or len(self._memory[index]) < sum(sizes.values()):
            self._memory[index] = torch.empty(sum(sizes.values()), dtype=torch.uint8, pin_memory=True)
        copies = {}
        begin = 0
        for name, each in portion.items():
            strides = torch.empty_like(each, device="meta").stride()
            flat = self._memory[index][begin : begin + sizes[name]].view(each.dtype)
            copies[name] = flat.as_strided(each.shape, strides)
            begin += sizes[name]
        return copies

    def _copy(self, index: int, to: dict[str, Any], source: dict[str, Any]) -> None:
        import torch

        devices = {each.device for each in (*to.values(), *source.values()) if each.is_cuda}
        self._copied[index] = []
        for device in devices:
            if device not in self._streams:
                self._streams[device] = torch.cuda.Stream(device)
            stream = self._streams[device]
            stream.wait_stream(torch.cuda.current_stream(device))
            with torch.cuda.stream(stream):
                for name, each in to.items():
                    if device in (each.device, source[name].device):
                        each.copy_(source[name], non_blocking=True)
                self._copied[index].append(stream.record_event())

    def _arrived(self, index: int, copies: dict[str, Any]) -> Iterator[tuple[str, Any]]:
        for event in self._copied[index]:
            event.synchronize()
        yield from copies.items()


def _portions(tensors: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Those on GPUs, so many at a time as fit into a portion; at least one."""
    portion: dict[str, Any] = {}
    size = 0
    for name, each in tensors.items():
        if not each.is_cuda:
            continue
        size += each.numel() * each.element_size()
        if portion and size > _PORTION:
            yield portion
            portion, size = {}, each.numel() * each.element_size()
        portion[name] = each
    if portion:
        yield portion


class TensorView:
    """Points at one tensor in the worker's memory. The tensor may span several shards."""

    def __init__(self, shape: Any, pieces: list[Any], library: Any) -> None:
        self._whole = pieces[0].view(shape) if len(pieces) == 1 else None
        self._shape = shape
        self._pieces = pieces
        self._library = library

    def take(self, tensor: Any) -> bool:
        """Returns whether all numbers are finite."""
        if _is_plain(tensor):
            return self._copy(tensor.data_ptr(), is_read=False)
        if self._whole is not None:
            self._whole.copy_(tensor)
        else:
            for piece, part in zip(self._pieces, self._parts_of(tensor.reshape(-1))):
                piece.copy_(part)
        return all(bool(each.isfinite().all()) for each in self._pieces)

    def give(self, tensor: Any) -> None:
        import torch

        if _is_plain(tensor):
            self._copy(tensor.data_ptr(), is_read=True)
            torch.autograd.graph.increment_version(tensor)  # as copy_() does it
        elif self._whole is not None:
            tensor.copy_(self._whole)
        elif tensor.is_contiguous():
            for piece, part in zip(self._pieces, self._parts_of(tensor.view(-1))):
                part.copy_(piece)
        else:
            tensor.copy_(torch.cat(self._pieces).view(self._shape))

    def differs(self, tensor: Any) -> bool:
        import torch

        return not torch.equal(torch.cat(self._pieces), tensor.detach().reshape(-1).to("cpu", torch.float32))

    def lost_in(self, tensor: Any) -> list[Any]:
        """Returns the rounding error of a low-precision tensor that was just filled from this view."""
        import torch

        given = self._parts_of(tensor.detach().reshape(-1).to("cpu", torch.float32))
        return [(piece - part).nan_to_num_(0, 0, 0) for piece, part in zip(self._pieces, given)]

    def add(self, lost: list[Any]) -> None:
        for piece, part in zip(self._pieces, lost):
            piece += part

    def clear(self) -> None:
        for piece in self._pieces:
            piece.zero_()

    def _copy(self, at: int, is_read: bool) -> bool:
        """Copies to or from an address, in one pass. Returns whether all numbers are finite."""
        is_finite = True
        for piece in self._pieces:
            ends = (piece.data_ptr(), at) if is_read else (at, piece.data_ptr())
            is_finite &= bool(self._library.paceline_copy(*map(ctypes.c_void_p, ends), ctypes.c_size_t(len(piece))))
            at += 4 * len(piece)
        return is_finite

    def _parts_of(self, flat: Any) -> Any:
        return flat.split([len(each) for each in self._pieces])


def _is_plain(tensor: Any) -> bool:
    """Says whether the tensor has the same layout as the worker's memory."""
    import torch

    return tensor.dtype == torch.float32 and tensor.device.type == "cpu" and tensor.is_contiguous()
