"""Forms and ends a process group of torch.distributed.

It is separate from the script's own groups, and no call waits for a peer.
"""

from __future__ import annotations

import atexit
import contextlib
import datetime
import ipaddress
import os
import pathlib
import socket
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

import torch

from paceline import _compat
from paceline._base import versions

if TYPE_CHECKING:
    from torch._C._distributed_c10d import Store, Work

_distributed: Any = torch.distributed  # Its classes depend on the build.
_BACKENDS = {"cuda": "NCCL", "xpu": "XCCL"}
_NCCL2_SINCE = "2.15.0.dev0"  # First version of PyTorch whose default is ProcessGroupNCCL2.
# Time until a dead group is freed. The coordinator enforces the deadlines of a step.
_TIMEOUT = datetime.timedelta(minutes=10)
_CONNECT_TIMEOUT = datetime.timedelta(seconds=30)  # The coordinator gives up a forming group after the same time.
_DIAL_SECONDS = 3
_POLL_SECONDS = 0.002
_ABORT_SECONDS = 30  # A thread that returns from an abort while Python exits would crash the process.
_LOOPBACK = "127.0.0.1"


class Communicator(Protocol):
    """The part of a backend of torch.distributed that the exchange calls."""

    def allreduce(self, tensors: list[torch.Tensor], /) -> Work: ...


class Invitation(NamedTuple):
    """The fields of `protocol::Invitation` and `protocol::GroupStore`, and one setting of the run."""

    id: int
    rank: int
    size: int
    backend: str
    is_local: bool
    hosts: Sequence[str] = ()
    port: int = 0
    may_spread: bool = False  # Whether the user has asked for groups in a run that other machines may join.


class Placement(NamedTuple):
    """The fields of `protocol::Placement`."""

    machine: str
    backend: str = ""
    device: str = ""

    @classmethod
    def of(cls, devices: Sequence[torch.device]) -> Placement:
        machine = socket.gethostname()
        with contextlib.suppress(OSError):  # Machines that come from one image may have the same name.
            machine = pathlib.Path("/proc/sys/kernel/random/boot_id").read_text() + os.readlink("/proc/self/ns/net")
        place, device = cls(machine), devices[0]
        if len(devices) > 1 or device.type not in _BACKENDS or not _is_built(_BACKENDS[device.type]):
            return place
        uuid = getattr(getattr(torch, device.type).get_device_properties(device), "uuid", "")
        return place._replace(backend=_BACKENDS[device.type], device=f"{machine} {uuid}")


def _is_built(backend: str) -> bool:
    return bool(_distributed.is_available() and _distributed.is_backend_available(backend.lower()))


def _device_backend(own: Invitation, store: Store, device: torch.device) -> Communicator:
    """Constructs the public class that `init_process_group` would choose.

    That function and `new_group` need the process's default group. It belongs to the script, whose samplers and
    frameworks read its size.
    """
    if own.backend != "NCCL" or not _uses_nccl2():
        return cast(Communicator, getattr(_distributed, f"ProcessGroup{own.backend}")(store, own.rank, own.size))
    # This class connects in its constructor, so `Group._abort` has no object yet. `lazy_init` would not help, because
    # `abort` sees only a communicator that has connected. But PyTorch aborts a non-blocking communicator itself, if it
    # has not connected in time.
    options = _compat.non_blocking_nccl_options(_CONNECT_TIMEOUT)
    backend = _distributed.ProcessGroupNCCL2(store, own.rank, own.size, options, device)
    backend.set_timeout(_TIMEOUT)
    return cast(Communicator, backend)


def _uses_nccl2() -> bool:
    nccl2 = getattr(_distributed, "ProcessGroupNCCL2", None)
    if nccl2 is None or torch.__version__ < _NCCL2_SINCE:
        return False
    is_only_class = _distributed.ProcessGroupNCCL is nccl2  # PyTorch 2.16 has removed the old class.
    return is_only_class or os.environ.get("TORCH_DIST_USE_NCCL2") != "0"


def _configure_nccl(own: Invitation) -> None:
    # `wait` then raises each error, and no watchdog stalls or ends the process.
    os.environ["TORCH_NCCL_BLOCKING_WAIT"] = "1"
    os.environ["NCCL_RUNTIME_CONNECT"] = "0"  # Otherwise the first large call waits until all peers have connected.
    # NCCL chooses its interface once for the whole process. So it gets loopback only if no later group can have
    # another machine.
    if not own.is_local or own.may_spread:
        return
    # `_patches/torchrun.py` sets the variable in time, unless the script has given its group a store.
    if os.environ.get("NCCL_SOCKET_IFNAME") != "lo" and _has_script_used_nccl():
        raise ConnectionError(
            "the script's own process group has started NCCL, which may listen on the network. "
            "Set NCCL_SOCKET_IFNAME=lo"
        )
    os.environ["NCCL_SOCKET_IFNAME"] = "lo"


def _has_script_used_nccl() -> bool:
    return bool(_distributed.is_initialized()) and "nccl" in _distributed.get_backend_config()


