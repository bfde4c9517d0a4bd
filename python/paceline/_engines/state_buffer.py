"""A script's state on its way to or from the worker.

It calls the functions of paceline/python_bridge/state_buffer.h.
"""

from __future__ import annotations

import io
import os
import weakref
from ctypes import c_char, c_void_p

from paceline._base.environment import library

_NO_ROOM = "neither the disk nor the memory has room for a copy of the optimizer's state"


class StateBuffer:
    """It is a `state.File`. It lies on the disk only if memory is short. The object owns its handle."""

    def __init__(self, handle: int) -> None:
        self._as_parameter_ = c_void_p(handle)  # Value that ctypes passes to a function.
        self._offset = 0
        weakref.finalize(self, library().paceline_state_buffer_free, handle).atexit = False

    @classmethod
    def create(cls, folder: str | os.PathLike[str], size: int) -> StateBuffer:
        """Returns an empty buffer. It can be read once it has `size` bytes."""
        if handle := library().paceline_state_buffer_create(os.fsencode(folder), size):
            return cls(handle)
        raise MemoryError(_NO_ROOM)

    def write(self, data: memoryview, /) -> int:
        if not library().paceline_state_buffer_append(self, (c_char * len(data)).from_buffer(data), len(data)):
            raise MemoryError(_NO_ROOM)
        return len(data)

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        self._offset = offset + (library().paceline_state_buffer_size(self) if whence == io.SEEK_END else 0)
        return self._offset

    def readinto(self, data: memoryview, /) -> int:
        count = int(
            library().paceline_state_buffer_read(self, self._offset, (c_char * len(data)).from_buffer(data), len(data))
        )
        self._offset += count
        return count
