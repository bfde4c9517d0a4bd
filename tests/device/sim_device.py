"""Importing this module gives PyTorch the accelerator "sim", and makes the module `torch.sim`.

That cannot be undone in a process.

The device refuses tensors of the CPU and `.numpy()`, and has its own thread for the backward pass. `launch` queues
imaginary work, and each blocking transfer waits for that work, as on a GPU. A copy to pinned memory gives garbage
until somebody waits for it. Kernels run at once, so the device cannot show a race between two streams. It has no
sparse tensors and no random generator of its own.

The fixture `sim_device` builds the library, and lets a test's scripts import this module.
"""

import collections
import contextlib
import ctypes
import os
import sys
import threading
import time
import traceback

import torch

waits = collections.Counter()  # Waits of the script's threads. The keys name the caller, as "package/file.py:line".
moved = collections.Counter()  # Bytes "to host" and "to device".
bytes_per_second = float("inf")
free_bytes = 1 << 34

_library = ctypes.PyDLL(os.environ["SIM_DEVICE_LIBRARY"])
_library.sim_device_finish.restype = ctypes.c_bool
_thread = threading.local()
_lock = threading.RLock()


class Stream:
    def __init__(self, _device=None):
        self.idle_at = 0.0
        self.events = collections.deque()
        self.recorded = self.awaited = 0  # Numbers of the last event, and of the last one that the script has awaited.

    def query(self):
        return self.idle_at <= time.monotonic()

    def record_event(self):
        return Event(self)

    def synchronize(self):
        Event(self).synchronize()


def _is_script():
    return not threading.current_thread().name.startswith("paceline")


class Event:
    """The device reaches an event only when somebody waits for it or for a later one.

    Paceline's threads may wait for the script's events at any time, so the script must still wait for these itself.
    Then no count of waits depends on timing.
    """

    def __init__(self, stream, copy=None):
        self._stream, self._copy, self._due, self._is_reached = stream, copy, stream.idle_at, False
        self._is_of_script = _is_script()
        with _lock:
            self._number = stream.recorded = stream.recorded + 1
            stream.events.append(self)

    def query(self):
        return self._number <= self._stream.awaited if self._is_of_script and _is_script() else self._is_reached

    def synchronize(self):
        if _is_script():
            self._stream.awaited = max(self._stream.awaited, self._number)
            places = (f"{frame.f_code.co_filename}:{line}" for frame, line in traceback.walk_stack(sys._getframe()))
            helpers = __file__, torch.__path__[0] + os.sep, "transfers.py"
            caller = next((place for place in places if not any(helper in place for helper in helpers)), "torch")
            waits["/".join(caller.split(os.sep)[-2:])] += 1
        if (seconds := self._due - time.monotonic()) > 0:
            time.sleep(seconds)
        with _lock:
            while not self._is_reached:
                event = self._stream.events.popleft()
                assert not event._copy or _library.sim_device_finish(ctypes.c_void_p(event._copy)), (
                    "the source of a copy has changed"
                )
                event._is_reached = True


_default_stream = Stream()


def current_stream(_device=None):
    return getattr(_thread, "stream", _default_stream)


@contextlib.contextmanager
def stream(chosen):
    assert hasattr(_thread, "has_device") or threading.current_thread() is threading.main_thread(), (
        "a new thread would use GPU 0"
    )
    before, _thread.stream = current_stream(), chosen
    try:
        yield
    finally:
        _thread.stream = before


def launch(seconds):
    """Keeps the current stream busy after its earlier work, and returns at once."""
    current_stream().idle_at = max(current_stream().idle_at, time.monotonic()) + seconds


def synchronize(_device=None):
    current_stream().synchronize()


@ctypes.CFUNCTYPE(None, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_bool, ctypes.c_void_p)
def _on_transfer(kind, size, blocks, copy):
    moved[kind.decode()] += size
    launch(size / bytes_per_second)
    event = Event(current_stream(), copy)
    if blocks:
        event.synchronize()


class device(torch.accelerator.device_index):
    def __init__(self, _device):
        super().__init__(0)
        _thread.has_device = True


# PyTorch asks a device's module these questions.
globals().update(
    is_available=lambda: True,
    is_initialized=lambda: True,
    device_count=lambda: 1,
    current_device=lambda: 0,
    mem_get_info=lambda _device=None: (free_bytes, 1 << 34),
    memory_reserved=lambda _device=None: 1 << 20,
    max_memory_reserved=lambda _device=None: 1 << 20,
    get_amp_supported_dtype=lambda: [torch.float16, torch.bfloat16],
    manual_seed_all=lambda _seed: None,
    get_rng_state=lambda _device=None: torch.get_rng_state(),
    set_rng_state=lambda state, _device=None: torch.set_rng_state(state),
    _is_in_bad_fork=lambda: False,
)

torch.accelerator.empty_cache = lambda: None  # Accelerate calls it, and this allocator has no cache.
torch.utils.rename_privateuse1_backend("sim")
torch._register_device_module("sim", sys.modules[__name__])
if _folder := os.environ.get("CUDA_STAND_IN"):  # The tensors then lie on the GPU of tests/cuda.
    _driver = ctypes.CDLL(f"{_folder}/libcuda.so.1")
    _library.sim_device_use_memory(_driver.stand_in_allocate_tensor, _driver.stand_in_free_tensor)
_library.sim_device_start(_on_transfer)