class Group:
    """One thread forms the group, and tests it with a small all-reduce. Another one aborts and frees it after `close`.

    `invitation` returns the newest invitation. The three callbacks tell the run the store's address, that the group is
    proven, or a problem. `host` is this machine's address in the run. `backend` is None until the group is proven. Its
    user sets `has_outcome`, which says whether the open exchange is over.
    """

    def __init__(
        self,
        first: Invitation,
        device: torch.device,
        invitation: Callable[[], Invitation],
        on_store: Callable[[str, int], object],
        on_formed: Callable[[], object],
        on_failed: Callable[[str], object],
        host: str = _LOOPBACK,
    ):
        self.device = device
        self.backend: Communicator | None = None
        self.calls: list[Work] = []  # All-reduces that have not ended.
        self.has_outcome: Callable[[], bool] = lambda: False
        self.types: list[torch.dtype] = []  # Types in which the members send their gradients.
        self.totals = 0.0, 0.0  # Sums of their weights in the last two exchanges.
        self._own, self._invitation = first, invitation
        self._host = _LOOPBACK if first.is_local else host
        self._on_store, self._on_formed, self._on_failed = on_store, on_formed, on_failed
        self._formed: Communicator | None = None
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._live, name="paceline-group", daemon=True)
        self._thread.start()
        atexit.register(self._leave)

    def is_idle(self) -> bool:
        """Says whether all calls have ended. It raises the backend's error."""
        while self.calls and self.calls[0].is_completed():
            self.calls.pop(0).wait()
        return not self.calls

    def fail(self, error: Exception) -> None:
        if not self._closed.is_set():
            self._on_failed(f"{type(error).__name__}: {error}".partition("\n")[0][:300])
        self.close()

    def close(self) -> None:
        self.backend = None
        self._closed.set()

    def _live(self) -> None:
        former = threading.Thread(target=self._try_to_form, name="paceline-group-form", daemon=True)
        former.start()
        if self._own.backend != "Gloo":
            self._await_end()
            while former.is_alive():  # An abort misses a communicator that does not exist yet.
                self._abort()
                former.join(100 * _POLL_SECONDS)
            self._abort()
        former.join()
        self._closed.wait()
        # Gloo cannot abort. The member with the fewest calls ends first, and its closed sockets end the calls of the
        # others.
        while not all(call.is_completed() for call in self.calls):
            threading.Event().wait(10 * _POLL_SECONDS)
        self.backend, self._formed, self.calls = None, None, []
        atexit.unregister(self._leave)

    def _await_end(self) -> None:
        """A kernel that waits for a lost peer can block the script inside CUDA, so that it never calls `close`."""
        while not self._closed.wait(100 * _POLL_SECONDS):
            is_replaced = self._invitation().id != self._own.id
            if is_replaced or self._has_abandoned_call():
                return

    def _has_abandoned_call(self) -> bool:
        """Says whether the run has ended the exchange, while its last all-reduce is still open."""
        last_calls = self.calls[-1:]  # A slice is safe while the script's thread empties the list.
        if not last_calls or not self.backend:
            return False
        return self.has_outcome() and not last_calls[0].is_completed()

    def _abort(self) -> None:
        if self._formed:
            with contextlib.suppress(RuntimeError):  # The backend may report the error that has ended the group.
                _compat.abort_group(self._formed)

    def _try_to_form(self) -> None:
        try:
            self._form()
        except Exception as error:  # After any error, the run can still exchange through its aggregators.
            self.fail(error)

    def _leave(self) -> None:
        self.close()
        self._thread.join(1 if self._own.backend == "Gloo" else _ABORT_SECONDS)
        _compat.leak(self)  # The backend's destructor would wait for a frozen peer.

    def _await(self, condition: Callable[[], object]) -> None:
        while not condition():
            if self._closed.wait(_POLL_SECONDS) or self._invitation().id != self._own.id:
                raise InterruptedError

    def _form(self) -> None:
        own = self._own
        store, address = self._open_store() if own.rank == 0 else self._dial_store()
        store.add("members", 1)
        self._await(lambda: store.add("members", 0) == own.size)
        if own.backend == "Gloo":
            is_named = "GLOO_SOCKET_IFNAME" in os.environ and not own.is_local
            self._formed = _compat.gloo_group(store, own.rank, own.size, None if is_named else address, _TIMEOUT)
        else:  # This has never run.
            getattr(torch, self.device.type).set_device(self.device)
            _configure_nccl(own)
            self._formed = _device_backend(own, store, self.device)
        proof = torch.full([own.size], own.rank + 1.0, dtype=torch.float32, device=self.device)
        self.calls.append(self._formed.allreduce([proof]))
        self._await(self.is_idle)
        if proof.tolist() != [own.size * (own.size + 1) / 2] * own.size:
            raise ArithmeticError("a test all-reduce has given a wrong sum")
        if not self._closed.is_set():
            self.backend = self._formed
            self._on_formed()

    def _open_store(self) -> tuple[Store, str]:
        """Also returns the only IP address on which the store listens."""
        family, _, _, _, address = socket.getaddrinfo(self._host, 0, type=socket.SOCK_STREAM)[0]
        if not self._own.is_local and ipaddress.ip_address(address[0]).is_loopback:
            raise ConnectionError(f"other machines cannot reach {self._host}. Name another address with --advertise")
        listener = socket.create_server(address, family=family)
        host, port = listener.getsockname()[:2]
        # Only a socket of our own keeps the store off the other interfaces. libuv's store takes one from 2.8 on.
        store = _distributed.TCPStore(
            host,
            port,
            is_master=True,
            wait_for_workers=False,
            master_listen_fd=listener.detach(),
            use_libuv=not versions.is_before("torch", "2.8"),
        )
        self._on_store(host, port)
        return store, host

    def _dial_store(self) -> tuple[Store, str]:
        """Also returns this machine's address on the way there."""

        def has_address() -> bool:
            invitation = self._invitation()
            return invitation.id == self._own.id and invitation.port != 0

        self._await(has_address)
        newest = self._invitation()
        host, port = _LOOPBACK if self._own.is_local else newest.hosts[0], newest.port
        try:
            probe = socket.create_connection((host, port), _DIAL_SECONDS)
        except OSError:
            raise ConnectionError(f"cannot reach port {port} of {host}. A firewall or NAT may be in the way") from None
        with probe:
            return _distributed.TCPStore(host, port), probe.getsockname()[0]
